//! Restarts, reboots and certificates.

use std::time::Duration;

use deploy::Kind;
use deploy::plan::RiskKind::{Lockout, UndoStop};

use super::operator::Operator;
use super::world::GATEWAY;

pub(super) fn starts(operator: &Operator) -> Vec<u32> {
    operator.each(|machine| machine.start_count)
}

pub(super) fn saved_cas(operator: &Operator) -> String {
    std::fs::read_to_string(operator.directory.path().join("demo.ca.pem")).unwrap()
}

#[tokio::test(start_paused = true)]
async fn patch_runs_once_on_each_host_and_stops_at_the_first_failure() {
    let ann = Operator::with_cluster(3, |_| ()).await;
    let ran = |line: &str| {
        let world = ann.world();
        Vec::from_iter(
            world.machines.values().map(|it| it.commands.iter().filter(|it| *it == line).count()),
        )
    };
    ann.ctl("restart --reboot --run patch").await.succeeds();
    assert_eq!((ran("patch"), starts(&ann)), (vec![1; 3], vec![2; 3]));

    // The leader goes last.
    ann.world().transfer_leadership(Some(3));
    ann.ctl("restart --reboot --run fail-on-2")
        .await
        .fails(Kind::Partly)
        .prints("n2: the command failed");
    assert_eq!((ran("fail-on-2"), starts(&ann)), (vec![1, 1, 0], vec![3, 2, 2]));

    ann.world().machine(3).power_off();
    ann.wait(Duration::ZERO).await;
    ann.ctl("restart --run late --skip-unreachable").await.fails(Kind::Guard);
    assert_eq!(ran("late"), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn stopped_node_stays_stopped_through_a_reboot_and_up_asks_before_it_starts() {
    let ann = Operator::with_cluster(5, |_| ()).await;
    ann.ctl("stop -n n2").await.succeeds();
    ann.ctl("restart --reboot")
        .await
        .succeeds()
        .prints("an operator stopped n2, so it stays stopped");
    assert!(ann.world().machine(2).process.is_none());
    ann.ctl("up").await.asks(&[UndoStop]);
    ann.ctl("up --allow undo-stop").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn unfinished_replacement_of_the_ca_is_resumed() {
    let ann =
        Operator::with_cluster(3, |it| (it.has_gateway, it.tls) = (true, Some(Vec::new()))).await;
    ann.world().machine(GATEWAY).power_off();
    ann.ctl("up --new-ca").await.fails(Kind::Ssh);
    let given_to_clients = saved_cas(&ann);
    assert_eq!(given_to_clients.matches("BEGIN").count(), 2);
    ann.world().machine(GATEWAY).power_on();
    ann.ctl("up --new-ca").await.succeeds().prints("finishes the replacement");
    assert_eq!(saved_cas(&ann), given_to_clients);
    ann.ctl("up").await.asks(&[Lockout]);
    ann.ctl("up --allow lockout").await.succeeds();
    assert!(given_to_clients.starts_with(&saved_cas(&ann)) && given_to_clients != saved_cas(&ann));
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn addresses_become_names_and_a_removed_name_leaves_the_certificates() {
    let names = Some(vec!["db.example", "old.example"]);
    let mut ann = Operator::with_cluster(3, |it| (it.has_gateway, it.tls) = (true, names)).await;
    for uses_names in [true, false, true] {
        ann.declared.uses_names = uses_names;
        ann.ctl("up").await.succeeds();
        ann.assert_converged().await;
    }
    ann.declared.tls = Some(vec!["db.example"]);
    ann.ctl("up").await.asks(&[Lockout]).prints("clients that connect to old.example (");
    ann.ctl("up --allow lockout").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn reboots_end_at_the_quorum_and_at_a_host_that_does_not_come_back() {
    let ann = Operator::with_cluster(3, |_| ()).await;
    let boots = || Vec::from_iter(ann.world().machines.values().map(|it| it.boot_count));
    ann.ctl("stop -n n2").await.succeeds();
    ann.ctl("restart --reboot").await.fails(Kind::Partly).prints("without losing the quorum");
    assert_eq!(boots(), [0, 1, 0]);
    assert!(ann.world().machine(2).process.is_none());
    ann.ctl("start").await.succeeds();

    ann.world().transfer_leadership(Some(3));
    ann.world().machine(1).hangs_at_boot = true;
    let outcome = ann.ctl("restart --reboot").await.fails(Kind::Ssh);
    outcome.prints("did not come back").prints("--reboot -n n1,n2,n3");
    assert_eq!(boots(), [1, 1, 0]);
    assert!(ann.world().leader().is_some());
}

#[tokio::test(start_paused = true)]
async fn plan_warns_of_a_restart_that_would_lose_the_quorum() {
    let ann = Operator::with_cluster(3, |_| ()).await;
    ann.world().machine(2).process = None;
    let outcome = ann.ctl("restart -n n1").await.fails(Kind::Guard);
    let outcome = outcome.prints("not currently possible: n2 is down; stopping n1 leaves 1");
    let outcome = outcome.prints("cannot stop nodes without losing the quorum");
    assert!(!outcome.output.contains("Quorum is maintained"));
    // This plan starts n2 before it restarts the others.
    ann.ctl("restart --dry-run").await.succeeds().prints("Quorum is maintained");
}

#[tokio::test(start_paused = true)]
async fn unreachable_host_blocks_only_the_commands_that_select_it() {
    let ann = Operator::with_cluster(5, |_| ()).await;
    ann.world().machine(2).power_off();
    let kill_n3 = || ann.world().machine(3).process = None;
    kill_n3();
    ann.ctl("start -n n3").await.succeeds().prints("Plan: start 1 node");
    for line in ["start", "up"] {
        kill_n3();
        ann.ctl(line).await.fails(Kind::Ssh).prints("--skip-unreachable");
        assert_eq!(ann.world().machine(3).release(), None);
        ann.ctl(&format!("{line} --skip-unreachable")).await.fails(Kind::Ssh);
        assert_eq!(ann.world().machine(3).release(), Some('a'));
    }
    ann.ctl("up --dry-run").await.fails(Kind::Ssh).never_prints("The hosts match the inventory");
}
