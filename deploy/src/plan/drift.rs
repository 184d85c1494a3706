//! Detects drift between the inventory and the actual cluster, and reports it as notes that tell
//! the operator what to do.

use std::collections::BTreeSet;

use api::messages::{Command, Message, Verb, message};
use api::status::{Configuration, MemberRole};
use hosts::{Host, Inventory};
use monitoring::health::membership::{self, ListedHost, Replacement};

use super::{Membership, membership_of, newest_configuration};
use crate::discovery::facts::{self, AllFacts};
use crate::remote::diagnosis;

/// Returns notes about hosts that differ from the inventory: a different membership, missing backup
/// environment variables, or problems with files and directories.
pub(super) fn notes(inventory: &Inventory, facts: &AllFacts) -> Vec<Message> {
    let mut notes = membership_notes(inventory, facts);
    notes.extend(super::backups::note(inventory, facts));
    notes.extend(warnings(inventory, facts));
    notes
}

/// Returns a note for each difference between the inventory's hosts and the members.
pub(crate) fn membership_notes(inventory: &Inventory, facts: &AllFacts) -> Vec<Message> {
    match newest_configuration(facts) {
        Some(live) => notes_from_log(inventory, facts, live),
        None => notes_from_disks(inventory, facts),
    }
}

/// Returns whether a member other than `except` is missing from the inventory. The hosts then keep
/// their copies of the previous inventory, which have the ssh login of that member.
pub(super) fn has_unlisted_members(
    inventory: &Inventory,
    live: &Configuration,
    except: Option<u32>,
) -> bool {
    live.members.iter().any(|it| Some(it.id) != except && inventory.host_by_id(it.id).is_none())
}

/// Returns a note for each host whose installation was modified or whose directories have a
/// problem. Every plan includes these notes, because every command uses those files.
pub fn warnings(inventory: &Inventory, facts: &AllFacts) -> Vec<Message> {
    let mut notes = Vec::new();
    for host in &inventory.hosts {
        let Some(host_facts) = facts.get(&host.id) else { continue };
        notes.extend(
            host_facts.modification_warning(&host.name).map(|modification| modification.cause),
        );
        notes.extend(
            host_facts.problems.iter().map(|problem| diagnosis::of(host, problem).message()),
        );
    }
    notes
}

/// Returns a note for each difference between the inventory and the current membership `live`.
fn notes_from_log(inventory: &Inventory, facts: &AllFacts, live: &Configuration) -> Vec<Message> {
    let mut listed = listed_hosts(inventory);
    let mut notes = Vec::new();
    // A host's disk can show a removal that `live` does not have yet.
    for host in listed.extract_if(.., |it| membership_of(it.id, facts) == Membership::Removed) {
        notes.push(membership::removed(host.name, host.id).into());
    }
    notes.extend(
        membership::differences(&listed, &reachable_ids(facts), live)
            .into_iter()
            .map(Message::from),
    );
    notes
}

fn listed_hosts<'a>(inventory: &'a Inventory) -> Vec<ListedHost<'a>> {
    let listed =
        |host: &'a Host| ListedHost { name: &host.name, id: host.id, role: Some(role_of(host)) };
    inventory.hosts.iter().map(listed).collect()
}

/// Returns the ids of the hosts whose state could be read, and of the nodes that another node is
/// connected to. A failed ssh login alone does not mean that a host is gone.
pub(super) fn reachable_ids(facts: &AllFacts) -> BTreeSet<u32> {
    let peers = facts::statuses(facts).flat_map(|status| &status.peers);
    let connected = peers.filter(|peer| peer.connected).map(|peer| peer.id);
    facts.keys().copied().chain(connected).collect()
}

/// Pairs the unreachable voters in `live` with the new hosts in the inventory.
pub(super) fn replacements<'a>(
    inventory: &'a Inventory,
    facts: &AllFacts,
    live: &'a Configuration,
) -> Vec<Replacement<'a>> {
    membership::replacements(&listed_hosts(inventory), &reachable_ids(facts), live)
}

/// Returns the hint to run `member replace`, if the unreachable host `name` is a voter, the
/// inventory has a new host for it, and the cluster has a leader to make the change.
pub fn replacement_hint(inventory: &Inventory, facts: &AllFacts, name: &str) -> Option<Message> {
    let live = &facts::leader(facts, "replace a member").ok()?.configuration;
    let id = inventory.host(name)?.id;
    replacements(inventory, facts, live)
        .iter()
        .find(|it| it.old.id == id)
        .map(|it| it.problem().into())
}

fn role_of(host: &Host) -> MemberRole {
    match host.member_role {
        hosts::MemberRole::Voter => MemberRole::Voter,
        hosts::MemberRole::Learner => MemberRole::Learner,
    }
}

/// Returns a note if the host's entry in the membership `live` does not match the inventory.
pub fn difference(host: &Host, live: &Configuration) -> Option<Message> {
    membership::difference(&host.name, host.id, Some(role_of(host)), live).map(Message::from)
}

/// Returns a note for each host that is not a member, based on the files on the hosts. Used when no
/// node is running.
fn notes_from_disks(inventory: &Inventory, facts: &AllFacts) -> Vec<Message> {
    let note = |host: &Host| {
        let (name, id) = (&host.name, host.id);
        match membership_of(id, facts) {
            Membership::Member => None,
            Membership::Newcomer => Some(
                message!(
                    "according to the files on the hosts, {name} (id {id}) was never a member: \
                     once the other nodes run, ",
                    Command::from(Verb::Up),
                    " adds it"
                )
                .about(name),
            ),
            Membership::Removed => Some(membership::removed(name, id).into()),
        }
    };
    inventory.hosts.iter().filter_map(note).collect()
}
