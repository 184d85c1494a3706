//! Tests upgrades across store versions in idle clusters. `nemesis/upgrade.rs` tests upgrades under
//! load.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::lab_harness::{CommandOutput, Releases, Site};
use crate::make_target::free_base_port;
use e2e::binaries::{node_binary, paxosctl_binary, write_later_release};

const UNFINISHED: &str = "the upgrade is not finished";

#[test]
#[ignore = "needs root"]
fn upgrade_can_be_rolled_back_until_it_is_finished() {
    let Some(site) = Site::new("update", 3) else { return };
    let Releases { site, inventory, binary } = Releases::of(site);
    let ctl = |words: &str| site.ctl(&inventory, &Vec::from_iter(words.split(' ')));
    let text = fs::read_to_string(&inventory).unwrap();
    let list_hosts = |count: usize| {
        let parts = Vec::from_iter(text.split("[[host]]").take(1 + count));
        fs::write(&inventory, parts.join("[[host]]")).unwrap();
    };
    let in_effect = |host: &str| {
        let page = site.lab.output(host, "/opt/paxos/paxos-host node get /status").unwrap();
        let status: api::status::NodeStatus = serde_json::from_str(&page).unwrap();
        status.configuration.store_version
    };

    list_hosts(1);
    let first = write_later_release(&binary, 1);
    ctl("up").expect(0).never_prints(UNFINISHED);
    assert_eq!(in_effect("n1"), first, "a new cluster has the newest version of its release");
    ctl("call INCR visits").expect(0);

    // The new member runs a later release. It must replay the whole log with the cluster's first
    // store version, not with the newest one that it supports.
    list_hosts(2);
    let second = write_later_release(&binary, 2);
    ctl("member add n2 --yes").expect(0);
    ctl("up --finish --yes").expect(7).prints("its release does not support");
    ctl("up --yes").expect(0).prints(UNFINISHED);
    ctl("rollback -n n1 --yes").expect(0);
    ctl("up --yes --allow undo-rollback").expect(0);
    ctl("status").prints(UNFINISHED);

    // The `paxosctl` of the next release can finish this upgrade.
    write_later_release(&binary, 3);
    let plan = ctl("up --finish --dry-run --detailed-exitcode -o json").expect(10).json();
    assert_eq!(plan["steps"][0]["to"], second, "{plan}");
    ctl("up --finish").expect(2).prints("cannot be rolled back to its previous release");
    assert_eq!(in_effect("n2"), first);
    let is_raised = |line: &str| line.contains("is in effect");
    assert!(site.kill_at(&inventory, &["up", "--finish", "--yes"], is_raised).is_none());
    ctl("up --finish").expect(0);
    ctl("up --finish").expect(0).prints("No changes");
    ctl("status").never_prints(UNFINISHED);
    ctl("rollback -n n1 --yes").expect(7).prints("a finished upgrade cannot be rolled back");

    list_hosts(3);
    ctl("member add n3 --yes").expect(0);
    assert_eq!(in_effect("n3"), second);

    ctl("stop --all --yes").expect(0);
    ctl("rollback -n n1 --yes").expect(7).prints("a finished upgrade cannot be rolled back");
    // Corrupt the newest snapshots. The nodes fall back to the previous ones.
    for host in ["n1", "n2"] {
        let newest = "$(ls /var/lib/paxos/snapshots/snapshot-* | tail -n 1)";
        site.lab.output(host, &format!("truncate -c -s 10 {newest}")).unwrap();
    }
    ctl("up --yes").expect(0).prints(UNFINISHED);
    assert_eq!(ctl("call GET visits").expect(0).stdout.trim().trim_matches('"'), "1");
}

#[test]
#[ignore = "needs root"]
fn restore_does_not_finish_an_upgrade() {
    let Some(site) = Site::new("unfinished", 2) else { return };
    let Releases { site, inventory, binary } = Releases::of(site);
    let ctl = |words: &str| site.ctl(&inventory, &Vec::from_iter(words.split(' ')));
    let both_hosts = fs::read_to_string(&inventory).unwrap();
    fs::write(&inventory, both_hosts.rsplit_once("[[host]]").unwrap().0).unwrap();
    write_later_release(&binary, 1);
    ctl("up").expect(0);
    ctl("call SET k kept").expect(0);
    ctl("backup old.paxos").expect(0);
    ctl(&format!("destroy --yes-destroy {}", site.lab.name())).expect(0);

    write_later_release(&binary, 2);
    ctl("restore old.paxos --yes").expect(2).prints("creates a new CA");
    ctl("restore old.paxos --yes --allow lockout").expect(0);
    ctl("status").prints(UNFINISHED);
    write_later_release(&binary, 1);
    ctl("up --yes").expect(0);
    fs::write(&inventory, both_hosts).unwrap();
    ctl("member add n2 --yes").expect(0);
    ctl("call GET k").expect(0).prints("kept");
}

#[test]
fn run_with_keep_upgrades_its_data_across_several_store_versions() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_base_port();
    let run = |binary: &Path| {
        let mut command = Command::new(paxosctl_binary());
        command.args("run --keep --servers 1 --clients 0 --duration 1s --base-port".split(' '));
        command.arg(port.to_string()).arg("--binary").arg(binary).current_dir(&directory);
        CommandOutput::of(command.output().unwrap())
    };
    run(node_binary()).expect(0).never_prints("upgraded the data");
    let later = directory.path().join("paxos-node");
    // In the first round, the node has only a journal. In the second round, it has snapshots.
    for count in [2, 4] {
        let version = write_later_release(&later, count);
        run(&later).expect(0).prints(&format!("previous run to store version {version}"));
    }
}
