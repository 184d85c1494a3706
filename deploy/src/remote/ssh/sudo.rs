//! Manages `sudo` passwords, which are kept only in this process's memory.
//!
//! PAM counts every wrong password and every unanswered sudo prompt, and may eventually lock the
//! account. sudo is therefore started only when a password is available, and on one host at a time.
//! After a wrong password, the user is prompted again and the answer goes to the same sudo process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{LazyLock, OnceLock};

use api::messages::{Verb, message};
use tokio::sync::{Mutex, MutexGuard};

use super::destination::Destination;
use crate::error::{Error, Kind};

/// Prompts the user for a password. Returns `None` if the user does not enter one.
pub type Prompt = fn(question: &str) -> Option<String>;

static PROMPT: OnceLock<Prompt> = OnceLock::new();
static PASSWORDS: LazyLock<Mutex<Passwords>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Passwords {
    /// The password to try first on a new host. It no longer changes once any host has accepted a
    /// password.
    default_password: Option<String>,
    /// The password that sudo accepted, by host name.
    accepted: BTreeMap<String, String>,
    /// The hosts that rejected the last password sent to them. No further passwords are sent to
    /// them.
    rejected_by: BTreeSet<String>,
    /// True once the user has left a prompt unanswered.
    has_unanswered_prompt: bool,
}

/// Installs the password prompt. Without it no password is available, because this crate never
/// prompts the user itself.
pub fn set_prompt(prompt: Prompt) {
    let _ = PROMPT.set(prompt);
}

/// Waits for pending prompts, and returns whether the user has typed a password. If so, a
/// `paxosctl` command with a short timeout should start over, because typing may have used up that
/// time.
pub async fn was_password_entered() -> bool {
    PASSWORDS.lock().await.default_password.is_some()
}

impl Passwords {
    /// Prompts the user for a password, unless an earlier prompt went unanswered.
    async fn ask(&mut self, question: String) -> Option<String> {
        if self.has_unanswered_prompt {
            return None;
        }
        let prompt = *PROMPT.get()?;
        let typed = tokio::task::spawn_blocking(move || prompt(&question)).await.unwrap_or(None);
        self.has_unanswered_prompt = typed.is_none();
        // Until a host accepts a password, the latest one is the best guess for the other hosts.
        if self.accepted.is_empty() {
            self.default_password.clone_from(&typed);
        }
        typed
    }
}

/// Exclusive permission for one host to try passwords. The other hosts wait until it is dropped.
pub(super) struct PasswordSession<'a> {
    destination: &'a Destination,
    all: MutexGuard<'static, Passwords>,
    password: String,
    is_sent: bool,
}

impl<'a> PasswordSession<'a> {
    /// Waits until no other host is trying passwords, then chooses the first password to try: a
    /// known one, or one entered by the user. To avoid locking the account, fails if this host has
    /// already rejected a password, or if another host has rejected one and no host has accepted
    /// any.
    pub(super) async fn acquire(
        destination: &'a Destination,
    ) -> Result<PasswordSession<'a>, SudoFailure> {
        let mut all = PASSWORDS.lock().await;
        if all.rejected_by.contains(&destination.name) {
            return Err(SudoFailure::WrongPassword);
        }
        if all.accepted.is_empty() && !all.rejected_by.is_empty() {
            return Err(SudoFailure::NotTried);
        }
        let question = format!("sudo password for {} (and the other hosts)", destination.login());
        let password = match all.accepted.get(&destination.name).or(all.default_password.as_ref()) {
            Some(known) => known.clone(),
            None => all.ask(question).await.ok_or(SudoFailure::NeedsPassword)?,
        };
        Ok(PasswordSession { destination, all, password, is_sent: false })
    }

    /// Returns the password for sudo's next prompt. A second prompt means that the previous
    /// password was wrong.
    pub(super) async fn next_password(&mut self) -> Result<String, SudoFailure> {
        if self.is_sent {
            self.record_rejection();
            let question =
                format!("wrong password; sudo password for {}", self.destination.login());
            self.password = self.all.ask(question).await.ok_or(SudoFailure::WrongPassword)?;
        }
        self.is_sent = true;
        Ok(self.password.clone())
    }

    pub(super) fn record_rejection(&mut self) {
        self.all.rejected_by.insert(self.destination.name.clone());
    }

    pub(super) fn record_success(mut self) {
        self.all.rejected_by.remove(&self.destination.name);
        self.all.accepted.insert(self.destination.name.clone(), self.password);
    }
}

/// Why sudo did not run a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SudoFailure {
    NeedsPassword,
    WrongPassword,
    NotTried,
    NeedsTerminal,
    /// Any other failure, with sudo's own message.
    Other(String),
}

impl SudoFailure {
    /// Classifies the message from sudo or sudo-rs, because their exit code is the same for all
    /// causes.
    pub(super) fn of(output: &str) -> SudoFailure {
        if output.contains("must have a tty") {
            SudoFailure::NeedsTerminal
        } else if output.contains(" is required") {
            SudoFailure::NeedsPassword
        } else if output.contains(" incorrect ") {
            SudoFailure::WrongPassword
        } else {
            SudoFailure::Other(output.to_owned())
        }
    }

    /// Returns the error for the operator, with a hint on how to fix this sudo failure.
    pub(super) fn explain(self, destination: &Destination) -> Error {
        let Destination { name, deploy_dir, data_dir, ssh, .. } = destination;
        let login = ssh.user.as_deref().unwrap_or("ACCOUNT");
        let error = Error::new(Kind::Remote, "cannot use sudo").on(&**name);
        match self {
            SudoFailure::NeedsPassword => error
                .because("sudo needs a password, but none was entered on a terminal")
                .hint("run the command on a terminal, or allow sudo without a password (NOPASSWD)"),
            SudoFailure::WrongPassword => error.because("sudo rejected the password").hint(format!(
                "run the command again. If the password was correct, the account may be locked: \
                 check with `faillock --user {login}` as root on the host"
            )),
            SudoFailure::NotTried => {
                error.because("sudo was not attempted, because another host rejected the password")
            }
            SudoFailure::NeedsTerminal => error
                .because(
                    "sudo is configured with `requiretty`, but paxosctl does not allocate a \
                     terminal on the host",
                )
                .hint(format!(
                    "add the line `Defaults:{login} !requiretty` with `visudo` on the host"
                )),
            SudoFailure::Other(output) => {
                let (deploy_dir, data_dir) = (deploy_dir.display(), data_dir.display());
                let need = match ssh.sudo {
                    Some(_) => "the ssh user is not root and must use sudo".to_owned(),
                    None => format!("the ssh user needs sudo to write to {deploy_dir} and {data_dir}"),
                };
                error.because(need).because(output).hint(message!(
                    "allow the ssh user to run all commands with sudo, or prepare the host once \
                     with ",
                    Verb::Bootstrap.on(name)
                ))
            }
        }
    }
}
