//! Tests hosts that are many, far away, or behind a jump host.

mod manual;

use std::fs;

use super::pipelines::Project;
use crate::lab_harness::TABLE;

#[test]
#[ignore = "needs root"]
fn one_connection_to_the_jump_host_is_enough_and_errors_name_the_hop() {
    let Some(project) = Project::new("hop", 1, 3) else { return };
    let (ctl, site) = (|line: &str| project.ctl(line), &project.site);
    let jump = site.address("n4");
    project.edit(&format!("  {{ name = 'n4', address = '{jump}' }},\n"), "");
    project.edit("[defaults.ssh]", &format!("[defaults.ssh]\njump = ['root@{jump}']"));
    let counter = format!(
        "nft 'table {TABLE} {{ chain input {{ type filter hook input priority 0; \
         tcp dport 22 tcp flags == syn counter; }}; }}'"
    );
    let connections_of = |line: &str| {
        site.lab.output("n4", &counter).unwrap();
        ctl(line).expect(0);
        let table = site.lab.output("n4", &format!("nft list table {TABLE}")).unwrap();
        site.heal("n4");
        table.split("packets ").nth(1).unwrap().split(' ').next().unwrap().parse::<u32>().unwrap()
    };
    fs::remove_file(site.path("known_hosts")).unwrap();
    assert_eq!(connections_of("check --trust --yes"), 2, "one to fetch the keys, and one to check");
    for line in ["up", "status", "exec -l kind=gateway --serial true"] {
        assert_eq!(connections_of(line), 1, "{line}");
    }

    site.lab.output("n2", "kill $(pidof sshd)").ok();
    let behind = format!("the jump host root@{jump} cannot reach it: connect failed");
    ctl("exec -n n2 true").expect(3).prints(&behind);
    site.lab.power_off("n4").unwrap();
    ctl("up").expect(3).prints(&format!("cannot connect to the jump host root@{jump}"));
    ctl("status").prints("jump host").never_prints("unreachable");
}

#[test]
#[ignore = "needs root"]
fn gateway_that_there_was_no_time_to_ask_is_not_reported_as_down() {
    let Some(project) = Project::new("late", 1, 3) else { return };
    project.ctl("up").expect(0);
    // HTTP and ssh are blocked, and `status` has less time than a request takes to fail.
    for host in ["n2", "n3", "n4"] {
        let drop_http = format!(
            "nft 'table {TABLE} {{ chain input {{ type filter hook input priority 0; tcp dport {{ 22, 7383 }} iif != lo drop; }}; }}'"
        );
        project.site.lab.output(host, &drop_http).unwrap();
    }
    let output = project.ctl("status --timeout 1s").prints("3 gateways not checked");
    output.never_prints("unreachable").never_prints("no response");
    assert_ne!(project.ctl("status --wait healthy --timeout 1s").code, 0);
}
