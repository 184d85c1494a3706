//! What `check` and the plan of `up` say about the certificates of the client ports.

use api::messages::{Message, message};
use hosts::Inventory;

use crate::artifacts::certificates::{self, Checked};
use crate::learn::facts::AllFacts;
use crate::learn::preflight::{Finding, Outcome};

/// Returns one finding for each host in `facts`, or none if TLS is off. Reads only local files.
pub fn findings(inventory: &Inventory, facts: &AllFacts) -> Vec<Finding> {
    let Some(tls) = &inventory.tls else { return Vec::new() };
    let mut findings = Vec::new();
    for host in &inventory.hosts {
        let Some(found) = facts.get(&host.id) else { continue };
        let (result, message) = match certificates::check(tls, host, found.tls.as_ref()) {
            _ if needs_first_authority(inventory, facts) => {
                (Outcome::Pass, "`paxosctl up` creates the CA and the certificate".to_owned())
            }
            Ok(Checked { description, warning: None }) => (Outcome::Pass, description),
            Ok(Checked { description, warning: Some(remedy) }) => {
                (Outcome::Warn, format!("{description}: {remedy}"))
            }
            Err(error) => {
                let parts = [vec![error.doing.into()], error.causes, error.hints];
                (Outcome::Fail, Message::join(&parts.concat(), ": ").to_string())
            }
        };
        findings.push(Finding::new(&host.name, "certificate", result, message));
    }
    findings
}

/// Returns a note for the plan about each host whose certificate has a warning or a failure.
pub(crate) fn notes(inventory: &Inventory, facts: &AllFacts) -> Vec<Message> {
    let mut notes = Vec::new();
    for Finding { node, result, message, .. } in findings(inventory, facts) {
        if result != Outcome::Pass {
            notes.push(message!("the certificate of {node}: ", message).about(&node));
        }
    }
    notes
}

/// Whether `up` should create the CA of the inventory. It must not if a host has a certificate: the CA
/// is then on the machine of another operator, and clients would refuse the certificates of a second CA.
pub fn needs_first_authority(inventory: &Inventory, facts: &AllFacts) -> bool {
    let files = inventory.tls.as_ref().and_then(|tls| tls.certificates.authority());
    files.is_some_and(|(ca, ca_key)| !ca.exists() && !ca_key.exists())
        && !facts.is_empty()
        && facts.values().all(|found| found.tls.is_none())
}
