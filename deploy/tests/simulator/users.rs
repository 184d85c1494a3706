//! `up` applies the inventory's users.

use deploy::Kind;
use deploy::plan::RiskKind::{Lockout, UndoOthers};

use super::operator::{Operator, User, fingerprint_of};

async fn cluster_with_app() -> Operator {
    let app = User { rules: "~* +@all", passwords: vec![1] };
    let ann = Operator::with_cluster(3, |it| _ = it.users.insert("app", app)).await;
    ann.assert_converged().await;
    ann
}

fn set_passwords(operator: &mut Operator, passwords: &[u32]) {
    operator.declared.users.get_mut("app").unwrap().passwords = passwords.to_vec();
}

fn connect_clients(operator: &Operator, password: u32) {
    operator.world().cluster.as_mut().unwrap().passwords_in_use = [fingerprint_of(password)].into();
}

#[tokio::test(start_paused = true)]
pub(super) async fn rotation_asks_only_while_clients_use_the_old_password() {
    let mut ann = cluster_with_app().await;
    connect_clients(&ann, 1);
    set_passwords(&mut ann, &[2]);
    ann.ctl("up").await.asks(&[Lockout]).prints("replaces a password of user app");
    set_passwords(&mut ann, &[1, 2]);
    ann.ctl("up").await.succeeds();
    let bob = ann.colleague();
    set_passwords(&mut ann, &[2]);
    ann.ctl("up").await.asks(&[Lockout]);
    connect_clients(&ann, 2);
    ann.ctl("up").await.succeeds();
    // An outdated inventory must not bring the revoked password back.
    bob.ctl("up").await.asks(&[UndoOthers]);
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn changed_rules_are_drift_and_need_no_secrets() {
    let ann = cluster_with_app().await;
    let mut bob = ann.colleague();
    bob.has_secrets = false;
    ann.world().cluster.as_mut().unwrap().users.users[0].rules = "+get".to_owned();
    assert!(
        bob.ctl("up --dry-run")
            .await
            .succeeds()
            .prints("set the rules to ~* +@all")
            .has_differences
    );
    bob.ctl("up").await.succeeds();
    bob.assert_converged().await;

    bob.declared.users.insert("jobs", User { rules: "+@all", passwords: vec![2] });
    bob.declared.release = 'b';
    bob.ctl("up").await.fails(Kind::Partly).prints("the password of user jobs is not set");
    assert!(matches!(&bob.differences()[..], [users] if users.starts_with("users")));
}

#[tokio::test(start_paused = true)]
async fn user_that_left_the_inventory_is_removed_even_after_other_commands() {
    let mut ann = cluster_with_app().await;
    ann.declared.users.clear();
    ann.ctl("up -n n1,n2,n3").await.succeeds();
    ann.ctl("stop --all").await.succeeds();
    ann.ctl("up").await.asks(&[Lockout]).prints("removes user app");
    ann.ctl("up --allow lockout").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn adding_the_user_default_beside_others_is_a_risk() {
    let mut ann = cluster_with_app().await;
    ann.declared.users.insert("default", User { rules: "+@all", passwords: vec![2] });
    ann.ctl("up").await.asks(&[Lockout]).prints("password without its name");
}

#[tokio::test(start_paused = true)]
async fn renamed_user_keeps_its_password() {
    let mut ann = cluster_with_app().await;
    let user = ann.declared.users.remove("app").unwrap();
    ann.declared.users.insert("admin", user);
    ann.ctl("up --allow lockout").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_rotation_says_that_it_closes_the_connections() {
    let mut ann = cluster_with_app().await;
    set_passwords(&mut ann, &[1, 2]);
    ann.ctl("up").await.succeeds();
    set_passwords(&mut ann, &[1]);
    ann.ctl("up").await.asks(&[Lockout]).prints("closes all connections of user app");
    ann.ctl("up --allow lockout").await.succeeds();
    ann.assert_converged().await;
}

#[tokio::test(start_paused = true)]
async fn rule_that_the_nodes_reject_stops_up_before_any_restart() {
    let mut ann = cluster_with_app().await;
    ann.declared.users.get_mut("app").unwrap().rules = "+nosuch";
    ann.declared.release = 'b';
    ann.ctl("up").await.prints("invalid rule").prints("correct the [[user]] app");
    assert!(ann.world().machines.values().all(|machine| machine.start_count == 1));
}
