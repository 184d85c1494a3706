//! Tests gateways and a monitor installed from the inventory. Prometheus and Alertmanager are real;
//! Grafana is a stub.

mod alerts;
mod changes;
mod custom_files;
mod endpoints;
pub(super) mod inbox;
mod long_runs;
mod shutdown;
pub(crate) mod system;
mod upgrades;

use std::fs;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use test_support::wait::blocking::{until, within};

use self::system::{AS_NOBODY, System};
use super::monitor::http_get;
use crate::lab_harness::{CommandOutput, Site, read_until};
use crate::skipped;

#[test]
#[ignore = "needs root"]
fn whole_system_runs_from_one_inventory_with_systemd() {
    let Some(site) = Site::with_systemd("whole", 5) else { return };
    whole_system_runs(&System::of(site));
}

/// Returns whether Alertmanager is installed. If not, reports the test as skipped.
pub(crate) fn has_alertmanager() -> bool {
    let is_installed = Command::new("prometheus-alertmanager").arg("--version").output().is_ok();
    if !is_installed {
        skipped("Alertmanager is not installed (Debian: prometheus-alertmanager)");
    }
    is_installed
}

/// Installs and exercises nodes, two gateways and a monitor. The gateway `near` shares its machine
/// with the node n1, and `far` has n4 to itself.
fn whole_system_runs(system: &System) {
    if !has_alertmanager() {
        return;
    }
    let site = system.site();
    let monitor = format!(
        "[monitoring]\nscrape_interval = '2s'\n[monitoring.host]\naddress = '{}'\n",
        site.address("n5")
    );
    let far = system.gateway("far", "n4") + "socket = true\n";
    let services = system.gateway("near", "n1") + &far + &monitor;
    system.write_inventory(&[1, 2, 3], &services);
    system
        .ctl("check -n monitor,far")
        .expect(0)
        .prints("grafana is not installed on the host")
        .prints("alerts are not sent anywhere");
    install_grafana(system, "n5");

    system.ctl("up --yes").expect(0);
    system
        .ctl("up --yes")
        .expect(0)
        .prints("No changes. ")
        .prints("No changes for near, far, monitor.");
    system.await_status(&["scrapes 5 of 5 targets", "runs prometheus, alertmanager, grafana"]);
    system.ctl("status -o wide").never_prints("is missing").never_prints("a different release");
    let grafana = system.open_tunnel("grafana");
    assert_eq!(http_get(&grafana.address, &grafana.path).0, 200);
    let health = http_get(&grafana.address, "/api/datasources/uid/paxos-prometheus/health");
    assert_eq!(health.0, 200, "{}", health.1);
    drop(grafana);
    system.sh("n5", &format!("rm {GRAFANA_PLUGIN}"));
    services_are_unprivileged(system);

    system.with_queue(["n1", "n4"], || {
        let release = system.releases.build("second");
        system.ctl("up --yes").expect(0).prints("without closing connections");
        assert_eq!(site.running_release("n5"), Some(release));
        system.write_inventory(&[1, 2, 3, 5], &services);
        system.ctl("member replace n3 n5 --yes").expect(0).prints("send the scrape targets");
    });
    system.await_status(&["scrapes 5 of 5 targets", "did not load its Prometheus plugin"]);
    system.ctl("status").never_prints("is missing");

    until("the draining process has exited", || site.running_release("n4").is_some());
    site.crash_node("n4");
    system.connect("n4");
    assert!(system.socket_responds("n4"));
    failures_reach_alertmanager(system);

    for host in site.lab.host_names() {
        site.lab.power_off(&host).unwrap();
    }
    for host in ["n4", "n5", "n1", "n2"] {
        site.lab.power_on(host).unwrap();
    }
    system.await_status(&["scrapes 5 of 5 targets"]);
    system.connect("n1");
    system.connect("n4");
    assert!(system.socket_responds("n4"));

    system.ctl("stop --all --yes").expect(0);
    for (host, binary) in [("n1", "paxos-node"), ("n4", "paxos-node"), ("n5", "prometheus")] {
        assert!(site.lab.processes(host, binary).unwrap().is_empty(), "{binary} on {host}");
    }
}

/// The Grafana stub's data source fails while this file is missing. The Grafana 13.2.0 package
/// moves the plugin to this path.
const GRAFANA_PLUGIN: &str = "/var/lib/grafana/plugins-bundled/prometheus/plugin.json";

fn install_grafana(system: &System, host: &str) {
    let binary = system.site().disk(host).join("opt/grafana");
    fs::write(binary, include_str!("services/grafana")).unwrap();
    system.sh(
        host,
        "mount -t tmpfs -o mode=755 none /usr/local/bin && install /opt/grafana /usr/local/bin",
    );
    system.sh(host, &format!("install -D -m 644 /dev/null {GRAFANA_PLUGIN}"));
}

fn services_are_unprivileged(system: &System) {
    system
        .ctl("exec -n near,monitor --as-node -- id -un")
        .expect(0)
        .prints("paxos-gateway")
        .prints("paxos-monitor");
    system.ctl("exec -n near --as-node -- cat /var/lib/paxos/identity").expect(4).prints("denied");
    let files = format!("{0}/process-* {0}/trace", system.gateway_data_dir());
    let usable = format!("{AS_NOBODY} sh -c 'test -r $0 -o -w $0' $file");
    assert_eq!(
        system.sh("n4", &format!("for file in {files}; do ! {usable} || echo $file; done")),
        ""
    );
    for port in 7384..=7387 {
        assert!(TcpStream::connect((system.site().address("n5"), port)).is_err(), "{port} is open");
    }
}

fn failures_reach_alertmanager(system: &System) {
    system.site().lab.power_off("n4").unwrap();
    system.ctl("status").expect(0).prints("unreachable");
    // Power off the host instead of killing its node, because the agent would restart the node
    // before the alert fires.
    system.site().lab.power_off("n2").unwrap();
    let tunnel = system.open_tunnel("alertmanager");
    for (name, label, value) in
        [("PaxosGatewayDown", "gateway", "far"), ("PaxosNodeDown", "node", "n2")]
    {
        // These warnings fire after a minute.
        let fired = within(Duration::from_secs(300), || {
            let alerts: Vec<Value> =
                serde_json::from_str(&http_get(&tunnel.address, "/api/v2/alerts").1).unwrap();
            alerts
                .into_iter()
                .find(|it| it["labels"]["alertname"] == name && it["labels"][label] == value)
        });
        assert!(fired.is_some(), "{name} did not fire");
    }
}

fn restart_waits_for_the_lock(system: &System) {
    let site = system.site();
    let lock = site.hold_lock_in("n2", &format!("opt/paxos-{}-gateway", site.lab.name()));
    system.ctl("restart -n gw --yes --allow disconnect").expect(8);
    let words = ["restart", "-n", "gw", "--yes", "--lock-wait", "10m"];
    let mut waiting =
        site.command(&system.releases.inventory, &words).stderr(Stdio::piped()).spawn().unwrap();
    read_until(waiting.stderr.as_mut().unwrap(), "waiting for the operator lock");
    drop(lock);
    CommandOutput::of(waiting.wait_with_output().unwrap()).expect(0);
}
