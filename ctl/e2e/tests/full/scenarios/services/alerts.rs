//! Tests the delivery of alerts to their receivers, and what `status` reports when delivery fails.

mod long_runs;
mod silences;

use std::fs;

use serde_json::Value;
use test_support::wait::blocking::until;

use super::inbox::Inbox;
use super::system::System;
use crate::lab_harness::Site;

const MONITOR_DISK: &str = "/var/lib/metrics";

fn lab(purpose: &str, hosts: usize) -> Option<System> {
    super::has_alertmanager().then(|| Site::new(purpose, hosts))?.map(System::of)
}

fn mount_small_disk(system: &System, host: &str, path: &str) {
    system
        .sh(host, &format!("mkdir -p {path} && mount -t tmpfs -o size=200m,mode=755 none {path}"));
}

fn fill_disk(system: &System, host: &str, path: &str) {
    system.sh(host, &format!("cat /dev/zero > {path}/filler || true"));
}

#[test]
#[ignore = "needs root"]
fn test_alert_reaches_each_receiver_and_no_output_has_a_secret() {
    let Some(system) = lab("receivers", 1) else { return };
    let inbox = Inbox::on(system.site(), "n1");
    let Inbox { web, mail, .. } = inbox;
    system.write_inventory(&[1], &system.monitor("n1"));
    system.ctl("up --yes").expect(0);
    system.await_status(&["no alert receivers"]);
    system.ctl("monitor test-alert").expect(4).prints("no alert receivers are configured");

    let environment = system.site().path("alerts.env");
    let alerts = format!(
        "[monitoring.alerts]\nenvironment = '{}'\nslack = '$SLACK'\nwebhook = '$HOOK'\n\
         heartbeat = 'http://{web}/beat'\nmail = {{ to = 'ann@example.com', from = 'db@example.com', \
         server = '{mail}', tls = false, user = 'db', password = '$PASSWORD' }}\n",
        environment.display()
    );
    let write_secrets = |hook: &str| {
        let lines = format!(
            "SLACK=http://{web}/s3cret-slack\nHOOK=http://{hook}/s3cret-hook\nPASSWORD=s3cret\nRESTIC=unr3lated"
        );
        fs::write(&environment, lines).unwrap();
    };
    system.write_inventory(&[1], &(system.monitor("n1") + &alerts));
    system.ctl("up -n monitor").expect(2).prints("this machine cannot read");

    write_secrets("127.0.0.1:1");
    system.ctl("up --yes").expect(0).never_prints("s3cret").never_prints("restart the");
    let output = system.ctl("monitor test-alert").expect(4).prints("not delivered to webhook");
    output.prints("connection refused").prints("delivered to slack").never_prints("s3cret");
    system.await_status(&["alerts do not reach webhook", "is not sending heartbeats"]);
    for command in ["status -o wide-json", "logs -n monitor", "check -n monitor"] {
        system.ctl(command).expect(0).never_prints("s3cret");
    }
    system.ctl("debug bundle all.tar").expect(0);
    let bundle = fs::read(system.site().path("all.tar")).unwrap();
    assert!(!String::from_utf8_lossy(&bundle).contains("s3cret"));
    let search = "exec -n n1 --as-node -- grep -rIls s3cret /opt /var/lib";
    system.ctl(search).never_prints(".json").never_prints(".yml");
    assert_eq!(system.sh("n1", "grep -rIl unr3lated /opt /var/lib || true"), "");

    write_secrets(&web.to_string());
    system.ctl("up --yes -o json").expect(0).prints("change_receivers").never_prints("s3cret");
    system
        .ctl("monitor test-alert")
        .expect(0)
        .prints("delivered to webhook")
        .prints("forwarded to email");
    system.await_status(&["alerts go to email, slack, webhook"]);
    let slack: Value = serde_json::from_str(&inbox.at("/s3cret-slack")[0]).unwrap();
    let (slack, email) = (slack["attachments"].to_string(), inbox.at("mail")[0].replace("=\n", ""));
    crate::show(&format!("{slack}\n{email}"));
    assert!(email.contains("AUTH PLAIN AGRiAHMzY3JldA"), "the credentials db:s3cret are missing");
    let title = format!("[CRITICAL] {}: this is a test alert", system.site().lab.name());
    for message in [slack, email] {
        for part in [&title, "Applications are not affected", "First run: paxosctl status"] {
            assert!(message.contains(part), "{part}");
        }
        assert!(!message.contains("http"), "recipients cannot open a link to the monitor");
    }
    assert!(inbox.at("/s3cret-hook")[0].contains("PaxosTestAlert"));
    until("the heartbeat arrives", || !inbox.at("/beat").is_empty());

    // Simulate a second operator who does not have the secrets file. `up` must leave the monitor's
    // secrets unchanged.
    fs::remove_file(&environment).unwrap();
    system.ctl("up --yes").expect(0).prints("No changes for monitor");
    system.sh("n1", &format!("{} silence add -c quiet severity=critical", system.amtool()));
    system.ctl("monitor test-alert").expect(4).prints("a silence");
}

#[test]
#[ignore = "needs root"]
fn same_alert_after_a_restart_of_the_monitor_sends_a_new_message() {
    let Some(system) = lab("again", 1) else { return };
    let inbox = Inbox::on(system.site(), "n1");
    let alerts = format!("[monitoring.alerts]\nwebhook = 'http://{}/hook'", inbox.web);
    system.write_inventory(&[1], &(system.monitor("n1") + &alerts));
    for (command, count) in [("up --yes", 1), ("restart -n monitor --yes", 2)] {
        system.ctl(command).expect(0);
        system.sh("n1", &format!("{} alert add Outage severity=critical", system.amtool()));
        until("the notification arrives", || inbox.at("/hook").len() >= count);
    }
}

/// Starts a monitor with a custom Alertmanager configuration that, like Debian's sample, sends mail
/// to a nonexistent server.
fn with_custom_config(purpose: &str) -> Option<System> {
    let system = lab(purpose, 1)?;
    let config = "route: {receiver: team, group_wait: 0s, group_by: [alertname]}\nreceivers: [{name: team, \
                  email_configs: [{to: a@example.org, from: b@example.org, smarthost: 'localhost:25'}]}]";
    fs::write(system.site().disk("n1").join("opt/am.yml"), config).unwrap();
    system.write_inventory(&[1], &(system.monitor("n1") + "alertmanager_config = '/opt/am.yml'"));
    system.ctl("up --yes").expect(0);
    Some(system)
}

#[test]
#[ignore = "needs root"]
fn failed_deliveries_with_a_custom_config_show_in_status_and_check() {
    let Some(system) = with_custom_config("undelivered") else { return };
    system.ctl("check -n monitor").expect(0).prints("one outage will send several alerts");
    system.sh("n1", &format!("{} alert add Outage", system.amtool()));
    system.await_degraded(&[
        "alerts may not reach anyone",
        "alerts do not reach email",
        "failed deliveries",
        "connection refused",
    ]);
    system.ctl("check -n monitor").prints("alert delivery is failing");
    system.ctl("monitor test-alert").expect(4).prints("not delivered to email");
}

#[test]
#[ignore = "needs root"]
fn monitor_that_cannot_page_degrades_the_cluster_before_any_alert_fires() {
    let Some(system) = lab("nopage", 1) else { return };
    let monitor = system.monitor("n1");
    system.write_inventory(&[1], &format!("{monitor}alertmanagers = ['http://127.0.0.1:1']"));
    system.ctl("up --yes").expect(0);
    system.await_degraded(&["nobody will be paged", "alerts do not reach 127.0.0.1:1"]);

    let config =
        "route: {receiver: a}\nreceivers: [{name: a, webhook_configs: [{url: 'http://a'}]}]";
    fs::write(system.site().disk("n1").join("opt/am.yml"), config).unwrap();
    system.write_inventory(&[1], &format!("{monitor}alertmanager_config = '/opt/am.yml'"));
    system.ctl("status").never_prints("--no-restart");
    system.ctl("up -n monitor --yes").expect(0);
    system.await_status(&["alerts go to the receivers in /opt/am.yml"]);

    system.ctl("rollback -n monitor --yes").expect(2).prints("removes the last alert receiver");
    system.ctl("rollback -n monitor --yes --allow undo-others").expect(0);
    system.await_degraded(&["nobody will be paged", "monitor has no alert receivers"]);
}

#[test]
#[ignore = "needs root"]
fn typo_in_a_custom_config_is_rejected_before_the_monitor_stops() {
    let Some(system) = with_custom_config("typo") else { return };
    let prometheus = || system.site().lab.processes("n1", "prometheus").unwrap();
    let before = prometheus();
    system.sh("n1", "sed -i s/group_wait/group_wiat/ /opt/am.yml");
    assert_ne!(system.ctl("check -n monitor").prints("group_wiat").code, 0);
    system.releases.build("second");
    for command in ["restart -n monitor --yes", "up -n monitor --yes"] {
        system.ctl(command).expect(7).prints("group_wiat");
    }
    assert_eq!(prometheus(), before);
}

#[test]
#[ignore = "needs root"]
fn monitor_with_a_full_disk_is_not_ready() {
    let Some(system) = lab("fullmon", 1) else { return };
    mount_small_disk(&system, "n1", MONITOR_DISK);
    system.write_inventory(&[1], &format!("{}data_dir = '{MONITOR_DISK}'", system.monitor("n1")));
    system.ctl("up --yes --allow=volatile-storage").expect(0);
    fill_disk(&system, "n1", MONITOR_DISK);
    system.await_degraded(&["monitor is not ready", "the disk of /var/lib/metrics is full"]);
}

#[test]
#[ignore = "needs root"]
fn gateway_partitioned_from_the_nodes_degrades_the_cluster() {
    let Some(system) = Site::new("gwcut", 2).map(System::of) else { return };
    system.write_inventory(&[1], &system.gateway("gw", "n2"));
    system.ctl("up --yes").expect(0);
    system.block("n2", 6379);
    let words = ["degraded", "its gateway cannot serve clients", " check -n gw`"];
    system.site().until_status_shows(&system.releases.inventory, 12, &words);
    assert_ne!(system.ctl("status --wait healthy --timeout 3s").code, 0);
    system.unblock("n2");
    system.await_status(&["healthy"]);
    system.site().lab.power_off("n2").unwrap();
    system.ctl("status").expect(12).prints("no gateway is responding").prints("unreachable");
}
