//! Reads keys and their sizes from the cluster.

use std::time::{Duration, Instant};

use api::format::{group_digits, sanitize_word};
use bytes::Bytes;
use deploy::poll::Poll;
use redis_client::resp::Reply;
use redis_client::{Client, Command, CommandResult, Target, command, is_transient};

use super::tally::{Key, Tally};
use crate::cluster::auth::command_rejected;
use crate::commands::call::Cluster;
use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::ui::Unit;

/// Keys per request. A node executes such a batch in a fraction of a millisecond.
const BATCH_KEYS: u64 = 100;
/// How long to retry during a failover.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// The part of `used_memory` that an empty store has too.
const EMPTY_STORE_BYTES: u64 = 1 << 20;
/// The index entry for a TTL, which `MEMORY USAGE` does not include.
const TTL_BYTES: u64 = 24;
const DATABASES: u32 = 16;
/// Interval between progress lines if stderr is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The totals from `INFO`.
pub(super) struct Store {
    pub(super) used_bytes: u64,
    /// 0 if there is no limit.
    pub(super) limit_bytes: u64,
    /// The part of `used_bytes` that cached scripts and functions use.
    pub(super) script_bytes: u64,
    pub(super) script_count: u64,
    /// The index and key count of each database that has keys.
    databases: Vec<(u32, u64)>,
    ttl_count: u64,
}

impl Store {
    pub(super) async fn read(cluster: &Cluster) -> Result<Store> {
        // `INFO` alone would also succeed on a node that is far behind.
        cluster.execute(&["DBSIZE".to_owned()]).await?;
        let Reply::Bulk(text) =
            cluster.execute(&["INFO", "memory", "keyspace"].map(str::to_owned)).await?
        else {
            return Err(unexpected_reply("INFO"));
        };
        let text = String::from_utf8_lossy(&text);
        let number = |prefix: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(prefix))?;
            value.split(',').next()?.parse().ok()
        };
        let ttl_counts =
            text.split(",expires=").skip(1).filter_map(|it| it.split(',').next()?.parse().ok());
        Ok(Store {
            ttl_count: ttl_counts.fold(0, u64::saturating_add),
            used_bytes: number("used_memory:").ok_or_else(|| unexpected_reply("INFO"))?,
            limit_bytes: number("maxmemory:").unwrap_or(0),
            script_bytes: number("used_memory_scripts:").unwrap_or(0),
            script_count: number("number_of_cached_scripts:").unwrap_or(0),
            databases: (0..DATABASES)
                .filter_map(|db| Some((db, number(&format!("db{db}:keys="))?)))
                .collect(),
        })
    }

    pub(super) fn key_count(&self) -> u64 {
        self.databases.iter().fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }

    /// Returns what `MEMORY USAGE` should add up to.
    pub(super) fn key_bytes(&self) -> u64 {
        self.used_bytes
            .saturating_sub(EMPTY_STORE_BYTES)
            .saturating_sub(self.script_bytes)
            .saturating_sub(TTL_BYTES.saturating_mul(self.ttl_count))
    }
}

pub(super) struct Reader<'a> {
    client: Client,
    store: &'a Store,
    context: &'a Context,
    progress_shown_at: Instant,
}

impl<'a> Reader<'a> {
    pub(super) fn new(target: Target, store: &'a Store, context: &'a Context) -> Reader<'a> {
        Reader { client: Client::new(target, 0), store, context, progress_shown_at: Instant::now() }
    }

    /// Reads about `count` random keys. `SCAN` would not give a random sample, because it returns
    /// the keys with the same hash tag together.
    pub(super) async fn sample(&mut self, count: u64, tally: &mut Tally) -> Result<()> {
        for &(db, key_count) in &self.store.databases {
            let share = key_count as f64 / self.store.key_count() as f64;
            let wanted = (count as f64 * share).ceil() as u64;
            // Sampling a small database would take as long as reading it, and be less accurate.
            if key_count <= wanted.max(count / 10) {
                self.scan_database(db, count, tally).await?;
                continue;
            }
            self.client.select(db);
            for start in (0..wanted).step_by(BATCH_KEYS as usize) {
                let batch = vec![command(&[b"RANDOMKEY"]); BATCH_KEYS.min(wanted - start) as usize];
                let names = self.run(&batch).await?;
                self.measure(db, names, key_count as f64 / wanted as f64, tally).await?;
                self.show_progress(tally, count);
            }
        }
        Ok(())
    }

    /// Reads all keys.
    pub(super) async fn scan(&mut self, tally: &mut Tally) -> Result<()> {
        for &(db, _) in &self.store.databases {
            self.scan_database(db, self.store.key_count(), tally).await?;
        }
        Ok(())
    }

    async fn scan_database(&mut self, db: u32, total_count: u64, tally: &mut Tally) -> Result<()> {
        self.client.select(db);
        let (mut cursor, count) = (Bytes::from_static(b"0"), BATCH_KEYS.to_string());
        loop {
            let scan = command(&[b"SCAN", &cursor, b"COUNT", count.as_bytes()]);
            let Some(Reply::Array(parts)) = self.run(&[scan]).await?.pop() else {
                return Err(unexpected_reply("SCAN"));
            };
            let Ok([Reply::Bulk(next), Reply::Array(names)]) = <[Reply; 2]>::try_from(parts) else {
                return Err(unexpected_reply("SCAN"));
            };
            self.measure(db, names, 1.0, tally).await?;
            self.show_progress(tally, total_count);
            if next == "0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// Adds keys to `tally`. Each of them stands for `weight` keys of the store.
    async fn measure(
        &mut self,
        db: u32,
        names: Vec<Reply>,
        weight: f64,
        tally: &mut Tally,
    ) -> Result<()> {
        let as_name = |reply| if let Reply::Bulk(name) = reply { Some(name) } else { None };
        let names = Vec::from_iter(names.into_iter().filter_map(as_name));
        let commands =
            |name: &Bytes| [command(&[b"MEMORY", b"USAGE", name]), command(&[b"PTTL", name])];
        let replies = self.run(&Vec::from_iter(names.iter().flat_map(commands))).await?;
        for (name, replies) in names.iter().zip(replies.chunks(2)) {
            // Skip a key that was deleted in the meantime.
            let &[Reply::Integer(bytes @ 0..), Reply::Integer(ttl_ms @ -1..)] = replies else {
                continue;
            };
            let key = Key { db, name, bytes: bytes.unsigned_abs(), ttl_ms: ttl_ms.try_into().ok() };
            tally.add(&key, weight);
            if tally.is_among_largest(&key) {
                let kind = match self.run(&[command(&[b"TYPE", name])]).await?.pop() {
                    Some(Reply::Simple(kind)) => format!("{:.16}", sanitize_word(&kind)),
                    _ => return Err(unexpected_reply("TYPE")),
                };
                tally.add_largest(&key, kind);
            }
        }
        Ok(())
    }

    /// Runs read commands, and repeats them while no node is available.
    async fn run(&mut self, commands: &[Command]) -> Result<Vec<Reply>> {
        let poll = Poll::within(RETRY_TIMEOUT, Duration::from_millis(100));
        loop {
            let (mut replies, mut failure) = (Vec::new(), None);
            for (command, result) in commands.iter().zip(self.client.run(commands).await) {
                match result {
                    CommandResult::Done(reply) => replies.push(reply),
                    CommandResult::Rejected(code) if !is_transient(&code) => {
                        return Err(command_rejected(&String::from_utf8_lossy(&command[0]), &code));
                    }
                    CommandResult::Rejected(code) => failure = Some(code),
                    CommandResult::Unknown(cause) => failure = Some(cause.to_owned()),
                }
            }
            let Some(cause) = failure else { return Ok(replies) };
            if !poll.next_try().await {
                return Err(Error::new(Kind::Unavailable, "cannot read the keys")
                    .because(cause)
                    .hint("`paxosctl status` shows the state of each node"));
            }
        }
    }

    fn show_progress(&mut self, tally: &Tally, total_count: u64) {
        let (ui, done) = (&self.context.ui, tally.read_count());
        ui.bar("keys", "reading", done, total_count.max(done), Unit::Keys);
        if !ui.is_live() && self.progress_shown_at.elapsed() >= PROGRESS_INTERVAL {
            self.progress_shown_at = Instant::now();
            ui.say(format!("read {} of {} keys", group_digits(done), group_digits(total_count)));
        }
    }
}

fn unexpected_reply(command: &str) -> Error {
    Error::new(Kind::Remote, "cannot read the keys")
        .because(format!("the reply to {command} is invalid"))
}
