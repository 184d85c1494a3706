//! Tests the ways in which a backup file can reach a command, or fail to.

use std::fs;
use std::process::{Command, Stdio};

use e2e::binaries::paxosctl_binary;

use super::{Cluster, ask, send};
use crate::lab_harness::CommandOutput;
use crate::make_target::free_base_port;

/// Runs a line of bash, in which `ctl` is `paxosctl` with the cluster's inventory.
fn bash(cluster: &Cluster, line: &str) -> CommandOutput {
    let mut bash = Command::new("bash");
    bash.args(["-c", &format!("ctl() {{ \"$CTL\" \"$@\"; }}; {line}")]).stdin(Stdio::null());
    bash.env("CTL", paxosctl_binary()).env("PAXOS_INVENTORY", &cluster.inventory);
    CommandOutput::of(bash.current_dir(cluster.site.path("")).output().unwrap())
}

#[test]
#[ignore = "needs root"]
fn good_backup_is_read_from_any_pipe_and_errors_name_the_real_cause() {
    let Some(cluster) = &Cluster::with_one_node("pipes") else { return };
    send(&mut cluster.connect("n1"), &["SET k kept"]);
    bash(cluster, "ctl backup - | tee good.paxos | gzip > good.gz; touch empty; mkdir dir")
        .expect(0);

    let other = cluster.site.path("other.toml");
    let text = fs::read_to_string(&cluster.inventory).unwrap();
    let name = format!("name = \"{}\"", cluster.site.lab.name());
    fs::write(&other, text.replace(&name, "name = \"staging\"")).unwrap();
    for words in [
        &["backup", "b"][..],
        &["backup", "--at", "1s", "b"],
        &["history"],
        &["import", "good.paxos"],
    ] {
        cluster.site.ctl(&other, words).expect(7).prints("staging").prints(cluster.site.lab.name());
    }

    send(&mut cluster.connect("n1"), &["DEL k"]);
    bash(cluster, "zcat good.gz | ctl import -").expect(0).prints("1 key added");
    cluster.ctl("stop --all --yes").expect(0);
    let run = format!("run --duration 1s --base-port {} --from", free_base_port());
    bash(cluster, &format!("ctl {run} <(zcat good.gz)")).expect(0).prints("the backup is intact");
    for line in [
        "zcat good.gz | ctl restore /dev/stdin --dry-run",
        "mkfifo fifo; cat good.paxos > fifo & ctl restore fifo --dry-run",
        "ctl restore - < good.paxos --dry-run",
        "ctl restore <(zcat good.gz) --yes",
    ] {
        bash(cluster, &format!("{line} --set-aside")).expect(0);
    }
    assert_eq!(ask::<String>(&mut cluster.connect("n1"), "GET k"), "kept");

    for command in ["restore", "import", &run] {
        for (file, cause) in [
            ("god.paxos", "No such file"),
            ("empty", "it is empty"),
            ("dir", "is a directory"),
            ("good.gz", "unpack it first"),
        ] {
            let output = bash(cluster, &format!("ctl {command} {file}")).expect(2);
            output.prints(cause).never_prints("corrupt");
        }
    }
}
