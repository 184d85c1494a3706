//! Determines which automatic CA is the cluster's.
//!
//! Each node's host has a copy, and counts as one witness. The certificate that `paxosctl` saved
//! next to the inventory is another. A single host therefore cannot replace the CA.

use std::cmp::Reverse;
use std::fs;

use hosts::Inventory;

use crate::artifacts::certificates::AutomaticCa;
use crate::discovery::facts::{AllFacts, Facts};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    Agreed(AutomaticCa),
    /// The cluster has no CA yet, or has lost all hosts that had it.
    Absent,
    /// Too few hosts could be read, or they disagree.
    Unknown,
}

/// How clients reach the nodes at present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InUse {
    /// The nodes' certificates are from the CA with this certificate, in PEM format.
    Ca(String),
    /// The nodes have no certificates yet.
    Plaintext,
    /// The hosts do not tell. Only the saved certificate can.
    Unknown,
}

pub fn find(inventory: &Inventory, facts: &AllFacts) -> Found {
    let saved = inventory.automatic_ca_file().and_then(|path| fs::read(path).ok());
    let saved = certificate::only_certificates(&saved.unwrap_or_default());
    let mut candidates: Vec<(&AutomaticCa, usize)> = Vec::new();
    for ca in facts.values().filter_map(|host| host.ca.as_ref()) {
        match candidates.iter_mut().find(|(known, _)| *known == ca) {
            Some((_, witnesses)) => *witnesses += 1,
            None => candidates.push((ca, 1 + usize::from(saved.contains(ca.certificate())))),
        }
    }
    candidates.sort_by_key(|(_, witnesses)| Reverse(*witnesses));
    let has_read_all = inventory.hosts.iter().all(|host| facts.contains_key(&host.id));
    match candidates[..] {
        [] if is_majority(facts.len(), inventory.hosts.len()) => Found::Absent,
        [] => Found::Unknown,
        [(_, first), (_, second), ..] if first == second => Found::Unknown,
        [(ca, 1)] => {
            let is_other_node = |host: &Facts| host.ca.is_none() && host.has_settings();
            if !has_read_all {
                Found::Unknown
            } else if !facts.values().any(is_other_node) {
                // No other host could know it, as after the loss of all but one.
                Found::Agreed(ca.clone())
            } else if facts.values().any(|host| host.ca.is_none() && host.tls.is_some()) {
                Found::Unknown
            } else {
                // The other nodes serve no TLS, so no client depends on this CA.
                Found::Absent
            }
        }
        [(ca, _), ..] => Found::Agreed(ca.clone()),
    }
}

/// Returns what a client must trust. After `up --new-ca`, the hosts agree on a CA that has not
/// issued their certificates yet.
pub fn in_use(inventory: &Inventory, facts: &AllFacts) -> InUse {
    let installed = Vec::from_iter(facts.values().filter_map(|host| host.tls.as_ref()));
    if let Found::Agreed(ca) = find(inventory, facts)
        && is_majority(installed.iter().filter(|it| ca.has_issued(it)).count(), installed.len())
    {
        return InUse::Ca(ca.certificate().to_owned());
    }
    let without_tls =
        facts.values().filter(|host| host.serves_plaintext.is_some() && host.tls.is_none());
    match is_majority(without_tls.count(), inventory.hosts.len()) {
        true => InUse::Plaintext,
        false => InUse::Unknown,
    }
}

fn is_majority(count: usize, total: usize) -> bool {
    2 * count > total
}
