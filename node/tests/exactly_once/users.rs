//! Tests of changes to users on nodes that are lagging, were down, or are installing a snapshot.

use std::sync::mpsc;

use config::Behaviour;
use node::data::clients::ClientId;
use node::exchange::UsersReply;
use store::commands::ConnectionState;
use store::{Digest, UserChange, UsersError, UsersRequest};

use super::cluster::{Cluster, id_of};

pub(super) const ALL: &str = "~* &* +@all";

pub(super) fn password(number: u8) -> String {
    format!("{number:064}")
}

fn digest(password: &str) -> Digest {
    ring::digest::digest(&ring::digest::SHA256, password.as_bytes()).as_ref().try_into().unwrap()
}

pub(super) fn addition(number: u8, rules: &str) -> UserChange {
    UserChange::Add { digest: digest(&password(number)), rules: rules.to_owned() }
}

/// Requests a change to a user, as an operator would, and returns as soon as the node replies.
fn try_change(
    cluster: &mut Cluster,
    index: usize,
    name: &str,
    change: UserChange,
) -> Result<(), UsersError> {
    let (data, (send, receiver)) = (&mut cluster.nodes[index].data, mpsc::channel());
    let request =
        UsersRequest::Change { revision: data.users().revision(), name: name.to_owned(), change };
    data.request_users(&request, UsersReply::new(move |it| send.send(it.map(drop)).unwrap()));
    for _ in 0..4_000 {
        match receiver.try_recv() {
            Ok(outcome) => return outcome,
            Err(_) => cluster.step(),
        }
    }
    panic!("the operator got no reply");
}

pub(super) fn change(cluster: &mut Cluster, index: usize, change: UserChange) {
    try_change(cluster, index, "app", change).unwrap();
}

/// Returns a cluster that has the user `app` with these rules, plus the indexes of the leader and a
/// follower.
pub(super) fn with_user(rules: &str) -> (Cluster, usize, usize) {
    let (mut cluster, leader, follower) = Cluster::with_follower();
    change(&mut cluster, follower, addition(1, rules));
    cluster.wait(100);
    (cluster, leader, follower)
}

pub(super) fn unauthenticated_client(cluster: &mut Cluster, index: usize) -> ClientId {
    let state = |id| ConnectionState::new(id, String::new(), String::new(), false, 0);
    cluster.nodes[index].data.clients.table.open(state)
}

fn log_in(cluster: &mut Cluster, index: usize, number: u8) -> ClientId {
    let client = unauthenticated_client(cluster, index);
    assert_eq!(cluster.ask(index, client, &format!("AUTH app {}", password(number))), "+OK");
    client
}

/// Changes the user `app` at the leader and hides the change from `follower`, which keeps serving
/// clients with its outdated user list.
pub(super) fn change_unseen(
    cluster: &mut Cluster,
    leader: usize,
    follower: usize,
    unseen: UserChange,
) {
    cluster.lose(move |envelope| envelope.to == id_of(follower));
    change(cluster, leader, unseen);
    cluster.lose(|_| false);
    let data = &cluster.nodes[follower].data;
    assert!(data.consensus_status.service.serves());
    assert!(data.users().revision() < cluster.nodes[leader].data.users().revision());
}

/// Simulates an attacker who has the user's first password: sends each kind of request on a
/// separate authenticated connection. Returns the clients.
fn attack(cluster: &mut Cluster, index: usize) -> Vec<ClientId> {
    let long_write = format!("SET k {}", "v".repeat(1_100_000));
    let mut clients = Vec::new();
    for line in [
        "GET k",
        "SET k 1",
        "MULTI; INCR k; EXEC",
        "EVAL redis.call('set','k',1) 0",
        "BLPOP k 0",
        "SUBSCRIBE c",
        &long_write,
    ] {
        let client = log_in(cluster, index, 1);
        cluster.send(index, client, line);
        clients.push(client);
    }
    clients
}

fn assert_attack_has_failed(cluster: &mut Cluster, index: usize, clients: Vec<ClientId>) {
    cluster.assert_equal();
    assert!(cluster.nodes[index].data.store.is_empty(), "a write was executed");
    for client in clients {
        assert!(cluster.is_closing(index, client));
        assert!(
            !cluster.nodes[index]
                .data
                .clients
                .table
                .get(client)
                .expect("the client is connected")
                .has_unsent()
        );
    }
}

#[test]
pub(crate) fn removed_user_can_do_nothing_at_a_lagging_node() {
    let (mut cluster, leader, follower) = with_user(ALL);
    change_unseen(&mut cluster, leader, follower, UserChange::Remove);
    let clients = attack(&mut cluster, follower);
    assert_attack_has_failed(&mut cluster, follower, clients);
}

#[test]
fn removed_user_can_do_nothing_at_a_node_that_was_down() {
    let (mut cluster, leader, follower) = with_user(ALL);
    let on_disk = cluster.snapshot(follower);
    cluster.partition(follower);
    change(&mut cluster, leader, UserChange::Remove);
    cluster.restart_from(follower, on_disk);
    let clients = attack(&mut cluster, follower);
    cluster.wait(100);
    cluster.heal();
    assert_attack_has_failed(&mut cluster, follower, clients);
}

#[test]
pub(crate) fn removed_user_can_do_nothing_at_a_node_that_installs_a_snapshot() {
    let (mut cluster, leader, follower) = with_user(ALL);
    cluster.partition(follower);
    change(&mut cluster, leader, UserChange::Remove);
    let loaded = cluster.snapshot(leader);
    cluster.drop_store(follower, &loaded);
    cluster.wait(100);
    let clients = attack(&mut cluster, follower);
    cluster.wait(100);
    let now = cluster.now(follower);
    cluster.nodes[follower].install(now, loaded);
    cluster.heal();
    assert_attack_has_failed(&mut cluster, follower, clients);
}

#[test]
fn finishing_a_rotation_closes_only_connections_with_the_old_password() {
    let (mut cluster, leader, follower) = with_user(ALL);
    change(&mut cluster, leader, UserChange::AddPassword(digest(&password(2))));
    let new = log_in(&mut cluster, follower, 2);
    change_unseen(&mut cluster, leader, follower, UserChange::DropOldPassword);
    let clients = attack(&mut cluster, follower);
    assert_attack_has_failed(&mut cluster, follower, clients);
    assert_eq!(cluster.ask(follower, new, "SET k 1"), "+OK");
}

#[test]
pub(crate) fn narrower_rules_apply_immediately_on_a_lagging_node() {
    for line in
        ["GET k", "SET k 1", "WATCH k", "BLPOP k 0", "XREAD BLOCK 0 STREAMS k $", "SET a 1; GET k"]
    {
        let (mut cluster, leader, follower) = with_user(ALL);
        let client = log_in(&mut cluster, follower, 1);
        change_unseen(&mut cluster, leader, follower, UserChange::SetRules("~a +@all".into()));
        assert!(cluster.ask(follower, client, line).contains("-NOPERM"), "{line}");
    }
}

#[test]
fn new_rules_close_listeners_and_apply_to_a_blocked_client() {
    let (mut cluster, leader, follower) = with_user(ALL);
    try_change(&mut cluster, follower, "other", addition(2, ALL)).unwrap();
    let disguised = format!("CLIENT TRACKING ON; AUTH other {}", password(2));
    let [blocked, late, listeners @ ..] =
        ["BLPOP k 0", "PING", "SUBSCRIBE c", "MONITOR", &disguised].map(|line| {
            let client = log_in(&mut cluster, follower, 1);
            cluster.send(follower, client, line);
            client
        });
    cluster.wait(100);
    change_unseen(&mut cluster, leader, follower, UserChange::SetRules("~a +@all".into()));
    cluster.send(follower, late, "SUBSCRIBE c");
    let pusher = cluster.client(leader);
    cluster.send(leader, pusher, "RPUSH k job");
    cluster.assert_equal();
    assert!(listeners.into_iter().chain([late]).all(|id| cluster.is_closing(follower, id)));
    assert!(cluster.replies(follower, blocked).starts_with("-NOPERM"));
    assert_eq!(cluster.ask(leader, pusher, "LLEN k"), ":1 :1");
}

#[test]
pub(crate) fn new_user_and_wider_rules_work_immediately_on_a_lagging_node() {
    for redirect in [false, true] {
        let mut cluster =
            Cluster::start(&[0; 3], vec![Behaviour { redirect, ..Behaviour::default() }; 3]);
        let leader = cluster.leader();
        let follower = (leader + 1) % 3;
        cluster.wait(200);
        change_unseen(&mut cluster, leader, follower, addition(1, ""));
        let with_hello = unauthenticated_client(&mut cluster, follower);
        cluster.send(
            follower,
            with_hello,
            &format!("HELLO 3 SETNAME auth AUTH app {}", password(1)),
        );
        let client = log_in(&mut cluster, follower, 1);
        assert!(cluster.replies(follower, with_hello).starts_with("%7"));
        change_unseen(&mut cluster, leader, follower, UserChange::SetRules(ALL.into()));
        assert_eq!(cluster.ask(follower, client, "ACL WHOAMI"), "$app");
    }
}

#[test]
fn wrong_password_needs_no_log_entry_and_gets_clusterdown_on_an_isolated_node() {
    let (mut cluster, leader, follower) = with_user(ALL);
    let (client, auth_command) =
        (unauthenticated_client(&mut cluster, follower), format!("AUTH {}", password(2)));
    let before = cluster.nodes[leader].first_unapplied();
    assert!(cluster.ask(follower, client, &auth_command).starts_with("-WRONGPASS"));
    assert_eq!(cluster.nodes[leader].first_unapplied(), before);
    cluster.partition(follower);
    let outcome = try_change(&mut cluster, follower, "app", UserChange::Remove);
    assert!(matches!(outcome, Err(UsersError::TryAgain(_))));
    assert!(cluster.ask(follower, client, &auth_command).starts_with("-CLUSTERDOWN"));
}

#[test]
fn forbidden_command_aborts_its_transaction_and_obeys_client_reply() {
    let (mut cluster, _, follower) = with_user("~a +@all");
    let client = log_in(&mut cluster, follower, 1);
    assert!(
        cluster.ask(follower, client, "MULTI; INCR a; INCR b").starts_with("+OK +QUEUED -NOPERM")
    );
    assert!(cluster.ask(follower, client, "EXEC").starts_with("-EXECABORT"));
    assert_eq!(cluster.ask(follower, client, "CLIENT REPLY SKIP; INCR b"), "");
    assert_eq!(cluster.ask(follower, client, "INCR a"), ":1");
}

#[test]
fn password_alone_finds_its_user_unless_one_is_called_default() {
    let (mut cluster, leader, _) = with_user(ALL);
    try_change(&mut cluster, leader, "other", addition(2, ALL)).unwrap();
    let (client, auth_command) =
        (unauthenticated_client(&mut cluster, leader), format!("AUTH {}", password(2)));
    assert!(
        cluster.ask(leader, client, &format!("AUTH app {}", password(2))).starts_with("-WRONGPASS")
    );
    assert_eq!(cluster.ask(leader, client, &format!("{auth_command}; ACL WHOAMI")), "+OK $other");
    try_change(&mut cluster, leader, "default", addition(3, ALL)).unwrap();
    assert!(cluster.ask(leader, client, &auth_command).starts_with("-WRONGPASS"));
}

/// Only generated passwords (64 hex digits) are accepted, so that an attacker cannot guess a weak
/// password that an administrator chose by hand.
#[test]
fn hand_picked_password_is_rejected_even_if_a_user_has_its_digest() {
    let (mut cluster, leader, _) = with_user(ALL);
    change(&mut cluster, leader, UserChange::AddPassword(digest("letmein")));
    let client = unauthenticated_client(&mut cluster, leader);
    assert!(cluster.ask(leader, client, "AUTH app letmein").contains("64 hex digits"));
}

#[test]
fn users_change_while_memory_and_disks_are_full() {
    let behaviour = Behaviour { store_bytes_max: 1 << 20, ..Behaviour::default() };
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    let (leader, client) = cluster.client_of_leader();
    cluster.wait(200);
    assert!(cluster.ask(leader, client, "SET k 1").contains("maxmemory"));
    for index in 0..3 {
        cluster.set_full(index, true);
    }
    cluster.wait(3_000);
    let (leader, client) = cluster.client_of_leader();
    assert!(cluster.ask(leader, client, "SET k 1").contains("disks"));
    change(&mut cluster, leader, addition(1, ALL));
    change(&mut cluster, leader, UserChange::Remove);
}

#[test]
fn clients_can_neither_send_nor_see_user_changes() {
    let (mut cluster, leader, _) = with_user(ALL);
    let [client, monitor] = [(); 2].map(|()| cluster.client(leader));
    let name = str::from_utf8(UsersRequest::NAME).unwrap();
    for before in ["", "SESSION ", "EVAL redis.call(unpack(ARGV)) 0 ", "PART ", "MULTI; "] {
        let reply = cluster.ask(leader, client, &format!("{before}{name} x"));
        assert!(reply.to_lowercase().contains("unknown"), "{reply}");
    }
    assert_eq!(cluster.ask(leader, monitor, "MONITOR"), "+OK");
    change(&mut cluster, leader, UserChange::AddPassword([b'd'; 32]));
    assert_eq!(cluster.replies(leader, monitor), "");
}

#[test]
fn chunk_obeys_the_rules_and_keeps_its_number_behind_a_barrier() {
    let (mut cluster, leader, follower) = with_user("~a +@all");
    let upstream = super::upstreams::Upstream::with_session(&mut cluster, follower);
    upstream.ask_plain(&mut cluster, &format!("AUTH app {}", password(1)));
    assert_eq!(upstream.ask_chunk(&mut cluster, 1, "INCR a; INCR b; INCR a"), "[:1] end");
    change_unseen(&mut cluster, leader, follower, UserChange::SetRules(ALL.to_owned()));
    assert_eq!(upstream.ask_chunk(&mut cluster, 2, "INCR b; INCR a"), "[:1] [:2] end");
    change_unseen(&mut cluster, leader, follower, UserChange::SetRules("~a +@all".to_owned()));
    let frames = upstream.ask_chunk(&mut cluster, 3, "INCR a; GET b; INCR b");
    assert_eq!(frames.matches("[-NOPERM").count(), 2, "{frames}");
}
