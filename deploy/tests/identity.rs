//! Tests that one cluster is never mistaken for another.

use crate::world::{UUID, World};
use api::status::NodeStatus;
use deploy::artifacts::render;
use deploy::discovery::cluster_state::cluster_uuid;
use deploy::discovery::facts::Data;
use deploy::plan::{self, Quorum};

#[test]
fn one_host_cannot_choose_the_identity_of_the_cluster() {
    let named = |uuids: &[&str]| {
        let status =
            |uuid: &&str| NodeStatus { cluster_uuid: (*uuid).into(), ..Default::default() };
        cluster_uuid(Vec::from_iter(uuids.iter().map(status)).iter())
    };
    let other = &"f".repeat(32);
    assert_eq!(named(&[other, UUID, UUID]).as_deref(), Some(UUID));
    assert_eq!(named(&[other, UUID]), None);
    assert_eq!(named(&["../../etc"]), None);
}

#[test]
fn clusters_with_the_same_name_get_separate_units_on_a_shared_host() {
    let mut inventory = World::new().inventory;
    let [a, b, c] = ["/var/lib/paxos", "/srv/a", "/srv/b"].map(|data_dir| {
        inventory.hosts[0].data_dir = data_dir.into();
        render::setup(&inventory, &inventory.hosts[0]).unit
    });
    assert_eq!(a, "paxos-demo-n1.service");
    assert!(a != b && b != c, "{b}");
}

#[test]
fn renamed_copy_of_an_inventory_does_not_destroy_the_original_cluster() {
    let World { mut inventory, facts, .. } = World::running();
    inventory.cluster.name = "staging".to_owned();
    let hosts = Vec::from_iter(&inventory.hosts);
    let error = plan::stop(&inventory, &hosts, &facts, Quorum::MayBeLost, true).unwrap_err();
    assert!(error.to_string().contains("belongs to cluster demo"), "{error}");
}

#[test]
fn stop_asks_before_it_acts_on_a_node_of_another_cluster() {
    let risks_of_stop = |World { inventory, facts, .. }: &World| {
        let hosts = Vec::from_iter(&inventory.hosts);
        let mut plan = plan::stop(inventory, &hosts, facts, Quorum::MayBeLost, false).unwrap();
        plan.find_risks(inventory, facts, &[]);
        Vec::from_iter(plan.risks.into_iter().map(|risk| risk.effect))
    };
    let mut world = World::running();
    assert!(risks_of_stop(&world).is_empty());
    let Data::Identity(identity) = &mut world.of(2).data_dir.content else {
        panic!("n2 has no identity")
    };
    identity.cluster_uuid = "f00d".to_owned();
    assert_eq!(risks_of_stop(&world), ["acts on n2, whose node belongs to cluster f00d"]);
    world.inventory.cluster.name = "staging".to_owned();
    assert_eq!(risks_of_stop(&world).len(), 3);
}
