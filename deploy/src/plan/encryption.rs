//! Plans the TLS settings of the nodes' client ports.
//!
//! With the automatic CA, a cluster that serves plaintext moves to TLS in three stages, so that no
//! client gets an error: the nodes accept both kinds of connection, the gateways switch, and last
//! the nodes reject plaintext ([`super::Operation::RequireTls`]). Only the last stage can lock a
//! client out.

use std::collections::BTreeMap;

use api::messages::{Command, Message, Verb, message};
use config::ClientTls;
use hosts::{Host, Inventory};

use super::addresses::{self, Addresses};
use super::{Goal, HostPlan, Plan, Risk, RiskKind, Step, newest_configuration};
use crate::artifacts::certificates::{self, AutomaticCa};
use crate::discovery::automatic_ca::{self, Found, InUse};
use crate::discovery::facts::{AllFacts, Facts};
use crate::error::{Error, Kind, Result};

/// The cluster-wide decisions from which each node's TLS settings follow.
pub(super) struct Encryption {
    /// `Absent` if the inventory does not use the automatic CA.
    ca: Found,
    /// True if the nodes keep serving plaintext although the inventory does not allow it.
    keeps_plaintext: bool,
    /// See [`addresses::known_addresses`].
    known_addresses: BTreeMap<u32, Addresses>,
}

impl Encryption {
    /// For a plan that changes only some nodes. It never creates the CA, because a gateway uses
    /// TLS for all nodes or for none.
    pub(super) fn for_some_nodes(inventory: &Inventory, facts: &AllFacts) -> Encryption {
        let known_addresses = addresses::known_addresses(newest_configuration(facts), facts);
        let Some(tls) = inventory.tls.as_ref().filter(|_| inventory.automatic_ca_file().is_some())
        else {
            return Encryption { ca: Found::Absent, keeps_plaintext: false, known_addresses };
        };
        // Follow the majority, so that one host cannot open the ports of a new node.
        let installed =
            Vec::from_iter(facts.values().filter_map(|host| host.settings.serves_plaintext));
        let serves_plaintext = 2 * installed.iter().filter(|it| **it).count() > installed.len();
        Encryption {
            ca: automatic_ca::find(inventory, facts),
            keeps_plaintext: serves_plaintext && !tls.allow_plain,
            known_addresses,
        }
    }

    /// For a plan that changes every node that could be read.
    pub(super) fn for_all_nodes(inventory: &Inventory, facts: &AllFacts) -> Result<Encryption> {
        let mut encryption = Encryption::for_some_nodes(inventory, facts);
        if encryption.ca == Found::Absent
            && inventory.automatic_ca_file().is_some()
            && automatic_ca::has_read_all(inventory, facts)
        {
            encryption.ca = Found::Agreed(AutomaticCa::generate()?);
        }
        Ok(encryption)
    }

    pub(super) fn without_plaintext(self) -> Encryption {
        Encryption { keeps_plaintext: false, ..self }
    }

    pub(super) fn ca(&self) -> Option<&AutomaticCa> {
        match &self.ca {
            Found::Agreed(ca) => Some(ca),
            Found::Absent | Found::Unknown => None,
        }
    }

    /// Returns whether only [`super::Operation::RequireTls`] is missing after this plan.
    pub(super) fn awaits_last_stage(&self) -> bool {
        self.keeps_plaintext && self.ca().is_some()
    }

    /// Returns the `[tls]` table that a node should have, or `None` if it serves only plaintext.
    pub(super) fn settings(
        &self,
        inventory: &Inventory,
        host: &Host,
        facts: &Facts,
    ) -> Result<Option<ClientTls>> {
        let Some(tls) = &inventory.tls else { return Ok(None) };
        certificates::ensure_valid_names(tls, host)?;
        let installed = facts.settings.tls.as_ref();
        if inventory.automatic_ca_file().is_none() {
            return Ok(Some(certificates::choose(tls, host, installed)?.settings(tls.allow_plain)));
        }
        match &self.ca {
            Found::Agreed(ca) => {
                let keeps_plaintext =
                    self.keeps_plaintext && facts.settings.serves_plaintext != Some(false);
                let known = self.known_addresses.get(&host.id);
                let is_moving = known.is_some_and(|it| it.is_elsewhere_than(host));
                let pair = ca.keep_or_issue(tls, host, installed, is_moving)?;
                Ok(Some(pair.settings(tls.allow_plain || keeps_plaintext)))
            }
            // Without a CA, nothing changes. A new node serves plaintext only if the others do.
            _ if facts.settings.serves_plaintext.is_some() => Ok(installed.cloned()),
            Found::Absent if self.keeps_plaintext || tls.allow_plain => Ok(None),
            Found::Absent | Found::Unknown => {
                Err(Error::new(Kind::Guard, "cannot issue a certificate for the client port")
                    .on(&*host.name)
                    .because("the hosts that could be read do not establish the cluster's CA")
                    .hint(no_ca_advice(inventory)))
            }
        }
    }

    /// Returns the step that gives a node's host the CA, or removes a CA that is no longer used.
    pub(super) fn step(&self, inventory: &Inventory, facts: &Facts) -> Option<Step> {
        if inventory.automatic_ca_file().is_none() {
            return facts.installed.ca.is_some().then_some(Step::RemoveCa);
        }
        self.ca().is_some_and(|ca| facts.installed.ca.as_ref() != Some(ca)).then_some(Step::WriteCa)
    }

    /// Says what is left to do after this plan, if anything.
    pub(super) fn note(&self, inventory: &Inventory) -> Option<Message> {
        inventory.automatic_ca_file()?;
        match self.ca {
            Found::Agreed(_) => self.keeps_plaintext.then(|| {
                message!(
                    "clients can still connect without TLS. As its last stage, ",
                    Verb::Up.with("--allow lockout"),
                    " locks them out, unless it runs with -n, -l, --plan or --no-restart"
                )
            }),
            Found::Absent => Some(message!(
                "the cluster has no CA yet, so the client ports stay as they are. ",
                Command::from(Verb::Up),
                " creates it when it reaches all nodes"
            )),
            Found::Unknown => Some(message!(
                "the certificates stay as they are, because the hosts that could be read do not \
                 establish the cluster's CA: ",
                no_ca_advice(inventory)
            )),
        }
    }
}

fn no_ca_advice(inventory: &Inventory) -> String {
    let file = inventory.automatic_ca_file().expect("only the automatic CA can be unknown");
    format!(
        "run `paxosctl up` when all hosts are reachable, or get the current {} from another \
         operator. As a last resort, `paxosctl up --new-ca` replaces the CA",
        file.display()
    )
}

/// Plans `up --new-ca` for the automatic CA: every host gets a new one. The certificates stay until
/// the next `up`, so that clients can be given the new CA first. Until then, the plan keeps that CA,
/// because clients may have it already.
pub(super) fn replace_ca(inventory: &Inventory, facts: &AllFacts) -> Result<Plan> {
    let unfinished = unfinished_replacement(inventory, facts);
    let ca = match (&unfinished, automatic_ca::in_use(inventory, facts)) {
        (Some(ca), _) => ca.clone(),
        (None, InUse::Ca(certificates)) => AutomaticCa::replacing(&certificates)?,
        (None, _) => AutomaticCa::replacing(&automatic_ca::saved(inventory))?,
    };
    let ca = Some(ca);
    let mut plan = Plan::new(inventory, facts, Goal::Reloaded);
    for host in &inventory.hosts {
        let Some(facts) = facts
            .get(&host.id)
            .filter(|it| it.installed.has_settings() || it.installed.ca.is_some())
        else {
            continue;
        };
        let steps = Vec::from_iter((facts.installed.ca != ca).then_some(Step::WriteCa));
        plan.hosts.push(HostPlan { steps, ca: ca.clone(), ..HostPlan::untouched(host, facts) });
    }
    if plan.hosts.is_empty() {
        return Err(Error::usage("there is no CA to replace")
            .because("no host has a node")
            .hint("`paxosctl up` creates the cluster and its CA"));
    }
    plan.notes.extend(unfinished.map(|_| {
        message!(
            "the hosts have a new CA already, which this command keeps. Once all clients trust it, ",
            Verb::Up.with("--allow lockout"),
            " finishes the replacement"
        )
    }));
    Ok(plan)
}

/// Returns the cluster's CA if some nodes still have a certificate from the one that it replaces.
fn unfinished_replacement(inventory: &Inventory, facts: &AllFacts) -> Option<AutomaticCa> {
    let Found::Agreed(ca) = automatic_ca::find(inventory, facts) else { return None };
    let previous = ca.previous_certificates().concat();
    let mut installed = facts.values().filter_map(|host| host.settings.tls.as_ref());
    installed.any(|it| certificates::is_issued_by(&previous, it)).then_some(ca)
}

/// Returns a risk if `plan` gives a restored cluster another CA than the one that its clients have.
pub(super) fn lost_ca_risk(inventory: &Inventory, plan: &Plan) -> Option<Risk> {
    let (ca, saved) = (plan.hosts.first()?.ca.as_ref()?, automatic_ca::saved(inventory));
    (!saved.is_empty() && !saved.contains(ca.certificate())).then(|| {
        RiskKind::Lockout.risk(
            "creates a new CA, and locks out direct clients and standalone gateways until they \
             have it",
            "the previous CA survives only on the previous hosts: to keep it, include one of them",
        )
    })
}

/// Returns the risks of applying the planned TLS settings to `host`, assuming that clients expect
/// the `reference` host's current TLS settings.
pub(super) fn risks(inventory: &Inventory, reference: &Facts, host: &HostPlan) -> Vec<Risk> {
    let mut risks = Vec::new();
    let (Some(wanted), Some(new)) = (&inventory.tls, certificates::installed(&host.node_toml))
    else {
        if reference.settings.tls.is_some() {
            let remedy = "to keep TLS, correct `tls` under [security] in the inventory";
            risks.push(RiskKind::Lockout.risk("locks out all clients that use TLS", remedy));
            risks.push(RiskKind::LessSecurity.risk("disables TLS for clients", remedy));
        }
        return risks;
    };
    match (reference.settings.serves_plaintext, new.allow_plain) {
        (Some(true), false) => risks.push(RiskKind::Lockout.risk(
            "locks out all clients without TLS",
            "first switch direct clients and standalone gateways to TLS, until the metric \
             paxos_client_plain_connections is 0. To keep plaintext, set `allow_plain = true` \
             under `tls`",
        )),
        (Some(false), true) => risks.push(RiskKind::LessSecurity.risk(
            "lets clients connect without TLS",
            "to require TLS as before, remove `allow_plain` from the inventory",
        )),
        _ => {}
    }
    let Some(old) =
        reference.settings.tls.as_ref().filter(|old| old.certificate != new.certificate)
    else {
        return risks;
    };
    let lost = inventory.host_by_id(host.id).map(|host| certificates::lost_names(host, old, &new));
    if let Some(names) = lost.filter(|names| !names.is_empty()) {
        risks.push(RiskKind::Lockout.risk(
            format!("locks out TLS clients that connect to {}", names.join(" or ")),
            "to keep a name in the certificates, list it in `tls.names` in the inventory",
        ));
    }
    let changes_ca = match &host.ca {
        Some(ca) => !ca.has_issued(old),
        None => certificates::is_from_other_ca(wanted, old),
    };
    if changes_ca {
        risks.push(RiskKind::Lockout.risk(
            "locks out all clients that trust only the current CA",
            "check `tls` under [security] in the inventory. If you are changing the CA, \
             distribute the new one to all clients first",
        ));
    }
    risks
}
