//! Interrupts a command at each request that changes something. The same command must finish it.

use std::time::Duration;

use super::network::{Fault, Moment};
use super::operator::{Declared, Operator, User, node};

/// `prepare` returns an operator who is about to run `line`. The kinds of fault take turns.
async fn is_finished_by_the_same_command(line: &str, prepare: impl AsyncFn() -> Operator) {
    for (index, fault) in Fault::ALL.into_iter().cycle().enumerate() {
        let ann = prepare().await;
        if !ann.ctl_with(line, Some((fault, Moment::Change(index)))).await.was_hit {
            return assert!(index > 2, "the command has changed almost nothing");
        }
        ann.world().machines.values_mut().for_each(|machine| machine.power_on());
        ann.wait(Duration::ZERO).await;
        let again = ann.ctl(line).await;
        assert!(again.error.is_none(), "after {fault:?} at change {index}: {}", again.output);
        assert_eq!(ann.differences(), [""; 0], "after {fault:?} at change {index}");
    }
}

async fn after_edit(line: &str, edit: impl Fn(&mut Declared)) {
    let prepare = async || {
        let mut ann = Operator::with_cluster(3, |_| ()).await;
        edit(&mut ann.declared);
        ann
    };
    is_finished_by_the_same_command(line, prepare).await;
}

#[tokio::test(start_paused = true)]
async fn installation_is_finished() {
    is_finished_by_the_same_command("up", async || Operator::new(3)).await;
}

#[tokio::test(start_paused = true)]
async fn upgrade_is_finished() {
    after_edit("up", |it| it.release = 'b').await;
}

#[tokio::test(start_paused = true)]
async fn restart_is_finished() {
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
    let prepare = async || {
        let ann = Operator::with_cluster(3, |it| it.nodes[1].id = Some(7)).await;
        ann.ctl("stop -n n2").await.succeeds();
        ann
    };
    is_finished_by_the_same_command("member rebuild n2 --allow missing-data", prepare).await;
}
