//! Checks each node's TLS certificate, and produces the findings that `check` and the `up` plan
//! report.

use api::messages::{Message, message};
use hosts::Inventory;

use crate::artifacts::certificates::{self, CheckedCertificate};
use crate::discovery::facts::AllFacts;
use crate::discovery::preflight::{Finding, Outcome};

/// Returns one certificate check result for each host in `facts`, or none if the inventory names
/// no certificate files. Reads only local files.
pub fn findings(inventory: &Inventory, facts: &AllFacts) -> Vec<Finding> {
    let Some(tls) = inventory.tls.as_ref().filter(|_| inventory.automatic_ca_file().is_none())
    else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for host in &inventory.hosts {
        let Some(host_facts) = facts.get(&host.id) else { continue };
        let (result, message) =
            match certificates::check(tls, host, host_facts.settings.tls.as_ref()) {
                _ if needs_initial_ca(inventory, facts) => (
                    Outcome::Pass,
                    "`paxosctl up` will create the CA and the certificate".to_owned(),
                ),
                Ok(CheckedCertificate { description, warning: None }) => {
                    (Outcome::Pass, description)
                }
                Ok(CheckedCertificate { description, warning: Some(remedy) }) => {
                    (Outcome::Warn, format!("{description}: {remedy}"))
                }
                Err(error) => {
                    let parts = [vec![error.headline.into()], error.causes, error.hints];
                    (Outcome::Fail, Message::join(&parts.concat(), ": ").to_string())
                }
            };
        findings.push(Finding::new(&host.name, "certificate", result, message));
    }
    findings
}

/// Returns a plan note for each host whose certificate check produced a warning or a failure.
pub(crate) fn notes(inventory: &Inventory, facts: &AllFacts) -> Vec<Message> {
    let mut notes = Vec::new();
    for Finding { node, result, message, .. } in findings(inventory, facts) {
        if result != Outcome::Pass {
            notes.push(message!("certificate of {node}: ", message).about(&node));
        }
    }
    notes
}

/// Returns whether `up` should create the CA named in the inventory. It must not if any host
/// already has a certificate, other than from the automatic CA: in that case another operator has
/// the CA, and clients would reject certificates from a second one.
pub fn needs_initial_ca(inventory: &Inventory, facts: &AllFacts) -> bool {
    let files = inventory.tls.as_ref().and_then(|tls| tls.certificates.authority());
    files.is_some_and(|(ca, ca_key)| !ca.exists() && !ca_key.exists())
        && !facts.is_empty()
        && facts.values().all(|host_facts| {
            host_facts.settings.tls.is_none() || host_facts.installed.ca.is_some()
        })
}
