//! `up` and the `member` commands change the members.

use std::time::Duration;

use deploy::Kind;
use deploy::plan::RiskKind::{RemoveMember, UndoOthers};

use super::operator::{Node, Operator, node};

const UP: &str = "up --allow remove-member";

fn ids(operator: &Operator) -> Vec<u32> {
    operator.world().voters()
}

#[tokio::test(start_paused = true)]
async fn cluster_grows_moves_and_shrinks_by_edits_alone() {
    let mut ann =
        Operator::with_cluster(3, |it| (it.has_gateway, it.tls) = (true, Some(Vec::new()))).await;
    ann.declared.nodes.extend([node(4), node(5)]);
    let plan = ann
        .ctl("up --dry-run")
        .await
        .succeeds()
        .prints("from n1, n2, n3, n4 to n1, n2, n3, n4, n5");
    assert!(plan.has_differences && !plan.output.contains("member add n"), "{}", plan.output);
    assert_eq!(ids(&ann), [1, 2, 3]);
    ann.ctl("up").await.succeeds();
    ann.assert_converged().await;

    // The leader is one of the two that move, and keeps its name.
    assert_eq!(ann.world().leader(), Some(1));
    (ann.declared.nodes[0].machine, ann.declared.nodes[1]) = (6, node(7));
    ann.ctl("up")
        .await
        .asks(&[RemoveMember])
        .prints("removes n1 (id 1)")
        .prints("removes n2 (id 2)");
    assert_eq!(ids(&ann), [1, 2, 3, 4, 5]);
    ann.ctl(UP).await.succeeds();
    ann.assert_converged().await;
    assert!([1, 2].iter().all(|it| ann.world().machines[it].disk.as_ref().unwrap().has_tombstone));

    ann.declared.nodes.truncate(3);
    ann.ctl(UP).await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn dead_host_is_replaced_before_a_working_one_and_before_an_upgrade() {
    let mut ann = Operator::with_cluster(3, |it| it.has_gateway = true).await;
    ann.world().machine(3).power_off();
    ann.declared.nodes.splice(1.., [node(4), node(5)]);
    ann.declared.release = 'b';
    ann.ctl(UP).await.succeeds().prints("from n1, n2, n3 to n1, n2, n4");
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn advice_for_a_lost_host_that_is_still_in_the_inventory_leads_to_its_replacement() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    ann.world().machine(3).power_off();
    ann.declared.nodes.push(node(4));
    let replace = "member replace n3 n4";
    assert_eq!(ann.ctl("up").await.fails(Kind::Ssh).suggested(), [replace]);
    ann.ctl("member add n4 --dry-run").await.succeeds().prints(replace);
    ann.ctl(replace).await.succeeds();
    ann.declared.nodes.remove(2);
    ann.ctl("up").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn stale_inventory_neither_removes_a_new_member_nor_brings_a_removed_one_back() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    let bob = ann.colleague();
    ann.declared.nodes.push(node(4));
    ann.ctl("up").await.succeeds();
    bob.ctl(UP).await.asks(&[UndoOthers]).prints("undoes what ann changed");

    ann.declared.nodes.remove(2);
    ann.ctl(UP).await.succeeds();
    bob.ctl("up --allow remove-member,undo-others")
        .await
        .fails(Kind::Partly)
        .prints("n3 (id 3) was removed");
    *ann.world().machine(3) = Default::default();
    bob.ctl(UP).await.asks(&[UndoOthers]);
    assert_eq!(ids(&ann), [1, 2, 4]);
}

#[tokio::test(start_paused = true)]
pub(super) async fn up_fails_while_a_difference_remains() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    ann.declared.nodes[2].is_learner = true;
    ann.ctl("up").await.fails(Kind::Partly).prints("a voter cannot be demoted");
    ann.ctl("up -n n1").await.succeeds();

    // A stopped cluster does not tell its members.
    ann.declared.nodes[2].is_learner = false;
    ann.ctl("stop --all").await.succeeds();
    ann.declared.nodes.push(node(4));
    ann.ctl("up").await.fails(Kind::Partly).prints("n4");
    ann.ctl("up").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn pitfall_25_change_that_would_lose_the_quorum_is_rejected() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    ann.ctl("member add n4").await.fails(Kind::Usage).prints("[[host]]");
    ann.ctl("member remove n9").await.fails(Kind::Usage).prints("n3 (id 3)");
    ann.world().machine(3).power_off();
    let why = "removing n2 leaves 1 caught-up voter of 2, but a quorum needs 2";
    ann.ctl("member remove n2").await.fails(Kind::Guard).prints(why);
    let n2 = ann.declared.nodes.remove(1);
    ann.ctl("up --skip-unreachable --allow remove-member").await.fails(Kind::Guard).prints(why);

    // A learner may always join.
    ann.declared.nodes.extend([n2, Node { is_learner: true, ..node(4) }]);
    ann.ctl("member add n4").await.succeeds();
    ann.ctl("member promote n4").await.fails(Kind::Usage).prints("role = \"voter\"");
    ann.declared.nodes[3].is_learner = false;
    ann.ctl("member promote n4").await.succeeds();
    ann.ctl("member remove n3").await.succeeds();

    // The removed node never runs again, even if no node can say that it was removed.
    ann.world().machine(3).power_on();
    ann.wait(Duration::ZERO).await;
    ann.ctl("stop --all").await.succeeds();
    ann.ctl("up").await.fails(Kind::Partly).prints("n3 (id 3) was removed");
    assert!(ann.world().machine(3).process.is_none());
    ann.ctl("member add n3").await.fails(Kind::Usage).prints("be reused");
}

#[tokio::test(start_paused = true)]
async fn rebuild_needs_no_edit_and_its_id_collides_with_no_later_host() {
    for has_ids in [false, true] {
        let number = |it: &mut Node| it.id = has_ids.then_some(it.machine.into());
        let mut ann = Operator::with_cluster(3, |it| it.nodes.iter_mut().for_each(number)).await;
        ann.ctl("stop -n n2").await.succeeds();
        ann.world().machine(2).disk = None;
        ann.ctl("up --allow undo-stop").await.fails(Kind::Guard).prints("holds no data");
        ann.ctl("member rebuild n2 --allow missing-data").await.succeeds();
        ann.assert_converged().await;
        ann.declared.nodes.push(node(4));
        ann.ctl("up").await.succeeds();
        assert_eq!(ids(&ann), [1, 3, 4, 5]);
        ann.ctl("stop --all").await.succeeds();
        ann.ctl("up").await.succeeds();
        ann.assert_converged().await;
    }
}

#[tokio::test(start_paused = true)]
async fn hosts_keep_their_nodes_when_they_are_reordered_or_renamed() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    ann.declared.nodes.reverse();
    ann.ctl("up").await.succeeds();
    ann.declared.nodes[0].name = "db3".to_owned();
    ann.ctl("up").await.succeeds();
    assert!(!ann.ctl("up --dry-run").await.succeeds().has_differences);
    assert_eq!(ids(&ann), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn renamed_host_is_recognized_while_it_is_off_and_can_be_rebuilt() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    ann.declared.nodes[2].name = "db3".to_owned();
    ann.ctl("up").await.succeeds();
    ann.world().machine(3).power_off();
    ann.wait(Duration::ZERO).await;
    let problems = format!("{:?}", ann.status().await.problems);
    assert!(problems.contains("db3") && !problems.contains("not a member"), "{problems}");
    ann.world().machine(3).disk = None;
    ann.world().machine(3).power_on();
    ann.ctl("member rebuild db3 --allow missing-data").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn new_host_that_declares_the_id_of_a_rebuilt_node_gets_another() {
    let number = |it: &mut Node| it.id = Some(it.machine.into());
    let mut ann = Operator::with_cluster(3, |it| it.nodes.iter_mut().for_each(number)).await;
    ann.ctl("stop -n n2").await.succeeds();
    ann.ctl("member rebuild n2 --allow intact-data").await.succeeds();
    ann.declared.nodes.push(Node { id: Some(4), ..node(4) });
    for line in ["up", "stop --all", "up"] {
        ann.ctl(line).await.succeeds();
    }
    assert_eq!(ids(&ann), [1, 3, 4, 5]);
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn names_that_have_slipped_to_other_machines_are_rejected() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    ann.declared.nodes[2].machine = 9;
    ann.declared.nodes.push(Node { machine: 3, ..node(4) });
    let outcome = ann.ctl(UP).await.fails(Kind::Guard).prints("has the data of the member n3");
    assert_eq!((outcome.suggested(), ids(&ann)), (Vec::new(), vec![1, 2, 3]));
}

#[tokio::test(start_paused = true)]
pub(super) async fn new_host_gets_no_removed_id() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    for learner in [Some(4), None, Some(5)] {
        ann.declared.nodes.truncate(3);
        ann.declared.nodes.extend(learner.map(|it| Node { is_learner: true, ..node(it) }));
        ann.ctl(UP).await.succeeds();
    }
    assert_eq!(ann.world().members().last().map(|it| it.id), Some(5));
}

async fn replace_first_node(ann: &mut Operator, new: u8) {
    ann.declared.nodes.push(node(new));
    ann.ctl(&format!("member replace {} n{new}", ann.declared.nodes[0].name)).await.succeeds();
    ann.declared.nodes.remove(0);
}

#[tokio::test(start_paused = true)]
async fn three_hosts_are_replaced_by_three_others() {
    let mut ann = Operator::with_cluster(3, |it| it.has_gateway = true).await;
    // First the leader, then a running follower, then a dead one.
    for old in 1..=3 {
        if old == 3 {
            ann.world().machine(3).power_off();
            ann.wait(Duration::ZERO).await;
        }
        replace_first_node(&mut ann, old + 3).await;
        assert_eq!(ann.world().machine(old).release(), None);
    }
    assert_eq!(ids(&ann), [4, 5, 6]);
    ann.ctl("up").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn lost_host_that_left_the_inventory_is_replaced_after_one_question() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    ann.world().machine(3).power_off();
    ann.declared.nodes[2] = node(4);
    ann.ctl("up").await.asks(&[RemoveMember]).prints("removes n3 (id 3)");
    ann.ctl(UP).await.succeeds();
    ann.assert_converged().await;
}

/// Returns a cluster whose n3 knows no current member but itself.
async fn replaced_while_n3_was_stopped() -> Operator {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    ann.ctl("stop -n n3").await.succeeds();
    replace_first_node(&mut ann, 4).await;
    replace_first_node(&mut ann, 5).await;
    ann
}

#[tokio::test(start_paused = true)]
async fn pitfall_113_member_returns_after_all_others_were_replaced() {
    let ann = replaced_while_n3_was_stopped().await;
    ann.ctl("up --allow undo-stop").await.succeeds().prints("was given the address of");
    ann.assert_converged().await;
}

/// There is no leader that could name the current members.
#[tokio::test(start_paused = true)]
async fn pitfall_113_two_members_that_do_not_know_each_other_form_a_quorum() {
    let ann = replaced_while_n3_was_stopped().await;
    ann.world().machine(4).power_off();
    ann.ctl("up --skip-unreachable --allow undo-stop").await.prints("was given the address of n5");
    ann.wait(Duration::ZERO).await;
    assert!(ann.world().leader().is_some());
}

/// After a restart, that learner would still trust the removed member's key.
#[tokio::test(start_paused = true)]
async fn removal_warns_if_a_learner_missed_it() {
    let mut ann = Operator::with_cluster(2, |_| ()).await;
    ann.declared.nodes.push(Node { is_learner: true, ..node(3) });
    ann.ctl("member add n3").await.succeeds();
    ann.ctl("stop -n n3").await.succeeds();
    let warning = "n3 may miss this change";
    ann.ctl("member remove n2").await.succeeds().prints(warning);
    ann.ctl("member remove n3").await.succeeds().never_prints(warning);
}
