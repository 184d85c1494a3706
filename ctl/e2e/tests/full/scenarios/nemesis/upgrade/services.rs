//! Upgrades gateways and a monitor that were installed by the older `paxosctl`.

use std::fs;

use redis::Commands;
use test_support::wait::blocking::until;

use super::{NO_TLS, build_newer, older_binaries, older_tls_line};
use crate::lab_harness::{ALLOW_PLAIN, CommandOutput, Site};
use crate::scenarios::services::has_alertmanager;
use crate::scenarios::services::inbox::Inbox;
use crate::scenarios::services::system::System;
use crate::show;

/// The host of the gateway `busy`, which has clients and stays on the older release.
const BUSY: &str = "n4";
const IDLE: &str = "n5";
const MONITOR: &str = "n6";
const HOSTS: [&str; 6] = ["n1", "n2", "n3", BUSY, IDLE, MONITOR];

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn installed_gateways_and_monitor_work_through_upgrade_and_rollback() {
        if !has_alertmanager() {
            return;
        }
        let Some(site) = Site::new("upserv", HOSTS.len()) else { return };
        let installation = Installation::of_older_release(System::of(site));
        let system = &installation.system;
        installation.check("Installed", &HOSTS);

        // Leave out `busy`, so that an older gateway serves the newer nodes.
        let up = "up --yes -n n1,n2,n3,idle,monitor";
        system.with_queue([BUSY, BUSY], || {
            installation.await_clients([2, 0]);
            system.ctl(up).expect(0).prints("without closing");
            system.ctl(up).expect(0).prints("No changes before the last").never_prints(" started ");
            installation.check("Upgraded", &[BUSY]);

            system.ctl("rollback -n n1,n2,n3 --yes").expect(0);
            installation.check("NodesRolledBack", &["n1", "n2", "n3", BUSY]);
            system.ctl("rollback -n idle,monitor --yes").expect(0).prints("without closing");
            installation.check("AllRolledBack", &HOSTS);

            installation.await_clients([2, 0]);
            system.ctl(&format!("{up} --allow undo-rollback")).expect(0);
            installation.check("UpgradedAgain", &[BUSY]);
        });

        // The clients stay with the older gateway process, which must switch to TLS too, and
        // serve the new store version.
        system.with_queue([BUSY, BUSY], || {
            system.ctl("up --yes --allow lockout").expect(0).prints("~ tls: allowed -> required");
            system.ctl("rollback -n n1,n2,n3 --yes").expect(0);
            system.ctl("up --yes --allow undo-rollback").expect(0);
            system.ctl("up --finish --yes").expect(0);
        });
        installation.check("AllUpgraded", &[]);
        system
            .ctl("up --yes")
            .expect(0)
            .prints("No changes. ")
            .prints("No changes for busy, idle, monitor.");
        system.ctl("monitor test-alert").expect(0).prints("delivered to webhook");
    }
}

struct Installation {
    system: System,
    inbox: Inbox,
    old_release: String,
    new_release: String,
}

impl Installation {
    /// Installs the older release. Afterward, the inventory selects the newer node binary.
    fn of_older_release(mut system: System) -> Installation {
        system.head = system.head.replace(ALLOW_PLAIN, older_tls_line());
        let (site, releases) = (system.site(), &system.releases);
        let inbox = Inbox::on(site, MONITOR);
        let receiver = format!(
            "route: {{receiver: team, group_wait: 0s, group_by: [alertname]}}\n\
             receivers: [{{name: team, webhook_configs: [{{url: 'http://{}/hook'}}]}}]",
            inbox.web
        );
        fs::write(site.disk(MONITOR).join("opt/am.yml"), receiver).unwrap();
        let services = system.gateway("busy", BUSY)
            + &system.gateway("idle", IDLE)
            + &system.monitor(MONITOR)
            + "alertmanager_config = '/opt/am.yml'\n";
        system.write_inventory(&[1, 2, 3], &services);

        fs::copy(older_binaries().join("paxos-node"), &releases.binary).unwrap();
        let old_release = releases.name();
        let paxosctl = older_binaries().join("paxosctl").display().to_string();
        let mut up = site.command_of(&paxosctl, &releases.inventory, &["up", "--yes"]);
        CommandOutput::of(up.output().unwrap()).expect(0);

        build_newer(releases);
        let new_release = releases.name();
        system.head = system.head.replace(NO_TLS, "");
        system.write_inventory(&[1, 2, 3], &services);
        Installation { system, inbox, old_release, new_release }
    }

    /// Waits until the gateways `busy` and `idle` report these numbers of clients.
    fn await_clients(&self, counts: [usize; 2]) {
        until("the gateways count their clients", || {
            let services = &self.system.ctl("status -o json").json()["companions"];
            (0..2).all(|index| services[index]["status"]["client_count"] == counts[index])
        });
    }

    /// Checks that only `old_hosts` run the older release, that both gateways serve requests, and
    /// that the monitor scrapes all targets and delivers an alert named `step`.
    fn check(&self, step: &str, old_hosts: &[&str]) {
        let system = &self.system;
        for host in HOSTS {
            let wanted =
                if old_hosts.contains(&host) { &self.old_release } else { &self.new_release };
            until(&format!("{step}: {host} runs only {wanted}"), || {
                system.site().running_release(host).as_ref() == Some(wanted)
            });
        }
        system.connect(BUSY).set::<_, _, ()>("step", step).unwrap();
        assert_eq!(system.connect(IDLE).get::<_, String>("step").unwrap(), step);

        system.await_status(&["scrapes 5 of 5 targets", "alertmanager"]);
        let tunnel = system.open_tunnel("alertmanager");
        assert!(tunnel.amtool(&["alert", "add", step]).status.success());
        until("the alert arrives", || self.inbox.at("/hook").iter().any(|it| it.contains(step)));
        show(&format!("{step}: gateways and monitor work; {old_hosts:?} run the older release"));
    }
}
