//! Tests the plans for a cluster whose inventory has no `tls` key.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use certificate::Chain;
use deploy::artifacts::backup_file::BackupFile;
use deploy::artifacts::certificates::{AutomaticCa, Trust, installed};
use deploy::artifacts::render;
use deploy::discovery::automatic_ca::{self, Found, InUse};
use deploy::discovery::facts::Facts;
use deploy::plan::RiskKind::Lockout;
use deploy::plan::{self, DesiredState, Group, Operation, Plan, Request, Step};
use tempfile::TempDir;

use crate::risks::risks_of_up;
use crate::world::{UUID, World, assert_plan_rejected, configure, steps_of, text};

struct Site {
    world: World,
    directory: TempDir,
}

impl Site {
    /// Returns the hosts of `world`, with an inventory that has no `tls` key.
    fn of(mut world: World) -> Site {
        let directory = tempfile::tempdir().unwrap();
        let text = world.inventory.text.replace("tls = false", "");
        world.inventory.tls = hosts::parse(&text, "demo.toml", directory.path()).unwrap().tls;
        Site { world, directory }
    }

    /// Returns a running cluster that requires TLS.
    fn encrypted() -> Site {
        let mut site = Site::of(World::running());
        site.apply(&site.world.plan().unwrap());
        site.apply(&site.plan(Operation::RequireTls, 3));
        site
    }

    fn ca_file(&self) -> PathBuf {
        self.directory.path().join("demo.ca.pem")
    }

    fn ca(&self) -> AutomaticCa {
        match automatic_ca::find(&self.world.inventory, &self.world.facts) {
            Found::Agreed(ca) => ca,
            other => panic!("{other:?}"),
        }
    }

    fn desired(&self) -> DesiredState<'_> {
        let World { inventory, releases, .. } = &self.world;
        DesiredState { inventory, releases, fresh_uuid: UUID }
    }

    /// Plans `operation` for the first `count` nodes.
    fn plan(&self, operation: Operation<'_>, count: usize) -> Plan {
        let request = Request {
            operation,
            desired: self.desired(),
            selected: self.world.inventory.hosts.iter().take(count).collect(),
            has_selection: count < 3,
            named_hosts: &[],
            operator: "ann".to_owned(),
            is_recorded: false,
            is_dry_run: false,
            nodes_release: None,
            member_addresses: Vec::new(),
            patch: None,
        };
        let draft = request.draft(Group::Nodes, &self.world.facts).unwrap();
        request.review(Group::Nodes, draft, &self.world.facts).unwrap()
    }

    fn apply(&mut self, plan: &Plan) {
        for host in &plan.hosts {
            if host.steps.iter().any(|step| matches!(step, Step::WriteCa | Step::RemoveCa)) {
                self.world.of(host.id).installed.ca.clone_from(&host.ca);
            }
            if host.steps.iter().any(|step| matches!(step, Step::WriteAccess { .. })) {
                configure(self.world.of(host.id), &host.node_toml);
            }
        }
    }

    /// Gives a host its own CA and a certificate from it, as an attacker on that host could.
    fn forge(&mut self, id: u32) -> AutomaticCa {
        let (ca, inventory) = (AutomaticCa::generate().unwrap(), &self.world.inventory);
        let host = inventory.host_by_id(id).unwrap();
        let table = ca.issue(&[&host.address]).unwrap().settings(true).to_toml();
        let node_toml = render::node_toml(inventory, host, UUID).unwrap() + &table;
        configure(self.world.of(id), &node_toml);
        self.world.of(id).installed.ca = Some(ca.clone());
        ca
    }

    fn lose(&mut self, id: u32) {
        *self.world.of(id) = Facts { arch: "x86_64".to_owned(), ..Facts::default() };
    }

    fn restore(&mut self) -> Plan {
        for facts in self.world.facts.values_mut() {
            facts.process = None;
        }
        let file = BackupFile { digest: "0".repeat(64), ..BackupFile::default() };
        plan::restore(&self.desired(), &self.world.facts, &file, true).unwrap()
    }
}

/// Returns whether each planned node accepts plaintext. Panics unless all have a certificate.
fn allow_plain(plan: &Plan) -> Vec<bool> {
    plan.hosts.iter().map(|host| installed(&host.node_toml).unwrap().allow_plain).collect()
}

#[test]
fn new_cluster_requires_tls_with_certificates_that_never_need_renewal() {
    let site = Site::of(World::new());
    let plan = site.world.plan().unwrap();
    assert_eq!(allow_plain(&plan), [false; 3]);
    assert_eq!(risks_of_up(&site.world), []);
    let ca = plan.hosts[0].ca.as_ref().unwrap();
    let year = Duration::from_secs(365 * 24 * 60 * 60);
    for host in &plan.hosts {
        let steps = steps_of(&plan, host.id);
        let position = |wanted| steps.iter().position(|step| *step == wanted).unwrap();
        assert!(position(Step::WriteCa) < position(Step::WriteAccess { reloads: false }));
        let chain = Chain::parse(&installed(&host.node_toml).unwrap().certificate).unwrap();
        for time in [SystemTime::now() - 20 * year, SystemTime::now() + 200 * year] {
            let address = format!("10.0.0.1{}", host.id);
            Trust::of_pem(ca.certificate()).verify(&chain, &[&address], time).unwrap();
        }
    }
    let key = ca.to_secret_pem().lines().rev().nth(2).unwrap().to_owned();
    let shown = format!("{} {} {plan:?}", text(&plan), serde_json::to_string(&plan).unwrap());
    assert!(!shown.contains(&key));

    let again = site.world.plan().unwrap();
    assert!(!again.exceeds(&plan) && again.changes_since(&plan.input_digests).is_empty());
}

#[test]
fn plaintext_cluster_locks_nobody_out_before_the_last_stage() {
    let mut site = Site::of(World::running());
    let in_use = |site: &Site| automatic_ca::in_use(&site.world.inventory, &site.world.facts);
    assert!(site.plan(Operation::Up { saved_pins: None }, 1).is_empty());
    assert_eq!(in_use(&site), InUse::Plaintext);

    let plan = site.plan(Operation::Up { saved_pins: None }, 3);
    assert_eq!(allow_plain(&plan), [true; 3]);
    assert!(plan.risks.is_empty() && plan.restarts() == 0 && plan.keeps_plaintext);
    site.apply(&plan);
    assert_eq!(in_use(&site), InUse::Ca(site.ca().certificate().to_owned()));
    let plan = site.world.plan().unwrap();
    assert!(plan.is_empty() && plan.differs());

    let plan = site.plan(Operation::RequireTls, 3);
    assert_eq!(allow_plain(&plan), [false; 3]);
    assert_eq!(Vec::from_iter(plan.risks.iter().map(|risk| risk.kind)), [Lockout]);
    site.apply(&plan);
    assert!(!site.world.plan().unwrap().differs());
}

#[test]
fn one_host_can_neither_replace_the_ca_nor_bring_back_plaintext() {
    let mut site = Site::encrypted();
    let ca = site.ca();
    site.forge(1);
    let plan = site.world.plan().unwrap();
    assert!(plan.hosts.iter().all(|host| host.ca.as_ref() == Some(&ca)));
    assert!(plan.hosts[0].steps.contains(&Step::WriteCa));
    assert_eq!(allow_plain(&plan), [false; 3]);

    // With one host unreachable, only the saved certificate can decide.
    site.world.facts.remove(&3);
    assert_eq!(automatic_ca::in_use(&site.world.inventory, &site.world.facts), InUse::Unknown);
    assert!(site.world.plan().unwrap().is_empty());
    fs::write(site.ca_file(), ca.certificate().replace('\n', "\r\n")).unwrap();
    assert_eq!(site.ca(), ca);
    site.world.facts.remove(&2);
    assert_eq!(automatic_ca::find(&site.world.inventory, &site.world.facts), Found::Unknown);

    let mut site = Site::of(World::running());
    let planted = site.forge(1);
    assert_ne!(site.world.plan().unwrap().hosts[0].ca, Some(planted));
}

#[test]
fn node_with_lost_or_corrupt_settings_does_not_come_back_with_plaintext() {
    let mut site = Site::encrypted();
    let settings = site.world.of(1).settings.text.clone();
    configure(site.world.of(1), &format!("{settings}not TOML"));
    assert_eq!(allow_plain(&site.world.plan().unwrap()), [false; 3]);
    assert_eq!(risks_of_up(&site.world), []);

    site.world.of(1).installed.ca = None;
    site.forge(2);
    assert_plan_rejected(&site.world, &["cannot issue a certificate"], "demo.ca.pem");
}

#[test]
fn restore_keeps_the_ca_of_the_last_host_and_the_plaintext_clients() {
    let mut site = Site::encrypted();
    let ca = Some(site.ca());
    site.lose(1);
    site.lose(2);
    let plan = site.restore();
    assert!(plan.hosts.iter().all(|host| host.ca == ca));
    assert_eq!(allow_plain(&plan), [false; 3]);
    site.lose(3);
    assert_ne!(site.restore().hosts[0].ca, ca);

    assert_eq!(allow_plain(&Site::of(World::running()).restore()), [true; 3]);
}

#[test]
fn certificate_for_a_new_address_still_covers_the_old_one() {
    let mut site = Site::encrypted();
    let host = &mut site.world.inventory.hosts[0];
    (host.address, host.advertise) = ("10.0.1.11".to_owned(), "10.0.1.11".to_owned());
    let tls = installed(&site.world.plan().unwrap().hosts[0].node_toml).unwrap();
    let (chain, names) = (Chain::parse(&tls.certificate).unwrap(), ["10.0.0.11", "10.0.1.11"]);
    Trust::of_pem(site.ca().certificate()).verify(&chain, &names, SystemTime::now()).unwrap();
}

#[test]
fn replaced_ca_is_trusted_for_as_long_as_a_node_uses_it() {
    let mut site = Site::encrypted();
    let old = site.ca();
    site.apply(&site.plan(Operation::ReplaceCa, 3));
    let new = site.ca();
    assert_ne!(new, old);
    assert_eq!(risks_of_up(&site.world), [Lockout]);

    // Clients trust both CAs until the last node has its new certificate.
    let in_use = |site: &Site| automatic_ca::in_use(&site.world.inventory, &site.world.facts);
    let both = format!("{}{}", new.certificate(), old.certificate());
    for count in 1..=3 {
        assert_eq!(in_use(&site), InUse::Ca(both.clone()), "before node {count}");
        site.apply(&site.plan(Operation::Up { saved_pins: None }, count));
    }
    assert_eq!(in_use(&site), InUse::Ca(new.certificate().to_owned()));

    // An unreachable host may still have the old certificate, unless it is known that none has.
    site.world.facts.remove(&3);
    for saved in [both, new.certificate().to_owned()] {
        fs::write(site.ca_file(), &saved).unwrap();
        assert_eq!(in_use(&site), InUse::Ca(saved));
    }
}

#[test]
fn hosts_lose_the_ca_key_when_the_inventory_stops_using_it() {
    let mut site = Site::encrypted();
    site.world.inventory.tls = None;
    site.apply(&site.world.plan().unwrap());
    assert!(site.world.facts.values().all(|host| host.installed.ca.is_none()));
}
