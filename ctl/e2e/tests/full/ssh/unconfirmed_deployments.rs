//! Tests restarts and upgrades of a simulated node through a real sshd.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use deploy::artifacts::render;
use deploy::discovery::facts::{self, AllFacts, Facts};
use deploy::execute::run::Run;
use deploy::plan::{self, HostPlan, Plan, Step};
use deploy::progress::Progress;
use deploy::protocol::{
    Deployment, PutTarget, Start, TakeLock, UnconfirmedDeployment, Undo, WriteSettings,
};
use deploy::remote::fleet::{Fleet, Member};
use deploy::{digest, layout};
use serde_json::json;

use e2e::binaries::host_binary;
use e2e::sshd::Sshd;

const HEALTHY: &str = r#"{"id":1,"leader":1,"can_accept":true}"#;

/// Two hosts. n1 runs the `new` deployment and previously ran the `old` one. n2 has no node.
struct Cluster {
    inventory: hosts::Inventory,
    fleet: Fleet,
    old: Deployment,
    new: Deployment,
    sshd: Sshd,
}

impl Cluster {
    async fn start() -> Option<Cluster> {
        let sshd = Sshd::start()?;
        sshd.create_node_dirs("n1");
        let (inventory, fleet) = sshd.hosts(&["n1", "n2"]).await;
        let (n1, path) = (&fleet.members[0], |name: &str| sshd.directory.path().join(name));
        n1.session.call("lock", TakeLock(Default::default())).await.unwrap();

        // `cc` must exist on this machine, because Cargo used it to link this test.
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/host/tests/host/node.c");
        let built = Command::new("cc").arg(source).arg("-o").arg(path("node")).status();
        assert!(built.unwrap().success());
        let release = digest::of_file(&path("node")).unwrap();
        n1.session
            .upload("copy", &path("node"), PutTarget::Release, &release, &|_, _| ())
            .await
            .unwrap();
        let setup = render::setup(&inventory, &n1.host);
        let binary = digest::of_file(&host_binary()).unwrap();
        let deploy = async |name: &str| {
            let text = format!("data_dir = {:?}\n[behaviour]\n# {name}\n", path("n1-data"));
            let settings = digest::name(&digest::of_bytes(text.as_bytes())).to_owned();
            n1.session.call("write", WriteSettings(text)).await.unwrap();
            let [release, agent] = [&release, &binary].map(|it| digest::name(it).to_owned());
            Deployment { release, settings, agent, setup: setup.name() }
        };
        let (old, new) = (deploy("old").await, deploy("new").await);

        // The `SetUp` request could modify a crontab on this machine, so install the agent by hand.
        fs::copy(host_binary(), path("n1/paxos-host")).unwrap();
        let installation = json!({ "setup": setup, "unit": "", "program": binary });
        let stored = path("n1").join(layout::agent(&new.agent));
        fs::create_dir_all(stored.parent().unwrap()).unwrap();
        fs::copy(host_binary(), stored).unwrap();
        let file = path("n1").join(layout::setup(&new.agent, &new.setup));
        fs::write(file, installation.to_string()).unwrap();
        let state = json!({ "current": new, "previous": old, "installation": installation });
        fs::write(path("n1/state.json"), state.to_string()).unwrap();
        fs::write(path("n1/access.toml"), "").unwrap();
        fs::write(path("n1/members.toml"), "id = 1\nid = 2\n").unwrap();
        let identity =
            json!({ "id": 1, "cluster_uuid": "c0", "incarnation": "1f", "public_key": "ab" });
        fs::write(path("n1-data").join(layout::IDENTITY), identity.to_string()).unwrap();
        sshd.create_node_dirs("n1");

        let cluster = Cluster { inventory, fleet, old, new, sshd };
        cluster.set_status(HEALTHY);
        let start =
            Start { restarts: false, keeps_clients: false, unconfirmed: None, confirm_seconds: 0 };
        cluster.n1().session.call("start", start).await.unwrap();
        Some(cluster)
    }

    fn n1(&self) -> &Member {
        &self.fleet.members[0]
    }

    fn set_status(&self, status: &str) {
        fs::write(self.sshd.directory.path().join("n1-data/status"), status).unwrap();
    }

    async fn facts(&self) -> Facts {
        Facts { status: None, ..facts::read(self.n1()).await.unwrap() }
    }

    fn rollback(&self, facts: &AllFacts) -> Plan {
        plan::roll_back(&self.inventory, &[&self.inventory.hosts[0]], facts).unwrap()
    }

    async fn execute(&self, plan: &Plan, healthy_within: Duration) -> deploy::Result<()> {
        let progress = Progress::new(|_| ());
        let mut run = Run::new(&self.inventory, plan, &self.fleet, &progress);
        run.health_timeout = healthy_within;
        run.execute().await
    }
}

/// Sends `SIGUSR2`, which makes the simulated node exit with a code that forbids a restart, so its
/// host agent exits too.
impl Drop for Cluster {
    fn drop(&mut self) {
        let starts = fs::read_to_string(self.sshd.directory.path().join("n1-data/starts"));
        if let Some(pid) = starts.unwrap_or_default().lines().last() {
            let _ = Command::new("kill").args(["-USR2", pid]).output();
        }
    }
}

/// n1 restarts with its previous settings as an unconfirmed deployment, and n2 goes down meanwhile.
/// Whether the deployment is confirmed must depend only on n1's health.
#[tokio::test]
async fn confirmation_depends_only_on_the_restarted_node() {
    let Some(cluster) = Cluster::start().await else { return };
    let n1 = cluster.facts().await;
    let plan = cluster.rollback(&BTreeMap::from([(1, n1.clone()), (2, n1)]));
    for (status, expected, kept) in [
        (r#"{"id":1,"can_accept":true}"#, "does not work with its new release", &cluster.new),
        (HEALTHY, "keeps the previous release", &cluster.old),
    ] {
        cluster.set_status(status);
        let seconds = if status == HEALTHY { 60 } else { 1 };
        let error = cluster.execute(&plan, Duration::from_secs(seconds)).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error:?}");
        let n1 = cluster.facts().await;
        assert_eq!((&n1.process.unwrap().deployment, n1.supervisor.unconfirmed), (kept, None));
    }
}

/// An interrupted `up` left n1 with an unconfirmed deployment, which the host rolls back on its own
/// just before the operator's rollback. n1 is then already running the right deployment, and must
/// not be rolled back any further.
#[tokio::test]
async fn rollback_just_after_an_automatic_rollback_undoes_no_second_change() {
    let Some(cluster) = Cluster::start().await else { return };
    let unconfirmed = UnconfirmedDeployment { deployment: cluster.old.clone(), is_rollback: false };
    let start = Start {
        restarts: true,
        keeps_clients: false,
        unconfirmed: Some(unconfirmed.clone()),
        confirm_seconds: 600,
    };
    cluster.n1().session.call("restart", start).await.unwrap();
    let plan = cluster.rollback(&BTreeMap::from([(1, cluster.facts().await)]));
    cluster.n1().session.call("undo", Undo(unconfirmed)).await.unwrap();
    cluster.execute(&plan, Duration::from_secs(60)).await.unwrap();
    assert_eq!(cluster.facts().await.installed.current.as_ref(), Some(&cluster.new));
}

/// Simulates a malicious leader, n1, that acknowledges every address change but never reports it in
/// its configuration.
#[tokio::test]
async fn hostile_responses_about_members_are_rejected() {
    let Some(cluster) = Cluster::start().await else { return };
    cluster.set_status(r#"{"id":1,"role":"leader"}"#);
    let mut plan = plan::start(&cluster.inventory, &[], &BTreeMap::new()).unwrap();
    // Treat each address as untrusted input that another host reported.
    for (address, expected) in
        [("--config=/x:1", "would be interpreted as an option"), ("a:1", "does not reflect it")]
    {
        let at = |address: &str| {
            let [peer, client, http] = [address; 3].map(str::to_owned);
            plan::addresses::Addresses { peer, client, http }
        };
        let step = Step::ChangeAddresses { from: at("b:1"), now: at(address), to: at("c:1") };
        plan.hosts = vec![HostPlan { id: 1, steps: vec![step], ..HostPlan::default() }];
        let change = cluster.execute(&plan, Duration::ZERO);
        let ended = tokio::time::timeout(Duration::from_secs(60), change).await;
        let error = ended.expect("the change never finished").unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
