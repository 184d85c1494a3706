//! Determines which automatic CA is the cluster's.
//!
//! Each node's host has a copy, and counts as one witness. The certificate that `paxosctl` saved
//! next to the inventory is another. A single host therefore cannot replace the CA.

use std::cmp::Reverse;

use hosts::{Certificates, Inventory};

use crate::artifacts::certificates::{AutomaticCa, is_issued_by};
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
    /// Clients must trust these certificates, in PEM format. There are several while the CA is
    /// being replaced.
    Ca(String),
    /// The nodes have no certificates yet.
    Plaintext,
    /// The hosts do not tell. Only the saved certificate can.
    Unknown,
}

/// Returns the certificates in the file next to the inventory. Empty if it cannot be read.
pub fn saved(inventory: &Inventory) -> String {
    let text = inventory.automatic_ca_file().and_then(|path| config::text::read_lossy(path).ok());
    certificate::only_certificates(text.unwrap_or_default().as_bytes())
}

pub fn find(inventory: &Inventory, facts: &AllFacts) -> Found {
    let saved = saved(inventory);
    let mut candidates: Vec<(&AutomaticCa, usize)> = Vec::new();
    for ca in facts.values().filter_map(|host| host.installed.ca.as_ref()) {
        match candidates.iter_mut().find(|(known, _)| *known == ca) {
            Some((_, witnesses)) => *witnesses += 1,
            None => candidates.push((ca, 1 + usize::from(saved.contains(ca.certificate())))),
        }
    }
    candidates.sort_by_key(|(_, witnesses)| Reverse(*witnesses));
    match candidates[..] {
        [] if is_majority(facts.len(), inventory.hosts.len()) => Found::Absent,
        [] => Found::Unknown,
        [(_, first), (_, second), ..] if first == second => Found::Unknown,
        [(ca, 1)] => {
            let is_other_node =
                |host: &Facts| host.installed.ca.is_none() && host.installed.has_settings();
            if !has_read_all(inventory, facts) {
                Found::Unknown
            } else if !facts.values().any(is_other_node) {
                // No other host could know it, as after the loss of all but one.
                Found::Agreed(ca.clone())
            } else if facts
                .values()
                .any(|host| host.installed.ca.is_none() && host.settings.tls.is_some())
            {
                Found::Unknown
            } else {
                // The other nodes serve no TLS, so no client depends on this CA.
                Found::Absent
            }
        }
        [(ca, _), ..] => Found::Agreed(ca.clone()),
    }
}

/// Returns what a client must trust.
pub fn in_use(inventory: &Inventory, facts: &AllFacts) -> InUse {
    let installed = Vec::from_iter(facts.values().filter_map(|host| host.settings.tls.as_ref()));
    if let Found::Agreed(ca) = find(inventory, facts) {
        let (mut trusted, saved) = (ca.certificate().to_owned(), saved(inventory));
        for previous in ca.previous_certificates() {
            let unread_host_may_use = !has_read_all(inventory, facts) && saved.contains(previous);
            if unread_host_may_use || installed.iter().any(|it| is_issued_by(previous, it)) {
                trusted += previous;
            }
        }
        let working_count = installed.iter().filter(|it| is_issued_by(&trusted, it)).count();
        if is_majority(working_count, installed.len()) {
            return InUse::Ca(trusted);
        }
    }
    let without_tls = facts
        .values()
        .filter(|host| host.settings.serves_plaintext.is_some() && host.settings.tls.is_none());
    match is_majority(without_tls.count(), inventory.hosts.len()) {
        true => InUse::Plaintext,
        false => InUse::Unknown,
    }
}

/// Sets the TLS settings of `inventory` to what a client of the nodes needs. Returns the CA's
/// certificates if the cluster uses the automatic CA.
pub fn adopt(inventory: &mut Inventory, facts: &AllFacts) -> Option<String> {
    inventory.automatic_ca_file()?;
    match in_use(inventory, facts) {
        InUse::Ca(certificates) => {
            if let Certificates::Automatic { from_hosts, .. } =
                &mut inventory.tls.as_mut()?.certificates
            {
                *from_hosts = Some(certificates.clone());
            }
            return Some(certificates);
        }
        InUse::Plaintext => inventory.tls = None,
        InUse::Unknown => {}
    }
    None
}

pub(crate) fn has_read_all(inventory: &Inventory, facts: &AllFacts) -> bool {
    inventory.hosts.iter().all(|host| facts.contains_key(&host.id))
}

fn is_majority(count: usize, total: usize) -> bool {
    2 * count > total
}
