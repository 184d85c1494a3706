//! Interrupts a command at each request that changes something. No voter may stay down,
//! `status` must not suggest another command, and the same command must finish the work.

use std::time::Duration;

use super::network::{Fault, Moment};
use super::operator::{Declared, Operator, User, node};

/// The `prepared` operator is about to run `line`. The kinds of fault take turns. After
/// every third, the operator is away for so long that the hosts roll back what is unconfirmed.
async fn is_finished_by_the_same_command(line: &str, prepared: Operator) {
    for (index, fault) in Fault::ALL.into_iter().cycle().enumerate() {
        let ann = prepared.fork();
        let (running, voter_count) = (running_voters(&ann), ann.world().voters().len());
        let before = disks(&ann);
        if !ann.ctl_with(line, Some((fault, Moment::Change(index)))).await.was_hit {
            return assert!(index > 2, "the command has changed almost nothing");
        }
        let when = format!("after {fault:?} at change {index}");
        ann.world().machines.values_mut().for_each(|machine| machine.power_on());
        ann.wait(Duration::from_secs(if index % 3 == 0 { 600 } else { 0 })).await;
        let is_new_cluster = line.starts_with("restore") || line.starts_with("recover");
        assert!(is_new_cluster || running_voters(&ann) >= running, "a voter is down {when}");
        let counts = [voter_count, ann.declared.nodes.len()];
        assert!(counts.contains(&ann.world().voters().len()), "an extra voter {when}");
        // The next `member` command would also lead to the declared members.
        if !(line.contains("remove-member")
            || line.contains("member add")
            || is_new_cluster && disks(&ann) == before)
        {
            assert_status_suggests_no_other_command(&ann, line).await;
        }
        let again = ann.ctl(line).await;
        // A finished rollback or restore cannot be repeated.
        let ends = ["no previous release", "a node is running on this host", "has a leader"];
        let is_done = again.error.is_none() || ends.iter().any(|it| again.output.contains(it));
        assert!(is_done, "{when}: {}", again.output);
        assert_eq!(ann.differences(), [""; 0], "{when}");
    }
}

async fn assert_status_suggests_no_other_command(ann: &Operator, line: &str) {
    let problems = ann.status().await.problems;
    let verb = line.split(' ').next().unwrap().replace("recover", "restore");
    let command = problems.first().and_then(|it| it.next_command());
    assert!(command.is_none_or(|it| it.to_string().starts_with(&verb)), "{problems:#?}");
}

fn disks(operator: &Operator) -> Vec<Option<String>> {
    operator.each(|it| Some(it.disk.as_ref()?.identity.incarnation.clone()))
}

fn running_voters(operator: &Operator) -> usize {
    let world = operator.world();
    world.voters().into_iter().filter(|id| world.responds(*id)).count()
}

async fn after_edit(line: &str, edit: impl Fn(&mut Declared)) {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    edit(&mut ann.declared);
    is_finished_by_the_same_command(line, ann).await;
}

#[tokio::test(start_paused = true)]
async fn installation_is_finished() {
    is_finished_by_the_same_command("up", Operator::new(3)).await;
}

#[tokio::test(start_paused = true)]
async fn upgrade_is_finished() {
    after_edit("up", |it| it.release = 'b').await;
}

#[tokio::test(start_paused = true)]
async fn reboot_is_finished() {
    after_edit("restart --reboot", |_| ()).await;
}

#[tokio::test(start_paused = true)]
async fn pitfall_77_addition_is_finished() {
    after_edit("member add n4", |it| it.nodes.push(node(4))).await;
}

#[tokio::test(start_paused = true)]
async fn pitfall_77_replacement_is_finished() {
    after_edit("member replace n3 n4", |it| it.nodes[2] = node(4)).await;
}

#[tokio::test(start_paused = true)]
async fn move_of_two_nodes_with_the_leader_is_finished() {
    after_edit("up --allow remove-member", |it| (it.nodes[0].machine, it.nodes[1]) = (4, node(5)))
        .await;
}

#[tokio::test(start_paused = true)]
async fn new_user_is_finished() {
    after_edit("up", |it| {
        _ = it.users.insert("app", User { rules: "+@all", passwords: vec![1, 2] })
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn rebuild_is_finished() {
    let ann = Operator::with_cluster(3, |it| it.nodes[1].id = Some(7)).await;
    ann.ctl("stop -n n2").await.succeeds();
    is_finished_by_the_same_command("member rebuild n2 --allow missing-data", ann).await;
}

#[tokio::test(start_paused = true)]
async fn rollback_is_finished() {
    let mut ann = Operator::with_cluster(3, |_| ()).await;
    ann.declared.release = 'b';
    ann.ctl("up").await.succeeds();
    ann.declared.release = 'a';
    is_finished_by_the_same_command("rollback", ann).await;
}

#[tokio::test(start_paused = true)]
async fn restart_is_finished() {
    after_edit("restart", |_| ()).await;
}

#[tokio::test(start_paused = true)]
async fn restore_is_finished() {
    let ann = Operator::with_cluster(3, |_| ()).await;
    ann.ctl("stop --all").await.succeeds();
    is_finished_by_the_same_command("restore --set-aside", ann).await;
}

#[tokio::test(start_paused = true)]
async fn recovery_is_finished() {
    let ann = Operator::with_cluster(3, |_| ()).await;
    (1..=2).for_each(|it| *ann.world().machine(it) = Default::default());
    is_finished_by_the_same_command("recover", ann).await;
}
