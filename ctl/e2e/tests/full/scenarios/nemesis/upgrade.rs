//! Upgrades a cluster from an older release while running the clients and checks of the nemesis
//! test (`cargo xtask upgrade`).
//!
//! `UPGRADE_FROM` is the directory of the older binaries. If it is not set, this release plays the
//! older one, and a copy marked with the next store version plays the newer one.
//!
//! The clients connect through two gateways, one of each release, and must get no errors. Only some
//! waiters and subscribers connect directly to the nodes, and so notice restarts. Pipelines and the
//! other waiters and subscribers use only one of the gateways, so the upgrade runs once for each
//! gateway.
//!
//! The inventory has no `tls` key. These gateways and clients use plaintext, and the upgrade must
//! not lock them out.

mod services;
mod stopped;

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::status::NodeStatus;
use bytes::Bytes;
use ctl::local;
use ctl::verification::agreement::compare_states;
use deploy::artifacts::certificates::Trust;
use redis_client::Target;
use test_support::wait::blocking::{eventually, until};
use tokio::runtime::Runtime;
use workload::check::{Verdict, linearizable};
use workload::delivery::Actors;
use workload::history::{History, Outcome};
use workload::mixed_load::{Clients, Shared};
use workload::routes::{Route, Routes};
use workload::stats::Stats;
use workload::verify;

use super::fleet::SOON;
use super::guardian::Guardian;
use super::{DELIVERY_TIMEOUT, LIMITS, actors_had_an_effect, clients_had_an_effect, read_back};
use crate::gateway::process::Gateway;
use crate::lab_harness::{ALLOW_PLAIN, CommandOutput, Releases, Site};
use crate::scenarios::backup::SNAPSHOT;
use crate::show;
use e2e::binaries::{binary_dir, paxosctl_binary, store_versions_of, write_later_release};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// After each step, the clients must complete this many writes.
const WRITES_MIN: u64 = 500;
/// After each step, each gateway must send this many replies.
const REPLIES_MIN: usize = 100;

#[derive(Clone, Copy, Debug)]
enum Release {
    Older,
    Newer,
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn upgrade_under_load_loses_nothing_and_no_client_gets_an_error() {
        upgrade_under_load("upgrade", [Release::Newer, Release::Older]);
    }

    #[test]
    #[ignore = "long run"]
    fn pipelines_and_waiters_at_the_newer_gateway_do_not_notice_an_upgrade() {
        upgrade_under_load("upnewer", [Release::Older, Release::Newer]);
    }

    /// Runs the upgrade test. `releases` selects the gateway release for each route in
    /// [`Route::ALL`].
    fn upgrade_under_load(site_name: &str, releases: [Release; 2]) {
        let Some(site) = Site::new(site_name, NODES.len()) else { return };
        let cluster = Cluster::of_older_release(site);
        let _guardian = Guardian::of(&cluster.site);
        let gateways = releases.map(|it| cluster.gateway(it));
        let clock = Stats::new(0);
        // The clients that connect directly in the nemesis test use the first gateway here.
        let routes = Routes::new(target(&gateways[0]), target(&gateways[1]), Arc::clone(&clock));
        // These subscribers connect directly to the nodes, because the check requires `PUBLISH` to
        // count every direct subscriber, and a gateway does not guarantee that during a reroute.
        let actor_routes = Routes::new(cluster.target(), target(&gateways[1]), clock);
        let seed = std::process::id().into();
        let clients = Clients::start(cluster.runtime.handle(), &routes, seed)
            .with_disconnecting_clients(cluster.runtime.handle(), seed);
        let actors = Actors::start(cluster.runtime.handle(), &actor_routes, seed);

        let load = Arc::clone(&clients.shared);
        let mut upgrade =
            Upgrade { cluster: &cluster, routes: &routes, load, leader_changes_ns: Vec::new() };
        let backup_ns = upgrade.run();

        let missing = clients.shared.untested_commands();
        let (shared, mut history) = cluster.runtime.block_on(clients.stop());
        let (delivery, record) = cluster.runtime.block_on(actors.finish(DELIVERY_TIMEOUT));
        let waits_ns = history.operations.iter().map(|it| it.returned_ns - it.invoked_ns);
        show(&format!("longest request: {:.2?}", Duration::from_nanos(waits_ns.max().unwrap())));
        let backed_up = keys_unused_since(backup_ns, &history);
        cluster.runtime.block_on(read_back(&shared, &cluster.target(), &mut history));
        let verdict = linearizable(&history, LIMITS);
        let (count, varied) = (history.operations.len(), shared.generated());
        show(&format!("{count} operations: {verdict}; {varied} random commands of all types"));
        show(&format!("waiters and subscribers: {delivery}; {:?}", record.effects()));
        for (route, release) in Route::ALL.into_iter().zip(releases) {
            let tally = routes.tally(route);
            let (replies, errors) = (tally.reply_count, tally.incidents.len());
            show(&format!("{release:?} gateway: {replies} replies, {errors} errors"));
            assert_eq!(tally.incidents, []);
        }
        assert_eq!(actor_routes.tally(Route::Gateway).incidents, []);
        assert_eq!(shared.impossible_replies(), Vec::<String>::new(), "impossible replies");
        assert_eq!((verdict, delivery), (Verdict::Holds, Verdict::Holds));
        clients_had_an_effect(&shared, &history, &missing);
        actors_had_an_effect(&record, &upgrade.leader_changes_ns);
        cluster.restore(&backed_up);
    }
}

struct Upgrade<'a> {
    cluster: &'a Cluster,
    routes: &'a Routes,
    load: Arc<Shared>,
    leader_changes_ns: Vec<Range<u64>>,
}

impl Upgrade<'_> {
    /// Runs all steps of the upgrade. Returns the time at which the older release's backup started.
    fn run(&mut self) -> u64 {
        let cluster = self.cluster;
        self.check("the older release serves", &[]);
        cluster.start_nodes("up -n n1");
        self.lead("n1");
        self.check("a newer node leads two older ones", &["n1"]);
        self.lead("n2");
        cluster.send_snapshot_to("n1");
        self.check("an older node sent a snapshot to a newer one", &["n1"]);
        cluster.start_nodes("up -n n2");
        cluster.send_snapshot_to("n3");
        self.check("a newer node sent a snapshot to an older one", &["n1", "n2"]);
        // On average, only one or two blocked clients per route outlive a leader change. The test
        // needs at least one, so it transfers the leadership many times. The last leader is n3.
        for node in NODES.repeat(4) {
            self.lead(node);
        }
        self.check("an older node leads two newer ones", &["n1", "n2"]);
        cluster.start_nodes("up");
        self.check("upgraded", &NODES);
        cluster.start_nodes("rollback");
        self.check("rolled back", &[]);
        let backup_ns = self.load.now_ns();
        cluster.old_ctl("backup old.paxos").expect(0);
        cluster.start_nodes("up --allow undo-rollback");
        self.check("upgraded again", &NODES);
        cluster.finish();
        self.check("finished", &NODES);
        cluster.start_nodes("restart");
        self.check("restarted", &NODES);
        backup_ns
    }

    fn lead(&mut self, node: &str) {
        let leads = || {
            let status = self.cluster.status(node);
            status.leader == Some(status.id)
        };
        let mut from_ns = self.load.now_ns();
        if leads() {
            return;
        }
        // Record only the short interval in which the leader changed. On a busy machine the whole
        // command takes longer than any waiter blocks, so no waiter would span it.
        let change_ns = std::thread::scope(|scope| {
            scope.spawn(|| self.cluster.new_ctl(&format!("member lead {node}")).expect(0));
            until("the new leader", || {
                let (asked_ns, has_changed) = (self.load.now_ns(), leads());
                if !has_changed {
                    from_ns = asked_ns;
                }
                has_changed
            });
            from_ns..self.load.now_ns()
        });
        self.leader_changes_ns.push(change_ns);
    }

    /// Checks that only the nodes in `upgraded` run the newer release, and that all nodes have the
    /// same state after more requests through both gateways.
    fn check(&self, what: &str, upgraded: &[&str]) {
        let cluster = self.cluster;
        let enough = self.load.writes_ok() + WRITES_MIN;
        for route in Route::ALL {
            let replies = || self.routes.tally(route).reply_count;
            let before = replies();
            until("more replies from each gateway", || replies() >= before + REPLIES_MIN);
        }
        until("more writes", || self.load.writes_ok() >= enough);
        let slot = cluster.status("n1").chosen_slot;
        until("a new slot whose state hash all nodes publish", || {
            let mut statuses = NODES.map(|node| cluster.status(node));
            for status in &mut statuses {
                status.state_hashes.retain(|hash| hash.slot >= slot);
            }
            compare_states(&statuses.map(Some)).unwrap() > 0
        });
        for node in NODES {
            let status = cluster.status(node);
            assert_eq!(
                status.build != cluster.old_build,
                upgraded.contains(&node),
                "{what}: {node}"
            );
            assert!(status.restarts_ago_ms.is_empty(), "{what}: {node} crashed");
        }
        let (seconds, writes) = (self.load.now_ns() as f64 / 1e9, self.load.writes_ok());
        show(&format!("{seconds:6.1} s {what}: {writes} writes, equal states after slot {slot}"));
    }
}

struct Cluster {
    site: Site,
    runtime: Runtime,
    old_paxosctl: String,
    old_build: String,
    /// The inventory that selects the newer node binary.
    new_inventory: PathBuf,
    old_version: u32,
    new_version: u32,
}

impl Cluster {
    fn of_older_release(site: Site) -> Cluster {
        let inventory = site.open_inventory();
        let text = fs::read_to_string(&inventory).unwrap();
        fs::write(&inventory, text.replace(ALLOW_PLAIN, older_tls_line())).unwrap();
        let releases = Releases::of(site);
        fs::write(
            &releases.inventory,
            fs::read_to_string(&releases.inventory).unwrap().replace(NO_TLS, ""),
        )
        .unwrap();
        let older = older_binaries();
        build_newer(&releases);
        let old = store_versions_of(&older.join("paxos-node"));
        let new = store_versions_of(&releases.binary);
        show(&format!("the older release supports {old}, the newer one {new}"));
        let mut cluster = Cluster {
            site: releases.site,
            runtime: Runtime::new().unwrap(),
            old_paxosctl: older.join("paxosctl").display().to_string(),
            old_build: String::new(),
            new_inventory: releases.inventory,
            old_version: old.newest,
            new_version: new.newest,
        };
        cluster.old_ctl("up").expect(0);
        cluster.old_build = cluster.status("n1").build;
        cluster
    }

    fn old_ctl(&self, words: &str) -> CommandOutput {
        let inventory = self.site.open_inventory();
        let mut command = self.site.command_of(&self.old_paxosctl, &inventory, &["--yes"]);
        CommandOutput::of(command.args(words.split(' ')).output().unwrap())
    }

    fn new_ctl(&self, words: &str) -> CommandOutput {
        self.site.ctl(&self.new_inventory, &Vec::from_iter(words.split(' ').chain(["--yes"])))
    }

    /// Runs a command that starts nodes, with a long `--settle` timeout. On a busy machine, journal
    /// replay takes longer than the default timeout.
    #[track_caller]
    fn start_nodes(&self, words: &str) {
        self.new_ctl(&format!("{words} --settle 10m")).expect(0);
    }

    fn gateway(&self, release: Release) -> Gateway {
        let paxosctl = match release {
            Release::Older => self.old_paxosctl.as_str(),
            Release::Newer => paxosctl_binary(),
        };
        let (seed, hold) = (self.site.address("n1"), SOON.as_secs());
        Gateway::start_binary(paxosctl, &[], &format!("{seed} --listen 127.0.0.1:0 --hold {hold}s"))
    }

    fn target(&self) -> Target {
        Target::open(NODES.map(|node| format!("{}:6379", self.site.address(node))).into())
    }

    fn http(&self, node: &str) -> SocketAddr {
        (self.site.lab.address_of(node).unwrap(), 7381).into()
    }

    fn status(&self, node: &str) -> NodeStatus {
        let what = format!("the status of {node}");
        eventually(&what, || self.runtime.block_on(local::status(self.http(node))))
    }

    /// Stops a node until both others have trimmed log entries that it is missing, then starts it
    /// and waits until it has installed a snapshot.
    fn send_snapshot_to(&self, node: &str) {
        self.new_ctl(&format!("stop -n {node}")).expect(0);
        for other in NODES.into_iter().filter(|other| *other != node) {
            // Add a margin, because the stopped node may have accepted some slots that were not
            // chosen yet.
            let missing_slot = self.status(other).highest_known_slot + 100;
            until("a trimmed log", || {
                self.site.lab.output(other, SNAPSHOT).unwrap();
                self.status(other).first_kept_slot > missing_slot
            });
        }
        self.start_nodes(&format!("start -n {node}"));
        let installed = "paxos_snapshots_total{kind=\"install\",result=\"ok\"}";
        until("the node has installed a snapshot", || {
            self.runtime.block_on(local::metric(self.http(node), installed)) >= Some(1.0)
        });
    }

    fn finish(&self) {
        assert_eq!(self.status("n1").configuration.store_version, self.old_version);
        let output = self.new_ctl("up --finish").expect(0);
        assert_eq!(NODES.map(|it| self.status(it).store_version_on_disk), [self.new_version; 3]);
        if self.old_version == self.new_version {
            output.prints("No changes");
        } else {
            self.new_ctl("rollback").expect(7).prints("cannot be rolled back");
            self.old_ctl("up").expect(7);
        }
    }

    /// Destroys the cluster and restores the older release's backup, using the newer release.
    /// `keys` must keep their values.
    fn restore(&self, keys: &BTreeSet<Bytes>) {
        let read = || {
            let ca = Trust::of(Some(&self.new_inventory.with_extension("ca.pem"))).unwrap();
            let target = Target { tls: Some(ca.client_config()), ..self.target() };
            let mut history = History::default();
            let reads = verify::read_back(&mut history, keys.clone(), &target, SOON, || 0);
            let (values, unreadable) = self.runtime.block_on(reads);
            assert_eq!(unreadable, 0, "some keys cannot be read");
            values
        };
        let before = read();
        self.new_ctl(&format!("destroy --yes-destroy {}", self.site.lab.name())).expect(0);
        self.new_ctl("restore old.paxos --allow lockout").expect(0);
        assert_eq!(self.status("n1").store_version_on_disk, self.old_version);
        assert_eq!(read(), before);
        let count = before.values().flatten().count();
        assert!(count > 0, "unknown: no key of the backup was compared");
        show(&format!("restored the backup of the older release: {count} compared keys are equal"));
    }
}

fn older_binaries() -> PathBuf {
    std::env::var_os("UPGRADE_FROM").map_or_else(binary_dir, PathBuf::from)
}

const NO_TLS: &str = "tls = false\n";

/// Returns the inventory line with which the older release serves only plaintext.
fn older_tls_line() -> &'static str {
    if std::env::var_os("UPGRADE_FROM").is_some() { "" } else { NO_TLS }
}

fn build_newer(releases: &Releases) {
    if std::env::var_os("UPGRADE_FROM").is_some() {
        // Both revisions may build the same binary, but an upgrade needs two distinct releases.
        releases.build("newer");
    } else {
        write_later_release(&releases.binary, 1);
    }
}

fn target(gateway: &Gateway) -> Target {
    let open = Target::open(vec![gateway.address().to_string()]);
    Target { timeout: 2 * SOON, redirects: Some(Vec::new()), ..open }
}

/// Returns the keys whose last operation completed before `time_ns`.
fn keys_unused_since(time_ns: u64, history: &History) -> BTreeSet<Bytes> {
    let (mut early, mut late) = (BTreeSet::new(), BTreeSet::new());
    for operation in &history.operations {
        // A write without a reply may be executed at any later time.
        let has_ended = operation.returned_ns < time_ns && operation.outcome != Outcome::Unknown;
        let keys = if has_ended { &mut early } else { &mut late };
        keys.extend(operation.steps().into_iter().map(|(key, _)| key.clone()));
    }
    &early - &late
}
