//! Tests the locking recipe in `deploy/manual/queues-and-locks.md`. A TTL alone does not guarantee mutual
//! exclusion: the holder may be paused until the lock expires, and then continue as if it still
//! held it. Each holder therefore also gets a fencing token when it acquires the lock. The
//! protected resource remembers the highest token it has seen and rejects lower tokens (PITFALLS
//! 83).

use std::time::{Duration, Instant};

use crate::show;
use e2e::local_cluster::{TIMEOUT, TestCluster, assert_within, call, start};
use redis_client::resp::Reply;
use redis_client::{Client, Command, CommandResult};
use test_support::wait::until;

/// Time to live of the lock: ten minutes, so that it does not expire during the test.
const TTL_MS: &str = "600000";

/// Acquires the lock for the client `token`. Returns the new fencing token, or `None` if another
/// client holds the lock.
async fn acquire(cluster: &TestCluster, token: &str) -> Option<i64> {
    let lines = [
        "MULTI".to_owned(),
        format!("SET lock {token} NX PX {TTL_MS}"),
        "INCR lock:number".to_owned(),
        "EXEC".to_owned(),
    ];
    let word = |word: &str| word.to_owned().into();
    let commands = lines.map(|line| line.split(' ').map(word).collect::<Command>());
    let mut client = Client::new(cluster.target(), 0);
    let mut results = Vec::new();
    until("a reply to EXEC", async || {
        results = client.run(&commands).await;
        !matches!(results.last(), Some(CommandResult::Rejected(_)))
    })
    .await;
    match results.pop() {
        Some(CommandResult::Done(Reply::Array(replies))) => match &replies[..] {
            [Reply::Simple(ok), Reply::Integer(number)] if ok == "OK" => Some(*number),
            [Reply::Nil, Reply::Integer(_)] => None,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?} after {results:?}"),
    }
}

/// The resource that the lock protects. It is outside the cluster.
#[derive(Default)]
struct ProtectedResource {
    highest: i64,
}

impl ProtectedResource {
    fn write(&mut self, number: i64) -> Result<(), i64> {
        if number < self.highest {
            return Err(self.highest);
        }
        self.highest = number;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_lock_holder_is_rejected_after_expiry_pitfall_83() {
    let mut cluster = start(3, |_| ()).await;
    let mut guarded = ProtectedResource::default();
    let first = acquire(&cluster, "first").await.expect("the lock is free");
    guarded.write(first).expect("the first holder");
    assert_eq!(acquire(&cluster, "second").await, None, "the lock is taken");

    // The first holder is paused until its lock has expired, and the leader changes meanwhile.
    // Shorten the TTL, so that the test does not have to wait for ten minutes.
    let mut client = Client::new(cluster.target(), 0);
    call(&mut client, &[b"PEXPIRE", b"lock", b"400"]).await;
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    cluster.node(leader).kill();
    cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap();
    let mut second = None;
    until("the lock expires", async || {
        tokio::time::sleep(Duration::from_millis(50)).await;
        second = acquire(&cluster, "second").await;
        second.is_some()
    })
    .await;
    let second = second.expect("just taken");
    assert!(second > first, "{second} after {first}");
    guarded.write(second).expect("the holder");

    // The first holder resumes, but no longer holds the lock. The resource rejects its old fencing
    // token.
    assert_eq!(guarded.write(first), Err(second));
    let freed = call(&mut client, &[b"DELEX", b"lock", b"IFEQ", b"first"]).await;
    assert_eq!(
        freed,
        Reply::Integer(0),
        "the first holder must not release the second holder's lock"
    );
    cluster.node(leader).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// Runs `command`, which sets a key with a time to live. Returns the time from the start of the
/// command until the key is gone.
async fn lifetime(client: &mut Client, command: &str) -> Duration {
    let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    // This read makes the client find the leader. Otherwise the client might have to send the next
    // command twice, which is wrong for a command with `NX`.
    call(client, &[b"GET", words[1]]).await;
    let began = Instant::now();
    assert_eq!(call(client, &words).await, Reply::Simple("OK".into()), "{command}");
    until("the key expires", async || call(client, &[b"GET", words[1]]).await == Reply::Nil).await;
    began.elapsed()
}

/// Key expiry uses a clock that the leader writes into the log, and that stops while the cluster
/// has no leader. A key that is set after such a pause must still live for exactly its TTL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_set_after_a_leaderless_period_get_their_full_ttl() {
    const DOWN: Duration = Duration::from_secs(3);
    const TTL: Duration = Duration::from_secs(2);
    let mut cluster = start(3, |_| ()).await;
    let mut client = Client::new(cluster.target(), 0);
    let leader = cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    cluster.node(leader).kill();
    cluster.wait_for_leader(TIMEOUT, |id| id != leader).await.unwrap();
    let after_election = lifetime(&mut client, "SET k v PX 2000").await;

    cluster.node(leader).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    (1..=3).for_each(|id| cluster.node(id).kill());
    tokio::time::sleep(DOWN).await;
    (1..=3).for_each(|id| cluster.node(id).start().unwrap());
    cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let after_restart = lifetime(&mut client, "SET lock A NX PX 2000").await;

    show(&format!(
        "of {TTL:?}: {after_election:?} after an election, {after_restart:?} after a restart"
    ));
    for lived in [after_election, after_restart] {
        assert!(lived >= TTL * 99 / 100, "a key with a TTL of {TTL:?} expired after {lived:?}");
        assert_within("lifetime of a key", lived, TTL * 101 / 100 + Duration::from_millis(20));
    }
}
