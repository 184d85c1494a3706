//! The setting `skip_slots`, for a command that crashes every node.

use config::Behaviour;

use super::cluster::Cluster;

#[test]
fn commands_of_a_skipped_slot_get_an_error_and_change_no_node() {
    let (mut first_run, leader, client) = Cluster::with_client(3);
    first_run.ask(leader, client, "INCR n");
    let next_slot = first_run.nodes[leader].data.first_unapplied().0;

    let behaviour = Behaviour { skip_slots: vec![next_slot], ..Behaviour::default() };
    let mut cluster = Cluster::start(&[0; 3], vec![behaviour; 3]);
    let (leader, client) = cluster.client_of_leader();
    assert_eq!(cluster.ask(leader, client, "INCR n"), ":1");
    assert!(cluster.ask(leader, client, "INCR n").starts_with("-ERR"));
    assert_eq!(cluster.ask(leader, client, "INCR n"), ":2");
    cluster.assert_equal();
}
