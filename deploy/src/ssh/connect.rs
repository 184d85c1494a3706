//! A connection to a host, and the account and the condition of its scripts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hosts::HostKeys;

use super::command::{Condition, OutputUse};
use super::configuration::Options;
use super::destination::Destination;
use super::known_hosts;
use super::login::Connection;
use crate::error::{LoginFailure, Result};

/// One authenticated connection to a host. It ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Session {
    name: Arc<str>,
    pub(super) connection: Arc<Connection>,
    pub(super) condition: Option<Arc<Condition>>,
    /// [`Destination::folders`], or empty for scripts that run under the login account.
    pub(super) folders: Arc<[PathBuf]>,
    pub(super) output_use: OutputUse,
}

impl Session {
    pub async fn connect(destination: &Destination) -> Result<Session> {
        let options = Options::of(destination).await?;
        let key_files = options.key_files_with(&destination.ssh.known_hosts);
        let log_in = || Connection::open(destination, &key_files, HostKeys::Strict);
        // ssh does not say why the login to a jump host has failed.
        let has_jump_host = options.get("proxyjump").is_some();
        let accepts_new = destination.ssh.host_keys == HostKeys::AcceptNew;
        let connection = match log_in().await {
            Err(error)
                if accepts_new
                    && (has_jump_host || error.login == Some(LoginFailure::UnknownKey)) =>
            {
                known_hosts::record_new(destination).await?;
                log_in().await?
            }
            outcome => outcome?,
        };
        Ok(Session::new(&destination.name, &destination.folders, connection))
    }

    fn new(name: &str, folders: &[PathBuf], connection: Connection) -> Session {
        Session {
            name: name.into(),
            connection: Arc::new(connection),
            condition: None,
            folders: folders.into(),
            output_use: OutputUse::Parsed,
        }
    }

    /// Returns a session without a connection, for tests that only need its error messages.
    #[cfg(test)]
    pub(super) fn unconnected() -> Session {
        Session::new("n1", &[], Connection::closed())
    }

    pub(crate) fn only_if(&self, condition: Condition) -> Session {
        Session { condition: Some(Arc::new(condition)), ..self.clone() }
    }

    /// Returns a session whose scripts run under the login account, which may be root. Such a script
    /// must use no file in the folders of the node. So it has no condition: the operator lock is there.
    pub fn as_login(&self) -> Session {
        Session { folders: [].into(), ..self.unconditional() }
    }

    /// Returns a session whose scripts run under the account that owns `folder`, and use no files in
    /// other folders.
    pub(crate) fn for_files_in(&self, folder: &Path) -> Session {
        Session { folders: [folder.to_owned()].into(), ..self.clone() }
    }

    /// Returns a session for scripts with long output, such as traces. Show or save this output, or
    /// parse it line by line: parsing all of it at once could take too much memory.
    pub fn for_long_output(&self) -> Session {
        Session { output_use: OutputUse::PassedOn, ..self.clone() }
    }

    pub(super) fn unconditional(&self) -> Session {
        Session { condition: None, ..self.clone() }
    }

    pub fn name(&self) -> &str {
        &self.name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The condition opens a file in the folder of the node, which may be a link to a file of root.
    #[test]
    fn script_of_the_login_does_not_open_the_operator_lock() {
        let condition = Condition { before: String::new(), after: "6>>lock.scripts".to_owned() };
        assert!(Session::unconnected().only_if(condition).as_login().condition.is_none());
    }
}
