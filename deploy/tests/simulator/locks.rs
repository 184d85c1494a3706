//! Two operators at once.

use std::time::Duration;

use deploy::Kind;
use deploy::protocol::{Holder, SILENCE_MAX};
use tokio::time::{Instant, sleep, timeout};

use super::operations::starts;
use super::operator::Operator;
use super::world::Lock;

#[tokio::test(start_paused = true)]
async fn second_operator_fails_on_the_lock_or_waits_and_plans_again() {
    let ann = Operator::with_cluster(3, |_| ()).await;
    let bob = ann.colleague();
    let later = async |line| {
        tokio::time::sleep(Duration::from_millis(200)).await;
        bob.ctl(line).await
    };
    let (first, second) = tokio::join!(ann.ctl("restart"), later("restart"));
    first.succeeds();
    second.fails(Kind::Lock).prints("ann has held the lock");
    let (first, second) = tokio::join!(ann.ctl("restart"), later("restart --lock-wait"));
    [first, second].into_iter().for_each(|outcome| drop(outcome.succeeds()));
    assert_eq!(starts(&ann), [4; 3]);

    // n3 goes down while Bob waits, and his new plan starts it too.
    ann.world().machine(2).process = None;
    let holder = Holder { who: "eve".to_owned(), ..Holder::default() };
    ann.world().machine(1).lock = Some(Lock { connection: 0, holder, renewed_at: Instant::now() });
    let meanwhile = async {
        sleep(Duration::from_secs(2)).await;
        ann.world().machine(3).process = None;
        ann.world().machine(1).lock = None;
    };
    let (outcome, ()) = tokio::join!(bob.ctl("up --lock-wait"), meanwhile);
    outcome.succeeds().prints("waiting for the operator lock: eve");
    bob.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn two_operators_cannot_stop_one_node_each() {
    let ann = Operator::with_cluster(3, |_| ()).await;
    let bob = ann.colleague();
    // Both plan while all nodes run.
    let (first, second) = tokio::join!(ann.ctl("stop -n n1"), bob.ctl("stop -n n2 --lock-wait"));
    first.succeeds();
    second.fails(Kind::Guard).prints("n1 is down; stopping n2 leaves 1 caught-up voter of 3");
    bob.ctl("stop -n n2 --accept-quorum-loss").await.succeeds();
}

#[tokio::test(start_paused = true)]
async fn pitfall_95_two_installations_never_overlap() {
    for line in ["up", "up --lock-wait"] {
        let ann = Operator::new(3);
        let bob = ann.colleague();
        let (first, second) = tokio::join!(ann.ctl(line), bob.ctl(line));
        first.succeeds();
        _ = if line == "up" { second.fails(Kind::Lock) } else { second.succeeds() };
        assert_eq!(starts(&ann), [1; 3]);
        ann.assert_converged().await;
    }
}

/// The operator's laptop goes to sleep during a command, and wakes up after another has finished.
#[tokio::test(start_paused = true)]
async fn pitfall_92_lock_of_a_silent_operator_expires() {
    let ann = Operator::new(1);
    let bob = ann.colleague();
    let mut asleep = Box::pin(ann.ctl("up"));
    while ann.world().machine(1).releases.is_empty() {
        timeout(Duration::from_millis(1), &mut asleep).await.unwrap_err();
    }
    // The task that renews the lock would go on, so move the last renewal into the past.
    sleep(SILENCE_MAX * 2).await;
    if let Some(lock) = &mut ann.world().machine(1).lock {
        lock.renewed_at = Instant::now() - SILENCE_MAX * 2;
    }
    bob.ctl("up --lock-wait").await.succeeds();
    asleep.await.prints("has expired or was removed");
    assert_eq!(starts(&ann), [1]);
    bob.assert_converged().await;
}
