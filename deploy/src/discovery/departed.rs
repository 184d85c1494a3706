//! Finds hosts that have left the inventory, and may still be running.
//!
//! The source is the copy of the previous inventory on each node's host. Nothing here connects to a
//! departed gateway or monitor. A warning names one only if the copies on two machines agree, so a
//! single compromised host cannot choose the target of the suggested command.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::messages::{Command, Message, Verb, message};
use api::status::{self, NodeStatus};
use hosts::{Host, HostKeys, Inventory, Role, Ssh, SshAddress, is_same_address};
use paxos_host::protocol::{ReadFile, TextFile};

use crate::discovery::facts::{self, AllFacts, Facts};
use crate::error::{Error, Result};
use crate::remote::fleet::{Fleet, Member, in_parallel};
use crate::remote::ssh::{Destination, Session};
use crate::role::report;

/// The list of members comes from a host, and each one costs a login.
const MEMBERS_MAX: usize = 100;

/// Reads the copies of the inventory on `nodes`, and returns [`warnings`]. Call this before a plan
/// replaces the copies.
pub async fn read_warnings(inventory: &Inventory, nodes: &Fleet) -> Vec<(Role, Message)> {
    let copies = read_copies(nodes).await;
    warnings(inventory, &Vec::from_iter(copies.iter().map(|(it, text)| (&*it.host, text.as_str()))))
}

async fn read_copies(nodes: &Fleet) -> Vec<(Member, String)> {
    let action = "read the previous inventory";
    let (copies, _) =
        nodes.gather(async |member| member.call(action, ReadFile(TextFile::Inventory)).await).await;
    copies.into_iter().filter_map(|(member, text)| Some((member, text?))).collect()
}

/// Logs in to the members that have left the inventory. One of them may be the leader, and the
/// quorum guard needs their state. Omits those that are unreachable.
///
/// A compromised host can forge a copy, so a login uses only the operator's own keys and jump hosts,
/// needs a known host key, and counts only if it finds the member's disk.
pub async fn connect_members(
    inventory: &Inventory,
    nodes: &Fleet,
    facts: &AllFacts,
) -> Vec<(Member, Facts)> {
    let newest = facts::statuses(facts).max_by_key(|status| status.configuration.number);
    let Some(NodeStatus { configuration, cluster_uuid, .. }) = newest else { return Vec::new() };
    let unlisted = configuration.members.iter().filter(|it| inventory.host_by_id(it.id).is_none());
    let unlisted = Vec::from_iter(unlisted.take(MEMBERS_MAX));
    if unlisted.is_empty() {
        return Vec::new();
    }
    let copies = read_copies(nodes).await;
    let saved = Vec::from_iter(copies.iter().flat_map(|it| hosts::hosts_from_saved_copy(&it.1)));
    let connect = async |member: &status::Member| {
        let host = host_of(inventory, member, &saved)?;
        let session = Session::connect(&Destination::of(inventory, &host)).await.ok()?;
        let member = Member { host: Arc::new(host), session };
        let facts = facts::read(&member).await.ok()?;
        let identity = facts.data_dir.identity()?;
        let is_its_disk = identity.id == member.host.id
            && identity.cluster_uuid.replace('-', "") == cluster_uuid.replace('-', "");
        is_its_disk.then_some((member, facts))
    };
    in_parallel(unlisted, inventory.max_parallel, connect).await.into_iter().flatten().collect()
}

/// Returns how to reach a member that has left the inventory. `None` if a listed host has taken over
/// its directories.
fn host_of(inventory: &Inventory, member: &status::Member, saved: &[Host]) -> Option<Host> {
    let mut host = match saved.iter().find(|host| host.peer_endpoint() == member.peer) {
        Some(host) => host.clone(),
        // It joined after the copies were made, so it is probably set up like the others.
        None => {
            let address = member.peer.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned();
            Host { advertise: address.clone(), address, ..inventory.hosts[0].clone() }
        }
    };
    let Ssh { user, port, sudo, .. } = host.ssh;
    let own = inventory.hosts[0].ssh.clone();
    host.ssh = Ssh { user, port, sudo, host_keys: HostKeys::Strict, ..own };
    host.id = member.id;
    let suffix = if inventory.host(&member.name).is_some() { "-old" } else { "" };
    host.name = format!("{}{suffix}", member.name);
    let is_taken_over =
        |it: &Host| it.shares_machine_with(&host) && it.deploy_dir == host.deploy_dir;
    (!inventory.hosts.iter().any(is_taken_over)).then_some(host)
}

/// Returns the role and a warning for each service that is in the `copies`, but not in the inventory.
pub fn warnings(inventory: &Inventory, copies: &[(&Host, &str)]) -> Vec<(Role, Message)> {
    let mut reports: Vec<(&Host, Host)> = Vec::new();
    for (node, text) in copies {
        let services = hosts::services_from_saved_copy(text, &inventory.cluster.name);
        let departed = services.into_iter().filter(|old| !is_listed(inventory, old));
        reports.extend(departed.map(|old| (*node, old)));
    }
    let has_two_machines = copies.iter().any(|(node, _)| !node.shares_machine_with(copies[0].0));
    let (mut warnings, mut seen) = (Vec::new(), BTreeSet::new());
    for (node, old) in &reports {
        let confirms = |(other, same): &(&Host, Host)| {
            is_same_installation(same, old) && !other.shares_machine_with(node)
        };
        let warning = if reports.iter().any(confirms) {
            confirmed_warning(inventory, old)
        } else if !has_two_machines {
            unconfirmed_warning(old.role())
        } else {
            // This copy is outdated or forged.
            continue;
        };
        if seen.insert(warning.to_string()) {
            warnings.push((old.role(), warning));
        }
    }
    warnings
}

/// Compares everything that [`confirmed_warning`] prints.
fn is_same_installation(one: &Host, other: &Host) -> bool {
    (one.role(), &one.address, &one.ssh) == (other.role(), &other.address, &other.ssh)
        && (&one.deploy_dir, &one.data_dir) == (&other.deploy_dir, &other.data_dir)
}

/// Returns whether the inventory evidently still has this service, possibly under another name or
/// another of its addresses.
fn is_listed(inventory: &Inventory, old: &Host) -> bool {
    candidates(inventory, old).any(|host| {
        let is_old =
            |it: &str| is_same_address(it, &old.address) || is_same_address(it, &old.advertise);
        is_old(&host.address) || is_old(&host.advertise)
    })
}

/// Returns the inventory's services that are the same installation as `old` if they are on the same
/// machine.
fn candidates<'a>(inventory: &'a Inventory, old: &Host) -> impl Iterator<Item = &'a Host> {
    inventory
        .services
        .iter()
        .filter(|it| it.role() == old.role() && it.deploy_dir == old.deploy_dir)
}

fn confirmed_warning(inventory: &Inventory, old: &Host) -> Message {
    let (role, address) = (old.role(), &old.address);
    let harm = if role == Role::Monitor { " and can send false alerts" } else { "" };
    let mut warning = message!(
        "the {role} at {address} is no longer in the inventory. Until it is removed, it keeps \
         running{harm}. To remove it, run ",
        removal_command(inventory, old),
        " after this command"
    );
    if candidates(inventory, old).next().is_some() {
        warning = warning.and(message!(". That keeps a {role} that only has a new address"));
    }
    if old.ssh.jump != defaults(inventory, role).ssh.jump {
        warning = warning.and(". First add its jump host to your ssh configuration");
    }
    warning
}

fn unconfirmed_warning(role: Role) -> Message {
    message!(
        "a {role} seems to have left the inventory, but only one host reports this. If so, it keeps \
         running until you run ",
        Verb::Destroy.with(format!("--{role} HOST")),
        " with its previous address"
    )
}

/// Returns the `destroy` command for `old`. The inventory parser has restricted the values to
/// characters that are safe in a shell, except for the brackets around an IPv6 address.
fn removal_command(inventory: &Inventory, old: &Host) -> Command {
    let defaults = defaults(inventory, old.role());
    let user = old.ssh.user.as_deref().filter(|_| old.ssh.user != defaults.ssh.user);
    let port = old.ssh.port.filter(|_| old.ssh.port != defaults.ssh.port);
    let login = SshAddress { user, address: &old.address, port };
    let quote = if old.address.contains(':') { "'" } else { "" };
    let mut command = Verb::Destroy.with(format!("--{} {quote}{login}{quote}", old.role()));
    for (option, path, default) in [
        ("--deploy-dir", &old.deploy_dir, &defaults.deploy_dir),
        ("--data-dir", &old.data_dir, &defaults.data_dir),
    ] {
        if path != default {
            command = command.with(format!("{option} {}", path.display()));
        }
    }
    command
}

/// Returns the settings of a gateway or monitor whose table has only an address.
pub fn defaults(inventory: &Inventory, role: Role) -> &Host {
    if role == Role::Monitor { &inventory.default_monitor } else { &inventory.default_gateway }
}

/// Returns the inventory's service that is the same installation as `target` under another address,
/// if there is one. Also returns an error for each service that could not be compared. Connects to
/// `target`, so its address must come from the operator.
pub async fn find_under_other_address<'a>(
    inventory: &'a Inventory,
    target: &Host,
) -> Result<(Option<&'a Host>, Vec<Error>)> {
    let others =
        Vec::from_iter(candidates(inventory, target).filter(|it| it.address != target.address));
    if others.is_empty() {
        return Ok((None, Vec::new()));
    }
    let machine_of = async |host: &Host| -> Result<_> {
        let fleet = report::connect(inventory, host).await?;
        let machine = facts::read(&fleet.members[0]).await?.machine;
        Ok((machine.boot_id, machine.network))
    };
    let target_machine = machine_of(target).await?;
    let read = async |host: &'a Host| (host, machine_of(host).await);
    let mut errors = Vec::new();
    for (host, machine) in in_parallel(others, inventory.max_parallel, read).await {
        match machine {
            Ok(machine) if machine == target_machine => return Ok((Some(host), Vec::new())),
            Ok(_) => {}
            Err(error) => errors.push(error),
        }
    }
    Ok((None, errors))
}
