//! Generates the ssh configuration that `paxosctl` uses, and queries ssh for the user's own
//! settings.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use hosts::{HostKeys, Ssh, SshAddress};

use super::destination::{Destination, is_safe_in_config, validate_destination};
use super::login_errors::{cannot_run, explain};
use crate::error::Result;

/// Returns the contents of the file for ssh's `-F` flag. This flag makes ssh ignore the user and
/// system configuration files, so the generated file includes both. Our options come first, because
/// ssh uses the first value it finds for a setting. They must be in a file, because ssh does not
/// apply command-line options to jump hosts.
pub(super) fn configuration(ssh: &Ssh, key_files: &str, host_keys: HostKeys) -> String {
    let strict = match host_keys {
        HostKeys::Strict => "yes",
        HostKeys::AcceptNew => "accept-new",
    };
    let identity = ssh.identity_file.as_deref().map(escape_tokens);
    let identity = identity.map(|path| format!("IdentityFile \"{path}\"")).unwrap_or_default();
    format!(
        "StrictHostKeyChecking {strict}\n\
         {key_files}\n\
         CheckHostIP no\n\
         NoHostAuthenticationForLocalhost no\n\
         LogLevel INFO\n\
         UpdateHostKeys no\n\
         HashKnownHosts no\n\
         BatchMode yes\n\
         ConnectTimeout {}\n\
         ServerAliveInterval 5\n\
         ServerAliveCountMax 3\n\
         ForwardAgent no\n\
         ForwardX11 no\n\
         GSSAPIDelegateCredentials no\n\
         ClearAllForwardings yes\n\
         ControlMaster no\n\
         PermitLocalCommand no\n\
         {identity}\n\
         {}\n",
        ssh.connect_timeout.as_secs().max(1),
        includes(&DEFAULTS)
    )
}

/// Escapes a path for a setting in which `%` starts a token.
pub(super) fn escape_tokens(path: &Path) -> String {
    path.display().to_string().replace('%', "%%")
}

/// The options that ssh uses without any configuration.
pub(super) static DEFAULTS: LazyLock<Options> = LazyLock::new(|| {
    let output = Command::new("ssh").args(["-G", "-F", "/dev/null", "host"]).output();
    let defaults = output.map(|output| output.stdout).unwrap_or_default();
    Options(String::from_utf8_lossy(&defaults).into_owned())
});

/// Returns the lines that include the configuration files that plain `ssh` would read.
///
/// ssh reveals its user and system directories only through the default paths of its known_hosts
/// files. They may differ from the usual ones, because ssh ignores HOME and may be installed under
/// /usr/local.
fn includes(defaults: &Options) -> String {
    let directory = |name, file| {
        let (directory, _) = defaults.get(name)?.split_once(file)?;
        is_safe_in_config(Path::new(directory)).then_some(directory)
    };
    let for_user = directory("userknownhostsfile", "/known_hosts").unwrap_or("~/.ssh");
    let for_system = directory("globalknownhostsfile", "/ssh_known_hosts").unwrap_or("/etc/ssh");
    format!("Include \"{for_user}/config\"\nInclude \"{for_system}/ssh_config\"")
}

/// Returns the name or address that ssh actually connects to, with aliases resolved. Returns `None`
/// if ssh goes through a jump host or a proxy.
pub async fn direct_address(destination: &Destination) -> Option<String> {
    let options = Options::of(destination).await.ok()?;
    let is_direct = options.get("proxyjump").or(options.get("proxycommand")).is_none();
    options.get("hostname").filter(|_| is_direct).map(str::to_owned)
}

/// Returns the `HostName` that the ssh configuration gives to an alias. Returns `None` if `host` is
/// not an alias. Also returns `None` for a loopback address, which usually is a forwarded port and
/// says nothing about where the host is.
pub async fn resolve_alias(host: SshAddress<'_>) -> Option<String> {
    let user = host.user.map(str::to_owned);
    let ssh = Ssh { user, port: host.port, ..Ssh::new(PathBuf::new()) };
    let destination = Destination::for_login(host.address, &ssh);
    let options = Options::of(&destination).await.ok()?;
    let name = options.get("hostname")?;
    (!name.eq_ignore_ascii_case(host.address) && !hosts::is_loopback(name)).then(|| name.to_owned())
}

/// The options that plain `ssh` would use for one host: the output of `ssh -G`.
pub(super) struct Options(String);

impl Options {
    /// Reads the options for a host with `ssh -G`, which does not connect. Rejects a `destination`
    /// that could inject options.
    pub(super) async fn of(destination: &Destination) -> Result<Options> {
        validate_destination(destination)?;
        let Ssh { user, port, jump, .. } = &destination.ssh;
        let mut ssh = tokio::process::Command::new("ssh");
        if let Some(user) = user {
            ssh.args(["-l", user]);
        }
        if let Some(port) = port {
            ssh.args(["-p", &port.to_string()]);
        }
        if !jump.is_empty() {
            ssh.args(["-J", &jump.join(",")]);
        }
        // Without `-N`, ssh rejects the ForkAfterAuthentication setting.
        ssh.args(["-G", "-N", "--", &destination.address]).stdin(Stdio::null());
        let output = ssh.output().await.map_err(|cause| cannot_run(destination, &cause))?;
        match output.status.success() {
            true => Ok(Options(String::from_utf8_lossy(&output.stdout).into_owned())),
            false => Err(explain(destination, &String::from_utf8_lossy(&output.stderr))),
        }
    }

    /// Returns the value of an option. `name` must be lowercase.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
    }

    /// Returns the existing files that the option `name` lists. ssh does not quote the paths, so a
    /// space may either be part of a path or separate two paths. Every run of adjacent words is
    /// therefore tried as a path.
    pub(super) fn files(&self, name: &str) -> Vec<PathBuf> {
        let words: Vec<&str> = self.get(name).unwrap_or_default().split(' ').collect();
        let mut files = Vec::new();
        for first in 0..words.len() {
            for last in first..words.len() {
                let path = words[first..=last].join(" ");
                files.push(match path.strip_prefix("~/") {
                    Some(below) => std::env::home_dir().unwrap_or_default().join(below),
                    None => PathBuf::from(path),
                });
            }
        }
        files.retain(|file| file.is_file());
        files
    }

    /// Returns the configuration line that makes ssh read the inventory's known_hosts file in
    /// addition to its own. The line extends `GlobalKnownHostsFile`, because ssh never writes to
    /// those files, and because each jump host must keep its own `UserKnownHostsFile`.
    pub(super) fn key_files_with(&self, inventory_file: &Path) -> String {
        let mut line = format!("GlobalKnownHostsFile \"{}\"", inventory_file.display());
        for file in self.files("globalknownhostsfile").iter().filter(|file| is_safe_in_config(file))
        {
            line += &format!(" \"{}\"", file.display());
        }
        line
    }

    /// Returns the name under which the host appears in known_hosts files: `host`, `[host]:port` or
    /// an alias.
    pub(super) fn key_name(&self) -> String {
        let host = self.get("hostname").unwrap_or_default();
        match (self.get("hostkeyalias"), self.get("port")) {
            (Some(alias), _) => alias.to_owned(),
            (None, None | Some("22")) => host.to_owned(),
            (None, Some(port)) => format!("[{host}]:{port}"),
        }
    }

    /// Returns the jump hosts as `[user@]host[:port]`. `address` is the argument that was passed to
    /// ssh.
    pub(super) fn jump_hosts(&self, address: &str) -> Vec<String> {
        let Some(list) = self.get("proxyjump") else { return Vec::new() };
        let mut list = list.replace("%n", address).replace("ssh://", "");
        for (token, name) in [("%h", "hostname"), ("%p", "port"), ("%r", "user")] {
            list = list.replace(token, self.get(name).unwrap_or_default());
        }
        list.split(',').map(|jump| jump.trim_end_matches('/').to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_configuration_cannot_enable_forwarding() {
        let settings = [
            "forwardagent",
            "forwardx11",
            "gssapidelegatecredentials",
            "controlmaster",
            "nohostauthenticationforlocalhost",
        ];
        let for_user = settings.map(|name| format!("{name} yes\n")).concat() + "tunnel yes\n";
        let own = configuration(&Ssh::new(PathBuf::new()), "", HostKeys::Strict);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, own + &for_user).unwrap();
        let mut ssh = Command::new("ssh");
        let Ok(output) = ssh.arg("-F").arg(file.path()).args(["-G", "host"]).output() else {
            return eprintln!("skipped: ssh is not installed");
        };
        let options = Options(String::from_utf8(output.stdout).unwrap());
        for name in settings.into_iter().chain(["tunnel"]) {
            assert!(matches!(options.get(name), Some("no" | "false")), "{name} in {}", options.0);
        }
    }

    #[test]
    fn config_files_are_found_next_to_the_default_known_hosts_files() {
        let defaults = "userknownhostsfile /home/ann/.ssh/known_hosts /home/ann/.ssh/known_hosts2\n\
                        globalknownhostsfile /opt/etc/ssh_known_hosts /opt/etc/ssh_known_hosts2\n";
        assert_eq!(
            includes(&Options(defaults.to_owned())),
            "Include \"/home/ann/.ssh/config\"\nInclude \"/opt/etc/ssh_config\""
        );
    }

    #[test]
    fn global_known_hosts_files_are_kept_even_with_spaces_in_the_path() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("old keys");
        std::fs::write(&file, "").unwrap();
        let options = Options(format!("globalknownhostsfile /missing {}", file.display()));
        assert_eq!(
            options.key_files_with(Path::new("/git/known_hosts")),
            format!("GlobalKnownHostsFile \"/git/known_hosts\" {file:?}")
        );
    }

    #[test]
    fn tokens_in_jump_hosts_are_replaced() {
        let options = Options("hostname real\nuser ann\nport 22\nproxyjump %r@gw-%h,%n.gw".into());
        assert_eq!(options.jump_hosts("alias"), ["ann@gw-real", "alias.gw"]);
        assert_eq!(options.key_name(), "real");
    }
}
