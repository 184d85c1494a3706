//! All clients share the `WATCH` table and the script cache. These tests check that one client
//! cannot disrupt another through them.

use store::resp::Reply;
use store::{Applying, Limits, Loader, STORE_VERSION_NEWEST, Store};

const EVAL: &str = "EVAL return~1 0";
const EVALSHA: &str = "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0";

/// A store that applies each command in a separate slot. Log time advances by one millisecond per
/// slot.
#[derive(Clone)]
struct Log {
    store: Store,
    slot: u64,
}

impl Log {
    fn new(version: u32) -> Log {
        let mut store = Store::new();
        store.set_version(version);
        Log { store, slot: 0 }
    }

    fn next_entry(&mut self) -> Applying {
        self.slot += 1;
        Applying { slot: self.slot, time_ms: self.slot, seed: 1 }
    }

    /// Applies a command, in which `~` is a space within an argument.
    fn apply(&mut self, line: &str) -> Reply {
        let words = Vec::from_iter(line.split(' ').map(|word| word.replace('~', " ")));
        let applying = self.next_entry();
        self.store.apply(applying, &Vec::from_iter(words.iter().map(String::as_bytes)))
    }

    /// Runs a script that calls a command once for each of 2,000 keys. `arguments` holds the Lua
    /// arguments of `redis.call`, in which `i` is the key.
    fn call_for_keys(&mut self, db: u8, arguments: &str) {
        let script = format!("redis.call('select',{db})for~i=1,2000~do~redis.call({arguments})end");
        assert!(!self.apply(&format!("EVAL {script} 0")).is_error());
    }

    fn evaluate_others(&mut self, count: usize) {
        for _ in 0..count {
            assert!(!self.apply(&format!("EVAL return~-{} 0", self.slot)).is_error());
        }
    }

    fn restart_from_snapshot(&mut self) {
        let mut loader = Loader::new(self.store.snapshot_head(), self.store.version());
        self.store.clone().snapshot_chunks(|chunk| loader.add(chunk)).unwrap();
        self.store = loader.finish().unwrap();
    }

    /// Returns whether a transaction that has watched 500 keys since slot `since` aborts.
    fn aborts(&mut self, db: u8, since: u64) -> bool {
        let watches = String::from_iter((1..=500).map(|key| format!(" {db} {key} {since}")));
        let reply = self.apply(&format!("MULTI 500{watches} 1 DBSIZE"));
        assert!(!reply.is_error(), "{reply:?}");
        reply == Reply::NullArray
    }
}

#[test]
#[ignore = "slow"]
pub(crate) fn changes_to_many_keys_abort_only_watches_in_their_database() {
    for (busy, other) in [(1, 0), (0, 1), (15, 14)] {
        let mut filled = Log::new(STORE_VERSION_NEWEST);
        filled.call_for_keys(busy, "'set',i,1");
        let check = |mut log: Log, what: &str| {
            for _ in 0..2 {
                assert!(log.aborts(busy, filled.slot), "{what} in {busy}");
                assert!(!log.aborts(other, filled.slot), "{what} in {busy}");
                log.restart_from_snapshot();
            }
        };
        for line in [
            format!("MULTI 0 2 SELECT {busy} 1 FLUSHDB"),
            format!("SWAPDB {busy} 7"),
            format!("SWAPDB 7 {busy}"),
            "FLUSHALL".to_owned(),
        ] {
            let mut log = filled.clone();
            log.apply(&line);
            check(log, &line);
        }
        for arguments in ["'incr',i", "'del',i", "'move',i,7", "'pexpire',i,1"] {
            let mut log = filled.clone();
            log.call_for_keys(busy, arguments);
            while log.store.next_deadline_ms().is_some() {
                let applying = log.next_entry();
                log.store.mark_time(applying);
            }
            check(log, arguments);
        }
    }
}

#[test]
pub(crate) fn watch_sees_a_change_from_before_store_version_3() {
    for db in [0, 1, 15] {
        let mut log = Log::new(2);
        log.apply(&format!("MULTI 0 2 SELECT {db} 2 INCR 7"));
        let mut restarted = log.clone();
        restarted.restart_from_snapshot();
        log.store.set_version(3);
        restarted.store.set_version(3);
        assert_eq!(restarted.store.state_hash(), log.store.state_hash());
        assert!(log.aborts(db, 0), "database {db}");
        assert!(!log.aborts(db, 1), "database {db}");
    }
}

#[test]
pub(crate) fn script_in_use_outlives_other_scripts() {
    let in_transaction = format!("MULTI 0 3 {EVALSHA}");
    for (call, first_version, earlier_count) in [
        (EVALSHA, 3, 0),
        (EVAL, 3, 0),
        (in_transaction.as_str(), 3, 0),
        (EVALSHA, 2, 0),
        (EVAL, 2, 600),
    ] {
        let mut log = Log::new(first_version);
        log.evaluate_others(earlier_count);
        log.apply(EVAL);
        log.store.set_version(3);
        for _ in 0..2 {
            log.evaluate_others(400);
            assert!(!log.clone().apply(EVALSHA).is_error(), "{call}, version {first_version}");
            log.apply(call);
            log.restart_from_snapshot();
        }
        log.evaluate_others(500);
        assert_eq!(log.apply(EVALSHA).error_code(), Some("NOSCRIPT"));
        assert_eq!(log.store.script_counts().scripts, 500);
    }
}

#[test]
fn undone_call_and_read_do_not_keep_a_script() {
    let undone = format!("MULTI 0 3 {EVALSHA} 3 EVAL while~true~do~end 0");
    for call in [undone, EVALSHA.replace("EVALSHA", "EVALSHA_RO")] {
        let mut log = Log::new(STORE_VERSION_NEWEST);
        log.store.set_limits(Limits { steps_max: 100_000, ..Limits::default() });
        log.apply(EVAL);
        log.evaluate_others(499);
        log.apply(&call);
        assert!(!log.clone().apply(EVALSHA).is_error(), "{call}");
        log.evaluate_others(1);
        assert_eq!(log.apply(EVALSHA).error_code(), Some("NOSCRIPT"), "{call}");
    }
}
