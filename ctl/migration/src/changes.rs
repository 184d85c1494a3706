//! The change feed: collects the names of keys that change on the source or the target, using one
//! background task per master.
//!
//! The names come from `CLIENT TRACKING … BCAST`, or from keyspace events if the hosting provider
//! disables tracking. Neither mechanism reports `SWAPDB` or all consumer group changes, and
//! keyspace events do not report flushes either, so the feed also monitors the server's call counts
//! for those commands.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use redis_client::resp::Reply;
use redis_client::{Connection, ConnectionError, command};
use tokio::sync::{mpsc, oneshot};

use crate::error::{Error, Result};
use crate::keyspace_events;
use crate::replies::{self, Info};
use crate::server::Server;

/// Interval between probes on a listening connection. Probes detect a dead connection, and prevent
/// Redis from closing an idle one (its `timeout` setting).
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const COMMANDS_ON_ALL_KEYS: [&str; 3] = ["swapdb", "flushall", "flushdb"];
/// A client can use this command to turn keyspace events off and back on, so after it runs, any key
/// may have changed without an event.
const CONFIG_SET: &str = "config|set";
const PUSH_COMMANDS: [&str; 3] = ["lpush", "rpush", "zadd"];
const CONSUMER_GROUP_COMMANDS: [&str; 9] = [
    "xreadgroup",
    "xack",
    "xackdel",
    "xdelex",
    "xnack",
    "xclaim",
    "xautoclaim",
    "xgroup",
    "xsetid",
];

#[derive(Default)]
pub(crate) struct Changes {
    /// The names of changed or expired keys. Notifications do not identify the database, so a name
    /// may belong to any of them.
    pub(crate) names: HashSet<Bytes>,
    /// Whether all keys must be treated as changed.
    pub(crate) all_keys_changed: bool,
    /// Whether all streams must be treated as changed.
    pub(crate) all_streams_changed: bool,
    /// Whether a client has added to any list or sorted set on the source.
    pub(crate) has_pushes: bool,
}

type ChangesSender = oneshot::Sender<Result<Changes, ConnectionError>>;

pub(crate) struct Feed {
    listeners: Vec<mpsc::Sender<ChangesSender>>,
    /// The `commandstats` section as of the last poll.
    statistics: Info,
    /// True if the changes come from keyspace events, and false if they come from
    /// `CLIENT TRACKING`.
    uses_events: bool,
    /// The number of `CONFIG SET` commands that the migration itself has sent since `statistics`
    /// was read.
    own_config_set_count: u64,
}

impl Feed {
    /// Starts listening for changes on `side`. Fails with [`Error::CannotFollow`] if that server
    /// cannot report changes.
    pub(crate) async fn open(side: &mut Server<'_>) -> Result<Feed> {
        let statistics = side.info("commandstats").await?;
        let (server, uses_events) = match enable_tracking(side).await {
            Ok(server) => (server, false),
            Err(Error::ErrorReply(_, message)) => match subscribe(side).await? {
                Some(server) => (server, true),
                None => return Err(Error::CannotFollow(message)),
            },
            Err(other) => return Err(other),
        };
        // Prefer `DBSIZE`, because a read forces a lagging paxos-node to catch up, whereas `PING`
        // does not.
        let probe = if uses_events { "PING" } else { "DBSIZE" };
        let mut listeners = Vec::new();
        for connection in server.into_connections() {
            let (sender, requests) = mpsc::channel(1);
            tokio::spawn(Listener { connection, probe, changes: Changes::default() }.run(requests));
            listeners.push(sender);
        }
        Ok(Feed { listeners, statistics, uses_events, own_config_set_count: 0 })
    }

    /// Records that the migration itself sent `count` `CONFIG SET` commands, so that they are not
    /// mistaken for a client turning keyspace events off.
    pub(crate) fn record_own_config_sets(&mut self, count: u64) {
        self.own_config_set_count += count;
    }

    /// Returns the changes since the last call, including every write acknowledged before this
    /// call.
    pub(crate) async fn take(&mut self, side: &mut Server<'_>) -> Result<Changes> {
        let mut all = Changes::default();
        for listener in &self.listeners {
            let (request, response) = oneshot::channel();
            let _ = listener.send(request).await;
            let response = response.await.unwrap_or(Err(ConnectionError::Closed));
            let changes =
                response.map_err(|connection_error| side.connection_error(connection_error))?;
            all.names.extend(changes.names);
            all.all_keys_changed |= changes.all_keys_changed;
        }
        if self.uses_events && !publishes_all_events(side).await? {
            return Err(side.unsuitable(
                "its notify-keyspace-events setting changed during the migration, so it no longer \
                 reports all changes; add the flags E and A to it again",
            ));
        }
        let statistics = side.info("commandstats").await?;
        let [before, now] =
            [&self.statistics, &statistics].map(|it| count_calls(it, &[CONFIG_SET]));
        let own_count = std::mem::take(&mut self.own_config_set_count);
        all.all_keys_changed |= self.uses_events && now > before.saturating_add(own_count);
        // `CONFIG RESETSTAT` clears the call counters, which could hide a command such as
        // `FLUSHALL`. After a reset, treat all keys as changed.
        all.all_keys_changed |= count_calls(&statistics, &["config|resetstat"])
            != count_calls(&self.statistics, &["config|resetstat"])
            || count_calls(&statistics, &["info"]) < count_calls(&self.statistics, &["info"]);
        let were_called =
            |names| count_calls(&statistics, names) != count_calls(&self.statistics, names);
        all.all_keys_changed |= were_called(&COMMANDS_ON_ALL_KEYS);
        all.all_streams_changed = were_called(&CONSUMER_GROUP_COMMANDS);
        all.has_pushes = were_called(&PUSH_COMMANDS);
        self.statistics = statistics;
        Ok(all)
    }
}

async fn enable_tracking<'a>(side: &Server<'a>) -> Result<Server<'a>> {
    let mut server = side.open_for_listening().await?;
    server.send_to_all(&[b"HELLO", b"3"]).await?;
    server.send_to_all(&[b"CLIENT", b"TRACKING", b"ON", b"BCAST"]).await?;
    Ok(server)
}

async fn publishes_all_events(side: &mut Server<'_>) -> Result<bool> {
    for master in 0..side.facts.masters.len() {
        let flags = side.setting(master, keyspace_events::SETTING).await?.unwrap_or_default();
        if !flags.contains('E') || !flags.contains('A') {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Subscribes to keyspace events. Returns `None` unless every master publishes all events.
async fn subscribe<'a>(side: &mut Server<'a>) -> Result<Option<Server<'a>>> {
    if !publishes_all_events(side).await? {
        return Ok(None);
    }
    let mut server = side.open_for_listening().await?;
    for master in 0..server.facts.masters.len() {
        if let Reply::Error(_) = server.query(master, &[b"PSUBSCRIBE", b"__keyevent@*"]).await? {
            return Ok(None);
        }
    }
    Ok(Some(server))
}

/// Counts the calls to these commands, including their subcommands.
fn count_calls(statistics: &Info, names: &[&str]) -> u64 {
    let is_named = |name: &str| {
        names.contains(&name) || name.split_once('|').is_some_and(|(it, _)| names.contains(&it))
    };
    let calls = statistics.calls().filter(|(name, _)| is_named(name));
    calls.map(|(_, count)| count).fold(0, u64::wrapping_add)
}

struct Listener {
    connection: Connection,
    /// A command without side effects that is allowed on this connection. Its reply shows that the
    /// connection is alive.
    probe: &'static str,
    changes: Changes,
}

impl Listener {
    async fn run(mut self, mut requests: mpsc::Receiver<ChangesSender>) {
        let mut probes = tokio::time::interval(PROBE_INTERVAL);
        let connection_error = loop {
            let result = tokio::select! {
                reply = self.connection.receive() => reply.map(|reply| _ = self.record(reply)),
                _ = probes.tick() => self.round_trip().await,
                request = requests.recv() => {
                    let Some(request) = request else { return };
                    let _ = request.send(self.take().await);
                    Ok(())
                }
            };
            if let Err(connection_error) = result {
                break connection_error;
            }
        };
        if let Some(request) = requests.recv().await {
            let _ = request.send(Err(connection_error));
        }
    }

    async fn take(&mut self) -> Result<Changes, ConnectionError> {
        // Two round trips are needed: Redis sends invalidations at the end of an event-loop
        // iteration, so they can arrive after the first reply.
        self.round_trip().await?;
        self.round_trip().await?;
        Ok(std::mem::take(&mut self.changes))
    }

    async fn round_trip(&mut self) -> Result<(), ConnectionError> {
        self.connection.send_all([&command(&[self.probe.as_bytes()])]).await?;
        loop {
            let reply = self.connection.receive().await?;
            if self.record(reply) {
                return Ok(());
            }
        }
    }

    /// Records the changed keys if `reply` is a change notification. Returns true if it is the
    /// reply to the probe instead.
    fn record(&mut self, reply: Reply) -> bool {
        let Reply::Array(mut message) = reply else {
            // If the probe failed, some notifications may not have arrived, so treat all keys as
            // changed.
            self.changes.all_keys_changed |= reply.error_code().is_some();
            return true;
        };
        let (Some(last), Some(Reply::Bulk(kind))) = (message.pop(), message.first()) else {
            return false;
        };
        let names = match &kind[..] {
            b"invalidate" => replies::strings(last),
            b"pmessage" => replies::string(last).map(|name| vec![name]),
            other => return other == b"pong",
        };
        match names {
            Ok(names) => self.changes.names.extend(names),
            Err(_) => self.changes.all_keys_changed = true,
        }
        false
    }
}
