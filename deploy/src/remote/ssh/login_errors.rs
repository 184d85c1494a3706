//! Turns a failed ssh login into an error with a cause and a hint.

use std::io;

use api::messages::{Message, Verb, message};

use super::destination::Destination;
use crate::error::{Error, Kind, LoginFailure};

const CHANGED_KEY: &str = "IDENTIFICATION HAS CHANGED";
/// How much of ssh's log is used to explain a failed login. A host can make the log much longer.
const LOG_CHARS_MAX: usize = 4 << 10;

/// Returns ssh's error output, or the reason why it could not be run.
pub(super) fn reason(error: &openssh::Error) -> String {
    let output = std::error::Error::source(error).unwrap_or(error).to_string();
    // Replace backticks, because they mark the commands that `paxosctl` suggests, and this text may
    // come from the host.
    output.chars().take(LOG_CHARS_MAX).collect::<String>().replace('`', "'")
}

pub(super) fn cannot_run(destination: &Destination, cause: &io::Error) -> Error {
    explain(destination, &format!("cannot run `ssh` on this machine: {cause}"))
}

pub(super) fn connect_error(destination: &Destination, failure: LoginFailure) -> Error {
    let port = destination.ssh.port.map(|port| format!(" port {port}")).unwrap_or_default();
    let headline = format!("cannot connect to {}{port}", destination.login());
    Error { login: Some(failure), ..Error::new(Kind::Ssh, headline).on(&*destination.name) }
}

pub(super) fn unreachable_hint(destination: &Destination) -> Message {
    let name = &destination.name;
    message!(
        "check that the host is up and sshd is running; ",
        Verb::Check.on(name),
        " retries the connection"
    )
}

/// Returns the error for a host whose ssh key differs from the recorded one.
pub(super) fn changed_key_error(destination: &Destination) -> Error {
    let name = &destination.name;
    connect_error(destination, LoginFailure::ChangedKey)
        .because(
            "the host's key differs from the recorded one: either a new machine is using the old \
             address, or an attacker is intercepting the connection",
        )
        .hint(message!(
            "if you know why the key has changed, run ",
            Verb::TrustNewKey.on(name),
            ", and compare the new fingerprint with the output of `ssh-keygen -lf \
             /etc/ssh/ssh_host_ed25519_key.pub` on the host"
        ))
}

/// Determines the reason for a failed login from ssh's log.
fn classify(output: &str) -> LoginFailure {
    let mentions = |texts: &[&str]| texts.iter().any(|text| output.contains(text));
    if mentions(&[CHANGED_KEY]) {
        LoginFailure::ChangedKey
    } else if mentions(&["Host key verification failed", "host key is known"]) {
        LoginFailure::UnknownKey
    } else if mentions(&["Permission denied", "Too many authentication"]) {
        LoginFailure::Rejected
    } else if mentions(&["Bad owner or permissions"]) {
        LoginFailure::Configuration
    } else if mentions(&["timed out during banner exchange"]) {
        LoginFailure::Slow
    } else {
        LoginFailure::Unreachable
    }
}

/// Returns the error for a failed login. `output` is ssh's log.
pub(super) fn explain(destination: &Destination, output: &str) -> Error {
    let output = useful_lines(output);
    let name = &destination.name;
    let failure = classify(&output);
    let error = connect_error(destination, failure).because(&output);
    match failure {
        LoginFailure::ChangedKey => changed_key_error(destination).because(&output),
        LoginFailure::UnknownKey => {
            error.because("the host's ssh key is not yet known on this machine").hint(message!(
                "run ",
                Verb::Trust.on(name),
                ", and compare the fingerprint that it shows with the output of `ssh-keygen -lf \
                 /etc/ssh/ssh_host_ed25519_key.pub` on the host"
            ))
        }
        LoginFailure::Rejected if has_unreadable_key(&output) => {
            error.because("ssh cannot parse this private key file").hint(
                "a key must have Unix line endings, a newline at its end, and no byte order mark. \
                 Save it that way, and check it with `ssh-keygen -y -f FILE`",
            )
        }
        LoginFailure::Rejected => error.because("the host did not accept any of your ssh keys").hint(
            "`paxosctl` cannot prompt for a key's passphrase: load the key into ssh-agent with \
             `ssh-add`. To use another account or key, set `ssh.user` and `ssh.identity_file` in \
             the inventory",
        ),
        LoginFailure::Slow => error.hint(unreachable_hint(destination)).and_hint(
            "if a `ProxyCommand` is slow or waits for your input, raise `ssh.connect_timeout` in the inventory",
        ),
        LoginFailure::Configuration => {
            error.hint("ssh rejects configuration files that others can write to: run `chmod go-w` on the \
                 file")
        }
        LoginFailure::Unreachable | LoginFailure::JumpHost => error.hint(unreachable_hint(destination)),
    }
}

/// Returns whether ssh has skipped a key file because of its format.
fn has_unreadable_key(output: &str) -> bool {
    let mut lines = output.lines().filter(|line| line.starts_with("Load key "));
    lines.any(|line| line.ends_with("invalid format") || line.contains("error in libcrypto"))
}

/// Returns the ssh log lines that explain the failure.
fn useful_lines(output: &str) -> String {
    const NOISE: [&str; 4] = ["@@@", "**", "debug", "Warning: Permanently added"];
    const CHANGED_KEY_LINES: [&str; 4] =
        [CHANGED_KEY, "SHA256:", "Offending", "Host key verification failed"];
    let has_changed = output.contains(CHANGED_KEY);
    let is_useful = |line: &&str| match has_changed {
        true => CHANGED_KEY_LINES.iter().any(|text| line.contains(text)),
        false => !line.is_empty() && !NOISE.iter().any(|noise| line.starts_with(noise)),
    };
    let lines = output.lines().map(str::trim).filter(is_useful);
    lines.map(|line| line.trim_matches(['@', ' '])).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_about_the_key_exchange_does_not_precede_the_cause() {
        let cause = "ops@10.0.0.1: Permission denied (publickey).";
        let output =
            format!("** WARNING: a weak key exchange.\r\n** Upgrade the server.\r\n{cause}");
        assert_eq!(useful_lines(&output), cause);
    }

    #[test]
    fn key_that_ssh_cannot_parse_is_not_blamed_on_a_passphrase() {
        let destination = Destination::for_login("db", &hosts::Ssh::new("/dev/null".into()));
        for why in ["error in libcrypto", "invalid format"] {
            let log = format!("Load key \"/k\": {why}\r\ndb: Permission denied (publickey).\r\n");
            let hint = explain(&destination, &log).advice().to_string();
            assert!(hint.contains("line endings") && !hint.contains("passphrase"), "{hint}");
        }
    }

    /// These messages are copied from OpenSSH's output.
    #[test]
    fn login_failure_is_classified_from_the_ssh_log() {
        use LoginFailure::{ChangedKey, Rejected, Slow, UnknownKey, Unreachable};
        for (output, failure) in [
            ("ops@10.0.0.1: Permission denied (publickey).", Rejected),
            ("Host key verification failed.", UnknownKey),
            ("No ED25519 host key is known for 10.0.0.1", UnknownKey),
            ("REMOTE HOST IDENTIFICATION HAS CHANGED!\nHost key verification failed.", ChangedKey),
            ("Connection timed out during banner exchange", Slow),
            ("connect to host 10.0.0.1 port 22: Connection timed out", Unreachable),
        ] {
            assert_eq!(classify(output), failure, "{output}");
        }
    }
}
