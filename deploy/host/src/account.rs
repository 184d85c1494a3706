//! Looks up and creates Unix accounts, and runs code with another account's privileges.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::{Gid, Uid, getegid, geteuid};
use rustix::thread::{
    clear_ambient_capability_set, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};

use crate::failure::{Context, Result, fail};
use crate::files::read_system_file;
use crate::process::{self, run_tool};

#[derive(Clone, Debug)]
pub(crate) struct Account {
    pub(crate) name: String,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) home: PathBuf,
    groups: Vec<Gid>,
}

pub(crate) fn current_uid() -> u32 {
    geteuid().as_raw()
}

impl Account {
    /// Returns the account that this process runs as.
    pub(crate) fn current() -> Account {
        let uid = current_uid();
        let mut current = Account::find(&uid.to_string()).unwrap_or_else(|| Account {
            name: uid.to_string(),
            uid,
            gid: 0,
            home: "/".into(),
            groups: Vec::new(),
        });
        current.gid = getegid().as_raw();
        if let Some(home) = std::env::var_os("HOME") {
            current.home = home.into();
        }
        current
    }

    /// Returns a stand-in for an account that does not exist yet. Like a new account, it owns no
    /// files and is in no group.
    pub(crate) fn stand_in(name: &str) -> Account {
        // Distributions reserve this id, and never assign it.
        const UNUSED_ID: u32 = 65_533;
        let (name, home) = (name.to_owned(), "/".into());
        Account { name, uid: UNUSED_ID, gid: UNUSED_ID, home, groups: Vec::new() }
    }

    /// Finds an account by name or uid. A statically linked binary cannot load NSS modules (for
    /// LDAP and similar), so this falls back to the `getent` command, and reads the groups with the
    /// `id` command.
    pub(crate) fn find(name_or_uid: &str) -> Option<Account> {
        let matches = |account: &Account| {
            account.name == name_or_uid || account.uid.to_string() == name_or_uid
        };
        let find_in = |table: String| table.lines().filter_map(Account::parse).find(matches);
        let output_of =
            |program, arguments: [&str; 2]| run_tool(process::command(program).args(arguments), "");
        let mut account = find_in(read_system_file("/etc/passwd"))
            .or_else(|| find_in(output_of("getent", ["passwd", name_or_uid]).ok()?))?;
        if account.uid != current_uid() {
            let groups = output_of("id", ["-G", &account.name]).unwrap_or_default();
            let groups = groups.split_whitespace().filter_map(|gid| gid.parse().ok());
            account.groups = groups.map(Gid::from_raw).collect();
        }
        Some(account)
    }

    /// Parses `NAME:PASSWORD:UID:GID:COMMENT:HOME:SHELL`.
    fn parse(line: &str) -> Option<Account> {
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _, uid, gid, _, home, _] = fields[..] else { return None };
        Some(Account {
            name: name.to_owned(),
            uid: uid.parse().ok()?,
            gid: gid.parse().ok()?,
            home: home.into(),
            groups: Vec::new(),
        })
    }

    /// Returns the account with this name, creating it if necessary. A new account gets a shell and
    /// a home directory only if `allows_login` is set.
    pub(crate) fn create(name: &str, allows_login: bool) -> Result<Account> {
        if Account::find(name).is_none() {
            let (home, shell) = match allows_login {
                true => (format!("/home/{name}"), "/bin/sh"),
                false => ("/".to_owned(), "/bin/false"),
            };
            let mut add = process::command("useradd");
            if process::is_installed("useradd") {
                // Without PAM, sshd rejects an account whose password is the default `!`.
                add.args(["--system", "--user-group", "--password", "*", "--home-dir", &home]);
                add.arg(if allows_login { "--create-home" } else { "--no-create-home" });
                add.args(["--shell", shell]);
            } else {
                // Fall back to the BusyBox tools. The group may already exist.
                let _ = run_tool(process::command("addgroup").args(["-S", name]), "");
                add = process::command("adduser");
                add.args(["-S", "-D", "-G", name, "-h", &home, "-s", shell]);
                add.args((!allows_login).then_some("-H"));
            }
            run_tool(add.arg(name), "")?;
        }
        match Account::find(name) {
            Some(account) if account.uid != 0 => Ok(account),
            Some(_) => fail(format!(
                "the account {name} has root privileges, so paxos-node must not run as it"
            )),
            None => fail(format!("the account {name} was created but cannot be found")),
        }
    }

    /// Runs `work` with this account's privileges, so that the account cannot escalate its
    /// privileges by planting symlinks in its directories.
    ///
    /// Linux tracks credentials per thread, so `work` runs on a separate thread. That thread keeps
    /// root as its *saved* user ID, so the account cannot ptrace it. Processes that the thread
    /// spawns do not keep root as their saved ID.
    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        if self.uid == current_uid() {
            return work();
        }
        let in_thread = || {
            self.set_credentials(Uid::ROOT)?;
            work()
        };
        let outcome = std::thread::scope(|scope| scope.spawn(in_thread).join());
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Permanently drops root privileges. Call this before the process starts any threads.
    pub(crate) fn switch_to(&self) -> Result<()> {
        self.set_credentials(Uid::from_raw(self.uid))
    }

    /// Switches this thread to the account's user and groups. Afterwards, the only user it can
    /// switch back to is `saved`.
    fn set_credentials(&self, saved: Uid) -> Result<()> {
        let (uid, gid) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid));
        // The account must not inherit the login session's keyring or capabilities. Errors from the
        // next two calls are ignored: if the kernel or container does not support them, there is
        // nothing to inherit.
        let _ = clear_ambient_capability_set();
        // SAFETY: a null pointer requests a new anonymous keyring.
        unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, 0_usize) };
        set_thread_groups(&self.groups)
            .and_then(|()| set_thread_res_gid(gid, gid, gid))
            .and_then(|()| set_thread_res_uid(uid, uid, saved))
            .cannot(format_args!("switch to the account {}", self.name))
    }

    /// Returns a command with this account's environment. Spawn it inside [`Account::run`].
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = process::command(program);
        command.env("USER", &self.name).env("LOGNAME", &self.name).env("HOME", &self.home);
        command.env("XDG_RUNTIME_DIR", format!("/run/user/{}", self.uid));
        command
    }

    /// Runs a system tool as this account and returns its stdout.
    pub(crate) fn run_tool(&self, args: &[&str], input: &str) -> Result<String> {
        self.run(|| run_tool(self.command(args[0]).args(&args[1..]), input))
    }
}
