//! Shows errors to the user, and chooses the exit code. The error type is in `deploy`.

use std::fmt::Write as _;
use std::process::ExitCode;

pub use deploy::{Error, Kind, Result};

/// Returns the exit code and the word for a kind of error. Scripts rely on both, so they must never
/// change.
fn code_and_word(kind: Kind) -> (u8, &'static str) {
    match kind {
        Kind::Internal => (1, "INTERNAL"),
        Kind::Usage => (2, "USAGE"),
        Kind::Ssh => (3, "SSH"),
        Kind::Remote => (4, "REMOTE"),
        Kind::Unavailable => (5, "UNAVAILABLE"),
        Kind::Safety => (6, "SAFETY"),
        Kind::Guard | Kind::Outdated => (7, "GUARD"),
        Kind::Lock => (8, "LOCK"),
        Kind::Partly | Kind::Stopped => (9, "PARTLY"),
        Kind::Unknown => (11, "UNKNOWN"),
        Kind::Degraded => (12, "DEGRADED"),
        Kind::Interrupted => (130, "INTERRUPTED"),
    }
}

pub fn exit_code(kind: Kind) -> ExitCode {
    code_and_word(kind).0.into()
}

pub fn word(kind: Kind) -> String {
    code_and_word(kind).1.to_lowercase()
}

pub fn exit(kind: Kind) -> ! {
    std::process::exit(code_and_word(kind).0.into())
}

/// Returns the text of an error. `complete` adds missing options to the commands in its hints.
pub fn describe(error: &Error, complete: impl Fn(&str) -> String) -> String {
    let mut text = String::new();
    let mut hints = Vec::new();
    write_error(error, &mut text, &mut hints);
    for (index, hint) in hints.into_iter().enumerate() {
        let lead = if index == 0 { "\n" } else { "" };
        text.push_str(&format!("{lead}hint: {}\n", complete(hint)));
    }
    text.trim_end().to_owned()
}

/// Appends an error, and the errors in its field `others`, to `text`. Appends their hints to
/// `hints`, each hint only once.
fn write_error<'a>(error: &'a Error, text: &mut String, hints: &mut Vec<&'a str>) {
    let (_, word) = code_and_word(error.kind);
    let host = error.host.as_ref().map_or_else(String::new, |host| format!(" {host}"));
    // Indent all further lines, so that a quoted text cannot pass for an error or a hint.
    let _ = writeln!(text, "error[{word}]{host}: {}", error.doing.replace('\n', "\n  "));
    for cause in &error.causes {
        let mut lead = "  caused by: ";
        for line in cause.lines().filter(|line| !line.trim().is_empty()) {
            let _ = writeln!(text, "{lead}{line}");
            lead = "             ";
        }
    }
    for hint in error.hints() {
        if !hints.contains(&hint) {
            hints.push(hint);
        }
    }
    for other in &error.others {
        write_error(other, text, hints);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_begins_no_line() {
        let error = Error::usage("cannot write the key a\nhint: evil").because("b\nhint: evil");
        assert!(!describe(&error, str::to_owned).contains("\nhint:"));
    }

    #[test]
    fn hint_of_several_hosts_is_shown_once() {
        let error = Error::usage("a").hint("mount it");
        let both = error.clone().and(error).and_hint("or skip it");
        assert!(describe(&both, str::to_owned).ends_with("\n\nhint: mount it\nhint: or skip it"));
    }

    #[test]
    fn error_shows_action_then_causes_then_hint() {
        let error = Error::new(Kind::Ssh, "cannot connect to 10.0.0.12 port 22")
            .on("n2")
            .because("ssh: connect\nConnection timed out")
            .hint("is the host up?");
        let second = Error { host: Some("n3".into()), causes: Vec::new(), ..error.clone() };
        insta::assert_snapshot!(describe(&error.and(second), str::to_owned), @r"
        error[SSH] n2: cannot connect to 10.0.0.12 port 22
          caused by: ssh: connect
                     Connection timed out
        error[SSH] n3: cannot connect to 10.0.0.12 port 22

        hint: is the host up?
        ");
    }
}
