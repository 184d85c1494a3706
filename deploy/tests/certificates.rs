//! Tests the plans that install and renew the TLS certificates of the client ports.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime};

use crate::risks::risks_of_up;
use crate::world::{UUID, World, assert_plan_rejected, configure, text};
use certificate::Chain;
use deploy::artifacts::backup_file::BackupFile;
use deploy::artifacts::certificates::{Authority, Pair, Trust, installed};
use deploy::artifacts::render;
use deploy::discovery::certificate_findings::{findings, needs_initial_ca};
use deploy::discovery::history::Author;
use deploy::discovery::preflight::Outcome;
use deploy::manage::bundle::Bundle;
use deploy::plan::RiskKind::{LessSecurity, Lockout};
use deploy::plan::{self, DesiredState, Plan, Step};
use deploy::protocol::Output;
use hosts::{Certificates, Tls};
use tempfile::TempDir;

/// A running cluster and the directory that holds the operator's files.
struct Site {
    world: World,
    directory: TempDir,
}

impl Site {
    /// Returns a cluster whose inventory names a CA, but whose nodes have no certificates yet.
    fn plain() -> Site {
        let mut site = Site { world: World::running(), directory: tempfile::tempdir().unwrap() };
        let (ca, ca_key) = (site.path("ca.pem"), site.path("ca.key"));
        Authority::create(&ca, &ca_key, days_ago(1_000)).unwrap();
        let certificates = Certificates::Issued { ca, ca_key };
        site.world.inventory.tls =
            Some(Tls { certificates, allow_plain: false, names: Vec::new() });
        site
    }

    fn encrypted() -> Site {
        let mut site = Site::plain();
        site.up("ann");
        site
    }

    /// Returns a cluster whose inventory names certificate files supplied by the operator. They are
    /// not installed on the nodes yet.
    fn with_supplied_certificates() -> Site {
        let mut site = Site::plain();
        for id in 1..=3 {
            site.write_files(id, &site.issue(id, 0));
        }
        site.world.inventory.tls.as_mut().unwrap().certificates = Certificates::Files {
            ca: Some(site.path("ca.pem")),
            certificate: site.path("{name}.pem"),
            key: site.path("{name}.key"),
        };
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn issue(&self, id: u32, age_days: u64) -> Pair {
        let authority = Authority::load(&self.path("ca.pem"), &self.path("ca.key")).unwrap();
        authority.issue(&[&format!("10.0.0.1{id}")], days_ago(age_days)).unwrap()
    }

    fn write_files(&self, id: u32, pair: &Pair) {
        fs::write(self.path(&format!("n{id}.pem")), pair.chain.to_pem()).unwrap();
        fs::write(self.path(&format!("n{id}.key")), pair.key.to_pem()).unwrap();
    }

    fn install(&mut self, id: u32, pair: Option<Pair>) {
        let inventory = &self.world.inventory;
        let plain = render::node_toml(inventory, inventory.host_by_id(id).unwrap(), UUID).unwrap();
        let table = pair.map(|pair| pair.settings(false).to_toml()).unwrap_or_default();
        configure(self.world.of(id), &(plain + &table));
    }

    /// Simulates `up`, and checks that a second run has nothing to do.
    fn up(&mut self, who: &str) -> Plan {
        let plan = self.world.plan().unwrap();
        assert_eq!(plan.restarts(), 0);
        for host in &plan.hosts {
            let mut history = host.history.clone();
            let author = Author { who: who.into(), when: "2026-01-02T03:04:05Z".into() };
            history.record(author, &host.transition.differences(), host.is_rollback());
            self.world.of(host.id).installed.history = history;
            configure(self.world.of(host.id), &host.node_toml);
        }
        assert!(self.world.plan().unwrap().is_empty());
        plan
    }

    fn finding_of_n1(&self) -> (Outcome, String) {
        let finding = findings(&self.world.inventory, &self.world.facts).remove(0);
        (finding.result, finding.message.to_string())
    }
}

fn days_ago(days: u64) -> SystemTime {
    SystemTime::now() - Duration::from_secs(days * 24 * 60 * 60)
}

fn reloaded(plan: &Plan) -> Vec<u32> {
    let hosts =
        plan.hosts.iter().filter(|host| host.steps.contains(&Step::WriteAccess { reloads: true }));
    hosts.map(|host| host.id).collect()
}

#[test]
fn each_host_gets_a_certificate_for_its_own_address_but_never_the_ca_key() {
    let mut site = Site::plain();
    let plan = site.up("ann");
    assert_eq!(reloaded(&plan), [1, 2, 3]);

    let trust = Trust::of(Some(&site.path("ca.pem"))).unwrap();
    let ca_key = fs::read_to_string(site.path("ca.key")).unwrap();
    for host in &plan.hosts {
        let tls = config::NodeConfig::parse(&host.node_toml, "node.toml").unwrap().tls.unwrap();
        let chain = Chain::parse(&tls.certificate).unwrap();
        for id in 1..=3 {
            let verified = trust.verify(&chain, &[&format!("10.0.0.1{id}")], SystemTime::now());
            assert_eq!(verified.is_ok(), id == host.id);
        }
        assert!(!host.node_toml.contains(ca_key.lines().nth(2).unwrap()));
    }
}

#[test]
fn new_keys_change_neither_the_plan_nor_its_pins() {
    let site = Site::plain();
    let (shown, again) = (site.world.plan().unwrap(), site.world.plan().unwrap());
    assert_ne!(shown.hosts[0].node_toml, again.hosts[0].node_toml);
    assert!(!again.exceeds(&shown));
    assert_eq!((text(&again), &again.input_digests), (text(&shown), &shown.input_digests));
}

#[test]
fn private_key_is_in_no_plan_history_or_bundle() {
    let mut site = Site::plain();
    let plan = site.up("ann");
    let (node_toml, found) = (&plan.hosts[0].node_toml, &site.world.facts[&1]);
    let json = serde_json::to_string(&(&plan, plan.named_changes(), found)).unwrap();
    let mut bundle = Bundle::new(&site.world.inventory);
    let item = Output { stdout: node_toml.clone(), ..Output::default() };
    bundle.add(&site.world.inventory.hosts[0], "node.toml", Ok(item));
    let bundle = String::from_iter(bundle.into_files().into_iter().map(|(_, text)| text));
    assert!(bundle.contains("BEGIN CERTIFICATE"), "{bundle}");
    let shown =
        [text(&plan), json, found.installed.history.to_json(), format!("{found:?}"), bundle]
            .concat();
    assert!(shown.contains("~ certificate: not set -> expires 2"), "{shown}");
    for line in installed(node_toml).unwrap().key.lines().filter(|line| !line.starts_with('-')) {
        assert!(!shown.contains(&line[..20]), "{shown}");
    }
}

#[test]
fn certificate_is_renewed_90_days_before_it_expires() {
    let mut site = Site::encrypted();
    for (id, age_days) in [(1, 274), (2, 276), (3, 400)] {
        site.install(id, Some(site.issue(id, age_days)));
    }
    assert_eq!(reloaded(&site.up("ann")), [2, 3]);
}

#[test]
fn certificate_of_a_host_is_kept_only_if_its_name_ca_and_key_are_right() {
    let mut site = Site::encrypted();
    site.install(1, Some(site.issue(2, 0)));
    site.install(2, Some(Site::plain().issue(2, 0)));
    site.install(3, Some(Pair { key: site.issue(3, 0).key, ..site.issue(3, 0) }));
    assert_eq!(reloaded(&site.up("ann")), [1, 2, 3]);
}

#[test]
fn operator_without_the_ca_key_can_do_everything_except_issue_certificates() {
    let mut site = Site::encrypted();
    site.install(1, Some(site.issue(1, 300)));
    fs::remove_file(site.path("ca.key")).unwrap();
    let plan = site.world.plan().unwrap();
    assert!(plan.is_empty() && text(&plan).contains("ask an operator who has the key"));
    assert_eq!(site.finding_of_n1().0, Outcome::Warn);
    site.world.inventory.security.scrape_from = vec!["10.0.9.0/24".to_owned()];
    assert_eq!(reloaded(&site.up("bob")), [1, 2, 3]);
    site.install(2, None);
    assert_plan_rejected(
        &site.world,
        &["n2", "ca.key does not exist"],
        "get the key from the operator",
    );
}

#[test]
fn no_second_ca_is_created_while_a_host_has_a_certificate() {
    let mut site = Site::encrypted();
    fs::remove_file(site.path("ca.key")).unwrap();
    fs::remove_file(site.path("ca.pem")).unwrap();
    site.install(1, None);
    site.install(2, None);
    assert!(!needs_initial_ca(&site.world.inventory, &site.world.facts));
    assert_plan_rejected(&site.world, &["ca.pem does not exist"], "git pull");
    site.install(3, None);
    assert!(needs_initial_ca(&site.world.inventory, &site.world.facts));
}

#[test]
fn each_tls_change_that_can_affect_clients_is_a_risk() {
    let mut site = Site::plain();
    assert_eq!(risks_of_up(&site.world), [Lockout]);
    for (allow_plain, expected) in
        [(true, None), (false, Some(Lockout)), (true, Some(LessSecurity))]
    {
        site.world.inventory.tls.as_mut().unwrap().allow_plain = allow_plain;
        assert_eq!(risks_of_up(&site.world), expected.as_slice());
        site.up("ann");
    }
    site.world.inventory.tls = None;
    assert_eq!(risks_of_up(&site.world), [Lockout, LessSecurity]);
}

#[test]
fn different_ca_is_a_risk_but_a_renewal_is_not() {
    for age_days in [300, 400] {
        let (mut site, other) = (Site::encrypted(), Site::plain());
        for id in 1..=3 {
            site.install(id, Some(site.issue(id, age_days)));
        }
        assert_eq!(risks_of_up(&site.world), []);
        site.world.inventory.tls.clone_from(&other.world.inventory.tls);
        assert_eq!(risks_of_up(&site.world), [Lockout]);
    }
}

#[test]
fn renewal_does_not_hide_that_an_inventory_is_outdated() {
    let mut site = Site::encrypted();
    let older = site.world.inventory.clone();
    for id in 1..=3 {
        site.install(id, Some(site.issue(id, 300)));
    }
    site.world.inventory.tls.as_mut().unwrap().allow_plain = true;
    site.up("ann");
    site.world.inventory = older;
    let mut plan = site.world.plan().unwrap();
    plan.find_undone("bob", &site.world.facts);
    assert_eq!(plan.undone.len(), 1, "{}", text(&plan));
}

#[test]
fn restore_gives_certificates_to_new_hosts() {
    let mut site = Site::plain();
    site.world.facts = World::new().facts;
    let World { inventory, releases, facts } = &site.world;
    let file = BackupFile { digest: "b".repeat(64), ..BackupFile::default() };
    let desired = DesiredState { inventory, releases, fresh_uuid: UUID };
    let plan = plan::restore(&desired, facts, &file, false).unwrap();
    assert!(plan.hosts.iter().all(|host| installed(&host.node_toml).is_some()));
}

#[test]
fn supplied_certificates_need_their_keys_only_for_installation() {
    let mut site = Site::with_supplied_certificates();
    let saved = site.world.plan().unwrap();
    site.write_files(2, &site.issue(2, 340));
    assert_eq!(site.up("ann").changes_since(&saved.input_digests), ["node.toml of n2"]);
    assert!(text(&site.world.plan().unwrap()).contains("n2.pem, then run `paxosctl up`"));
    fs::remove_file(site.path("n1.key")).unwrap();
    site.write_files(2, &site.issue(2, 0));
    assert_eq!(reloaded(&site.up("bob")), [2]);
    assert_eq!(site.finding_of_n1().0, Outcome::Pass);
}

#[test]
fn check_and_up_find_a_wrong_name_key_ca_or_date() {
    let site = Site::with_supplied_certificates();
    for (pair, words) in [
        (site.issue(2, 0), "not valid for 10.0.0.11"),
        (Pair { key: site.issue(1, 0).key, ..site.issue(1, 0) }, "does not match the certificate"),
        (Site::plain().issue(1, 0), "not signed by a trusted CA"),
        (site.issue(1, 400), "expired"),
    ] {
        site.write_files(1, &pair);
        let (outcome, message) = site.finding_of_n1();
        assert!(outcome == Outcome::Fail && message.contains(words), "{message}");
        assert_plan_rejected(&site.world, &["n1", words], "");
    }
    let site = Site::encrypted();
    fs::copy(Site::plain().path("ca.key"), site.path("ca.key")).unwrap();
    assert_eq!(site.finding_of_n1().0, Outcome::Fail);
}

#[test]
fn certificate_has_both_addresses_and_exactly_the_names_of_the_inventory() {
    let mut site = Site::encrypted();
    let trust = Trust::of(Some(&site.path("ca.pem"))).unwrap();
    let has = |plan: &Plan, index: usize, names: &[&str]| {
        let chain = Chain::parse(&installed(&plan.hosts[index].node_toml).unwrap().certificate);
        trust.verify(&chain.unwrap(), names, SystemTime::now()).is_ok()
    };
    site.world.inventory.hosts[0].address = "192.0.2.1".to_owned();
    // The address `web.2` is an ssh alias, which is not a valid name in a certificate.
    site.world.inventory.hosts[1].address = "web.2".to_owned();
    assert_eq!(reloaded(&site.up("ann")), [1]);
    site.world.inventory.tls.as_mut().unwrap().names.push("db.example.com".to_owned());
    let plan = site.up("ann");
    assert!(has(&plan, 0, &["10.0.0.11", "192.0.2.1", "db.example.com"]));
    assert!(has(&plan, 1, &["db.example.com"]) && !has(&plan, 1, &["192.0.2.1"]));
    site.world.inventory.tls.as_mut().unwrap().names.clear();
    assert_eq!(risks_of_up(&site.world), [Lockout]);
    assert!(!has(&site.up("ann"), 0, &["db.example.com"]));

    let mut site = Site::with_supplied_certificates();
    site.world.inventory.tls.as_mut().unwrap().names.push("db.example.com".to_owned());
    assert_plan_rejected(
        &site.world,
        &["not valid for db.example.com"],
        "IP:10.0.0.11,DNS:db.example.com",
    );
}

#[test]
fn default_openssl_certificate_is_diagnosed_and_the_suggested_fix_works() {
    let site = Site::with_supplied_certificates();
    let make = |options: &str| {
        let line = format!(
            "openssl req -x509 -newkey ed25519 -days 99 -nodes -subj /CN=n1 -keyout n1.key \
             -out n1.pem {options} && cp n1.pem ca.pem"
        );
        let made =
            Command::new("sh").args(["-c", &line]).current_dir(&site.directory).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        site.finding_of_n1()
    };
    let (outcome, message) = make("");
    assert!(outcome == Outcome::Fail && message.contains("is marked as a CA"), "{message}");
    let options = Vec::from_iter(message.split('`').filter(|part| part.starts_with("-addext")));
    assert_eq!(make(&options.join(" ")).0, Outcome::Pass);
}
