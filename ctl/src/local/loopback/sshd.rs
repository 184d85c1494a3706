//! The private sshd. It listens only on 127.0.0.1, and accepts a single key for the current
//! account.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use procfs::process::Process;
use rustix::process::{Signal, geteuid};

use super::{processes, run_for_stdout};
use crate::cli::DEFAULT_INVENTORY;
use crate::error::{Error, Result, file_error};
use crate::files::write_atomically;

const SSHD: &str = "/usr/sbin/sshd";
/// The `PATH` on the hosts.
pub(super) const HOST_PATH: &str = "/usr/local/bin:/usr/bin:/bin";
const START_TIMEOUT: Duration = Duration::from_secs(20);

fn find(dir: &Path) -> Vec<Process> {
    let command = format!("{SSHD} -f {}/sshd_config", dir.display());
    // Match on the joined arguments, because sshd rewrites its command line into a single string.
    let mut found = processes::find(|arguments| {
        arguments.join(" ").trim_start_matches("sshd: ").starts_with(&command)
    });
    let owner = dir.metadata().ok().map(|dir| dir.uid());
    found.retain(|process| owner.is_none_or(|owner| process.uid().is_ok_and(|uid| uid == owner)));
    found
}

pub fn is_running(dir: &Path) -> bool {
    !find(dir).is_empty()
}

/// Stops the sshd whose files are in `dir`, along with its sessions.
pub(super) async fn stop(dir: &Path) -> Result<()> {
    processes::stop(&processes::with_descendants(&find(dir)), Signal::TERM).await
}

/// Creates the host key and the user key in `dir` if they do not exist.
pub async fn create_keys(dir: &Path) -> Result<()> {
    for key in [dir.join("host_key"), dir.join("user_key")] {
        if !key.exists() {
            stop(dir).await?;
            run_for_stdout(
                Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key),
            )?;
        }
        write_atomically(&key.with_extension("pub"), format!("{}\n", public_key(&key)?))?;
    }
    Ok(())
}

fn public_key(private_key: &Path) -> Result<String> {
    run_for_stdout(Command::new("ssh-keygen").args(["-y", "-f"]).arg(private_key))
}

/// Starts the sshd with the keys in `dir`, unless it is already running on `port`. Returns true if
/// it started one.
pub async fn start(dir: &Path, port: u16) -> Result<bool> {
    let host_key = public_key(&dir.join("host_key"))?;
    write_atomically(&dir.join("known_hosts"), format!("[127.0.0.1]:{port} {host_key}\n"))?;
    let config = render_config(dir, port, &current_account()?);
    let [config_file, pid_file, log_file] =
        ["sshd_config", "sshd.pid", "sshd.log"].map(|name| dir.join(name));
    // sshd writes its pid file once it is listening.
    let is_listening = || pid_file.metadata().is_ok_and(|file| file.len() > 0);
    let has_config = fs::read_to_string(&config_file).is_ok_and(|old| old == config);
    if is_running(dir) && is_listening() && has_config {
        return Ok(false);
    }
    stop(dir).await?;
    write_atomically(&config_file, config)?;
    for old in [&pid_file, &log_file] {
        let _ = fs::remove_file(old);
    }
    if geteuid().is_root() {
        // When run as root, sshd needs this empty directory, which the system service normally
        // creates.
        let empty = Path::new("/run/sshd");
        fs::create_dir_all(empty).map_err(file_error("create", empty))?;
    }
    let mut sshd = Command::new(SSHD);
    sshd.env_clear().arg("-f").arg(&config_file).arg("-E").arg(&log_file).stdin(Stdio::null());
    let status = sshd.status().map_err(file_error("run", Path::new(SSHD)))?;
    let deadline = Instant::now() + START_TIMEOUT;
    while status.success() && !is_listening() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    if is_listening() {
        return Ok(true);
    }
    Err(Error::usage("the private sshd did not start")
        .because(crate::local::last_lines(&log_file, 3))
        .hint(format!("if its port is in use, change `port` in {DEFAULT_INVENTORY}")))
}

fn render_config(dir: &Path, port: u16, account: &str) -> String {
    // Enable PAM if the account's password is locked, because sshd without PAM rejects such an
    // account. Only root can read `/etc/shadow` to check this.
    let shadow = fs::read_to_string("/etc/shadow").unwrap_or_default();
    let is_locked = shadow.lines().any(|line| line.starts_with(&format!("{account}:!")));
    let (dir, use_pam) = (dir.display(), if is_locked { "yes" } else { "no" });
    format!(
        "ListenAddress 127.0.0.1:{port}
PidFile {dir}/sshd.pid
HostKey {dir}/host_key
AuthorizedKeysFile {dir}/user_key.pub
AllowUsers {account}
AuthenticationMethods publickey
UsePAM {use_pam}
# This check rejects all keys below /var/tmp.
StrictModes no
PermitUserRC no
# This sshd takes the logins of all hosts at once.
MaxStartups 100
SetEnv PATH={HOST_PATH}
"
    )
}

/// Returns the name of the current account.
pub(super) fn current_account() -> Result<String> {
    run_for_stdout(Command::new("id").arg("-un"))
}
