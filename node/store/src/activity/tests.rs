use std::cell::Cell;

use super::*;
use crate::resp::{CommandBuf, Protocol, ReplyWriter};
use crate::{Applying, Store};

const CLIENT: Caller<'_> = Caller::Client { address: "a:1", name: "" };

/// A clock that advances by 4 ms each time it is read.
fn slow_clock_us() -> u64 {
    thread_local!(static NOW_US: Cell<u64> = const { Cell::new(0) });
    NOW_US.replace(NOW_US.get() + 4_000)
}

fn execute(store: &mut Store, activity: &mut Activity, words: &[&str]) {
    let (log, command) = (activity.call_log(), CommandBuf::of(words));
    let applying = Applying { slot: 1, time_ms: 1, seed: 1 };
    let reply = &mut ReplyWriter::new(Protocol::Resp2, usize::MAX);
    store.apply_command(
        applying,
        (crate::Sender { db: 3, ..crate::Sender::OPEN }, command.as_command()),
        &[],
        &log,
        reply,
    );
    activity.add(log, CLIENT);
}

#[test]
fn monitor_shows_a_script_before_its_commands_and_a_transaction_as_it_was_sent() {
    let (store, activity) = (&mut Store::new(), &mut Activity::default());
    activity.is_monitored = true;
    activity.set_time(1_700_000_000_012);
    execute(store, activity, &["eval", "redis.call('set', 'k', ARGV[1])", "0", "\"\u{7}\n\u{e4}"]);
    execute(store, activity, &["MULTI", "0", "2", "get", "k"]);
    let lines = String::from_utf8(activity.take_monitor_lines().unwrap()).unwrap();
    let lines = lines.lines().map(|line| line.strip_prefix("+1700000000.012000 ").unwrap());
    let expected = [
        r#"[3 a:1] "eval" "redis.call('set', 'k', ARGV[1])" "0" "\"\a\n\xc3\xa4""#,
        r#"[3 lua] "set" "k" "\"\a\n\xc3\xa4""#,
        r#"[3 a:1] "multi""#,
        r#"[3 a:1] "get" "k""#,
        r#"[3 a:1] "exec""#,
    ];
    assert_eq!(Vec::from_iter(lines), expected);
}

#[test]
fn dropped_monitor_lines_are_reported() {
    let (store, activity) = (&mut Store::new(), &mut Activity::default());
    activity.is_monitored = true;
    execute(store, activity, &["eval", "for i = 1, 50000 do redis.call('get', 'k') end", "0"]);
    assert_eq!(activity.take_monitor_lines(), None);
    assert_eq!(activity.take_monitor_lines(), Some(Vec::new()));
}

#[test]
fn only_reads_count_as_hits_and_misses() {
    let (store, activity) = (&mut Store::new(), &mut Activity::default());
    let script = "redis.call('sadd', 's', 'm') redis.call('sunionstore', 't', 's', 'none') \
                  redis.call('exists', 's', 't', 'none') redis.pcall('incr', 's')";
    execute(store, activity, &["eval", script, "0"]);
    let Totals { hits, misses, calls, .. } = &activity.totals;
    let commands = BTreeMap::from_iter(activity.commands_since_reset());
    assert_eq!((*hits, *misses, *calls), (2, 1, 5));
    assert_eq!((commands["incr"].failed_calls, commands["eval"].failed_calls), (1, 0));
}

#[test]
fn script_that_replies_with_an_error_is_a_failed_call() {
    let (store, activity) = (&mut Store::new(), &mut Activity::default());
    let library = "#!lua name=l\nredis.register_function{function_name='f', flags={'no-writes'}, \
                   callback=function() error('no') end}";
    execute(store, activity, &["function", "load", library]);
    for script in ["error('no')", "return redis.call('get')", "return redis.error_reply('no')"] {
        execute(store, activity, &["eval", script, "0"]);
        execute(store, activity, &["eval_ro", script, "0"]);
    }
    // The SHA-1 of the first script.
    execute(store, activity, &["evalsha", "eca06311a091a5f01b538c5e061dc50ec8826663", "0"]);
    execute(store, activity, &["fcall", "f", "0"]);
    execute(store, activity, &["fcall_ro", "f", "0"]);
    execute(store, activity, &["eval", "return {redis.error_reply('nested')}", "0"]);
    let commands = BTreeMap::from_iter(activity.commands_since_reset());
    let counts = ["eval", "eval_ro", "evalsha", "fcall", "fcall_ro"]
        .map(|name| (commands[name].calls, commands[name].failed_calls));
    assert_eq!(counts, [(4, 3), (3, 3), (1, 1), (1, 1), (1, 1)]);
}

#[test]
fn slow_log_records_only_slow_commands_and_truncates_them() {
    let (store, activity) = (&mut Store::new(), &mut Activity::new(slow_clock_us));
    execute(store, activity, &["set", "k", "v"]);
    let (script, long) = ("redis.call('get', 'k')", "v".repeat(130));
    execute(store, activity, &[&["eval", script, "0", &long][..], &["x"; 30]].concat());
    let entries = Vec::from_iter(activity.slow_log.entries());
    let [(0, entry)] = entries[..] else { panic!("{} entries", entries.len()) };
    let words = Vec::from_iter(entry.words.as_command().words());
    assert_eq!((entry.took_us, words.len()), (12_000, 32));
    assert!(words[3].ends_with(b"v... (2 more bytes)"));
    assert_eq!(words[31], b"... (3 more arguments)");
}

#[test]
fn slow_log_keeps_fewer_entries_if_they_are_long() {
    let (store, activity) = (&mut Store::new(), &mut Activity::default());
    activity.slow_log.slower_than_us = 0;
    let key = "k".repeat(200);
    for _ in 0..128 {
        execute(store, activity, &[&["del"][..], &[key.as_str(); 40]].concat());
    }
    let count = activity.slow_log.entries().count();
    assert!((20..64).contains(&count), "{count}");
}
