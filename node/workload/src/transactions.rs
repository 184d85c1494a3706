//! Transactions (`WATCH … MULTI … EXEC`) for [`Client`], which never retries a command with an
//! unknown outcome.
//!
//! A transaction must use one connection from start to finish, because the server queues commands
//! per connection. If the client has to switch nodes, it retries or abandons the entire
//! transaction. Only `EXEC` has an effect: if the connection closes before the client sends `EXEC`,
//! nothing was executed.

use bytes::Bytes;
use redis_client::resp::Reply;
use redis_client::{
    Client, Command, CommandResult, Connection, ConnectionError, REDIRECTS_MAX, result_of,
    should_switch_node,
};

/// The result of one attempt to run a transaction on one node.
enum Attempt {
    Ended(CommandResult),
    MovedTo(String),
}

/// Executes all commands atomically. [`CommandResult::Done`] holds their replies.
pub async fn run(client: &mut Client, commands: &[Command]) -> CommandResult {
    run_watched(client, None, |_| commands.to_vec()).await.1
}

/// Executes a transaction that may depend on a key's value. Watches and reads the key `watched`,
/// passes its value to `plan`, and executes the commands that `plan` returns. If another client
/// changes the key before `EXEC`, no command is executed, and [`CommandResult::Done`] holds nil.
/// Returns the value, if it was read, and the result.
pub async fn run_watched(
    client: &mut Client,
    watched: Option<&Bytes>,
    plan: impl Fn(Option<Bytes>) -> Vec<Command>,
) -> (Option<Bytes>, CommandResult) {
    for _ in 0..=REDIRECTS_MAX {
        let mut connection = match client.take_connection().await {
            Ok(connection) => connection,
            Err(error_code) => return (None, CommandResult::Rejected(error_code)),
        };
        let read = match watched {
            Some(key) => watch(&mut connection, key).await,
            None => Ok(None),
        };
        let (value, attempt) = match read {
            Ok(value) => (value.clone(), execute(&mut connection, &plan(value)).await),
            Err(attempt) => (None, attempt),
        };
        let result = match attempt {
            Attempt::Ended(result) => result,
            Attempt::MovedTo(address) => {
                client.follow(address);
                continue;
            }
        };
        match &result {
            CommandResult::Done(_) => client.put_back(connection),
            // Do not reuse this connection. It may still be watching the key, which could make the
            // next transaction fail.
            CommandResult::Rejected(error_code) => {
                if should_switch_node(error_code)
                    || error_code == "TIMEOUT"
                    || error_code == "CLOSED"
                {
                    client.switch_to_next_node();
                }
            }
            CommandResult::Unknown(_) => client.switch_to_next_node(),
        }
        return (value, result);
    }
    (None, CommandResult::Rejected("MOVED".to_owned()))
}

/// Sends `WATCH` for a key and returns the key's value.
async fn watch(connection: &mut Connection, key: &Bytes) -> Result<Option<Bytes>, Attempt> {
    // The client has only sent reads so far. If the connection is lost, no write was executed, so
    // the transaction counts as rejected.
    let rejected =
        |error: ConnectionError| Attempt::Ended(CommandResult::Rejected(error.code().to_owned()));
    for words in [&[b"WATCH", &key[..]], &[b"GET".as_slice(), key]] {
        let reply = connection.call(words).await.map_err(rejected)?;
        if let Some(address) = reply.moved_to() {
            return Err(Attempt::MovedTo(address.to_owned()));
        }
        match reply {
            Reply::Simple(_) => {}
            Reply::Bulk(value) => return Ok(Some(value)),
            Reply::Nil => return Ok(None),
            other => return Err(Attempt::Ended(result_of(other))),
        }
    }
    unreachable!("a server never replies to GET with a simple string")
}

/// Sends `MULTI`, the commands and `EXEC` in one write.
async fn execute(connection: &mut Connection, commands: &[Command]) -> Attempt {
    let mut all: Vec<Command> = vec![vec![Bytes::from_static(b"MULTI")]];
    all.extend_from_slice(commands);
    all.push(vec![Bytes::from_static(b"EXEC")]);
    let replies = match connection.call_all(&all).await {
        Ok(replies) => replies,
        Err(error) => return Attempt::Ended(CommandResult::Unknown(error.code())),
    };
    let result = replies.last().expect("`EXEC` has a reply");
    if result.error_code().is_none() {
        return Attempt::Ended(CommandResult::Done(result.clone()));
    }
    // The node rejected the transaction, so nothing was executed. If it redirected a command, retry
    // the transaction on the redirect target.
    if let Some(address) = replies.iter().find_map(Reply::moved_to) {
        return Attempt::MovedTo(address.to_owned());
    }
    let error_code = replies.iter().find_map(Reply::error_code).unwrap_or_default();
    Attempt::Ended(CommandResult::Rejected(error_code.to_owned()))
}
