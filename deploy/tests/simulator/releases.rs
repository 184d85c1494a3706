//! Upgrades, rollbacks, and releases and agents that do not work.

use std::time::Duration;

use deploy::Kind;
use deploy::plan::RiskKind::UndoRollback;
use tokio::time::sleep;

use super::network::{Fault, Moment};
use super::operations::starts;
use super::operator::{Operator, node};
use super::world::{BAD_RELEASE, GATEWAY, HANGING_RELEASE, Machine, NEWER_RELEASE};

const LONG: Duration = Duration::from_secs(600);

fn releases(operator: &Operator) -> String {
    String::from_iter(operator.each(|it| it.release().unwrap_or('-')))
}

fn is_unconfirmed(machine: &Machine) -> bool {
    machine.process.as_ref().is_some_and(|it| it.unconfirmed.is_some())
}

/// Runs `line` until a host has started the new deployment, and kills the command. Returns the host.
async fn leave_unconfirmed(ann: &Operator, line: &str) -> u8 {
    for index in 0.. {
        assert!(ann.ctl_with(line, Some((Fault::Kill, Moment::Change(index)))).await.was_hit);
        if let Some(index) = ann.each(is_unconfirmed).iter().position(|it| *it) {
            return index as u8 + 1;
        }
    }
    unreachable!()
}

#[tokio::test(start_paused = true)]
async fn new_release_replaces_the_running_one_node_by_node_and_is_rolled_back() {
    let mut ann = Operator::with_cluster(3, |it| it.has_gateway = true).await;
    ann.declared.release = 'b';
    ann.ctl("up").await.succeeds().prints("3 nodes to restart, 1 leadership transfer");
    ann.assert_converged().await;
    assert_eq!(starts(&ann), [2; 4]);
    ann.ctl("rollback").await.succeeds();
    ann.ctl("up").await.asks(&[UndoRollback]);
    ann.declared.release = 'a';
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn bad_release_is_rolled_back_on_the_first_host_and_reaches_no_other() {
    let mut ann = Operator::with_cluster(3, |it| it.has_gateway = true).await;
    ann.declared.release = BAD_RELEASE;
    ann.ctl("up").await.fails(Kind::Partly).prints("is running release aaaaaaaaaaaa");
    assert_eq!(starts(&ann), [1, 3, 1, 1]);
    ann.declared.release = 'a';
    ann.assert_converged().await;
}

/// PITFALLS 67: a command in the log may crash all nodes, again and again.
#[tokio::test(start_paused = true)]
async fn pitfall_96_fixed_release_is_installed_although_no_node_runs() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    (1..=3).for_each(|it| ann.world().machine(it).process = None);
    ann.declared.release = 'b';
    ann.ctl("up").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn every_failure_of_a_deployment_ends_with_the_last_confirmed_release() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    for name in ["n1", "n2", "n3"] {
        let up = format!("up -n {name}");
        for (release, is_stopped) in
            [(BAD_RELEASE, false), (HANGING_RELEASE, false), (BAD_RELEASE, true)]
        {
            if is_stopped {
                ann.ctl(&format!("stop -n {name}")).await.succeeds();
            }
            ann.declared.release = release;
            ann.ctl(&up).await.prints("rolled back to release aaaaaaaaaaaa");
            ann.wait(Duration::ZERO).await;
            assert_eq!(releases(&ann), "aaa");
        }
        // A bad release follows one that an interrupted run has left unconfirmed.
        ann.declared.release = 'b';
        leave_unconfirmed(&ann, &up).await;
        ann.wait(Duration::ZERO).await;
        ann.declared.release = BAD_RELEASE;
        ann.ctl(&up).await.prints("rolled back to release aaaaaaaaaaaa");
        ann.wait(Duration::ZERO).await;
    }
    ann.declared.release = 'a';
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn bad_agent_fails_on_the_first_host_and_a_good_one_is_rolled_back() {
    let ann = Operator::with_cluster(3, |_| ()).await;
    let agents = || {
        String::from_iter(
            ann.each(|it| it.process.as_ref().unwrap().deployment.agent[..1].to_owned()),
        )
    };
    ann.world().new_agent = Some(BAD_RELEASE);
    ann.ctl("up").await.fails(Kind::Partly).prints("a new paxos-host").prints("rolled back to");
    assert_eq!((agents(), starts(&ann)), ("aaa".to_owned(), vec![1, 3, 1]));
    ann.wait(Duration::ZERO).await;

    ann.world().new_agent = Some('b');
    ann.ctl("up").await.succeeds();
    ann.assert_converged().await;
    ann.ctl("rollback").await.succeeds();
    assert_eq!(agents(), "aaa");
    ann.ctl("up --dry-run").await.prints("installs paxos-host");
}

#[tokio::test(start_paused = true)]
async fn upgrade_continues_after_a_timeout_or_a_power_cut_has_rolled_an_agent_back() {
    for cuts_power in [false, true] {
        let ann = Operator::with_cluster(3, |_| ()).await;
        ann.world().new_agent = Some('b');
        let number = leave_unconfirmed(&ann, "up").await;
        if cuts_power {
            ann.world().machine(number).power_off();
            ann.world().machine(number).power_on();
        }
        ann.wait(if cuts_power { Duration::ZERO } else { LONG }).await;
        ann.ctl("up --dry-run").await.succeeds().prints("3 nodes to restart");
        ann.ctl("up").await.succeeds();
        ann.assert_converged().await;
    }
}

/// The node that was just restarted must keep its new release, and no other node may restart.
#[tokio::test(start_paused = true)]
async fn interrupted_rolling_restart_changes_nothing_else() {
    let breaks_lock: fn(&mut Machine) = |it| it.lock = None;
    let kills_n3: fn(&mut Machine) =
        |it| _ = it.process.take_if(|_| it.disk.as_ref().unwrap().identity.id == 3);
    for (accident, expected, message) in [
        (breaks_lock, "aba", "has expired or was removed by another operator"),
        (kills_n3, "ab-", "keeps the new release and settings"),
    ] {
        let mut ann = Operator::with_cluster(3, |_| ()).await;
        ann.declared.release = 'b';
        let disturb = async {
            while !ann.each(is_unconfirmed).contains(&true) {
                sleep(Duration::from_millis(1)).await;
            }
            ann.world().machines.values_mut().for_each(accident);
        };
        let (outcome, ()) = tokio::join!(ann.ctl("up"), disturb);
        outcome.fails(Kind::Partly).prints(message).never_prints("rolled back to");
        assert_eq!((&*releases(&ann), starts(&ann)), (expected, vec![1, 2, 1]));
        ann.ctl("up").await.succeeds();
        ann.assert_converged().await;
    }
}

#[tokio::test(start_paused = true)]
async fn release_has_one_name_on_all_architectures_through_join_upgrade_and_rollback() {
    let mut ann = Operator::with_cluster(2, |_| ()).await;
    ann.world().machine(3).is_arm = true;
    ann.declared.nodes.push(node(3));
    ann.ctl("member add n3").await.succeeds();
    ann.assert_converged().await;
    let drift = async |ann: &Operator| {
        Vec::from_iter(ann.status().await.rows.iter().map(|it| it.version_drift))
    };
    ann.declared.release = 'b';
    ann.ctl("up -n n3").await.succeeds();
    assert_eq!((&*releases(&ann), drift(&ann).await), ("aab", vec![false, false, true]));
    ann.ctl("rollback").await.succeeds();
    assert_eq!((&*releases(&ann), drift(&ann).await), ("aaa", vec![false; 3]));
}

#[tokio::test(start_paused = true)]
async fn stopped_cluster_reaches_the_newest_store_version_and_only_a_restore_leads_back() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    let version =
        |ann: &Operator| ann.world().cluster.as_ref().unwrap().configuration.store_version;
    ann.ctl("stop --all").await.succeeds();
    ann.declared.release = NEWER_RELEASE;
    ann.ctl("up").await.succeeds();
    assert_eq!(version(&ann), 1);
    ann.ctl("up --finish").await.succeeds();
    assert_eq!(version(&ann), 2);

    ann.declared.release = 'a';
    for line in ["rollback", "up"] {
        ann.ctl(line).await.fails(Kind::Guard).prints("restore a backup taken before the upgrade");
    }
    ann.ctl("stop --all").await.succeeds();
    ann.ctl("restore --set-aside").await.succeeds();
    ann.assert_converged().await;
    assert_eq!(version(&ann), 1);
}

#[tokio::test(start_paused = true)]
async fn services_are_upgraded_and_rolled_back_apart_from_the_nodes_and_follow_them_to_tls() {
    let mut ann = Operator::with_cluster(3, |it| {
        (it.has_monitor, it.has_gateway, it.more_gateways) = (true, true, 1);
    })
    .await;
    ann.world().machine(GATEWAY).has_lasting_clients = true;
    ann.declared.release = NEWER_RELEASE;
    // The order is n1, n2, n3, monitor, gw, g1.
    for (line, expected) in [
        ("up -n n1,n2,n3,g1,monitor", "eeeeae"),
        ("rollback -n n1,n2,n3", "aaaeae"),
        ("rollback -n g1,monitor", "aaaaaa"),
        ("up -n n1,n2,n3,g1,monitor --allow undo-rollback", "eeeeae"),
    ] {
        ann.ctl(line).await.succeeds();
        assert_eq!(releases(&ann), expected, "after {line}");
    }
    ann.declared.tls = Some(Vec::new());
    ann.ctl("up --allow lockout")
        .await
        .succeeds()
        .prints("without closing")
        .prints("allowed -> required");
    ann.ctl("up --finish").await.succeeds();
    ann.assert_converged().await;
}
