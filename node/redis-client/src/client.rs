//! A cluster-aware client. It never retries a command with an unknown outcome, because that could
//! execute the command twice.
//!
//! The client keeps a single connection, to any node. If the connection closes, the commands
//! without a reply have an unknown outcome, and subsequent commands go to another node. A node with
//! the `redirect` setting may reply with `-MOVED`. In that case it did not execute the command, so
//! the client resends it to the node named in the reply.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::connection::{Command, Connection, ConnectionError, command};
use crate::resp::{REPLY_BYTES_MAX, Reply};
use crate::stream::Tls;

/// Maximum number of redirects. Beyond that, a command or transaction is treated as rejected.
pub const REDIRECTS_MAX: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandResult {
    /// The server executed the command. The reply is not an error.
    Done(Reply),
    /// The command was not executed. The field holds the first word of the error.
    Rejected(String),
    /// The server may have executed the command, or may still execute it. The field is a one-word
    /// cause, such as `TIMEOUT`.
    Unknown(&'static str),
}

/// How a client reaches the cluster.
#[derive(Clone, Debug)]
pub struct Target {
    /// The addresses of the nodes as `host:port`.
    pub nodes: Vec<String>,
    /// The addresses to which the client may follow a redirect. `None` allows any address.
    pub redirects: Option<Vec<String>>,
    /// Maps node addresses that this machine cannot reach directly to the addresses to use instead.
    pub routes: BTreeMap<String, String>,
    /// User name and password.
    pub credentials: Option<(String, String)>,
    /// `None` for unencrypted connections.
    pub tls: Option<Tls>,
    /// Timeout for each connection attempt and for each reply.
    pub timeout: Duration,
}

impl Target {
    /// Returns a target for a cluster without authentication.
    pub fn open(nodes: Vec<String>) -> Target {
        // Use a timeout longer than the default `hold_ms` (how long a node lets a request wait), so
        // that the client receives the node's error reply instead of timing out.
        Target {
            nodes,
            redirects: None,
            routes: BTreeMap::new(),
            credentials: None,
            tls: None,
            timeout: Duration::from_secs(6),
        }
    }

    /// Returns the address at which this machine reaches the node with `address`.
    pub fn route<'a>(&'a self, address: &'a str) -> &'a str {
        self.routes.get(address).map_or(address, String::as_str)
    }

    /// Opens a connection to the node at `address`, without authenticating.
    pub async fn connect(
        &self,
        address: &str,
        connect_timeout: Duration,
    ) -> Result<Connection, ConnectionError> {
        let opened = Connection::open_through(
            self.route(address),
            address,
            self.tls.as_ref(),
            connect_timeout,
        );
        Ok(opened.await?.with_timeout(self.timeout))
    }
}

/// A client that follows redirects and switches nodes after a failure.
#[derive(Debug)]
pub struct Client {
    target: Target,
    /// Address for the next connection: a node in `target`, or the node named by the last `-MOVED`.
    address: String,
    next_node: usize,
    connection: Option<Connection>,
    reply_bytes_max: usize,
    database: u32,
}

impl Client {
    /// Creates a client that connects to node number `start` first. Give each client a different
    /// number to spread them across the nodes.
    pub fn new(target: Target, start: usize) -> Client {
        assert!(!target.nodes.is_empty(), "a client needs the address of at least one node");
        let next_node = start % target.nodes.len();
        let address = target.nodes[next_node].clone();
        Client {
            target,
            address,
            next_node,
            connection: None,
            reply_bytes_max: REPLY_BYTES_MAX,
            database: 0,
        }
    }

    /// See [`Connection::with_replies_up_to`].
    pub fn with_replies_up_to(self, reply_bytes_max: usize) -> Client {
        Client { reply_bytes_max, ..self }
    }

    /// Selects the database for subsequent commands. The selection persists when the client
    /// switches nodes.
    pub fn select(&mut self, database: u32) {
        if database != self.database {
            self.database = database;
            self.connection = None;
        }
    }

    /// Sends all commands as a pipeline. Returns their results in the same order.
    pub async fn run(&mut self, commands: &[Command]) -> Vec<CommandResult> {
        let mut results: Vec<Option<CommandResult>> = vec![None; commands.len()];
        let mut pending: Vec<usize> = (0..commands.len()).collect();
        for _ in 0..=REDIRECTS_MAX {
            if pending.is_empty() {
                break;
            }
            pending = self.send_round(commands, &pending, &mut results).await;
        }
        let moved = || CommandResult::Rejected("MOVED".to_owned());
        results.into_iter().map(|result| result.unwrap_or_else(moved)).collect()
    }

    pub async fn call(&mut self, words: &[&[u8]]) -> CommandResult {
        let mut results = self.run(&[command(words)]).await;
        results.pop().expect("`run` returns one result for each command")
    }

    /// Sends the `commands` at the indexes in `pending` to one node. Returns the indexes of those
    /// that the node redirected.
    async fn send_round(
        &mut self,
        commands: &[Command],
        pending: &[usize],
        results: &mut [Option<CommandResult>],
    ) -> Vec<usize> {
        let mut connection = match self.take_connection().await {
            Ok(connection) => connection,
            Err(error_code) => {
                for &index in pending {
                    results[index] = Some(CommandResult::Rejected(error_code.clone()));
                }
                return Vec::new();
            }
        };
        let (mut redirected, mut moved_to, mut must_switch) = (Vec::new(), None, false);
        let pipeline = pending.iter().map(|index| &commands[*index]);
        let mut lost = connection.send_all(pipeline).await.err().map(|lost| lost.code());
        let mut retained_bytes = 0;
        for &index in pending {
            let reply = match lost {
                None => {
                    connection.receive_more(&mut retained_bytes).await.map_err(|lost| lost.code())
                }
                Some(why) => Err(why),
            };
            match reply {
                Ok(reply) => match reply.moved_to() {
                    Some(address) => {
                        moved_to = Some(address.to_owned());
                        redirected.push(index);
                    }
                    None => {
                        must_switch |= error_code_of(&reply).is_some_and(should_switch_node);
                        results[index] = Some(result_of(reply));
                    }
                },
                Err(why) => {
                    lost = Some(why);
                    results[index] = Some(CommandResult::Unknown(why));
                }
            }
        }
        match moved_to {
            Some(address) => self.follow(address),
            None if lost.is_some() || must_switch => self.switch_to_next_node(),
            None => self.connection = Some(connection),
        }
        redirected
    }

    /// Takes the open connection, or opens a new one. If that fails, the next call tries another
    /// node. The error is a one-word code, such as `AUTH`.
    pub async fn take_connection(&mut self) -> Result<Connection, String> {
        match self.connection.take() {
            Some(connection) if connection.is_open() => return Ok(connection),
            // The node has closed the connection, so do not use it: a command sent on it would end
            // with an unknown outcome.
            Some(_) => self.switch_to_next_node(),
            None => {}
        }
        let opened = self.open().await;
        if opened.is_err() {
            self.switch_to_next_node();
        }
        opened
    }

    /// Gives back a connection that was taken with [`Client::take_connection`], so that it can be
    /// reused.
    pub fn put_back(&mut self, connection: Connection) {
        self.connection = Some(connection);
    }

    /// Returns true if the node has closed the client's current connection.
    pub fn has_closed_connection(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| !connection.is_open())
    }

    async fn open(&self) -> Result<Connection, String> {
        let error_code = |lost: ConnectionError| lost.code().to_owned();
        let opened = self.target.connect(&self.address, self.target.timeout).await;
        let mut connection = opened.map_err(error_code)?.with_replies_up_to(self.reply_bytes_max);
        if let Some((user, password)) = &self.target.credentials {
            let words: [&[u8]; 3] = [b"AUTH", user.as_bytes(), password.as_bytes()];
            if connection.call(&words).await.map_err(error_code)?.error_code().is_some() {
                return Err("AUTH".to_owned());
            }
        }
        if self.database != 0 {
            let number = self.database.to_string();
            let reply =
                connection.call(&[b"SELECT", number.as_bytes()]).await.map_err(error_code)?;
            if let Some(error) = error_code_of(&reply) {
                return Err(error.to_owned());
            }
        }
        Ok(connection)
    }

    /// Follows a redirect. If the address is not allowed, tries the next node instead.
    pub fn follow(&mut self, address: String) {
        let allowed = match &self.target.redirects {
            Some(known) => find_redirect(known, &address).cloned(),
            None => Some(address),
        };
        match allowed {
            Some(address) => self.address = address,
            None => self.switch_to_next_node(),
        }
    }

    pub fn switch_to_next_node(&mut self) {
        self.next_node = (self.next_node + 1) % self.target.nodes.len();
        self.address = self.target.nodes[self.next_node].clone();
    }
}

/// Returns the address in `known` that matches a redirect. Without this check, a malicious node
/// could redirect to any address, which would then receive the password and the command. Brackets
/// are ignored in the comparison, because redirects omit them around IPv6 addresses.
pub fn find_redirect<'a>(known: &'a [String], moved_to: &str) -> Option<&'a String> {
    known.iter().find(|address| address.replace(['[', ']'], "") == moved_to)
}

/// Returns true if the client should try another node after this error. A node without a quorum may
/// return the same error forever (PITFALLS 39), and a node with too many clients closes the
/// connection.
pub fn should_switch_node(error_code: &str) -> bool {
    matches!(error_code, "CLUSTERDOWN" | MAXCLIENTS)
}

/// Returns true for transient errors, where a retry may succeed.
pub fn is_transient(error_code: &str) -> bool {
    const BY_STATE: [&str; 5] = ["CLUSTERDOWN", "TRYAGAIN", "MOVED", "OOM", "CONNECT"];
    const BY_ACCESS: [&str; 5] = [MAXCLIENTS, "NOAUTH", "WRONGPASS", "NOPERM", "AUTH"];
    BY_STATE.contains(&error_code) || BY_ACCESS.contains(&error_code)
}

/// Our own code for the "too many clients" error, which the node sends as a plain `ERR` before it
/// reads any command.
const MAXCLIENTS: &str = "MAXCLIENTS";

/// Returns the error code (first word) of an error reply, or our own code `MAXCLIENTS` for the "too
/// many clients" error.
pub fn error_code_of(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Error(text) if text.starts_with("ERR max number of clients") => Some(MAXCLIENTS),
        reply => reply.error_code(),
    }
}

/// Classifies a reply. An error reply means that the command was not executed.
pub fn result_of(reply: Reply) -> CommandResult {
    match error_code_of(&reply) {
        None => CommandResult::Done(reply),
        Some(error_code) => CommandResult::Rejected(error_code.to_owned()),
    }
}
