//! Tests that a debug build of `paxos-node` or `paxos-host` can be installed only on this machine
//! and its labs.

use e2e::binaries::{node_with_test_hooks, static_binary_dir};

use crate::lab_harness::{CommandOutput, Site};

#[test]
#[ignore = "needs root"]
fn debug_node_is_rejected_for_another_machine_before_any_change() {
    let Some(site) = Site::new("debug", 3) else { return };
    let inventory = site.open_inventory();
    let binary = format!("[cluster]\nbinary = {:?}", node_with_test_hooks());
    let text = std::fs::read_to_string(&inventory).unwrap();
    std::fs::write(&inventory, text.replace("[cluster]", &binary)).unwrap();
    site.ctl(&inventory, &["up", "--dry-run"]).expect(0).prints("3 hosts to add");

    // With its own boot id, n2 is indistinguishable from another machine.
    let mount = "echo other > /tmp/id && mount --bind /tmp/id /proc/sys/kernel/random/boot_id";
    site.ctl(&inventory, &["exec", "-n", "n2", "--", mount]).expect(0);
    let defect = "is a debug build with test hooks";
    let output = site.ctl(&inventory, &["up", "--yes"]).expect(2);
    output.prints("error[USAGE] n2: cannot install").prints(defect).prints("make ssh_up HOSTS=");
    site.ctl(&inventory, &["check"]).expect(4).prints("development build");
    site.ctl(&inventory, &["up", "--dry-run", "-n", "n1,n3"]).never_prints(defect);

    // A debug `paxosctl` would install its own `paxos-host` alongside a release node.
    let binary = format!("[cluster]\nbinary = {:?}", static_binary_dir().join("paxos-node"));
    std::fs::write(&inventory, text.replace("[cluster]", &binary)).unwrap();
    let debug = node_with_test_hooks().with_file_name("paxosctl");
    let mut debug = site.command_of(debug.to_str().unwrap(), &inventory, &["up", "--yes"]);
    CommandOutput::of(debug.output().unwrap())
        .expect(2)
        .prints("the paxos-host that comes with this paxosctl");

    for host in site.lab.host_names() {
        assert!(site.lab.processes(&host, "paxos-node").unwrap().is_empty(), "on {host}");
    }
}
