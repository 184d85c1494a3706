//! Tests hash field expiration over time. `tests/redis/hash.rs` checks the other replies.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::activity::CallLog;
use crate::resp::{CommandBuf, ReplyWriter};

fn run(store: &mut Store, line: &str) -> Reply {
    let reply = apply(store, store.time_ms, &Vec::from_iter(line.split(' ')));
    assert!(!reply.is_error(), "{line}: {reply:?}");
    reply
}

fn query_at(store: &Store, clock_ms: u64, line: &str) -> Result<Reply, PastDeadline> {
    read(store, clock_ms, &Vec::from_iter(line.split(' ')))
}

/// Returns the strings and numbers in the reply to a read.
fn query(store: &Store, line: &str) -> Vec<String> {
    fn strings(reply: Reply) -> Vec<String> {
        match reply {
            Reply::Array(items) => items.into_iter().flat_map(strings).collect(),
            Reply::Bulk(bytes) => vec![bytes.escape_ascii().to_string()],
            Reply::Integer(number) => vec![number.to_string()],
            Reply::Null => Vec::new(),
            other => panic!("{other:?}"),
        }
    }
    strings(query_at(store, store.time_ms, line).unwrap())
}

fn store_after(lines: &[&str]) -> Store {
    let mut store = Store::new();
    mark_time(&mut store, 1_000);
    for line in lines {
        run(&mut store, line);
    }
    store
}

fn add_fields(store: &mut Store, options: &str, count: usize) {
    for first in (0..count).step_by(100) {
        let fields = String::from_iter((first..first + 100).map(|name| format!(" {name} 1")));
        run(store, &format!("HSETEX h {options} FIELDS 100{fields}"));
    }
}

fn take_events(store: &mut Store) -> Vec<String> {
    store.take_messages().iter().map(|it| it.payload.escape_ascii().to_string()).collect()
}

/// The value and the deadline of each unexpired field of `h`.
type Model = BTreeMap<String, (i64, ExpiresAt)>;

fn write_to_both(store: &mut Store, model: &mut Model, name: String, random: &mut SmallRng) {
    let ms = random.random_range(1..60);
    let unix_ms = (store.time_ms + ms).saturating_add_signed(store.wall_offset_ms);
    let (option, expires) = match random.random() {
        true => (format!("PX {ms}"), ExpiresAt::at_log_ms(store.time_ms + ms)),
        false => (format!("PXAT {unix_ms}"), ExpiresAt::at_unix_ms(unix_ms)),
    };
    let old = model.remove(&name);
    let (value, kept) = old.unwrap_or_default();
    let found = Reply::Array(vec![old.map_or(Reply::Null, |_| Reply::bulk(value.to_string()))]);
    let is_new = Reply::Integer(old.is_none().into());
    let (line, reply, new) = match random.random_range(0..16) {
        0 => ("HSET h $name 1", is_new, Some((1, ExpiresAt::NEVER))),
        1 => ("HSETNX h $name 0", is_new, Some((value, kept))),
        2 => ("HINCRBY h $name 1", Reply::Integer(value + 1), Some((value + 1, kept))),
        3 => ("HDEL h $name", Reply::Integer(old.is_some().into()), None),
        4 => ("HGETDEL h FIELDS 1 $name", found, None),
        5 => ("HGETEX h PERSIST FIELDS 1 $name", found, old.and(Some((value, ExpiresAt::NEVER)))),
        6 => ("HSETEX h KEEPTTL FIELDS 1 $name 2", Reply::Integer(1), Some((2, kept))),
        7 => ("HSETEX h FNX $option FIELDS 1 $name 3", is_new, old.or(Some((3, expires)))),
        8 | 9 => ("HGETEX h $option FIELDS 1 $name", found, old.and(Some((value, expires)))),
        _ => ("HSETEX h $option FIELDS 1 $name 4", Reply::Integer(1), Some((4, expires))),
    };
    let line = line.replace("$name", &name).replace("$option", &option);

    let state =
        |store: &Store| (store.state_hash(), store.memory_bytes(), store.next_deadline_ms());
    let before = state(store);
    let undone = store.atomically(|store| -> Outcome {
        run(store, &line);
        Err(error("ERR undo"))
    });
    assert!(undone.is_err() && state(store) == before, "{line}");

    assert_eq!(run(store, &line), reply, "{line}");
    model.extend(new.map(|new| (name, new)));
}

fn check_reads(store: &Store, model: &Model, name: &str) {
    assert_eq!(query(store, "HLEN h"), [model.len().to_string()]);
    assert_eq!(query(store, "EXISTS h") == ["0"], model.is_empty());
    assert_eq!(query(store, "KEYS *").is_empty(), model.is_empty());
    for (line, skipped) in [("HKEYS h", 0), ("HSCAN h 0 COUNT 999 NOVALUES", 1)] {
        let mut names = query(store, line).split_off(skipped);
        names.sort();
        assert!(names.iter().eq(model.keys()), "{line}");
    }
    let chosen = query(store, "HRANDFIELD h 5");
    assert_eq!(chosen.iter().filter(|it| model.contains_key(*it)).count(), model.len().min(5));
    let field = model.get(name);
    assert_eq!(query(store, &format!("HGET h {name}")).pop(), field.map(|it| it.0.to_string()));
    let moment_ms = match field {
        None => -2,
        Some((_, ExpiresAt::NEVER)) => -1,
        Some((_, expires)) => expires.unix_ms(store.wall_offset_ms) as i64,
    };
    let line = format!("HPEXPIRETIME h FIELDS 1 {name}");
    assert_eq!(query(store, &line), [moment_ms.to_string()]);
    if let Ok(Reply::Bulk(payload)) = query_at(store, store.time_ms, "DUMP h") {
        let mut other = Store::new();
        other.apply(Applying { slot: 1, time_ms: 1, seed: 0 }, &[b"RESTORE", b"h", b"0", &payload]);
        assert_eq!(query(&other, &line), [moment_ms.to_string()]);
        assert_eq!(query(&other, "HLEN h"), [model.len().to_string()]);
    }
}

/// Advances log time by setting the field directly, which skips active expiration. Expired fields
/// therefore stay in memory, as they do when there is a backlog of expired keys.
#[test]
fn hash_matches_a_model_while_both_clocks_change() {
    let mut hidden_count = 0;
    for seed in 0..6 {
        let random = &mut SmallRng::seed_from_u64(seed);
        let (mut store, mut model) = (store_after(&[]), Model::new());
        // A few long names are enough to outgrow the packed encoding.
        let (name_count, width) = [(3, 1), (40, 1), (40, 400)][seed as usize % 3];
        for _ in 0..600 {
            let name = format!("{:0width$}", random.random_range(0..name_count));
            match random.random_range(0..24) {
                0 | 1 => store.time_ms += random.random_range(1..40),
                2 => store.set_wall_offset_ms(random.random_range(-30..30)),
                3 => store.remove_expired(random.random_range(0..4)),
                4 => {
                    check_state_hash(&store);
                    let loaded = reloaded(&store);
                    assert_eq!(loaded.memory_bytes(), store.memory_bytes());
                    assert_eq!(loaded.next_deadline_ms(), store.next_deadline_ms());
                    store = loaded;
                }
                5 if !model.is_empty() => {
                    for line in ["COPY h c", "RENAME c h", "MOVE h 1", "SWAPDB 0 1"] {
                        run(&mut store, line);
                    }
                }
                _ => write_to_both(&mut store, &mut model, name.clone(), random),
            }
            model.retain(|_, (_, expires)| !store.has_expired(*expires));
            hidden_count += usize::from(store.has_expired_fields(0));
            check_reads(&store, &model, &name);
        }
        mark_time(&mut store, 1 << 40);
        assert_eq!((store.next_deadline_ms(), store.stats().expiring_fields), (None, 0));
    }
    assert!(hidden_count > 300, "{hidden_count}");
}

#[test]
fn read_waits_for_a_time_mark_only_if_it_depends_on_the_field() {
    let mut store = store_after(&[
        "HSETEX h PX 10 FIELDS 1 a 1",
        "HSETEX h PXAT 1020 FIELDS 1 b 2",
        "SADD s h",
    ]);
    let sort = "SORT_RO s BY nosort GET *->a";
    for line in [
        "HGET h a",
        "HMGET h b a",
        "HTTL h FIELDS 1 a",
        "HLEN h",
        "HGETALL h",
        "HSCAN h 0",
        "HRANDFIELD h",
        "DUMP h",
        sort,
    ] {
        assert!(query_at(&store, 1_009, line).is_ok(), "{line}");
        assert_eq!(query_at(&store, 1_010, line), Err(PastDeadline), "{line}");
    }
    assert_eq!(query_at(&store, 1_010, "HGET h b"), Ok(Reply::bulk("2")));
    assert_eq!(query_at(&store, 1_010, "EXISTS h"), Ok(Reply::Integer(1)));

    store.time_ms = 1_010;
    assert!(query(&store, sort).is_empty());
    for line in ["EXISTS h", "GET h", "KEYS *", "SCAN 0", "DBSIZE"] {
        assert_eq!(query_at(&store, 1_020, line), Err(PastDeadline), "{line}");
    }
}

#[test]
fn hash_is_deleted_when_its_last_field_expires() {
    let mut store = store_after(&[]);
    add_fields(&mut store, "PX 10", 300);
    run(&mut store, "EXPIRE h 99");
    run(&mut store, "CONFIG SET notify-keyspace-events KAn");
    assert_eq!(store.database_stats()[0].expiring_hashes, 1);
    store.time_ms = 1_010;
    for (line, event) in [("HSET h a 1", "hset"), ("RPUSH h a", "rpush"), ("SETNX h a", "set")] {
        let mut store = store.clone();
        assert_eq!(run(&mut store, line), Reply::Integer(1));
        assert_eq!(query(&store, "TTL h"), ["-1"]);
        assert_eq!(take_events(&mut store), ["hexpired", "del", "new", event]);
        assert_eq!((store.take_expired_count(), store.take_expired_field_count()), (0, 300));
        assert_eq!(store.database_stats()[0].expiring_hashes, 0);
    }
}

#[test]
fn field_expiry_triggers_watch_tracking_and_keyspace_events() {
    for is_removed in [false, true] {
        let mut store = store_after(&["HSET h a 1 b 2", "HPEXPIRE h 10 FIELDS 1 a"]);
        run(&mut store, "CONFIG SET notify-keyspace-events KA");
        store.record_changed_keys(Recording::IdsAndNames);
        let watching = "MULTI 1 0 h 1 2 HLEN h";
        assert_eq!(run(&mut store, watching), Reply::Array(vec![Reply::Integer(2)]));
        store.time_ms = 1_010;
        if is_removed {
            store.mark_time(Applying { slot: 2, time_ms: 1_010, seed: 0 });
        }
        assert_eq!(run(&mut store, watching), Reply::NullArray);
        assert!(store.take_changed_keys().unwrap().names().eq([b"h"]));
        assert_eq!(take_events(&mut store), ["hexpired"]);
    }
}

#[test]
fn scan_returns_each_field_once_while_deadlines_are_set_and_cleared() {
    let (mut store, mut random) = (store_after(&[]), SmallRng::seed_from_u64(1));
    add_fields(&mut store, "KEEPTTL", 500);
    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    while seen.is_empty() || cursor != "0" {
        for option in ["EX 9", "PERSIST"].repeat(20) {
            run(&mut store, &format!("HGETEX h {option} FIELDS 1 {}", random.random_range(0..500)));
        }
        let mut found = query(&store, &format!("HSCAN h {cursor} NOVALUES"));
        cursor = found.remove(0);
        seen.extend(found);
    }
    assert_eq!((seen.len(), BTreeSet::from_iter(&seen).len()), (500, 500));
}

#[test]
fn fields_that_expire_at_once_are_removed_gradually_and_commands_stay_cheap() {
    const COUNT: usize = 10_000;
    let mut store = store_after(&["HSET h stays 1"]);
    add_fields(&mut store, "PX 10", COUNT);
    mark_time(&mut store, 1_010);
    assert_eq!(query(&store, "HGETALL h"), ["stays", "1"]);
    for line in ["HLEN h", "HGETALL h", "HRANDFIELD h 2", "HSCAN h 0", "DUMP h", "HDEL h 999"] {
        let command = CommandBuf::of(line.split(' '));
        let cost = store.apply_command(
            Applying { slot: 1, time_ms: 1_010, seed: 0 },
            (Sender::OPEN, command.as_command()),
            &[],
            &CallLog::default(),
            &mut ReplyWriter::default(),
        );
        assert!(cost.steps < 200, "{line}: {cost:?}");
    }
    let before = store.stats().expiring_fields;
    run(&mut store, "HSETEX h PX 1 FIELDS 3 a 1 b 2 c 3");
    assert!(
        store.stats().expiring_fields <= before,
        "a write must remove as many expiring fields as it adds"
    );

    for entry in 1..=COUNT as u64 / 2_000 {
        assert!(store.take_expired_field_count() < 2_100);
        mark_time(&mut store, 1_010 + 10 * entry);
    }
    assert_eq!(store.next_deadline_ms(), None);
    assert!(store.memory_bytes() < Store::new().memory_bytes() + 400);
}

#[test]
fn deadline_takes_memory_and_changes_the_state_hash_only_while_it_exists() {
    for (count, bytes_max) in [(100, 700), (1_000, 40_300)] {
        let mut store = store_after(&[]);
        add_fields(&mut store, "KEEPTTL", count);
        let (bytes, state_hash) = (store.memory_bytes(), store.state_hash());
        assert!(bytes - Store::new().memory_bytes() <= bytes_max, "{bytes}");
        let mut seen = BTreeSet::from([state_hash]);
        for option in ["PX 10", "PX 11", "PXAT 1011"] {
            run(&mut store, &format!("HGETEX h {option} FIELDS 1 99"));
            assert!(seen.insert(store.state_hash()) && store.memory_bytes() > bytes);
        }
        run(&mut store, "HPERSIST h FIELDS 1 99");
        assert_eq!((store.memory_bytes(), store.state_hash()), (bytes, state_hash));
    }
}
