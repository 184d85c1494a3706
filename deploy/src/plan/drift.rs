//! Detects drift between the inventory and the actual cluster, and reports it as notes that tell
//! the operator what to do.

use api::messages::{Message, Verb, message};
use api::status::{Configuration, MemberRole};
use hosts::{Host, Inventory};
use monitoring::membership;

use super::{Membership, membership_of, newest_configuration};
use crate::discovery::facts::AllFacts;
use crate::remote::diagnosis;

/// Returns notes about hosts that differ from the inventory: a different membership, missing backup
/// environment variables, or problems with files and directories.
pub(super) fn notes(inventory: &Inventory, facts: &AllFacts) -> Vec<Message> {
    let mut notes = match newest_configuration(facts) {
        Some(live) => notes_from_log(inventory, facts, live),
        None => notes_from_disks(inventory, facts),
    };
    notes.extend(super::backups::note(inventory, facts));
    notes.extend(warnings(inventory, facts));
    notes
}

/// Returns a note for each host whose installation was modified or whose directories have a
/// problem. Every plan includes these notes, because every command uses those files.
pub fn warnings(inventory: &Inventory, facts: &AllFacts) -> Vec<Message> {
    let mut notes = Vec::new();
    for host in &inventory.hosts {
        let Some(host_facts) = facts.get(&host.id) else { continue };
        notes.extend(
            host_facts.modification_warning(&host.name).map(|modification| modification.what),
        );
        notes.extend(
            host_facts.problems.iter().map(|problem| diagnosis::of(host, problem).message()),
        );
    }
    notes
}

/// Returns a note for each difference between the inventory and the current membership `live`.
fn notes_from_log(inventory: &Inventory, facts: &AllFacts, live: &Configuration) -> Vec<Message> {
    let difference = |host: &Host| match membership_of(host.id, facts) {
        Membership::Removed => Some(membership::removed_hint(&host.name, host.id)),
        _ => difference(host, live),
    };
    let unlisted_members =
        live.members.iter().filter(|member| inventory.host_by_id(member.id).is_none());
    let notes = inventory.hosts.iter().filter_map(difference);
    notes.chain(unlisted_members.map(membership::not_in_inventory_hint)).collect()
}

/// Returns a note if the host's entry in the membership `live` does not match the inventory.
pub fn difference(host: &Host, live: &Configuration) -> Option<Message> {
    let wanted = match host.member_role {
        hosts::MemberRole::Voter => MemberRole::Voter,
        hosts::MemberRole::Learner => MemberRole::Learner,
    };
    membership::difference_hint(&host.name, host.id, Some(wanted), live)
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
                     start the other nodes, then add it with ",
                    Verb::MemberAdd.with(name)
                )
                .about(name),
            ),
            Membership::Removed => Some(membership::removed_hint(name, id)),
        }
    };
    inventory.hosts.iter().filter_map(note).collect()
}
