//! Tests that this release can restore backups from all earlier releases. For each store version,
//! `backup-N.paxos` is a backup, and `backup-N.txt` lists commands and their expected replies after
//! a restore.

use std::fs;
use std::sync::Arc;

use faulty_disk::FaultyDisk;
use journal::Disk;
use node::snapshot::{backup, load_newest};
use paxos::{Configuration, Slot};
use store::resp::gateway::SessionId;
use store::resp::{Protocol, Reply};
use store::{Applying, STORE_VERSION_NEWEST, STORE_VERSION_OLDEST, Store, UserId};

use super::disk::{a_snapshot, a_store};
use super::golden;
use super::samples::a_configuration;

const ADVICE: &str = "users still have backups in this format: do not change the sample, and keep the code that \
     reads it";

/// Pairs of commands that fill a new sample and commands that read it back. `~` is a space within
/// an argument. A command with `%` runs 200 times with a number substituted, so that its collection
/// is too large for the packed encoding.
const CONTENTS: &[(&str, &str)] = &[
    (
        "SET number 42",
        "GET number; OBJECT ENCODING number; GET short-lived; PEXPIRETIME short-lived",
    ),
    (
        "INCRBYFLOAT text 7; APPEND plain s",
        "MGET text plain; OBJECT ENCODING text; OBJECT ENCODING plain",
    ),
    (
        "HPEXPIREAT hash 9000000 FIELDS 1 field",
        "HMGET hash field other; HPEXPIRETIME hash FIELDS 2 field other",
    ),
    ("HSET small-hash a 1", "HGETALL small-hash"),
    (
        "HSET large-hash % v%; HPEXPIREAT large-hash 8000000 FIELDS 1 7",
        "HLEN large-hash; HGET large-hash 199; HPEXPIRETIME large-hash FIELDS 2 7 8",
    ),
    ("SADD set b a; SADD numbers 2 1", "SORT set ALPHA; SORT numbers"),
    (
        "SADD large-set m%; PEXPIREAT large-set 7000000",
        "SCARD large-set; SISMEMBER large-set m9; PEXPIRETIME large-set",
    ),
    ("RPUSH list b c; LPUSH list a", "LRANGE list 0 -1"),
    ("LPUSH large-list %", "LLEN large-list; LRANGE large-list 99 101"),
    ("ZADD scores 1.5 a -inf b", "ZRANGE scores 0 -1 WITHSCORES"),
    ("ZADD large-scores -% %", "ZCARD large-scores; ZRANGE large-scores 99 100 WITHSCORES"),
    ("GEOADD places 4.7 52 Gouda", "GEOHASH places Gouda"),
    (
        "PFADD sparse a b c; PFADD dense a% b% c% d% e% f% g% h% i% j% k% l%",
        "PFCOUNT sparse; PFCOUNT dense; STRLEN dense",
    ),
    (
        "XADD stream 1 f v; XADD stream 2 g w; XGROUP CREATE stream g 0; XREADGROUP GROUP g c COUNT 1 STREAMS stream >",
        "XPENDING stream g; XREADGROUP GROUP g d STREAMS stream >",
    ),
    (
        "XADD large-stream 1-% f %; XDEL large-stream 1-8",
        "XLEN large-stream; XRANGE large-stream 1-7 1-9",
    ),
    (
        "XADD jobs IDMP p i * f v; XGROUP CREATE jobs g 0; XREADGROUP GROUP g c STREAMS jobs >; XNACK jobs g FATAL IDS 1 1000-0 FORCE",
        "XADD jobs IDMP p i * f v; XPENDING jobs g - + 9",
    ),
    ("SCRIPT LOAD return~1", "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0"),
    ("EVAL return~2 0", "EVAL return~3 0; EVALSHA 7f923f79fe76194c868d7e1d0820de36700eb649 0"),
    (
        "FUNCTION LOAD #!lua~name=lib\nredis.register_function('seven',function()return~7~end)",
        "FCALL seven 0",
    ),
    ("COPY number copy DB 15", "DBSIZE; SWAPDB 0 15; GET copy"),
];

fn apply(store: &mut Store, command: &str) -> Reply {
    let words = Vec::from_iter(command.split(' ').map(|word| word.replace('~', " ")));
    let words = Vec::from_iter(words.iter().map(String::as_bytes));
    let reply = store.apply(Applying { slot: 5, time_ms: 1_000, seed: 0 }, &words);
    assert!(!reply.is_error(), "{command}: {reply:?}");
    reply
}

/// Executes `command` and returns its line for `backup-N.txt`.
fn ask(store: &mut Store, command: &str) -> String {
    let reply = apply(store, command).to_bytes(Protocol::Resp2);
    format!("{command} => {}", reply.escape_ascii())
}

fn write_sample(store_version: u32) {
    let mut store = a_store();
    store.set_version(store_version);
    store.open_session(SessionId(1), UserId(1)).unwrap();
    for command in CONTENTS.iter().flat_map(|(writes, _)| writes.split("; ")) {
        let count = if command.contains('%') { 200 } else { 1 };
        for number in 0..count {
            apply(&mut store, &command.replace('%', &number.to_string()));
        }
    }
    let backup = a_snapshot(&store, Slot(5), Configuration { store_version, ..a_configuration() });
    let reads = CONTENTS.iter().flat_map(|(_, reads)| reads.split("; "));
    let replies = String::from_iter(reads.map(|command| ask(&mut store, command) + "\n"));
    fs::write(golden::path(&format!("backup-{store_version}.paxos")), backup).unwrap();
    fs::write(golden::path(&format!("backup-{store_version}.txt")), replies).unwrap();
}

/// Restores a backup, and returns the store that a node in the new cluster starts with.
fn restore(name: &str, store_version: u32) -> Store {
    let directory = tempfile::tempdir().unwrap();
    fs::copy(golden::path(name), directory.path().join(name)).unwrap();
    let initial = Configuration { cluster_uuid: [2; 16], store_version, ..a_configuration() };
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
    let journal: Arc<dyn Disk> = Arc::new(FaultyDisk::new(2));
    backup::install(directory.path(), (&journal, crate::rules::follower::OPTIONS), &disk, &initial)
        .expect(ADVICE);
    let state = load_newest(&*disk).unwrap().newest.unwrap();
    assert_eq!(state.configuration, initial);
    state.store
}

fn users(store: &Store) -> Vec<String> {
    store.users().iter().map(|user| format!("{user:?}")).collect()
}

#[test]
fn backups_of_all_store_versions_are_restored() {
    for version in 1..=STORE_VERSION_NEWEST {
        let name = format!("backup-{version}.paxos");
        if version == STORE_VERSION_NEWEST && golden::should_write(&name) {
            write_sample(version);
        }
        assert!(
            golden::path(&name).exists(),
            "node/tests/formats/{name} is missing. Add this store version's new data types to \
             CONTENTS, run `FORMATS=write cargo test -p node --test node formats`, and commit the \
             files"
        );
        let facts = backup::check(&golden::path(&name)).expect(ADVICE).facts;
        assert_eq!((facts.store_version, facts.cluster_uuid), (version, "c1".repeat(16)));
        // The last iteration (`STORE_VERSION_NEWEST + 1`) simulates a future release.
        for new_version in version.max(STORE_VERSION_OLDEST)..=STORE_VERSION_NEWEST + 1 {
            let mut store = restore(&name, new_version);
            assert!(users(&store) == users(&a_store()), "users of {name}: {ADVICE}");
            for line in golden::read(&format!("backup-{version}.txt")).lines() {
                let (command, _) = line.split_once(" => ").expect("a command and its reply");
                assert_eq!(ask(&mut store, command), line, "{name}: {ADVICE}");
            }
        }
    }
}
