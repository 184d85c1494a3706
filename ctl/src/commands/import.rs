mod functions;
mod source;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::BuildHasher;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use monitoring::format::harmless;
use proof::client::{Client, Command, CommandResult, Target};
use proof::connection::{Connection, command};
use proof::resp::Reply;
use serde_json::json;

use self::functions::Functions;
use self::source::{Database, REPLY_WITHIN, Source, ask, cannot_read};
use super::call::{TLS_HINT, unless_blocked};
use crate::common::{self, Context};
use crate::error::{Error, Kind, Result};
use crate::login::{Login, login_refused};
use crate::ui::Unit;

/// Copy the data of a Redis server into the cluster.
///
/// Copies keys of all types, with their expiry times, and functions. Streams of Redis 8.6 and later
/// are not supported.
/// Each string, list and stream must fit into one command. If a key cannot be copied, nothing is
/// imported, unless `--skip-unsupported` leaves such keys out. Stop the writers first, because keys
/// that change during the import may have their old or their new value.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The Redis server: `redis://[USER@]HOST[:PORT][/DATABASE]`. Without DATABASE, all databases
    /// keep their numbers. With it, only this one is copied, into database 0. The password comes from the
    /// environment variable REDISCLI_AUTH. If the URL has a USER, this variable must be set. For TLS,
    /// write `rediss://`.
    #[arg(value_name = "URL")]
    source: String,
    /// The certificate of the CA of a `rediss://` server, as a PEM file [default: the CAs of this machine].
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// Leave out the keys and functions that cannot be copied, and import the others.
    #[arg(long)]
    skip_unsupported: bool,
    /// Import into a cluster that already has keys. Keys with the same name are replaced.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    login: Login,
}

/// The cluster only answers with a number, a setting, `OK` or an error.
const CLUSTER_REPLY_BYTES_MAX: usize = 1 << 20;
/// Approximate number of keys that one `SCAN` returns. They are then copied together.
const BATCH: &[u8] = b"200";
/// Number of lists and streams that are in memory together.
const DUMPS_AT_ONCE: usize = 8;
/// Maximum number of reasons for unsupported keys that are counted separately.
const REASONS_MAX: usize = 32;
const RETRY_FOR: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// For each imported key of one database: the hash of its name, and whether it has an expiry time.
/// `SCAN` may return a key twice, but this map counts it once.
type Imported = HashMap<u64, bool>;

/// The result of the first pass over the keys, which writes nothing.
#[derive(Default)]
struct Survey {
    supported_count: u64,
    /// The hashes of the database and the name of each key that cannot be copied.
    unsupported: HashSet<u64>,
    /// For each reason: the number of unsupported keys, and the name of one of them.
    reasons: BTreeMap<String, (u64, String)>,
}

/// The commands that copy a collection in parts, so that its size does not matter.
struct Scanned {
    kind: &'static str,
    scan: &'static [u8],
    add: &'static [u8],
    /// Number of strings for each element.
    width: usize,
}

const SCANNED: [Scanned; 3] = [
    Scanned { kind: "hash", scan: b"HSCAN", add: b"HSET", width: 2 },
    Scanned { kind: "set", scan: b"SSCAN", add: b"SADD", width: 1 },
    Scanned { kind: "zset", scan: b"ZSCAN", add: b"ZADD", width: 2 },
];
/// These types are copied with `DUMP` and `RESTORE`, because it is not safe to repeat `RPUSH` or `XADD`.
const DUMPED: [&str; 2] = ["list", "stream"];

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let source = Source::parse(&args.source, std::env::var_os("REDISCLI_AUTH").is_some())
        .map_err(|why| Error::usage("cannot use the URL of the Redis server").because(why))?;
    let inventory = common::load_inventory(context)?;
    let hosts = common::select(context, &inventory)?;
    let target = args.login.target(&inventory, &hosts, REPLY_WITHIN).await?;
    let mut cluster = Client::new(target.clone(), 0).with_replies_up_to(CLUSTER_REPLY_BYTES_MAX);
    refuse_keys(&mut cluster, &target, args.replace).await?;
    let mut connection = source.open(args.source_ca.as_deref()).await?;
    let databases = source.databases(&mut connection).await?;
    let bytes_max = value_bytes_max(&mut cluster).await;
    // A reply of the source may be longer than a command, so that the survey can name such a key.
    let mut connection = connection.with_replies_up_to(2 * bytes_max.clamp(64 << 20, 512 << 20));
    let mut survey = Survey::default();
    for &database in &databases {
        select(&mut connection, &mut cluster, database).await?;
        refuse_keys(&mut cluster, &target, args.replace).await?;
        survey.add_database(&mut connection, database, bytes_max).await?;
    }
    if !args.skip_unsupported {
        survey.refuse_unsupported(&source.address)?;
    }
    let functions = match Functions::read(&mut connection, bytes_max).await? {
        Functions::None => "none",
        Functions::Copied(restore) => {
            write(&mut cluster, vec![restore]).await?;
            "copied"
        }
        Functions::Unsupported(_) if args.skip_unsupported => "skipped",
        Functions::Unsupported(reason) => {
            return Err(Error::usage(format!("cannot import the functions of {}", source.address))
                .because(reason)
                .hint("nothing was imported. `--skip-unsupported` imports only the keys"));
        }
    };
    let (mut count, mut expiring) = (0, 0);
    for &database in &databases {
        select(&mut connection, &mut cluster, database).await?;
        let mut imported = Imported::new();
        for_each_batch(&mut connection, async |connection, mut keys| {
            keys.retain(|(key, _)| !survey.unsupported.contains(&survey.hash_of(database, key)));
            copy_batch(connection, &mut cluster, &keys, &mut imported).await?;
            // Clients of the source may have added keys since they were counted.
            let done = count + imported.len() as u64;
            context.ui.bar("import", "copy", done, survey.supported_count.max(done), Unit::Keys);
            Ok(())
        })
        .await?;
        count += imported.len() as u64;
        expiring += imported.values().filter(|expires| **expires).count();
    }
    let skipped = survey.unsupported.len();
    context.ui.bar("import", "copy", count, count, Unit::Keys);
    let seconds = context.began.elapsed().as_secs_f64();
    let text = format!(
        "imported {count} keys in {seconds:.1} s, {expiring} of them with an expiry time; {skipped} \
         unsupported keys were left out; functions: {functions}"
    );
    let summary =
        json!({ "keys": count, "expiring": expiring, "skipped": skipped, "functions": functions });
    context.print(summary, text);
    Ok(())
}

async fn select(source: &mut Connection, cluster: &mut Client, database: Database) -> Result<()> {
    cluster.select(database.to);
    ask(source, &[command(&[b"SELECT", database.from.to_string().as_bytes()])]).await?;
    Ok(())
}

/// Returns how long a value may be. Its whole command may be a 16th longer.
async fn value_bytes_max(cluster: &mut Client) -> usize {
    /// The lowest default of `command_bytes_max`, for a user who may not read the settings.
    const DEFAULT_BYTES: usize = 8 << 20;
    let setting = match cluster.call(&[b"CONFIG", b"GET", b"proto-max-bulk-len"]).await {
        CommandResult::Done(Reply::Array(pair)) => match &pair[..] {
            [_, Reply::Bulk(number)] => String::from_utf8_lossy(number).parse().ok(),
            _ => None,
        },
        _ => None,
    };
    setting.unwrap_or(DEFAULT_BYTES)
}

async fn refuse_keys(cluster: &mut Client, target: &Target, replace: bool) -> Result<()> {
    let doing = "cannot read the number of keys in the cluster";
    let mut size = cluster.call(&[b"DBSIZE"]).await;
    // If a node is unreachable or has no quorum, the client sends its next request to another node.
    // A retry is safe, because `DBSIZE` only reads.
    for _ in 1..target.nodes.len() {
        if !matches!(size, CommandResult::Done(_)) {
            size = cluster.call(&[b"DBSIZE"]).await;
        }
    }
    match size {
        CommandResult::Done(Reply::Integer(keys)) if keys > 0 && !replace => {
            Err(Error::new(Kind::Guard, "cannot import into a cluster that has keys")
                .because(format!("the cluster has {keys} keys"))
                .hint("`--replace` imports anyway, and replaces keys with the same name"))
        }
        CommandResult::Done(_) => Ok(()),
        CommandResult::Refused(word) if word == "CONNECT" => {
            Err(unless_blocked(failed(doing, &word), target).await)
        }
        CommandResult::Refused(word) => Err(failed(doing, &word)),
        CommandResult::Unknown(why) => Err(failed(doing, why)),
    }
}

/// Returns the error for a failed command. `word` is the first word of an error from the cluster,
/// or the reason why the client has lost the connection (`Lost::word`).
fn failed(doing: &str, word: &str) -> Error {
    match word {
        "NOAUTH" | "WRONGPASS" | "NOPERM" | "AUTH" => login_refused(
            doing,
            &format!("the login is wrong, or the user lacks a permission ({word})"),
        ),
        "TLS" => Error::new(Kind::Unavailable, doing)
            .because("the TLS handshake with the cluster failed; `paxosctl call PING` shows why")
            .hint(TLS_HINT),
        _ => {
            let cause = match word {
                "CONNECT" | "CLOSED" | "TIMEOUT" | "BROKEN" | "GARBLED" => {
                    format!("the connection to the cluster failed ({word})")
                }
                "MOVED" => "no node in the inventory is the leader (MOVED)".to_owned(),
                _ => format!("the cluster returned the error {}", harmless(word)),
            };
            Error::new(Kind::Unavailable, doing)
                .because(cause)
                .hint("`paxosctl status` shows the state of the cluster")
        }
    }
}

impl Survey {
    fn hash_of(&self, database: Database, key: &[u8]) -> u64 {
        self.unsupported.hasher().hash_one((database.from, key))
    }

    async fn add_database(
        &mut self,
        source: &mut Connection,
        database: Database,
        bytes_max: usize,
    ) -> Result<()> {
        for_each_batch(source, async |source, keys| {
            let strings = of_types(&keys, &["string"]);
            let lengths: Vec<Command> =
                strings.iter().map(|key| command(&[b"STRLEN", key])).collect();
            let mut lengths = ask(source, &lengths).await?.into_iter();
            // If a key has expired since `SCAN` returned it, its type is `none`.
            for (key, kind) in keys.iter().filter(|(_, kind)| kind != "none") {
                let value = match kind.as_str() {
                    "string" => lengths.next(),
                    kind if DUMPED.contains(&kind) => {
                        ask(source, &[command(&[b"DUMP", key])]).await?.pop()
                    }
                    _ => None,
                };
                const OTHER_ARGUMENTS_BYTES: usize = 256;
                let excess_bytes =
                    (key.len() + OTHER_ARGUMENTS_BYTES).saturating_sub(bytes_max / 16);
                match obstacle(kind, value, bytes_max.saturating_sub(excess_bytes)) {
                    Some(reason) => self.add_unsupported(database, key, reason),
                    None => self.supported_count += 1,
                }
            }
            Ok(())
        })
        .await
    }

    fn add_unsupported(&mut self, database: Database, key: &[u8], mut reason: String) {
        if self.reasons.len() >= REASONS_MAX && !self.reasons.contains_key(&reason) {
            "the cluster cannot store keys of unknown types".clone_into(&mut reason);
        }
        if self.unsupported.insert(self.hash_of(database, key)) {
            self.reasons.entry(reason).or_insert_with(|| (0, shown(key))).0 += 1;
        }
    }

    fn refuse_unsupported(&self, address: &str) -> Result<()> {
        if self.reasons.is_empty() {
            return Ok(());
        }
        let mut error = Error::usage(format!("cannot import all keys of {address}"));
        for (reason, (count, example)) in &self.reasons {
            error = error.because(format!("{reason} (found {count}, for example `{example}`)"));
        }
        Err(error.hint("nothing was imported. `--skip-unsupported` imports the other keys"))
    }
}

/// Returns the reason why a key cannot be copied. `value` is the reply to `STRLEN` or `DUMP`.
fn obstacle(kind: &str, value: Option<Reply>, value_bytes_max: usize) -> Option<String> {
    let value_bytes = match value {
        Some(Reply::Integer(length)) => length as usize,
        Some(Reply::Bulk(payload)) => {
            if !has_known_form(&payload) {
                return Some(format!(
                    "the server has keys of type {kind} in a form that is too new"
                ));
            }
            payload.len()
        }
        // The key is gone.
        Some(_) => 0,
        None if SCANNED.iter().any(|scanned| scanned.kind == kind) => 0,
        None => {
            let kind = shown(kind.as_bytes());
            return Some(format!("the cluster cannot store keys of type {kind}"));
        }
    };
    (value_bytes > value_bytes_max)
        .then(|| format!("a {kind} must fit into one command, whose limit is `command_bytes_max`"))
}

/// Whether `RESTORE` in the cluster reads this reply to `DUMP` (`node/store/src/commands/dump.rs`). The
/// first byte names the form. The last bytes are the RDB version, and a checksum of 8 bytes.
fn has_known_form(payload: &[u8]) -> bool {
    matches!(payload, [0..=21, .., 0..=14 | 80, 0, _, _, _, _, _, _, _, _])
}

fn of_types(keys: &[(Vec<u8>, String)], kinds: &[&str]) -> Vec<Vec<u8>> {
    let wanted = keys.iter().filter(|(_, kind)| kinds.contains(&kind.as_str()));
    wanted.map(|(key, _)| key.clone()).collect()
}

async fn copy_batch(
    source: &mut Connection,
    cluster: &mut Client,
    keys: &[(Vec<u8>, String)],
    imported: &mut Imported,
) -> Result<()> {
    copy_whole(source, cluster, Whole::String, &of_types(keys, &["string"]), imported).await?;
    for keys in of_types(keys, &DUMPED).chunks(DUMPS_AT_ONCE) {
        copy_whole(source, cluster, Whole::Dump, keys, imported).await?;
    }
    for how in &SCANNED {
        copy_in_parts(source, cluster, how, &of_types(keys, &[how.kind]), imported).await?;
    }
    Ok(())
}

/// Returns the name of a key or type for a message. A hostile server chooses its length and characters.
fn shown(name: &[u8]) -> String {
    monitoring::format::harmless_text(&String::from_utf8_lossy(&name[..name.len().min(200)]))
}

/// Calls `work` with all keys of the Redis server, in several batches. Each key comes with its
/// type.
async fn for_each_batch(
    source: &mut Connection,
    mut work: impl AsyncFnMut(&mut Connection, Vec<(Vec<u8>, String)>) -> Result<()>,
) -> Result<()> {
    let mut cursor = b"0".to_vec();
    loop {
        let reply = ask(source, &[command(&[b"SCAN", &cursor, b"COUNT", BATCH])]).await?.pop();
        let (next, keys) = scanned(reply)?;
        let types: Vec<Command> = keys.iter().map(|key| command(&[b"TYPE", key])).collect();
        let kinds = ask(source, &types).await?.into_iter().map(|reply| match reply {
            Reply::Simple(kind) => kind,
            _ => "unknown".to_owned(),
        });
        work(source, keys.into_iter().zip(kinds).collect()).await?;
        if next == b"0" {
            return Ok(());
        }
        cursor = next;
    }
}

/// Returns the next cursor and the strings in a reply to `SCAN`, `HSCAN`, `SSCAN` or `ZSCAN`.
fn scanned(reply: Option<Reply>) -> Result<(Vec<u8>, Vec<Vec<u8>>)> {
    let parts = if let Some(Reply::Array(parts)) = reply { parts } else { Vec::new() };
    let [Reply::Bulk(next), Reply::Array(items)] = &parts[..] else {
        return Err(cannot_read("the reply to a scan has an unknown form"));
    };
    let bytes =
        |item: &Reply| if let Reply::Bulk(item) = item { Some(item.to_vec()) } else { None };
    Ok((next.to_vec(), items.iter().filter_map(bytes).collect()))
}

/// Removes the old keys, copies the elements in parts, and then sets the expiry times. Each step ends
/// before the next one begins, because `write` may repeat commands in another order.
async fn copy_in_parts(
    source: &mut Connection,
    cluster: &mut Client,
    how: &Scanned,
    keys: &[Vec<u8>],
    imported: &mut Imported,
) -> Result<()> {
    /// Maximum length of the elements in one command, unless it has only one element.
    const COMMAND_BYTES: usize = 64 << 10;
    /// Maximum size of the commands that wait in memory. Each of them has its own copy of the key.
    const WAITING_BYTES_MAX: usize = 16 << 20;
    write(cluster, keys.iter().map(|key| command(&[b"DEL", key])).collect()).await?;
    let mut cursors: Vec<(&[u8], Vec<u8>)> =
        keys.iter().map(|key| (&key[..], b"0".to_vec())).collect();
    while !cursors.is_empty() {
        let scans: Vec<Command> = cursors
            .iter()
            .map(|(key, cursor)| command(&[how.scan, key, cursor, b"COUNT", BATCH]))
            .collect();
        let replies = ask(source, &scans).await?;
        let (mut writes, mut waiting_bytes) = (Vec::new(), 0);
        for ((key, _), reply) in std::mem::take(&mut cursors).into_iter().zip(replies) {
            let (next, mut strings) = scanned(Some(reply))?;
            if how.kind == "zset" {
                // `ZADD` takes the score before the member. The order of the members does not matter.
                strings.reverse();
            }
            let longest = strings.iter().map(Vec::len).max().unwrap_or(0);
            let elements_max = (COMMAND_BYTES / (how.width * longest + 1)).max(1);
            for part in strings.chunks(how.width * elements_max) {
                let words = [how.add, key].into_iter().chain(part.iter().map(Vec::as_slice));
                writes.push(command(&words.collect::<Vec<_>>()));
                waiting_bytes += key.len() + part.iter().map(Vec::len).sum::<usize>();
                if waiting_bytes > WAITING_BYTES_MAX {
                    waiting_bytes = 0;
                    write(cluster, std::mem::take(&mut writes)).await?;
                }
            }
            if next != b"0" {
                cursors.push((key, next));
            }
        }
        write(cluster, writes).await?;
    }
    let ttls: Vec<Command> = keys.iter().map(|key| command(&[b"PTTL", key])).collect();
    let mut writes = Vec::new();
    for (key, reply) in keys.iter().zip(ask(source, &ttls).await?) {
        let Reply::Integer(ttl_ms) = reply else { continue };
        // -1 means no expiry time. -2 means that the key is gone: `PEXPIRE` then removes its copy.
        if ttl_ms != -1 {
            writes.push(command(&[b"PEXPIRE", key, ttl_ms.to_string().as_bytes()]));
        }
        if ttl_ms == -1 || ttl_ms > 0 {
            imported.insert(imported.hasher().hash_one(key), ttl_ms > 0);
        }
    }
    write(cluster, writes).await
}

/// The form in which one command carries a whole value.
#[derive(Clone, Copy, PartialEq)]
enum Whole {
    String,
    Dump,
}

async fn copy_whole(
    source: &mut Connection,
    cluster: &mut Client,
    form: Whole,
    keys: &[Vec<u8>],
    imported: &mut Imported,
) -> Result<()> {
    let get: &[u8] = if form == Whole::Dump { b"DUMP" } else { b"GET" };
    let read: Vec<Command> =
        keys.iter().flat_map(|key| [command(&[get, key]), command(&[b"PTTL", key])]).collect();
    let replies = ask(source, &read).await?;
    let mut writes = Vec::new();
    for (key, replies) in keys.iter().zip(replies.chunks(2)) {
        let (Reply::Bulk(value), Reply::Integer(ttl_ms)) = (&replies[0], &replies[1]) else {
            // The key has expired or was deleted since `SCAN` returned it. So skip it.
            continue;
        };
        let ttl = ttl_ms.to_string();
        writes.push(match (form, *ttl_ms) {
            // `PTTL` returns -1 if the key has no expiry time.
            (Whole::String, -1) => command(&[b"SET", key, value]),
            (Whole::String, 1..) => command(&[b"SET", key, value, b"PX", ttl.as_bytes()]),
            (Whole::Dump, -1) => command(&[b"RESTORE", key, b"0", value, b"REPLACE"]),
            (Whole::Dump, 1..) => command(&[b"RESTORE", key, ttl.as_bytes(), value, b"REPLACE"]),
            _ => continue,
        });
        imported.insert(imported.hasher().hash_one(key), *ttl_ms > 0);
    }
    write(cluster, writes).await
}

/// Writes keys. If the cluster has no leader, repeats the commands for up to a minute. This is
/// safe, because each of these commands has the same effect when it is executed twice.
async fn write(cluster: &mut Client, mut writes: Vec<Command>) -> Result<()> {
    let began = Instant::now();
    while !writes.is_empty() {
        let results = cluster.run(&writes).await;
        let mut left = Vec::new();
        let mut last = String::new();
        for (command, result) in writes.into_iter().zip(results) {
            match result {
                CommandResult::Done(_) => continue,
                CommandResult::Refused(word) if is_final(&word) => {
                    if command[0] == "FUNCTION" {
                        return Err(failed("cannot write the functions", &word));
                    }
                    let key = shown(&command[1]);
                    return Err(failed(&format!("cannot write the key `{key}`"), &word));
                }
                CommandResult::Refused(word) => last = word,
                CommandResult::Unknown(why) => why.clone_into(&mut last),
            }
            left.push(command);
        }
        writes = left;
        if !writes.is_empty() {
            if began.elapsed() > RETRY_FOR {
                return Err(failed("cannot write the imported keys", &last));
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
    Ok(())
}

/// Returns true if a retry is useless, because the cluster would refuse the same command again.
fn is_final(word: &str) -> bool {
    matches!(word, "ERR" | "NOAUTH" | "NOPERM" | "WRONGPASS" | "AUTH" | "OOM")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_connection_is_not_reported_as_an_error_of_the_cluster() {
        let cause = |word| failed("cannot write", word).causes.join("\n");
        assert_eq!(cause("CLOSED"), "the connection to the cluster failed (CLOSED)");
        assert_eq!(cause("CLUSTERDOWN"), "the cluster returned the error CLUSTERDOWN");
    }

    #[test]
    fn keys_that_cannot_be_copied_have_a_reason() {
        let dump = |form, version| {
            Some(Reply::Bulk(vec![form, version, 0, 7, 7, 7, 7, 7, 7, 7, 7].into()))
        };
        assert_eq!(obstacle("list", dump(14, 9), 11), None);
        assert_eq!(obstacle("stream", dump(21, 80), 11), None);
        assert_eq!(obstacle("zset", None, 0), None);
        assert!(obstacle("list", dump(18, 10), 10).unwrap().contains("one command"));
        assert!(obstacle("stream", dump(27, 14), 11).unwrap().contains("too new"));
        assert!(obstacle("list", dump(18, 15), 11).unwrap().contains("too new"));
        assert!(obstacle("ReJSON-RL", None, 11).unwrap().contains("type ReJSON-RL"));
    }
}
