//! Tests that each kind of outage that affects applications sends exactly one critical
//! notification. The tests print how long it takes to arrive with the default intervals.

use std::thread::sleep;
use std::time::{Duration, Instant};

use redis::Commands;
use test_support::wait::blocking::{until, within};

use super::{Inbox, MONITOR_DISK, System, fill_disk, mount_small_disk};
use crate::lab_harness::{SMALL_FILES, Site};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const GATEWAYS: [&str; 2] = ["n4", "n5"];
const MONITOR: &str = "n6";
const NODE_DISK: &str = "/var/lib/paxos";
const ALERT_TIMEOUT: Duration = Duration::from_secs(420);
/// How long each fault lasts. It is long enough that any warnings about the fault's symptoms would
/// also arrive.
const FAULT_DURATION: Duration = Duration::from_secs(170);
/// Longer than the inhibition after an outage plus one `group_interval`.
const SETTLE_TIME: Duration = Duration::from_secs(90);

struct MonitoredSystem {
    system: System,
    inbox: Inbox,
}

impl MonitoredSystem {
    /// `small_disks` lists hosts and the directories at which to mount a small disk.
    fn new(purpose: &str, small_disks: &[(&str, &str)]) -> Option<MonitoredSystem> {
        let site = super::super::has_alertmanager().then(|| Site::new(purpose, 6))??;
        site.open_inventory_with(&format!("{SMALL_FILES}store_bytes_max = 4194304\n"));
        let inbox = Inbox::on(&site, MONITOR);
        let system = System::of(site);
        for (host, path) in small_disks {
            mount_small_disk(&system, host, path);
        }
        let tables = format!(
            "{}{}{}data_dir = '{MONITOR_DISK}'\n[monitoring.alerts]\nwebhook = 'http://{web}/hook'\n\
             heartbeat = 'http://{web}/beat'\n",
            system.gateway("shop", GATEWAYS[0]),
            system.gateway("jobs", GATEWAYS[1]),
            system.monitor(MONITOR),
            web = inbox.web,
        );
        system.write_inventory(&[1, 2, 3], &tables);
        system.ctl("up --yes --allow=volatile-storage").expect(0);
        system.await_status(&["scrapes 5 of 5 targets"]);
        until("the heartbeat arrives", || !inbox.at("/beat").is_empty());
        Some(MonitoredSystem { system, inbox })
    }

    fn messages(&self) -> Vec<String> {
        self.inbox.notifications("/hook")
    }

    /// Waits for `count` messages, and then long enough for any that should not follow.
    fn settled_messages(&self, count: usize) -> Vec<String> {
        within(ALERT_TIMEOUT, || (self.messages().len() >= count).then_some(()));
        sleep(SETTLE_TIME);
        self.messages()
    }

    fn outage(&self, scenario: &str, alert: &str, cause: impl FnOnce(), repair: impl FnOnce()) {
        let before = self.messages().len();
        let await_message = |state: &str| {
            let wanted = format!("{state} critical {alert}");
            let came =
                within(ALERT_TIMEOUT, || self.messages()[before..].contains(&wanted).then_some(()));
            assert!(came.is_some(), "{scenario}: no message `{wanted}` in {:?}", self.messages());
        };
        let began = Instant::now();
        cause();
        await_message("firing");
        let took = began.elapsed();
        let code = self.system.ctl("status").code;
        crate::show(&format!("{scenario}: {alert} after {took:.0?}, status exits with {code}"));
        assert_ne!(code, 0, "{scenario}");
        sleep(FAULT_DURATION.saturating_sub(began.elapsed()));
        assert_eq!(self.messages()[before..], [format!("firing critical {alert}")], "{scenario}");
        repair();
        await_message("resolved");
        self.system.await_status(&["scrapes 5 of 5 targets"]);
    }

    /// Powers off the hosts and drops their packets. A powered-off lab host would otherwise still
    /// refuse connections, whereas a real machine is silent.
    fn switch_off(&self, hosts: &[&str]) {
        for host in hosts {
            self.system.site().partition(host);
            self.system.site().lab.power_off(host).unwrap();
        }
    }

    fn switch_on(&self, hosts: &[&str]) {
        for host in hosts {
            self.system.site().lab.power_on(host).unwrap();
            self.system.site().heal(host);
        }
    }

    fn outage_of_hosts(&self, scenario: &str, alert: &str, hosts: &[&str]) {
        self.outage(scenario, alert, || self.switch_off(hosts), || self.switch_on(hosts));
    }

    fn outage_of_port(&self, scenario: &str, alert: &str, hosts: &[&str], port: u16) {
        let block = || hosts.iter().for_each(|host| self.system.block(host, port));
        self.outage(scenario, alert, block, || {
            hosts.iter().for_each(|host| self.system.unblock(host))
        });
    }

    fn write_until_rejected(&self, bytes: usize, key_count: usize) {
        let mut client = self.system.connect(GATEWAYS[0]);
        let is_rejected = |number: usize| {
            let key = format!("k{bytes}-{}", number % key_count);
            client.set::<_, _, ()>(key, "v".repeat(bytes)).is_err()
        };
        assert!((0..1_000).any(is_rejected));
    }
}

#[test]
#[ignore = "long run"]
fn lost_nodes_send_one_critical_message() {
    let Some(lab) = MonitoredSystem::new("lostnodes", &[]) else { return };
    lab.outage_of_hosts("two nodes are off", "PaxosQuorumLost", &NODES[1..]);
    lab.outage_of_hosts("all nodes are off", "PaxosQuorumLost", &NODES);
}

#[test]
#[ignore = "long run"]
fn broken_networks_send_one_critical_message() {
    let Some(lab) = MonitoredSystem::new("networks", &[]) else { return };
    lab.outage_of_port("the nodes are partitioned from each other", "PaxosNoLeader", &NODES, 7380);
    lab.outage_of_port(
        "the gateways are partitioned from the nodes",
        "PaxosGatewayReachesNoNode",
        &GATEWAYS,
        6379,
    );
}

#[test]
#[ignore = "long run"]
fn lost_gateways_send_one_critical_message() {
    let Some(lab) = MonitoredSystem::new("lostgws", &[]) else { return };
    let signal =
        |name: &str| _ = lab.system.sh(GATEWAYS[0], &format!("kill -{name} $(pidof paxos-node)"));
    lab.outage("one gateway is frozen", "PaxosGatewayDead", || signal("STOP"), || signal("CONT"));
    lab.outage_of_hosts("all gateways are off", "PaxosAllGatewaysDown", &GATEWAYS);
}

#[test]
#[ignore = "long run"]
fn rejected_writes_send_one_critical_message() {
    let Some(lab) = MonitoredSystem::new("refused", &NODES.map(|host| (host, NODE_DISK))) else {
        return;
    };
    let fill_store =
        || [100_000, 10_000, 1_000].map(|bytes| lab.write_until_rejected(bytes, 1_000));
    let flush = || _ = lab.system.ctl("call FLUSHALL").expect(0);
    lab.outage("the store is full", "PaxosStoreFull", || _ = fill_store(), flush);
    let fill_disks = || {
        for host in NODES {
            fill_disk(&lab.system, host, NODE_DISK);
        }
        lab.write_until_rejected(100_000, 1);
    };
    let free = || _ = NODES.map(|host| lab.system.sh(host, &format!("rm {NODE_DISK}/filler")));
    lab.outage("the disks are full", "PaxosReadOnly", fill_disks, free);
}

#[test]
#[ignore = "long run"]
fn outage_during_a_monitor_reboot_sends_one_critical_message() {
    let Some(lab) = MonitoredSystem::new("monboot", &[]) else { return };
    let cause = || {
        lab.switch_off(&[MONITOR, "n2", "n3"]);
        lab.switch_on(&[MONITOR]);
    };
    let scenario = "two nodes fail while the monitor reboots";
    lab.outage(scenario, "PaxosQuorumLost", cause, || lab.switch_on(&NODES[1..]));
}

#[test]
#[ignore = "long run"]
fn monitor_with_a_full_disk_sends_one_critical_message_and_no_heartbeat() {
    let Some(lab) = MonitoredSystem::new("blind", &[(MONITOR, MONITOR_DISK)]) else { return };
    let cause = || {
        fill_disk(&lab.system, MONITOR, MONITOR_DISK);
        lab.system.await_degraded(&["is not sending heartbeats"]);
        lab.switch_off(&NODES);
    };
    let beats = || lab.inbox.at("/beat").len();
    let before = beats();
    let repair = || {
        assert!(beats() <= before + 1, "the heartbeat did not stop");
        lab.switch_on(&NODES);
        lab.system.sh(MONITOR, &format!("rm {MONITOR_DISK}/filler"));
    };
    lab.outage(
        "the monitor's disk is full, and all nodes are off",
        "PaxosMonitorBlind",
        cause,
        repair,
    );
    until("the heartbeat resumes", || beats() > before + 1);
}

#[test]
#[ignore = "long run"]
fn planned_work_and_single_failures_send_no_critical_message() {
    let Some(lab) = MonitoredSystem::new("harmless", &[]) else { return };
    lab.system.releases.build("second");
    lab.system.ctl("up --yes").expect(0);
    lab.system.with_queue(GATEWAYS, || _ = lab.system.ctl("restart -l kind=node --yes").expect(0));
    lab.system.ctl("member lead n1").expect(0);
    lab.switch_off(&["n3", GATEWAYS[0]]);
    within(ALERT_TIMEOUT, || lab.messages().pop());
    assert_eq!(lab.messages(), ["firing warning several"]);
}

#[test]
#[ignore = "long run"]
fn outage_that_gets_worse_is_resolved_only_after_its_repair() {
    let Some(lab) = MonitoredSystem::new("worse", &[]) else { return };
    let firing = ["firing critical PaxosGatewayReachesNoNode", "firing critical PaxosQuorumLost"];
    for host in GATEWAYS {
        lab.system.block(host, 6379);
    }
    assert!(within(ALERT_TIMEOUT, || lab.messages().pop()).is_some());
    lab.switch_off(&NODES[1..]);
    assert_eq!(lab.settled_messages(2), firing);

    lab.switch_on(&NODES[1..]);
    for host in GATEWAYS {
        lab.system.unblock(host);
    }
    let resolved =
        ["resolved critical PaxosQuorumLost", "resolved critical PaxosGatewayReachesNoNode"];
    assert_eq!(lab.settled_messages(4), [firing, resolved].concat());
}

#[test]
#[ignore = "long run"]
fn silenced_gateway_stop_sends_nothing() {
    let Some(lab) = MonitoredSystem::new("planned", &[]) else { return };
    lab.system.ctl("stop -l kind=gateway --silence 1h --yes").expect(0);
    sleep(FAULT_DURATION);
    lab.system
        .ctl("status")
        .prints("firing: PaxosAllGatewaysDown")
        .prints("silenced: all gateways");
    lab.system.ctl("start").expect(0);
    lab.system.ctl("status").never_prints("silenced");
    assert_eq!(lab.settled_messages(0), [""; 0]);
}

#[test]
#[ignore = "long run"]
fn outage_during_planned_work_is_sent() {
    let Some(lab) = MonitoredSystem::new("meanwhile", &[]) else { return };
    lab.system.ctl("stop -n shop --silence 1h --yes").expect(0);
    sleep(SETTLE_TIME);
    lab.system.ctl("stop -n n3 --silence 1h --yes").expect(0);
    lab.switch_off(&["n2"]);
    assert_eq!(lab.settled_messages(1), ["firing critical PaxosQuorumLost"]);
    lab.switch_on(&["n2"]);
    lab.system.ctl("start").expect(0);
    assert_eq!(lab.settled_messages(2)[1..], ["resolved critical PaxosQuorumLost"]);
}

#[test]
#[ignore = "long run"]
fn gateway_in_a_crash_loop_sends_one_critical_message_but_restarts_send_none() {
    let Some(lab) = MonitoredSystem::new("gwloop", &[]) else { return };
    let pause = Duration::from_secs(12);
    for _ in 0..5 {
        lab.system.ctl("restart -n jobs --yes").expect(0);
        sleep(pause);
    }
    let crash_loop = || {
        for _ in 0..6 {
            lab.system.site().crash_node(GATEWAYS[0]);
            sleep(pause);
        }
    };
    lab.outage("a gateway keeps crashing", "PaxosGatewayRestarting", crash_loop, || {});
    assert!(!lab.inbox.at("/hook").concat().contains("jobs"));
}

#[test]
#[ignore = "long run"]
fn start_that_fails_on_one_node_still_ends_the_silence_of_the_cluster() {
    let Some(lab) = MonitoredSystem::new("partstart", &[]) else { return };
    lab.system.ctl("stop --all --silence 1h --yes").expect(0);
    lab.system.ctl("start -n monitor").expect(0);
    lab.system.block("n3", 7380);
    lab.system.sh("n3", "nft 'add chain inet blocked in { type filter hook input priority 0; tcp dport 7380 drop; }'");
    assert_ne!(lab.system.ctl("start --settle 15s").code, 0);
    lab.system.ctl("status").never_prints("silenced");
}
