//! The source or the target of a migration, with a connection to each of its masters. Only a Redis
//! Cluster has more than one master.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use api::format::sanitize_word;
use bytes::Bytes;
use redis_client::resp::Reply;
use redis_client::{Connection, ConnectionError};

use crate::error::{Error, Result, Side};
use crate::pipeline::{Pipeline, arg};
use crate::plan::Endpoint;
use crate::replies::{self, Info, Parsed};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The reply timeout. It exceeds the time that a gateway may keep a command waiting for an
/// available node.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum reply size: twice the maximum string length in Redis.
const REPLY_BYTES_MAX: usize = 1 << 30;
/// Maximum total size of in-flight commands. A server may stop reading while its replies are
/// unread, so a longer pipeline could deadlock.
const WINDOW_BYTES: usize = 512 << 10;
/// The default Redis limit on the size of one command argument.
const ARG_BYTES_MAX: usize = 512 << 20;
/// Error codes that concern only one key, and may simply mean that the key changed while it was
/// being read. Any other error aborts the migration.
const PER_KEY_ERRORS: [&str; 4] = ["ERR", "WRONGTYPE", "NOGROUP", "BUSYGROUP"];

/// The source's or target's masters and capabilities, discovered over the first connection.
#[derive(Default)]
pub(crate) struct ServerInfo {
    /// The `host:port` of each master.
    pub(crate) masters: Vec<String>,
    /// Maps the first hash slot of each range to the index of its master in `masters`.
    slots: BTreeMap<u16, usize>,
    pub(crate) is_paxos: bool,
    /// Whether the server supports `PEXPIRETIME`, added in Redis 7.0.
    pub(crate) has_expire_time: bool,
    pub(crate) has_field_expiry: bool,
    /// Whether set members can expire.
    pub(crate) has_member_expiry: bool,
    /// Whether the server supports `XADD IDMP`.
    pub(crate) has_idempotent_streams: bool,
    pub(crate) has_xnack: bool,
    pub(crate) has_memory_usage: bool,
    pub(crate) arg_bytes_max: usize,
    /// How far the server's clock is ahead of this machine's clock.
    pub(crate) clock_ahead_ms: i64,
}

impl ServerInfo {
    pub(crate) fn now_ms(&self) -> i64 {
        local_ms() + self.clock_ahead_ms
    }

    pub(crate) fn is_redis_cluster(&self) -> bool {
        !self.slots.is_empty()
    }

    pub(crate) fn master_of(&self, slot: u16) -> usize {
        self.slots.range(..=slot).next_back().map_or(0, |(_, master)| *master)
    }

    /// Parses the reply to `CLUSTER SLOTS` from the node at `address`.
    fn read_slots(&mut self, reply: Reply, address: &str) -> Parsed<()> {
        self.masters.clear();
        let mut slot_count = 0;
        for range in replies::array(reply)? {
            let [first, last, master] = replies::first(replies::array(range)?)?;
            let [host, port] = replies::first(replies::array(master)?)?;
            let host = match replies::text(host).unwrap_or_default() {
                // An empty host field refers to the server that was queried. If `address` is a Unix
                // socket, that server is on this machine.
                host if host.is_empty() => {
                    address.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host).to_owned()
                }
                host if host.contains(':') => format!("[{host}]"),
                host => host,
            };
            let master = format!("{host}:{}", replies::integer(port)?);
            let index = self.masters.iter().position(|it| *it == master).unwrap_or_else(|| {
                self.masters.push(master);
                self.masters.len() - 1
            });
            let slots = replies::integer(first)? as u16..=replies::integer(last)? as u16;
            self.slots.insert(*slots.start(), index);
            slot_count += slots.len();
        }
        if slot_count != usize::from(resp::HASH_SLOTS) {
            return Err(
                "some hash slots have no master; repair this Redis Cluster first".to_owned()
            );
        }
        Ok(())
    }
}

fn local_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64
}

pub(crate) struct Server<'a> {
    side: Side,
    endpoint: &'a Endpoint,
    pub(crate) facts: Rc<ServerInfo>,
    connections: Vec<Connection>,
    selected_db: u32,
    /// Whether a closed connection may be replaced. False for connections that listen for key
    /// changes, because reconnecting restores only authentication and the selected database, not
    /// the subscription.
    may_reconnect: bool,
    /// Whether a stream is read together with its state for `XADD IDMP`.
    pub(crate) copies_idempotency: bool,
}

impl<'a> Server<'a> {
    /// Discovers the masters behind an endpoint, and their capabilities.
    pub(crate) async fn discover(side: Side, endpoint: &'a Endpoint) -> Result<Server<'a>> {
        let only_endpoint =
            || ServerInfo { masters: vec![endpoint.address.clone()], ..ServerInfo::default() };
        let greeting = async {
            let mut first = Server::open(side, endpoint, Rc::new(only_endpoint())).await?;
            Ok((first.info("default").await?, first))
        };
        let (info, mut first) = greeting.await.map_err(|error| match error {
            Error::Lost(
                _,
                lost @ (ConnectionError::Closed
                | ConnectionError::Broken(_)
                | ConnectionError::Garbled(_)),
            ) => Error::HandshakeFailed(side, lost),
            other => other,
        })?;
        if info.has("redis_mode", "sentinel") || info.has("server_mode", "sentinel") {
            return Err(Error::Unsuitable(
                side,
                "it is a Sentinel; specify the master instead".to_owned(),
            ));
        }
        let bulk_max = first.setting(0, "proto-max-bulk-len").await?;
        let memory_usage = first.query(0, &[b"MEMORY", b"USAGE", b""]).await?;
        let mut facts = ServerInfo {
            is_paxos: info.values("paxos_node_version").next().is_some(),
            has_expire_time: first.supports(b"PEXPIRETIME").await?,
            has_field_expiry: first.supports(b"HPEXPIRETIME").await?,
            has_member_expiry: first.supports(b"SPEXPIRETIME").await?,
            has_idempotent_streams: first.supports(b"XCFGSET").await?,
            has_xnack: first.supports(b"XNACK").await?,
            has_memory_usage: !matches!(memory_usage.error_code(), Some("ERR" | "NOPERM")),
            arg_bytes_max: bulk_max.and_then(|it| it.parse().ok()).unwrap_or(ARG_BYTES_MAX),
            clock_ahead_ms: first.get(0, &[b"TIME"], replies::unix_ms).await? - local_ms(),
            ..only_endpoint()
        };
        if info.has("cluster_enabled", "1") && !facts.is_paxos {
            let slots = first.query(0, &[b"CLUSTER", b"SLOTS"]).await?;
            facts
                .read_slots(slots, &endpoint.address)
                .map_err(|why| Error::Unsuitable(side, why))?;
        }
        Server::open(side, endpoint, Rc::new(facts)).await
    }

    async fn open(side: Side, endpoint: &'a Endpoint, facts: Rc<ServerInfo>) -> Result<Server<'a>> {
        let mut server = Server {
            side,
            endpoint,
            facts,
            connections: Vec::new(),
            selected_db: 0,
            may_reconnect: true,
            copies_idempotency: false,
        };
        for master in 0..server.facts.masters.len() {
            server.connections.push(server.connect(master).await?);
        }
        Ok(server)
    }

    /// Only an address that the operator specified counts as a Unix socket. A server must not be
    /// able to redirect the migration to a local socket.
    fn is_unix_socket(&self, address: &str) -> bool {
        address.starts_with('/') && address == self.endpoint.address
    }

    /// Returns the shell command that sends `command` to a master.
    pub(crate) fn cli_command(&self, master: usize, command: &str) -> String {
        let address = &self.facts.masters[master];
        let mut words = vec!["redis-cli".to_owned()];
        if self.is_unix_socket(address) {
            let path = shlex::Quoter::new().allow_nul(true).quote(address);
            words.push(format!("-s {}", path.expect("only NUL bytes cause an error")));
        } else {
            let (host, port) = address.rsplit_once(':').unwrap_or_default();
            let host = sanitize_word(host.trim_matches(['[', ']']));
            words.push(format!("-h {host} -p {}", sanitize_word(port)));
        }
        words.extend(self.endpoint.cli_options.iter().cloned());
        words.push(command.to_owned());
        words.join(" ")
    }

    async fn connect(&self, master: usize) -> Result<Connection> {
        let lost = |lost| Error::Lost(self.side, lost);
        let Endpoint { tls, tls_name, auth_args, .. } = self.endpoint;
        let address = &self.facts.masters[master];
        let opened = if self.is_unix_socket(address) {
            Connection::open_unix(address, CONNECT_TIMEOUT).await
        } else {
            let name = tls_name.as_ref().map_or(address.clone(), |name| format!("{name}:0"));
            Connection::open_through(address, &name, tls.as_ref(), CONNECT_TIMEOUT).await
        };
        let connection = opened.map_err(lost)?.with_timeout(REPLY_TIMEOUT);
        let mut connection =
            connection.with_buffer(WINDOW_BYTES).with_replies_up_to(REPLY_BYTES_MAX);
        let rejected = |message| Error::ErrorReply(self.side, message);
        if !auth_args.is_empty() {
            let mut words: Vec<&[u8]> = vec![b"AUTH"];
            words.extend(auth_args.iter().map(Vec::as_slice));
            let reply = connection.call(&words).await.map_err(lost)?;
            // A server without a password replies to `AUTH` with `ERR`. Ignore this error, as
            // redis-cli does.
            if reply.error_code() != Some("ERR") {
                replies::no_error(reply).map_err(rejected)?;
            }
        }
        if self.side == Side::Source {
            // Reading all keys must not change which of them the source evicts next. Servers before
            // Redis 7.2 reply with an error.
            connection
                .call(&["CLIENT", "NO-TOUCH", "ON"].map(str::as_bytes))
                .await
                .map_err(lost)?;
        }
        if self.selected_db != 0 {
            let reply =
                connection.call(&[b"SELECT", &arg(self.selected_db)]).await.map_err(lost)?;
            replies::no_error(reply).map_err(rejected)?;
        }
        Ok(connection)
    }

    /// Reconnects if Redis closed an idle connection (its `timeout` setting). No reply is
    /// outstanding at this point, so no command is sent twice.
    async fn reconnect_if_closed(&mut self, master: usize) -> Result<()> {
        if self.may_reconnect && !self.connections[master].is_open() {
            self.reconnect(master).await?;
        }
        Ok(())
    }

    pub(crate) async fn reconnect(&mut self, master: usize) -> Result<()> {
        self.connections[master] = self.connect(master).await?;
        Ok(())
    }

    /// Opens new connections to the same masters.
    pub(crate) async fn open_another(&self) -> Result<Server<'a>> {
        Server::open(self.side, self.endpoint, Rc::clone(&self.facts)).await
    }

    /// Like [`Server::open_another`], for connections that will receive invalidations or Pub/Sub
    /// messages.
    pub(crate) async fn open_for_listening(&self) -> Result<Server<'a>> {
        Ok(Server { may_reconnect: false, ..self.open_another().await? })
    }

    pub(crate) fn connection_error(&self, lost: ConnectionError) -> Error {
        Error::Lost(self.side, lost)
    }

    pub(crate) fn unsuitable(&self, why: &str) -> Error {
        Error::Unsuitable(self.side, why.to_owned())
    }

    pub(crate) fn into_connections(self) -> Vec<Connection> {
        self.connections
    }

    /// Sends one command to one master. The reply may be an error.
    pub(crate) async fn query(&mut self, master: usize, words: &[&[u8]]) -> Result<Reply> {
        self.reconnect_if_closed(master).await?;
        self.connections[master].call(words).await.map_err(|lost| Error::Lost(self.side, lost))
    }

    /// Like [`Server::query`], but fails unless `parse` accepts the reply.
    pub(crate) async fn get<T>(
        &mut self,
        master: usize,
        words: &[&[u8]],
        parse: fn(Reply) -> Parsed<T>,
    ) -> Result<T> {
        parse(self.query(master, words).await?)
            .map_err(|message| Error::ErrorReply(self.side, message))
    }

    /// Like [`Server::query`], for a command whose first argument is a key.
    pub(crate) async fn query_key(&mut self, words: &[&[u8]]) -> Result<Reply> {
        self.query(self.facts.master_of(resp::hash_slot(words[1])), words).await
    }

    /// Sends one command to every master. Fails on the first error reply.
    pub(crate) async fn send_to_all(&mut self, words: &[&[u8]]) -> Result<()> {
        for master in 0..self.connections.len() {
            self.get(master, words, replies::no_error).await?;
        }
        Ok(())
    }

    /// Whether the server supports this command. Probes it by calling it without arguments, because
    /// the user may not have permission to run `COMMAND`.
    async fn supports(&mut self, command: &[u8]) -> Result<bool> {
        let reply = self.query(0, &[command]).await?;
        Ok(!matches!(reply, Reply::Error(message) if message.starts_with("ERR unknown command")))
    }

    /// Returns a master's setting, or `None` if the master does not expose it. Most hosting
    /// providers disable `CONFIG GET`.
    pub(crate) async fn setting(&mut self, master: usize, name: &str) -> Result<Option<String>> {
        let pairs =
            replies::array(self.query(master, &[b"CONFIG", b"GET", name.as_bytes()]).await?);
        Ok(pairs.and_then(|pairs| replies::text(replies::field(&pairs, name))).ok())
    }

    /// Changes a master's setting. The inner error is the master's reply.
    pub(crate) async fn set_setting(
        &mut self,
        master: usize,
        name: &str,
        value: &str,
    ) -> Result<Parsed<()>> {
        let reply = self.query(master, &["CONFIG", "SET", name, value].map(str::as_bytes)).await?;
        Ok(replies::no_error(reply).map(drop))
    }

    pub(crate) async fn info(&mut self, section: &str) -> Result<Info> {
        let mut text = String::new();
        for master in 0..self.connections.len() {
            text += &self.get(master, &[b"INFO", section.as_bytes()], replies::text).await?;
        }
        Ok(Info(text))
    }

    /// Returns the numbers of all non-empty databases.
    pub(crate) async fn used_databases(&mut self) -> Result<BTreeSet<u32>> {
        // Send `DBSIZE` first to make a lagging paxos-node catch up. It does so before a read, but
        // not before `INFO`.
        self.send_to_all(&[b"DBSIZE"]).await?;
        let info = self.info("keyspace").await?;
        Ok(info.lines("db").filter_map(|(number, _)| number.parse().ok()).collect())
    }

    /// Selects database `db`, or the endpoint's database if it specifies one.
    pub(crate) async fn select(&mut self, db: u32) -> Result<()> {
        let db = self.endpoint.database.unwrap_or(db);
        if db == self.selected_db {
            return Ok(());
        }
        self.send_to_all(&[b"SELECT", &arg(db)]).await.map_err(|error| match error {
            Error::ErrorReply(side, message) => {
                let advice = "a URL ending in /N migrates only database N";
                Error::Unsuitable(side, format!("it has no database {db} ({message}); {advice}"))
            }
            other => other,
        })?;
        self.selected_db = db;
        Ok(())
    }

    /// Calls `found` for each key in the selected database, possibly more than once. `filter` holds
    /// the options of `SCAN`, such as `MATCH pattern`.
    pub(crate) async fn scan(
        &mut self,
        filter: &[&str],
        found: &mut dyn FnMut(&[u8]),
    ) -> Result<()> {
        for master in 0..self.connections.len() {
            let mut next = Some(Bytes::from("0"));
            while let Some(cursor) = next {
                let mut words = vec![&b"SCAN"[..], &cursor, b"COUNT", b"2000"];
                words.extend(filter.iter().map(|word| word.as_bytes()));
                let (cursor, names) = self.get(master, &words, replies::page).await?;
                for name in names {
                    found(&name);
                }
                next = cursor;
            }
        }
        Ok(())
    }

    /// Executes the pipeline and returns one reply per command, in order. The only error replies it
    /// returns are [`PER_KEY_ERRORS`].
    pub(crate) async fn call(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>> {
        for master in 0..self.connections.len() {
            self.reconnect_if_closed(master).await?;
        }
        let replies = self.exchange(pipeline).await.map_err(|lost| Error::Lost(self.side, lost))?;
        let is_fatal =
            |it: &&Reply| it.error_code().is_some_and(|it| !PER_KEY_ERRORS.contains(&it));
        match replies.iter().find(is_fatal) {
            Some(Reply::Error(message)) => Err(Error::ErrorReply(self.side, message.clone())),
            _ => Ok(replies),
        }
    }

    async fn exchange(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, ConnectionError> {
        let mut replies = Vec::with_capacity(pipeline.len());
        let mut commands = pipeline.commands().peekable();
        while commands.peek().is_some() {
            let mut outputs = vec![Vec::new(); self.connections.len()];
            let mut masters = Vec::new();
            let mut bytes = 0;
            while let Some((slot, command)) =
                commands.next_if(|(_, it)| bytes == 0 || bytes + it.len() <= WINDOW_BYTES)
            {
                let master = self.facts.master_of(slot);
                outputs[master].extend_from_slice(command);
                masters.push(master);
                bytes += command.len();
            }
            for (connection, output) in self.connections.iter_mut().zip(outputs) {
                connection.send(&output).await?;
            }
            for master in masters {
                replies.push(self.connections[master].receive().await?);
            }
        }
        Ok(replies)
    }
}
