//! Runs the workloads and checkers against a single `redis-server` as a known-correct reference.
//! The verdict must be *holds*, unless the test tampers with the data after the workload, in which
//! case it must be a violation.

#![expect(clippy::print_stderr, reason = "a skipped test prints why")]

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use redis_client::resp::Reply;
use redis_client::{Client, CommandResult, Target};
use workload::check::{Limits, Verdict, linearizable};
use workload::commands;
use workload::delivery::{Actors, Effect};
use workload::encodings::{COUNTERS, REGISTERS};
use workload::history::{Action, History, Operation, Outcome};
use workload::load::{Load, Mix, Spec};
use workload::routes::Routes;
use workload::stats::Stats;
use workload::transactions;
use workload::verify::{Verification, read_back};

struct Redis {
    child: Child,
    target: Target,
}

impl Drop for Redis {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Starts a server without persistence on a loopback address that no other test uses.
async fn redis_server() -> Option<Redis> {
    static COUNT: AtomicU8 = AtomicU8::new(0);
    let [.., high, low] = std::process::id().to_be_bytes();
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let address = Ipv4Addr::new(127, 64 + count, high, low.clamp(1, 254)).to_string();
    let binary =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/servers/redis-8.0/bin/redis-server");
    let started = Command::new(binary)
        .args(["--port", "6379", "--bind", &address, "--save", ""])
        .stdout(Stdio::null())
        .spawn();
    let Ok(child) = started else {
        eprintln!("skipped: no redis-8.0; run `ctl/xtask/scripts/servers redis-8.0`");
        return None;
    };
    let redis = Redis { child, target: Target::open(vec![format!("{address}:6379")]) };
    let mut client = Client::new(redis.target.clone(), 0);
    for _ in 0..2_000 {
        if client.call(&[b"PING"]).await == CommandResult::Done(Reply::Simple("PONG".into())) {
            return Some(redis);
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    panic!("redis-server did not respond at {address}");
}

/// Runs a workload until enough writes succeed, then runs the commands in `tamper`, which may
/// change the data. Returns the checkers' results.
async fn run_and_verify(redis: &Redis, pipeline: usize, tamper: &[&[&[u8]]]) -> Verification {
    let mut spec = Spec::new(redis.target.clone(), 4);
    spec.mix = Mix { append: 20, ..Mix::default() };
    spec.pipeline = pipeline;
    spec.history_max = 3_000;
    let load = Load::start(spec);
    let mut side = Client::new(redis.target.clone(), 0);
    // Wait until the workload has written the keys that `tamper` changes.
    while load.stats().total().writes_ok < 3_000 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut finished = load.stop().await;
    for words in tamper {
        let result = side.call(words).await;
        assert!(matches!(result, CommandResult::Done(_)), "{words:?}: {result:?}");
    }
    finished.verify(&redis.target, Duration::from_secs(120), Limits::default()).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_correct_server_passes() {
    let Some(redis) = redis_server().await else { return };
    for pipeline in [1, 16] {
        let verification = run_and_verify(&redis, pipeline, &[&[b"PING"]]).await;
        assert_eq!(
            verification.verdict,
            Verdict::Holds,
            "pipeline {pipeline}: {:?}",
            verification.audit
        );
        assert!(verification.audit.writes_acknowledged >= 2_000);
        assert!(verification.recorded > 500, "{}", verification.recorded);
        Client::new(redis.target.clone(), 0).call(&[b"FLUSHALL"]).await;
    }
}

/// PITFALLS 53: each command in `tamperings` changes the data after the workload stops. The
/// checkers must report a violation each time.
#[tokio::test]
#[ignore = "needs Redis"]
async fn tampering_is_detected() {
    let tamperings: &[&[&[u8]]] = &[
        &[b"DEL", b"load:u:0:1"],
        &[b"DEL", b"load:a:0:0"],
        &[b"APPEND", b"load:a:1:0", b"0;"],
        &[b"INCR", b"load:c:0"],
        &[b"DECR", b"load:c:1"],
        &[b"SET", b"load:r:2", b"nobody wrote this"],
    ];
    let Some(redis) = redis_server().await else { return };
    for tampering in tamperings {
        let verification = run_and_verify(&redis, 1, &[tampering]).await;
        let shown = String::from_utf8_lossy(&tampering.join(&b' ')).into_owned();
        assert!(
            matches!(verification.verdict, Verdict::Violated(_)),
            "{shown}: {}",
            verification.verdict
        );
        Client::new(redis.target.clone(), 0).call(&[b"FLUSHALL"]).await;
    }
}

/// The server is killed during the workload. The checkers cannot read the data, so the verdict must
/// be *unknown*. Each client has at most one operation with an unknown outcome.
#[tokio::test]
#[ignore = "needs Redis"]
async fn a_killed_server_yields_an_unknown_verdict() {
    let Some(mut redis) = redis_server().await else { return };
    let load = Load::start(Spec::new(redis.target.clone(), 4));
    while load.stats().total().writes_ok < 200 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    redis.child.kill().unwrap();
    redis.child.wait().unwrap();
    while load.stats().total().failed < 8 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut finished = load.stop().await;
    let counts = finished.stats.total();
    assert!(counts.error_codes.contains_key("CONNECT"), "{:?}", counts.error_codes);
    assert!(
        counts.unknown <= 4,
        "each client loses at most one operation: {:?}",
        counts.error_codes
    );
    let verification =
        finished.verify(&redis.target, Duration::from_millis(200), Limits::default()).await;
    assert!(matches!(verification.verdict, Verdict::Unknown(_)), "{}", verification.verdict);
}

/// Each encoding must behave like a counter or a register. The checker must detect a write that is
/// missing from the history.
#[tokio::test]
#[ignore = "needs Redis"]
async fn encodings_match_the_model_and_reveal_a_duplicated_or_late_write() {
    let Some(redis) = redis_server().await else { return };
    let mut client = Client::new(redis.target.clone(), 0);
    let set = |value: &'static str| Action::Set(value.into());
    let swap = |old: &'static str, new: &'static str| Action::SetIfEq(old.into(), new.into());
    let (get, incr) = (Action::Get, Action::Incr);
    let counting = vec![get.clone(), incr.clone(), incr.clone(), get.clone(), incr];
    let mut setting = vec![get.clone(), swap("a", "b"), set("a"), swap("x", "y"), get.clone()];
    setting.extend([swap("a", "b"), get, Action::Del, Action::Del, set("c")]);
    let cases = [(COUNTERS, counting, Action::Incr), (REGISTERS, setting, set("a"))];
    for (encodings, actions, unrecorded) in cases {
        for encoding in encodings {
            let key = Bytes::from(format!("key{}", encoding.suffix));
            let mut history = History::default();
            for (time, action) in (0..).zip(&actions) {
                let result = client.run(&[commands::command(&key, action)]).await.remove(0);
                let CommandResult::Done(reply) = result else { panic!("{key:?}: {result:?}") };
                let response = commands::response(&key, action, &reply).expect("a possible reply");
                history.operations.push(Operation {
                    client: 0,
                    key: key.clone(),
                    action: action.clone(),
                    invoked_ns: 2 * time,
                    returned_ns: 2 * time + 1,
                    outcome: Outcome::Ok(response),
                });
            }
            assert_eq!(final_verdict(&redis, history.clone()).await, Verdict::Holds, "{key:?}");
            client.run(&[commands::command(&key, &unrecorded)]).await;
            let verdict = final_verdict(&redis, history).await;
            assert!(matches!(verdict, Verdict::Violated(_)), "{key:?}: {verdict}");
        }
    }
}

/// Redis must pass with all kinds of blocked clients and subscribers, and must fail if the test
/// deletes the remaining elements.
#[tokio::test]
#[ignore = "needs Redis"]
async fn waiters_and_subscribers_pass_and_deleted_elements_are_detected() {
    for deletes in [false, true] {
        let Some(redis) = redis_server().await else { return };
        // List the single server twice, so that it stands in for two nodes.
        let target = Target::open([&redis.target.nodes[..]; 2].concat());
        let routes = Routes::new(target.clone(), target.clone(), Stats::new(0));
        let actors = Actors::start(&tokio::runtime::Handle::current(), &routes, 1);
        let missing = || -> Vec<Effect> {
            let effects = actors.record().effects().into_iter();
            effects.filter(|(_, count)| *count == 0).map(|(effect, _)| effect).collect()
        };
        for _ in 0..600 {
            if missing().is_empty() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(missing(), []);
        if deletes {
            Client::new(target, 0).call(&[b"FLUSHALL"]).await;
        }
        let timeout = Duration::from_secs(if deletes { 1 } else { 60 });
        let (verdict, _) = actors.finish(timeout).await;
        assert_eq!(matches!(verdict, Verdict::Violated(_)), deletes, "{verdict}");
        assert_eq!(verdict == Verdict::Holds, !deletes, "{verdict}");
    }
}

/// Reads the keys of a short history once more, and checks it.
async fn final_verdict(redis: &Redis, mut history: History) -> Verdict {
    let timeout = Duration::from_secs(60);
    read_back(&mut history, Default::default(), &redis.target, timeout, || 1_000).await;
    linearizable(&history, Limits { ok_min: 1, ..Limits::default() })
}

/// A transaction must execute either all of its commands or none.
#[tokio::test]
#[ignore = "needs Redis"]
async fn a_transaction_is_atomic() {
    let Some(redis) = redis_server().await else { return };
    let mut client = Client::new(redis.target.clone(), 0);
    let words = |words: &[&'static str]| words.iter().map(|word| Bytes::from(*word)).collect();
    let both = [words(&["SET", "x", "1"]), words(&["INCR", "n"])];
    let replies = vec![Reply::Simple("OK".into()), Reply::Integer(1)];
    assert_eq!(
        transactions::run(&mut client, &both).await,
        CommandResult::Done(Reply::Array(replies))
    );
    let invalid = [words(&["SET", "x", "2"]), words(&["INCR", "n", "too", "many"])];
    assert_eq!(
        transactions::run(&mut client, &invalid).await,
        CommandResult::Rejected("ERR".into())
    );
    assert_eq!(client.call(&[b"GET", b"x"]).await, CommandResult::Done(Reply::Bulk("1".into())));

    let key = Bytes::from("x");
    let (seen, result) =
        transactions::run_watched(&mut client, Some(&key), |_| vec![words(&["SET", "x", "2"])])
            .await;
    assert_eq!(seen, Some("1".into()));
    assert_eq!(result, CommandResult::Done(Reply::Array(vec![Reply::Simple("OK".into())])));
    // Another client changes the watched key between the read and `EXEC`, so this transaction must
    // be aborted.
    let target = redis.target.clone();
    let tamper = |_| {
        let mut stream = std::net::TcpStream::connect(&target.nodes[0]).unwrap();
        stream.write_all(b"SET x 3\r\n").unwrap();
        stream.read_exact(&mut [0; 5]).unwrap();
        vec![words(&["SET", "x", "4"])]
    };
    assert_eq!(
        transactions::run_watched(&mut client, Some(&key), tamper).await,
        (Some("2".into()), CommandResult::Done(Reply::Nil))
    );
    assert_eq!(client.call(&[b"GET", b"x"]).await, CommandResult::Done(Reply::Bulk("3".into())));
}
