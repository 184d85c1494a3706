//! Gateways, the monitor and its silences.

use deploy::Kind;
use deploy::plan::RiskKind::{Disconnect, Lockout, OtherCluster, UndoRollback};
use monitoring::health::{Health, ServiceState};

use super::operations::saved_cas;
use super::operator::{Operator, node};
use super::world::{BAD_RELEASE, GATEWAY, MONITOR};

async fn whole_system() -> Operator {
    Operator::with_cluster(3, |it| {
        (it.has_monitor, it.has_gateway, it.more_gateways) = (true, true, 1)
    })
    .await
}

fn silenced(ann: &Operator) -> Vec<String> {
    ann.world().machine(MONITOR).silences.iter().map(|it| it.subject()).collect()
}

#[tokio::test(start_paused = true)]
async fn restart_and_reboot_of_a_gateway_with_clients_are_risks() {
    let ann = Operator::with_cluster(3, |it| it.has_gateway = true).await;
    for line in ["restart", "restart -n gw", "restart --reboot -n gw"] {
        ann.ctl(line).await.asks(&[Disconnect]);
    }
    assert_eq!(ann.world().machine(GATEWAY).start_count, 1);
}

#[tokio::test(start_paused = true)]
async fn gateway_is_rolled_back_and_stopped_like_a_node() {
    let mut ann = Operator::with_cluster(1, |it| it.has_gateway = true).await;
    let release = |ann: &Operator| ann.world().machine(GATEWAY).release();
    ann.declared.release = BAD_RELEASE;
    ann.ctl("up -n gw").await.fails(Kind::Partly).prints("does not work with its new release");
    assert_eq!(release(&ann), Some('a'));
    ann.declared.release = 'b';
    ann.ctl("up -n gw").await.succeeds();
    assert_eq!(release(&ann), Some('b'));
    ann.ctl("rollback -n gw").await.succeeds();
    assert_eq!(release(&ann), Some('a'));
    ann.ctl("stop -n gw").await.succeeds();
    ann.ctl("up").await.asks(&[UndoRollback]);
    ann.ctl("up --allow undo-rollback").await.prints("--allow undo-stop");
    assert_eq!(release(&ann), None);
}

#[tokio::test(start_paused = true)]
async fn fifty_gateways_of_which_ten_are_unreachable() {
    let mut ann = Operator::new(1);
    ann.declared.more_gateways = 50;
    (1..=10).for_each(|it| ann.world().machine(GATEWAY + 5 * it).power_off());
    let error = ann.ctl("up").await.error.unwrap();
    assert_eq!(1 + error.others.len(), 10);
    ann.wait(Default::default()).await;
    let status = ann.status().await;
    let count = |state| status.services.gateways().filter(|it| it.state() == state).count();
    assert_eq!([ServiceState::Ready, ServiceState::Unreachable].map(count), [40, 10]);
    assert_eq!(status.verdict, Health::Healthy);
}

#[tokio::test(start_paused = true)]
async fn postponed_gateway_upgrade_is_partly_done_and_names_the_draining_clients() {
    let mut ann = Operator::with_cluster(1, |it| it.has_gateway = true).await;
    ann.world().machine(GATEWAY).has_lasting_clients = true;
    for release in ['b', 'c'] {
        ann.declared.release = release;
        ann.ctl("up -n gw").await.succeeds().prints("without closing connections");
    }
    ann.declared.release = 'd';
    let outcome = ann.ctl("up").await.fails(Kind::Partly).asks(&[Disconnect]);
    let outcome = outcome.prints("connected to the oldest draining process").prints("client1 at ");
    assert!(outcome.output.find("client0") < outcome.output.find("client1"));
    assert_eq!(ann.each(|it| it.release()), [Some('d'), Some('c')]);
    ann.ctl("up --allow disconnect").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn departed_services_are_named_with_the_command_that_removes_them() {
    let mut ann =
        Operator::with_cluster(2, |it| (it.has_gateway, it.has_monitor) = (true, true)).await;
    let departed = "no longer in the inventory";
    ann.ctl("up").await.succeeds().never_prints(departed);
    (ann.declared.has_gateway, ann.declared.has_monitor) = (false, false);
    for line in ["up --dry-run", "up"] {
        let outcome = ann.ctl(line).await.succeeds().prints("destroy --gateway 192.0.2.99");
        outcome.prints("can send false alerts").prints("destroy --monitor 192.0.2.98");
    }
    assert_eq!(ann.each(|it| it.release()), [Some('a'); 4]);
    ann.ctl("up").await.succeeds().never_prints(departed);
}

#[tokio::test(start_paused = true)]
async fn gateway_follows_a_restore_on_other_machines_and_belongs_to_no_other_cluster() {
    let mut ann = Operator::with_cluster(1, |it| it.has_gateway = true).await;
    ann.declared.nodes = vec![node(2)];
    for line in ["stop -n gw", "destroy -n gw"] {
        ann.ctl(line).await.asks(&[OtherCluster]);
    }
    ann.world().machine(1).power_off();
    ann.ctl("restore").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn gateways_follow_new_members_a_recovery_and_a_new_ca() {
    let mut ann =
        Operator::with_cluster(3, |it| (it.has_gateway, it.tls) = (true, Some(Vec::new()))).await;
    let first = saved_cas(&ann);
    let lose = |ann: &Operator, number| *ann.world().machine(number) = Default::default();
    let trusts = |ann: &Operator, ca: &str| {
        let line = ca.lines().nth(1).unwrap();
        ann.world().machine(GATEWAY).files["access.toml"].contains(line)
    };
    ann.declared.nodes.push(node(4));
    ann.ctl("member replace n3 n4").await.succeeds();
    ann.declared.nodes.remove(2);
    assert!(!ann.world().machine(3).files.contains_key(deploy::layout::CA));
    lose(&ann, 2);
    ann.wait(Default::default()).await;
    ann.ctl("member rebuild n2 --allow missing-data").await.succeeds();
    [1, 2].into_iter().for_each(|number| lose(&ann, number));
    ann.ctl("recover --allow missing-data").await.succeeds();
    ann.assert_converged().await;
    assert!(saved_cas(&ann) == first && trusts(&ann, &first));

    ann.ctl("up --new-ca").await.succeeds();
    ann.ctl("up").await.asks(&[Lockout]).prints("trust only the current CA");
    ann.ctl("up --allow lockout").await.succeeds();
    assert!(!saved_cas(&ann).contains(&first) && trusts(&ann, &saved_cas(&ann)));

    let second = saved_cas(&ann);
    [1, 2, 4].into_iter().for_each(|number| lose(&ann, number));
    ann.ctl("restore").await.asks(&[Lockout]);
    ann.ctl("restore --allow lockout").await.succeeds();
    assert!(saved_cas(&ann) != second && trusts(&ann, &saved_cas(&ann)));
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn planned_stop_silences_only_its_own_hosts_until_the_next_start() {
    let ann = whole_system().await;
    ann.ctl("stop -n gw --silence --dry-run").await.succeeds();
    assert_eq!(silenced(&ann), [""; 0]);
    ann.ctl("stop -n gw,g1 --silence").await.succeeds();
    ann.ctl("stop -n n1 --silence").await.succeeds();
    assert_eq!(silenced(&ann), ["gw", "g1", "n1"]);
    ann.ctl("start -n g1").await.succeeds();
    assert_eq!(silenced(&ann), ["gw", "n1"]);

    // The silence outlives the monitor's own stop, and ends only when the nodes are back.
    ann.ctl("stop --all --silence").await.succeeds();
    ann.ctl("start -n monitor").await.succeeds();
    assert_eq!(silenced(&ann), ["gw", "n1", "the whole cluster"]);
    ann.ctl("start").await.succeeds();
    assert_eq!(silenced(&ann), [""; 0]);

    ann.ctl("stop -n monitor").await.succeeds();
    ann.ctl("stop -n gw --silence").await.succeeds().prints("could not be silenced");
}

#[tokio::test(start_paused = true)]
async fn start_that_fails_on_one_node_still_ends_the_silence_of_the_cluster() {
    let ann = whole_system().await;
    ann.ctl("stop --all --silence").await.succeeds();
    ann.ctl("start -n monitor").await.succeeds();
    ann.world().machine(3).cannot_start = true;
    assert!(ann.ctl("start").await.error.is_some());
    assert_eq!(silenced(&ann), [""; 0]);
}
