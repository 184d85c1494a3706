//! Asks ssh which settings it uses for a host, and in which files it looks for host keys.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use hosts::{Ssh, SshAddress};

use super::connect::{Destination, configuration, refuse_option_like, ssh_command};
use super::login_errors::{cannot_run, explain};
use crate::digest;
use crate::error::{Error, Result};
use crate::foreign_files::{folder_of, refuse_planted_input, refuse_writable};

/// Maximum number of hosts on the way to a host. The configuration of ssh may contain a loop.
const HOPS_MAX: usize = 16;

/// The settings of ssh for a host and its jump hosts. The host comes first.
pub struct Settings(pub(super) Vec<Hop>);

/// The settings of ssh for one host. Each host has its own known_hosts files, because a file of a jump
/// host may trust its key for every name.
pub(super) struct Hop {
    /// The name that ssh gets as its argument.
    pub(super) address: String,
    /// Each name in lower case with its value, as `ssh -G` prints them.
    values: Vec<(String, String)>,
    /// The file of the inventory, which gets new keys, and all files that plain `ssh` would read.
    pub(super) known_hosts: Vec<PathBuf>,
    /// A setting with further host keys, which `paxosctl` cannot read.
    pub(super) unread: Option<String>,
}

impl Settings {
    pub async fn of(destination: &Destination) -> Result<Settings> {
        refuse_planted_input(&destination.ssh.known_hosts)?;
        let (mut hosts, mut hops) = (vec![destination.clone()], Vec::new());
        while let Some(host) = hosts.get(hops.len()).filter(|_| hops.len() < HOPS_MAX).cloned() {
            refuse_option_like(&host)?;
            let hop = Hop::new(&host, &ask_ssh(&host).await?);
            hosts.extend(hop.jump_hosts(&host)?);
            hops.push(hop);
        }
        Ok(Settings(hops))
    }

    /// Returns whether the host has the setting `name`.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0[0].value(name).is_some()
    }

    /// Returns a digest of all settings and files for login and trust.
    pub(super) fn digest(&self, destination: &Destination) -> String {
        let mut text = destination.name.clone();
        for hop in &self.0 {
            // Leave out the time limit, so that commands with different limits can share a connection.
            let values = Vec::from_iter(hop.values.iter().filter(|it| it.0 != "connecttimeout"));
            let revoked = hop.value("revokedhostkeys").map(possible_paths).unwrap_or_default();
            let files =
                revoked.iter().chain(&hop.known_hosts).chain(&destination.ssh.identity_file);
            let digests = Vec::from_iter(files.map(|file| (file, digest::of_file(file).ok())));
            text += &format!("{values:?} {digests:?}");
        }
        digest::of_bytes(text.as_bytes())
    }
}

impl Hop {
    /// `said` is the output of `ssh -G`.
    fn new(host: &Destination, said: &str) -> Hop {
        let values = Vec::from_iter(said.lines().filter_map(|line| line.split_once(' ')));
        let mut known_hosts = vec![host.ssh.known_hosts.clone()];
        let mut unread = relative_include(&fs::read_to_string(system_config()).unwrap_or_default());
        for (name, value) in &values {
            let mut is_read = *name != "knownhostscommand";
            if name.ends_with("knownhostsfile") {
                is_read = has_clear_paths(name, value);
                for file in possible_paths(value).into_iter().filter(|file| file.is_file()) {
                    // Do not use a file that another account may have put there.
                    match std::path::absolute(&file) {
                        Ok(path) if known_hosts.contains(&path) => {}
                        Ok(path) if is_own_file(&file) => known_hosts.push(path),
                        _ => is_read = false,
                    }
                }
            }
            unread = unread.or_else(|| (!is_read).then(|| format!("{name} {value}")));
        }
        let values = values.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        Hop { address: host.address.clone(), values, known_hosts, unread }
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.values.iter().find(|(known, _)| known == name).map(|(_, value)| &**value)
    }

    /// Returns whether another account could create the socket through which the user shares connections to
    /// this host. This account could then pose as the host, without its key.
    pub(super) fn has_open_socket(&self) -> bool {
        self.value("controlpath")
            .is_some_and(|path| refuse_writable(folder_of(Path::new(path))).is_err())
    }

    /// Returns whether ssh looks up the keys of this host as `name`, which is `host` or `[host]:port`.
    pub(super) fn has_name(&self, name: &str) -> bool {
        let [host, port] = ["hostname", "port"].map(|name| self.value(name).unwrap_or_default());
        let own = if port == "22" { host.to_owned() } else { format!("[{host}]:{port}") };
        self.value("hostkeyalias").unwrap_or(&own).eq_ignore_ascii_case(name)
    }

    /// Reads the setting `ProxyJump` of this `host`.
    fn jump_hosts(&self, host: &Destination) -> Result<Vec<Destination>> {
        let Some(list) = self.value("proxyjump") else { return Ok(Vec::new()) };
        let tokens = [("%h", "hostname"), ("%p", "port"), ("%r", "user")];
        let list = tokens.iter().fold(list.replace("%n", &host.address), |list, (token, name)| {
            list.replace(token, self.value(name).unwrap_or_default())
        });
        let read = |text: &str| {
            let jump = SshAddress::parse(text.trim_start_matches("ssh://").trim_end_matches('/'));
            let jump = jump.map_err(|cause| {
                Error::usage(format!("cannot read `ProxyJump {list}`")).because(cause)
            })?;
            let user = jump.user.map(str::to_owned);
            let ssh = Ssh { user, port: jump.port, jump: Vec::new(), ..host.ssh.clone() };
            Ok(Destination { address: jump.address.to_owned(), ssh, ..host.clone() })
        };
        list.split(',').map(read).collect()
    }
}

/// Returns the home folder of this account. Like ssh, it ignores the variable HOME, which may name a shared
/// folder, or the folder of another account after `sudo`.
pub(super) fn home() -> &'static Path {
    static HOME: LazyLock<PathBuf> = LazyLock::new(|| {
        let uid = rustix::process::getuid().as_raw().to_string();
        // A static program cannot ask a directory service itself.
        let found = Command::new("getent").args(["passwd", &uid]).output().map(|it| it.stdout);
        let accounts = found.or_else(|_| fs::read("/etc/passwd")).unwrap_or_default();
        // NAME:PASSWORD:UID:GID:COMMENT:HOME:SHELL
        let mut accounts =
            accounts.split(|byte| *byte == b'\n').map(|line| line.split(|byte| *byte == b':'));
        let own = accounts.find(|fields| fields.clone().nth(2) == Some(uid.as_bytes()));
        Path::new("/").join(OsStr::from_bytes(own.and_then(|mut it| it.nth(5)).unwrap_or_default()))
    });
    &HOME
}

/// Returns the configuration file of the system. An ssh that is not from the distribution may have its own.
pub(super) fn system_config() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| {
        let output = Command::new("ssh").args(["-G", "-F", "/dev/null", "host"]).output();
        let defaults = output.map(|output| output.stdout).unwrap_or_default();
        system_folder(&String::from_utf8_lossy(&defaults)).join("ssh_config")
    });
    &PATH
}

/// Returns the folder of ssh's system files. ssh shows it only in its default for `GlobalKnownHostsFile`.
fn system_folder(defaults: &str) -> &Path {
    let files = defaults.lines().find_map(|line| line.strip_prefix("globalknownhostsfile "));
    Path::new(
        files.and_then(|files| files.split_once("/ssh_known_hosts")).map_or("/etc/ssh", |it| it.0),
    )
}

/// Returns the file `name` in ~/.ssh, if it exists and no other account has put it there.
pub(super) fn user_file(name: &str) -> Option<PathBuf> {
    Some(home().join(".ssh").join(name)).filter(|file| is_own_file(file))
}

/// Returns a line of the system's configuration that includes a file by a relative path. With our option
/// `-F`, ssh looks for this file in ~/.ssh, and so misses its settings.
fn relative_include(config: &str) -> Option<String> {
    let is_relative = |line: &&str| {
        let mut words = line.split([' ', '\t', '=', '"']).filter(|word| !word.is_empty());
        words.next().is_some_and(|name| name.eq_ignore_ascii_case("include"))
            && words.take_while(|word| !word.starts_with('#')).any(|path| !path.starts_with('/'))
    };
    config.lines().find(is_relative).map(|line| line.trim().to_owned())
}

/// Returns false if only ssh can tell which files the setting `name` means. Old releases of ssh print
/// the files of the user with `~/`.
fn has_clear_paths(name: &str, list: &str) -> bool {
    let is_of_user = |path: &str| name == "userknownhostsfile" && path.starts_with("~/");
    let has_tilde = list.split(' ').any(|path| path.starts_with('~') && !is_of_user(path));
    !has_tilde && !list.contains(char::REPLACEMENT_CHARACTER)
}

/// Returns each file that a list of paths in the output of `ssh -G` may mean. ssh does not quote the
/// paths, so a space may be inside a path or between two.
fn possible_paths(list: &str) -> Vec<PathBuf> {
    let words: Vec<&str> = list.split(' ').collect();
    let ranges =
        (0..words.len()).flat_map(|first| (first..words.len()).map(move |last| first..=last));
    let paths = ranges.map(|range| words[range].join(" ")).filter(|path| path != "none");
    paths.map(|path| path.strip_prefix("~/").map_or((&path).into(), |it| home().join(it))).collect()
}

/// Returns false if another account may have put this file in its place.
fn is_own_file(file: &Path) -> bool {
    let is_own = match file.is_absolute() {
        true => refuse_planted_input(file),
        false => refuse_writable(file),
    };
    file.is_file() && is_own.is_ok()
}

/// Returns the settings that plain `ssh` would use, one on each line. ssh does not connect for this.
async fn ask_ssh(destination: &Destination) -> Result<String> {
    let (mut ssh, _config) = ssh_command(destination, &configuration(destination))?;
    // Without `-N`, ssh refuses the setting ForkAfterAuthentication.
    let output = ssh.args(["-G", "-N", "--", &destination.address]).stderr(Stdio::piped()).output();
    let output = output.await.map_err(|cause| cannot_run(destination, &cause))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into()),
        false => Err(explain(destination, &String::from_utf8_lossy(&output.stderr))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host() -> Destination {
        let (name, address) = ("n1".to_owned(), "alias".to_owned());
        Destination { name, address, ssh: Ssh::new("/git/known_hosts".into()), folders: Vec::new() }
    }

    #[test]
    fn each_path_in_a_list_is_found() {
        let paths = possible_paths("/etc/old keys mine ~/more");
        for path in ["/etc/old keys".into(), "mine".into(), home().join("more")] {
            assert!(paths.contains(&path), "{paths:?}");
        }
        assert!(possible_paths("none").is_empty());
    }

    #[test]
    fn keys_that_only_ssh_can_read_are_noted() {
        let is_read = |said: &str| Hop::new(&host(), said).unread.is_none();
        assert!(is_read("userknownhostsfile ~/.ssh/known_hosts /a/b~"));
        for said in [
            "userknownhostsfile /a ~ann/keys",
            "userknownhostsfile /home/ren\u{fffd}/keys",
            "globalknownhostsfile ~/keys",
            "knownhostscommand /bin/keys",
        ] {
            assert!(!is_read(said), "{said}");
        }
        let file = tempfile::NamedTempFile::new_in("/tmp").unwrap();
        let said = format!("userknownhostsfile {}", file.path().display());
        assert!(is_read(&said));
        if std::os::unix::fs::chown(&file, Some(65_534), None).is_err() {
            return eprintln!("skipped: this test needs root");
        }
        assert!(!is_read(&said), "another account has put it into a shared folder");
    }

    /// The user has not chosen the folder of such a file, so no other account may write there.
    #[test]
    fn relative_known_hosts_file_of_an_open_folder_is_not_used() {
        let file = tempfile::NamedTempFile::new_in("/tmp").unwrap();
        let up = "../".repeat(std::env::current_dir().unwrap().components().count());
        let said = format!("userknownhostsfile {up}{}", file.path().display());
        assert_eq!(Hop::new(&host(), &said).known_hosts.len(), 2);
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o666)).unwrap();
        assert_eq!(Hop::new(&host(), &said).known_hosts.len(), 1);
    }

    /// Accounts of a Windows domain have such home folders.
    #[test]
    fn known_hosts_file_with_a_backslash_is_not_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(r"CORP\ann");
        fs::write(&file, "").unwrap();
        let hop = Hop::new(&host(), &format!("userknownhostsfile {}", file.display()));
        assert!(hop.known_hosts.contains(&file), "a changed key would look like a new one");
    }

    #[test]
    fn ssh_of_another_folder_has_its_own_system_files() {
        let said =
            "port 22\nglobalknownhostsfile /opt/etc/ssh_known_hosts /opt/etc/ssh_known_hosts2";
        assert_eq!([said, ""].map(system_folder), ["/opt/etc", "/etc/ssh"].map(Path::new));
    }

    #[test]
    fn relative_include_of_the_system_is_noted() {
        assert_eq!(relative_include("Include /etc/ssh/a.d/*.conf # new\n#Include b"), None);
        assert_eq!(relative_include("Host *\n include=/a b").unwrap(), "include=/a b");
    }

    #[test]
    fn socket_in_a_shared_folder_is_noted() {
        let is_open =
            |path: &str| Hop::new(&host(), &format!("controlpath {path}")).has_open_socket();
        assert!(is_open("/tmp/ssh-root@host") && !is_open("/etc/ssh-root@host"));
    }

    #[test]
    fn tokens_in_jump_hosts_are_replaced() {
        let hop = Hop::new(&host(), "hostname real\nuser ann\nport 22\nproxyjump %r@gw-%h,%n.gw");
        let jumps = hop.jump_hosts(&host()).unwrap();
        assert_eq!([&jumps[0].address, &jumps[1].address], ["gw-real", "alias.gw"]);
        assert_eq!(jumps[0].ssh.user.as_deref(), Some("ann"));
        assert!(hop.has_name("real") && !hop.has_name("[real]:2222"));
    }
}
