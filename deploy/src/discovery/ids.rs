//! Determines the node id of each host in the inventory. The operator need not manage ids, because
//! the hosts and the cluster know them.
//!
//! - A host has the id of the node that is installed on it, or else of the member with its name.
//! - A blank machine that has a member's name but another address is that member's successor.
//! - A new node gets an id that the cluster has never used.
//! - An `id` in the inventory holds until `member rebuild` gives the host a higher one. A new host
//!   that declares this higher id gets an unused one.

use std::collections::{BTreeMap, BTreeSet};

use api::status::{Configuration, Member, NodeStatus};
use hosts::{Host, Inventory};
use rules::rule;

use crate::discovery::cluster_state;
use crate::discovery::facts::{self, Data, Facts};
use crate::remote::fleet::{self, Fleet};

/// What one host knows about ids.
#[derive(Clone, Debug, Default)]
pub struct Witness {
    /// The id and name of the node on the host.
    id: Option<u32>,
    name: Option<String>,
    is_blank: bool,
    configuration: Option<Configuration>,
    /// The ids in the host's member list.
    enrolled: Vec<u32>,
}

impl From<&NodeStatus> for Witness {
    fn from(status: &NodeStatus) -> Witness {
        let (name, configuration) = (Some(status.name.clone()), Some(status.configuration.clone()));
        Witness { id: Some(status.id), name, configuration, ..Witness::default() }
    }
}

impl From<&Facts> for Witness {
    fn from(facts: &Facts) -> Witness {
        let setting = |name| facts.settings.values.setting(name);
        let on_disk = facts.data_dir.identity().map(|identity| identity.id);
        Witness {
            id: on_disk.or_else(|| setting("id")?.parse().ok()),
            name: setting("name").map(str::to_owned),
            is_blank: facts.data_dir.content == Data::Blank,
            configuration: facts.status.as_ref().map(|status| status.configuration.clone()),
            enrolled: facts.data_dir.enrolled.clone(),
        }
    }
}

/// Asks the hosts of `fleet`, and sets the ids in both `inventory` and `fleet`.
pub async fn identify(inventory: &mut Inventory, fleet: &mut Fleet) {
    let ask =
        async |member: fleet::Member| match cluster_state::read_one(member.clone()).await?.status()
        {
            Some(status) => Ok(Witness::from(status)),
            None => Ok(Witness::from(&facts::read(&member).await?)),
        };
    // The command's next request to a failing host reports its error.
    let (found, _) = fleet.gather(ask).await;
    assign(
        inventory,
        &found.into_iter().map(|(it, found)| (it.host.name.clone(), found)).collect(),
    );
    fleet.take_ids_of(inventory);
}

/// Gives each host a different id. `witnesses` has the hosts that could be read, by name.
pub fn assign(inventory: &mut Inventory, witnesses: &BTreeMap<String, Witness>) {
    let configurations = witnesses.values().filter_map(|it| it.configuration.as_ref());
    let newest = configurations.filter(|it| !it.members.is_empty()).max_by_key(|it| it.number);
    let live = newest.cloned().unwrap_or_default();
    let hosts = &inventory.hosts;
    let declared_id =
        |host: &Host| host.declared_id.filter(|_| !is_id_taken(host, hosts, witnesses, &live));
    let mut ids = Vec::from_iter(hosts.iter().map(declared_id));
    for source in [installed_id, member_id] {
        for (index, host) in hosts.iter().enumerate() {
            let unknown = Witness::default();
            let own = witnesses.get(&host.name).unwrap_or(&unknown);
            let is_settled = ids[index].is_some() && ids[index] == own.id;
            let found = source(host, own, hosts, &live);
            if !is_settled && found > host.declared_id && !ids.contains(&found) {
                ids[index] = found;
            }
        }
    }
    let mut used = BTreeSet::from_iter(ids.iter().flatten().copied());
    used.extend(live.members.iter().map(|member| member.id));
    used.extend(rule!(RemovedIdIsNotReused, live.removed.clone()));
    used.extend(witnesses.values().flat_map(|it| it.enrolled.iter().chain(&it.id)));
    // A successor's id must be the higher one. Only a host that lies has none above its own.
    let highest = used.last().copied().unwrap_or(0);
    let mut free = (highest..u32::MAX).chain(0..highest).map(|id| id + 1);
    for (host, id) in inventory.hosts.iter_mut().zip(ids) {
        host.id = id.or_else(|| free.find(|id| !used.contains(id))).expect("there are few hosts");
    }
}

/// Returns whether another host has got the declared id of this new one from `paxosctl`.
fn is_id_taken(
    host: &Host,
    hosts: &[Host],
    witnesses: &BTreeMap<String, Witness>,
    live: &Configuration,
) -> bool {
    let id = host.declared_id;
    let installed = |host: &Host| witnesses.get(&host.name).and_then(|it| it.id);
    let holds_id = |other: &Host| match id.and_then(|id| live.member(id)) {
        Some(member) => member.name == other.name,
        None => installed(other) == id,
    };
    let has_left_own_id = |other: &Host| {
        other.declared_id < id && other.declared_id.is_none_or(|own| live.member(own).is_none())
    };
    installed(host).is_none_or(|own| Some(own) > id)
        && hosts.iter().any(|other| has_left_own_id(other) && holds_id(other))
}

/// Returns the id of the node on the host, unless that is evidently another node.
fn installed_id(host: &Host, own: &Witness, hosts: &[Host], live: &Configuration) -> Option<u32> {
    let id = own.id.filter(|id| *id != Host::NO_ID)?;
    let is_removed = live.removed.contains(&id);
    // An interrupted command can leave a disk with an id that another host has joined with since.
    let is_taken = live.member(id).is_some_and(|it| {
        it.name != host.name && it.peer != host.peer_endpoint() && own.configuration.is_none()
    });
    let is_renamed = host.declared_id.is_none()
        && !own.is_blank
        && hosts.iter().all(|other| Some(&other.name) != own.name.as_ref());
    let has_own_name = own.name.as_ref() == Some(&host.name);
    ((has_own_name || is_renamed) && !is_taken && !(is_removed && own.is_blank)).then_some(id)
}

/// Returns the id of the newest member with the host's name. A member keeps its name when its host is
/// renamed, so an unreachable host is also recognized by its address.
fn member_id(host: &Host, own: &Witness, hosts: &[Host], live: &Configuration) -> Option<u32> {
    let is_renamed = |member: &&Member| {
        (host.declared_id, own.id, own.is_blank) == (None, None, false)
            && member.peer == host.peer_endpoint()
            && hosts.iter().all(|other| other.name != member.name)
    };
    let named = live.members.iter().filter(|it| it.name == host.name).max_by_key(|it| it.id);
    let member = named.or_else(|| live.members.iter().find(is_renamed))?;
    let is_successor = match host.declared_id {
        Some(id) => live.member(id).is_none() && !live.removed.contains(&id),
        None => own.is_blank && member.peer != host.peer_endpoint(),
    };
    (!is_successor).then_some(member.id)
}
