//! A client that retries writes safely. It sends every write through the command `ONCE`, which
//! executes a write only once. A retry gets the answer of the first execution.
//!
//! `node/CLIENTS.md` explains how an application can use `ONCE` for its own retries.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::client::{Client, CommandResult, Target};
use crate::resp::Reply;

/// Pause before the client repeats a command that was refused or not answered.
const PAUSE: Duration = Duration::from_millis(20);

/// A client that retries writes safely through the command `ONCE`. It sends one write at a time.
#[derive(Debug)]
pub struct OnceClient {
    client: Client,
    session: Bytes,
    /// The sequence number of the next write in this session. The cluster uses it to recognize
    /// retries.
    next: u64,
    /// Number of retries so far, for all writes together.
    repeated: u64,
}

/// The reason why a write failed, or why no session could be opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OnceError {
    /// The write changed nothing, because the cluster refused every attempt, or because the command
    /// itself failed. The field holds the first word of the error.
    Refused(String),
    /// The outcome is unknown, because there was no answer in time or the session expired. Do not
    /// use this client again: its next write would have the same sequence number as this write,
    /// which the cluster may still execute.
    Unknown(String),
}

impl OnceClient {
    /// Opens a session in the cluster. If an attempt fails, repeats it until `patience` has passed.
    /// An attempt may succeed although its answer is lost. The cluster then keeps an unused session
    /// until the session expires.
    pub async fn open(target: Target, patience: Duration) -> Result<OnceClient, OnceError> {
        let mut client = Client::new(target, 0);
        let session = |result: &CommandResult| match result {
            CommandResult::Done(Reply::Integer(session)) => Some(session.to_string().into()),
            _ => None,
        };
        let opened =
            repeat(&mut client, &[b"ONCE", b"OPEN"], Instant::now() + patience, session).await;
        let session = opened.map_err(OnceError::Refused)?;
        Ok(OnceClient { client, session, next: 1, repeated: 0 })
    }

    /// Number of retries since this client was created, for all writes together.
    pub fn repeated(&self) -> u64 {
        self.repeated
    }

    /// Sends one write, and repeats it until there is an answer, for at most `patience`. If the
    /// command itself fails (`WRONGTYPE`, …), returns [`OnceError::Refused`] with the first word of
    /// the error. A failed command uses up its sequence number too.
    pub async fn write(&mut self, words: &[&[u8]], patience: Duration) -> Result<Reply, OnceError> {
        let number = self.next.to_string();
        let session = self.session.clone();
        let mut command: Vec<&[u8]> = vec![b"ONCE", &session, number.as_bytes()];
        command.extend(words);
        let deadline = Instant::now() + patience;
        // True if an earlier attempt has an unknown outcome. In this case, an error reply to a
        // later attempt does not prove that the write was not executed.
        let mut in_doubt = false;
        // True if the cluster has already executed this write. It then answers every retry with the
        // first answer.
        let mut is_settled = false;
        loop {
            let last = match self.client.call(&command).await {
                CommandResult::Done(reply) => {
                    self.next += 1;
                    return Ok(reply);
                }
                CommandResult::Unknown(why @ ("ONCEDONE" | "ONCEEXPIRED")) => {
                    return Err(OnceError::Unknown(why.to_owned()));
                }
                CommandResult::Unknown(why) => {
                    in_doubt = true;
                    why.to_owned()
                }
                CommandResult::Refused(word) if may_pass(&word) => word,
                CommandResult::Refused(word) => {
                    // Either the cluster refused this attempt, or the command was executed and
                    // failed. Ask the cluster whether the sequence number is used, because only an
                    // executed command uses it.
                    if is_settled || !self.is_number_taken(deadline).await? {
                        self.next += 1;
                        return Err(OnceError::Refused(word));
                    }
                    (is_settled, in_doubt) = (true, true);
                    word
                }
            };
            if Instant::now() >= deadline {
                let error = if in_doubt { OnceError::Unknown } else { OnceError::Refused };
                return Err(error(last));
            }
            self.repeated += 1;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Returns whether the refused write has used its sequence number. To find out, this function
    /// sends a command without any effect under the same number. If the cluster executes this
    /// command, the number was unused. Otherwise the cluster reports that another command has the
    /// number.
    async fn is_number_taken(&mut self, deadline: Instant) -> Result<bool, OnceError> {
        let number = self.next.to_string();
        let session = self.session.clone();
        let nothing: [&[u8]; 5] = [b"ONCE", &session, number.as_bytes(), b"GETEX", b"once:nothing"];
        let is_taken = |result: &CommandResult| match result {
            CommandResult::Done(_) => Some(false),
            CommandResult::Refused(word) if word == "ONCEOTHER" => Some(true),
            _ => None,
        };
        repeat(&mut self.client, &nothing, deadline, is_taken).await.map_err(OnceError::Unknown)
    }
}

/// Repeats a command until `accept` returns a value for its result, and returns this value. After
/// `deadline`, returns the last result as an error text.
async fn repeat<T>(
    client: &mut Client,
    command: &[&[u8]],
    deadline: Instant,
    accept: impl Fn(&CommandResult) -> Option<T>,
) -> Result<T, String> {
    loop {
        let result = client.call(command).await;
        if let Some(accepted) = accept(&result) {
            return Ok(accepted);
        }
        if Instant::now() >= deadline {
            return Err(match result {
                CommandResult::Done(reply) => format!("{reply:?}"),
                CommandResult::Refused(word) => word,
                CommandResult::Unknown(why) => why.to_owned(),
            });
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns true for temporary errors, after which a retry may succeed. A node reports such an error
/// before it checks whether an earlier attempt was executed. Therefore the error says nothing about
/// earlier attempts.
pub(crate) fn may_pass(word: &str) -> bool {
    const BY_STATE: [&str; 5] = ["CLUSTERDOWN", "TRYAGAIN", "MOVED", "OOM", "CONNECT"];
    const BY_ACCESS: [&str; 5] = ["MAXCLIENTS", "NOAUTH", "WRONGPASS", "NOPERM", "AUTH"];
    BY_STATE.contains(&word) || BY_ACCESS.contains(&word)
}
