//! Tests that a change to a gateway or the monitor leaves nothing broken or forgotten.

use std::fs;

use redis::Commands;
use test_support::wait::blocking::until;

use super::inbox::Inbox;
use super::system::System;
use crate::lab_harness::{CommandOutput, Site};

const CONFIG: &str = "route: {receiver: team}\nreceivers: [{name: team}]";

/// Runs the suggested command that contains `word`, and confirms it.
fn follow(system: &System, output: &CommandOutput, word: &str) -> CommandOutput {
    let command = output.stderr.split('`').find(|it| it.contains("paxosctl") && it.contains(word));
    let command = command.expect(&output.stderr);
    let inventory = format!("{} ", system.releases.inventory.display());
    let arguments = command.split_once(&inventory).or(command.split_once("paxosctl ")).unwrap().1;
    system.ctl(&format!("{arguments} --yes"))
}

#[test]
#[ignore = "needs root"]
fn failed_change_of_the_monitor_keeps_its_receivers_and_their_secrets() {
    let site = super::has_alertmanager().then(|| Site::with_systemd("keeprecv", 1));
    let Some(system) = site.flatten().map(System::of) else { return };
    let inbox = Inbox::on(system.site(), "n1");
    system.sh("n1", &format!("echo '{CONFIG}' | tee /home/am.yml /opt/am.yml /opt/secret.yml"));
    system.sh("n1", "chmod 644 /home/am.yml /opt/am.yml; chmod 600 /opt/secret.yml");
    system.sh("n1", "ln -s /home/am.yml /opt/link.yml");
    let monitor = system.monitor("n1");
    let is_rejected = |path: &str, why: &str| {
        system.write_inventory(&[1], &format!("{monitor}alertmanager_config = '{path}'"));
        assert_ne!(system.ctl("check -n monitor").prints(why).code, 0);
        system.ctl("up -n monitor --yes").expect(7).prints(why);
    };
    is_rejected("/opt/secret.yml", "paxos-monitor cannot read it");
    is_rejected("/opt/link.yml", "hides /home");

    let environment = system.site().path("alerts.env");
    let alerts = format!(
        "[monitoring.alerts]\nenvironment = '{}'\nwebhook = '$HOOK'",
        environment.display()
    );
    let write_secret =
        |path| fs::write(&environment, format!("HOOK=http://{}/{path}", inbox.web)).unwrap();
    write_secret("hook");
    system.write_inventory(&[1], &format!("{monitor}{alerts}"));
    system.ctl("up --yes").expect(0);
    // Only Alertmanager notices the invalid escape sequence.
    write_secret("%zz");
    system.ctl("up -n monitor --yes").expect(4).prints("alertmanager rejected");
    is_rejected("/home/am.yml", "hides /home");

    // No check finds this fault in advance: sshd has the port, so the new process exits.
    let failing = format!("{monitor}alertmanager_config = '/opt/am.yml'\nhttp_port = 22");
    system.write_inventory(&[1], &failing);
    system.ctl("up -n monitor --yes").expect(4).prints("with its previous settings again");
    system.ctl("up -n monitor --no-restart").expect(0).prints("keeps its alert receivers");
    system.await_status(&["alerts go to webhook"]);
    system.ctl("monitor test-alert").expect(0).prints("delivered to webhook");
    assert!(inbox.at("/hook")[0].contains("PaxosTestAlert"));
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn departed_services_are_removed_by_the_suggested_commands() {
        let Some(system) = Site::new("departed", 3).map(System::of) else { return };
        let site = system.site();
        let gateway = system.gateway("gw", "n3") + "data_dir = '/var/lib/own'\n";
        system.write_inventory(&[1, 2], &(gateway.clone() + &system.monitor("n3")));
        system.ctl("up --yes").expect(0).never_prints("no longer in the inventory");

        let typo =
            system.monitor("n3").replace(&site.address("n3"), "127.0.0.254") + "ssh.port = 1";
        system.write_inventory(&[1, 2], &(gateway.clone() + &typo));
        let output = system.ctl("up --yes").prints("the previous monitor keeps working");
        assert_ne!(output.never_prints("destroy").code, 0);

        // The gateway's machine gets a second address, and the monitor moves.
        let (old, new) = (site.address("n3"), site.address("n2"));
        let alias = format!("{}.200", old.rsplit_once('.').unwrap().0);
        system.sh("n3", &format!("ip address add {alias}/32 dev lo"));
        let respelled = gateway.replace(&old, &alias) + "ssh.host_keys = 'accept-new'\n";
        system.write_inventory(&[1, 2], &(respelled + &system.monitor("n2")));
        let output = system.ctl("up --dry-run").expect(0).never_prints(&format!("--monitor {new}"));
        follow(&system, &output, "--gateway").expect(0).prints("nothing was removed");
        follow(&system, &output, "--monitor").expect(0);
        assert!(site.lab.processes("n3", "prometheus").unwrap().is_empty());
        system.connect("n3");

        system.write_inventory(&[1, 2], "");
        let output = system.ctl("up --yes").expect(0).prints("--data-dir /var/lib/own");
        follow(&system, &output, "--gateway").expect(0);
        assert_eq!(site.running_release("n3"), None);
        system.ctl("up --yes").expect(0).never_prints("no longer in the inventory");
    }

    #[test]
    #[ignore = "long run"]
    fn postponed_gateway_upgrade_is_partly_done_and_names_the_draining_clients() {
        let Some(system) = Site::new("postponed", 1).map(System::of) else { return };
        let set_hold = |seconds: u32| {
            system.write_inventory(
                &[1],
                &format!("{}hold = '{seconds}s'", system.gateway("gw", "n1")),
            );
        };
        set_hold(20);
        system.ctl("up --yes").expect(0);
        let mut clients = Vec::new();
        for (name, hold) in [("billing", 21), ("mailer", 22)] {
            let mut client = system.connect("n1");
            redis::cmd("CLIENT").arg("SETNAME").arg(name).exec(&mut client).unwrap();
            clients.push(client);
            set_hold(hold);
            system.ctl("up -n gw --yes").expect(0);
        }
        set_hold(23);
        until("the plan lists both", || system.ctl("up --dry-run").stderr.contains("mailer at "));
        let output = system.ctl("up --yes").expect(9).prints(" old) has 1 client: billing at ");
        let output = output.prints("connected to the oldest draining process");
        crate::show(&output.stderr);
        assert!(output.stderr.find("billing") < output.stderr.find("mailer"));
        let json = system.ctl("up --yes -o json").expect(9).json();
        assert_eq!((&json["result"], &json["postponed"][0]), (&"partly".into(), &"gw".into()));
        clients[0].exists::<_, bool>("k").unwrap();

        follow(&system, &output, "--allow disconnect").expect(0);
        system.ctl("up --dry-run --detailed-exitcode").expect(0);
    }
}
