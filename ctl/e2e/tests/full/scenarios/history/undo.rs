//! Tests `paxosctl undo` with the incidents that an operator meets. `node/tests/reverts.rs` tests
//! its decisions.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use ctl::local::spawn_child;
use test_support::wait::blocking::until;

use super::{Cluster, ask, send};

pub(super) const REFUSED: i32 = 7;

fn script(body: &str) -> String {
    format!("EVAL \"{body}\" 0")
}

#[test]
#[ignore = "needs root"]
fn undo_changes_only_what_the_mistake_changed() {
    let Some(cluster) = &Cluster::with_one_node("incidents") else { return };
    let redis = &mut cluster.connect("n1");
    let undo = |position: &str| cluster.ctl(&format!("undo {position} --yes"));

    // Equal jobs, beside a queue whose jobs have finished.
    send(redis, &[&format!("RPUSH queue:mail{}", " job".repeat(30)), "RPUSH queue:pay 1 2 3"]);
    let del = cluster.mistake(redis, "DEL queue:mail");
    send(redis, &[&format!("RPUSH queue:mail{}", " job".repeat(20)), "LPOP queue:pay 3"]);
    let top = cluster.writes("--top 1");
    assert_eq!((top.len(), &top[0]["position"]), (1, &del.as_str().into()));
    cluster.ctl(&format!("undo {del} --dry-run")).expect(0).prints("queue:mail").prints("+30");
    cluster.ctl(&format!("undo {del}")).expect(2).prints("--yes");
    assert_eq!(ask::<usize>(redis, "LLEN queue:mail"), 20);
    let back = undo(&del).expect(0).never_prints("queue:pay").stderr;
    assert_eq!((ask(redis, "LLEN queue:mail"), ask(redis, "LLEN queue:pay")), (50, 0));
    undo(&del).expect(REFUSED).prints("already undone");
    undo(back.split_once("to take this back").expect(&back).1.split_whitespace().last().unwrap())
        .expect(0);
    assert_eq!(ask::<usize>(redis, "LLEN queue:mail"), 20);

    // A script overwrites keys and trims a stream. Applications write some of them afterward.
    send(redis, &[&script("for i=1,1500 do redis.call('SET','user:'..i,'old') end")]);
    send(redis, &[&script("for i=1,300 do redis.call('XADD','events',i..'-1','n',i) end")]);
    send(redis, &["XGROUP CREATE events g 0", "XREADGROUP GROUP g c COUNT 2 STREAMS events >"]);
    let bad = "for i=1,1000 do redis.call('SET','user:'..i,'bad') end redis.call('XTRIM','events','MAXLEN',10)";
    let bad = cluster.mistake(redis, &script(bad));
    send(redis, &["MSET user:1 new user:1500 new", "XADD events * n new", "XACK events g 1-1"]);
    undo(&bad).expect(0).prints("user:*").prints("999").prints("+290");
    let values: Vec<String> = ask(redis, "MGET user:1 user:2 user:1000 user:1499 user:1500");
    assert_eq!(values, ["new", "old", "old", "old", "new"]);
    let (pending_count, ..): (usize, String, String, redis::Value) =
        ask(redis, "XPENDING events g");
    assert_eq!((ask(redis, "XLEN events"), pending_count), (301, 1));

    let library = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(redis).unwrap();
    undo(&cluster.mistake(redis, "FUNCTION FLUSH")).expect(0).prints("library");
    assert_eq!(ask::<usize>(redis, "FCALL answer 0"), 42);

    // A conflict changes nothing, until the operator decides.
    send(redis, &["SET invoice 5000", "SET lock first", "RPUSH jobs lost"]);
    let flush = cluster.mistake(redis, "FLUSHALL");
    send(redis, &["INCR invoice", "INCR invoice", "INCR invoice", "SET lock second NX"]);
    undo(&flush).expect(REFUSED).prints("\"lock\": SET at ").prints("--copy-conflicts");
    assert_eq!(ask::<usize>(redis, "DBSIZE"), 2);
    let listed = cluster.ctl(&format!("undo {flush} --dry-run --skip-conflicts -o json")).expect(0);
    assert_eq!(listed.stdout.matches("\"event\":\"key\"").count(), 1_505);
    let mut blocked = cluster.connect("n1");
    let worker = thread::spawn(move || ask::<(String, String)>(&mut blocked, "BLPOP jobs 0").1);
    until("the worker waits", || ask::<String>(redis, "CLIENT LIST").contains("blpop"));
    undo(&format!("{flush} --copy-conflicts :old")).expect(0);
    assert_eq!(ask::<Vec<String>>(redis, "MGET lock lock:old"), ["second", "first"]);
    assert_eq!((ask(redis, "INCR invoice"), &*worker.join().unwrap()), (5_004, "lost"));

    // A window of time.
    send(redis, &["HSET settings a 1 b 2", "HINCRBY settings a 10", "HINCRBY settings b 10"]);
    undo("--since 10m --command hincrby").expect(0).prints("searched from").prints("2 writes");
    assert_eq!(ask::<Vec<usize>>(redis, "HMGET settings a b"), [1, 2]);
    // A window takes back an undo only on request.
    let window = format!(
        "--since {} --key settings",
        cluster.writes("--command undo").last().unwrap()["time"]
    );
    undo(&window).expect(2).prints("found no such write");
    undo(&format!("{window} --command undo")).expect(0);
    assert_eq!(ask::<Vec<usize>>(redis, "HMGET settings a b"), [11, 12]);

    let first = cluster.mistake(redis, "UNLINK settings");
    send(redis, &["UNLINK settings"]);
    let kept = undo(&first).expect(REFUSED).prints("select both").stdout;
    let second = kept.split_once("kept: UNLINK at ").expect(&kept).1.split(' ').next().unwrap();
    undo(&format!("{first} {second}")).expect(0);
    assert_eq!(ask::<usize>(redis, "HLEN settings"), 2);
    undo("--since 10m --user nobody").expect(2).prints("found no such write from");
    undo("99999.1").expect(2).prints("no write at position 99999.1");
}

#[test]
#[ignore = "needs root"]
fn trimmed_queue_returns_under_a_worker_although_operators_race_and_are_interrupted() {
    const COUNT: usize = 60_000;
    let Some(cluster) = &Cluster::new("trim", 3) else { return };
    cluster.ctl("up").expect(0);
    let redis = &mut cluster.connect("n1");
    for jobs in Vec::from_iter(0..COUNT).chunks(10_000) {
        redis::cmd("RPUSH").arg("jobs").arg(jobs).exec(redis).unwrap();
    }
    let is_done = &AtomicBool::new(false);
    let mut done = thread::scope(|scope| {
        let worker = scope.spawn(|| {
            let (redis, mut done) = (&mut cluster.connect("n2"), Vec::new());
            while !is_done.load(Relaxed) {
                done.extend(ask::<Option<usize>>(redis, "LPOP jobs"));
                thread::sleep(Duration::from_millis(2));
            }
            done
        });
        let operators = scope.spawn(move || {
            let trim = cluster.mistake(redis, "LTRIM jobs 0 9999");
            let mut first = cluster.site.command(&cluster.inventory, &["undo", &trim, "--yes"]);
            first.stdout(Stdio::null()).stderr(Stdio::null());
            let first = spawn_child(first).unwrap();
            until("the undo has started", || ask::<usize>(redis, "LLEN jobs") > 10_000);
            drop(first);
            let line = &format!("undo {trim} --yes");
            thread::scope(|scope| {
                for operator in [(); 2].map(|()| scope.spawn(|| cluster.ctl(line))) {
                    let output = operator.join().unwrap();
                    // The other operator may have finished it.
                    let code = if output.stderr.contains("already undone") { REFUSED } else { 0 };
                    output.expect(code);
                }
            });
        });
        let outcome = operators.join();
        is_done.store(true, Relaxed);
        outcome.unwrap();
        worker.join().unwrap()
    });
    done.extend(ask::<Vec<usize>>(&mut cluster.connect("n1"), "LRANGE jobs 0 -1"));
    done.sort_unstable();
    assert!(done.into_iter().eq(0..COUNT));
}

#[test]
#[ignore = "needs root"]
fn memory_is_checked_first_and_an_undo_takes_none_for_itself() {
    let settings = "store_bytes_max = 16777216\n";
    let Some(cluster) = &Cluster::with_settings("fit", 1, settings) else { return };
    cluster.ctl("up").expect(0);
    let redis = &mut cluster.connect("n1");
    let used = |redis: &mut redis::Connection| {
        ask::<redis::InfoDict>(redis, "INFO memory").get::<usize>("used_memory").unwrap()
    };
    let fill = |redis: &mut redis::Connection, prefix: &str| {
        for batch in 0.. {
            if used(redis) > (16 << 20) * 65 / 100 {
                break;
            }
            send(
                redis,
                &[&script(&format!(
                    "for i=1,500 do redis.call('SET','{prefix}{batch}:'..i,('v'):rep(400)) end"
                ))],
            );
        }
    };
    fill(redis, "old");
    let (key_count, used_before) = (ask::<usize>(redis, "DBSIZE"), used(redis));
    cluster.ctl("backup full.paxos").expect(0);
    let flush = cluster.mistake(redis, "FLUSHALL");
    cluster.ctl(&format!("undo {flush} --yes")).expect(0).prints("has room for");
    assert_eq!(ask::<usize>(redis, "DBSIZE"), key_count);
    assert!(used(redis) < used_before + 4_096);

    let flush = cluster.mistake(redis, "FLUSHALL");
    fill(redis, "new");
    let key_count = ask::<usize>(redis, "DBSIZE");
    cluster.ctl(&format!("undo {flush} --yes")).expect(REFUSED).prints("would exceed its limit");
    cluster.ctl("import full.paxos").expect(REFUSED).prints("has room for");
    assert_eq!(ask::<usize>(redis, "DBSIZE"), key_count);
}
