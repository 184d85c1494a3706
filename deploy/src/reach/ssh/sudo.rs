//! The passwords for `sudo`. They stay in the memory of this process.
//!
//! PAM counts each wrong password and each unanswered question of sudo, and may then lock the account.
//! So sudo starts only when a password is there, and on one host at a time. After a wrong password, the
//! user answers the next question of the same sudo.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{LazyLock, OnceLock};

use api::messages::{Verb, message};
use tokio::sync::{Mutex, MutexGuard};

use super::destination::Destination;
use crate::error::{Error, Kind};

/// Asks the user for a password. Returns `None` without an answer.
pub type Prompt = fn(question: &str) -> Option<String>;

static PROMPT: OnceLock<Prompt> = OnceLock::new();
static PASSWORDS: LazyLock<Mutex<Passwords>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Passwords {
    /// The password that a new host gets. It no longer changes after a host has accepted it.
    usual: Option<String>,
    /// The password that sudo has accepted, by the name of the host.
    accepted: BTreeMap<String, String>,
    /// The hosts that have refused their last password. They get no further one.
    refusing: BTreeSet<String>,
    /// True after a question to which the user gave no answer.
    is_user_silent: bool,
}

/// Without this call, no password is available, because this crate never asks the user.
pub fn ask_with(prompt: Prompt) {
    let _ = PROMPT.set(prompt);
}

/// Waits for the open questions, and returns whether the user has typed a password. A command with a
/// short time limit starts again then.
pub async fn was_typed() -> bool {
    PASSWORDS.lock().await.usual.is_some()
}

impl Passwords {
    /// Asks the user for a password, unless an earlier question got no answer.
    async fn ask(&mut self, question: String) -> Option<String> {
        if self.is_user_silent {
            return None;
        }
        let prompt = *PROMPT.get()?;
        let typed = tokio::task::spawn_blocking(move || prompt(&question)).await.unwrap_or(None);
        self.is_user_silent = typed.is_none();
        // Until a host accepts a password, the latest one is the best guess for the other hosts.
        if self.accepted.is_empty() {
            self.usual.clone_from(&typed);
        }
        typed
    }
}

/// The right of one host to try passwords. The other hosts wait until it is dropped.
pub(super) struct Turn<'a> {
    destination: &'a Destination,
    all: MutexGuard<'static, Passwords>,
    password: String,
    is_sent: bool,
}

impl<'a> Turn<'a> {
    /// Waits for the other hosts, and chooses the first password: a known one, or one from the user.
    /// Fails if this host has refused a password, or if another has and none has accepted one, because
    /// further attempts could lock the account.
    pub(super) async fn take(destination: &'a Destination) -> Result<Turn<'a>, Refusal> {
        let mut all = PASSWORDS.lock().await;
        if all.refusing.contains(&destination.name) {
            return Err(Refusal::WrongPassword);
        }
        if all.accepted.is_empty() && !all.refusing.is_empty() {
            return Err(Refusal::NotTried);
        }
        let question = format!("sudo password for {} (and the other hosts)", destination.login());
        let password = match all.accepted.get(&destination.name).or(all.usual.as_ref()) {
            Some(known) => known.clone(),
            None => all.ask(question).await.ok_or(Refusal::NeedsPassword)?,
        };
        Ok(Turn { destination, all, password, is_sent: false })
    }

    /// Returns the answer to the next question of sudo. A second question means a wrong password.
    pub(super) async fn answer(&mut self) -> Result<String, Refusal> {
        if self.is_sent {
            self.record_refusal();
            let question =
                format!("wrong password; sudo password for {}", self.destination.login());
            self.password = self.all.ask(question).await.ok_or(Refusal::WrongPassword)?;
        }
        self.is_sent = true;
        Ok(self.password.clone())
    }

    pub(super) fn record_refusal(&mut self) {
        self.all.refusing.insert(self.destination.name.clone());
    }

    pub(super) fn record_success(mut self) {
        self.all.refusing.remove(&self.destination.name);
        self.all.accepted.insert(self.destination.name.clone(), self.password);
    }
}

/// Why sudo has not run a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    NeedsPassword,
    WrongPassword,
    NotTried,
    NeedsTerminal,
    /// Has the words of sudo.
    Other(String),
}

impl Refusal {
    /// Reads the message of sudo or sudo-rs, because their exit code is the same for all causes.
    pub(super) fn of(said: &str) -> Refusal {
        if said.contains("must have a tty") {
            Refusal::NeedsTerminal
        } else if said.contains(" is required") {
            Refusal::NeedsPassword
        } else if said.contains(" incorrect ") {
            Refusal::WrongPassword
        } else {
            Refusal::Other(said.to_owned())
        }
    }

    /// Returns the error for the operator, with the remedy for this refusal of sudo.
    pub(super) fn explain(self, destination: &Destination) -> Error {
        let Destination { name, deploy_dir, data_dir, ssh, .. } = destination;
        let login = ssh.user.as_deref().unwrap_or("ACCOUNT");
        let error = Error::new(Kind::Remote, "cannot use sudo").on(&**name);
        match self {
            Refusal::NeedsPassword => error
                .because("sudo needs a password, but none was typed on a terminal")
                .hint("run the command on a terminal, or allow sudo without a password (NOPASSWD)"),
            Refusal::WrongPassword => error.because("sudo refuses the password").hint(format!(
                "run the command again. If the password was right, the account may be locked: \
                 `faillock --user {login}` shows this, as root on the host"
            )),
            Refusal::NotTried => {
                error.because("sudo was not tried, because another host has refused the password")
            }
            Refusal::NeedsTerminal => error
                .because(
                    "sudo has the setting `requiretty`, but paxosctl opens no terminal on a host",
                )
                .hint(format!(
                    "add the line `Defaults:{login} !requiretty` with `visudo` on the host"
                )),
            Refusal::Other(said) => {
                let (deploy_dir, data_dir) = (deploy_dir.display(), data_dir.display());
                let need = match ssh.sudo {
                    Some(_) => "the login is not root, and must use sudo".to_owned(),
                    None => format!("the login needs sudo to write to {deploy_dir} and {data_dir}"),
                };
                error.because(need).because(said).hint(message!(
                    "allow the login to run all commands with sudo, or prepare the host once with ",
                    Verb::Bootstrap.on(name)
                ))
            }
        }
    }
}
