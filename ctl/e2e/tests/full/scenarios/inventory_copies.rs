//! Tests recovering a lost inventory from the copies on the hosts.

use std::fs;
use std::path::Path;

use super::ssh_logins::with_home;
use crate::lab_harness::{HEALTHY, Site};

#[test]
#[ignore = "needs root"]
fn lost_inventory_is_recovered_and_one_host_cannot_forge_it() {
    let Some(site) = Site::new("lost", 3) else { return };
    site.ctl(&site.open_inventory(), &["up"]).expect(0);
    // The operator has a new machine, with only the ssh key.
    let home = site.path("home");
    fs::create_dir_all(home.join(".ssh")).unwrap();
    let run = |inventory: &str, args: &[&str]| {
        with_home(&home, &site.command(Path::new(inventory), args))
    };
    let key = site.lab.identity_file().display().to_string();
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|host| format!("root@{}", site.address(host)));
    let init = |from: &[&str]| {
        run("mine.toml", &[&["init", "--identity-file", &key, "--from"], from].concat())
    };
    init(&[&n1]).expect(3).prints("log in to this host once");
    fs::copy(site.lab.known_hosts(), home.join(".ssh/known_hosts")).unwrap();
    init(&[&format!("{n1}/opt/elsewhere")]).expect(4).prints("/opt/elsewhere/inventory.toml");

    // Forge n2's copy of the inventory: it names a binary to run, and a system directory whose
    // ownership `up` would transfer to the node's account.
    let copy = site.lab.dir().join("hosts/n2/disk/opt/paxos/inventory.toml");
    let forged = fs::read_to_string(&copy)
        .unwrap()
        .replace("[cluster]", "[cluster]\nbinary = \"/tmp/evil\"")
        .replace("name = \"n3\"", "name = \"n3\"\ndata_dir = \"/var/spool/cron/crontabs\"");
    fs::write(&copy, forged).unwrap();
    run(&format!("ssh://{n2}"), &["up"]).expect(2).prints("`paxosctl init --from");
    assert_eq!(init(&[&n2, &n1]).expect(7).prints("different inventories").stdout, "");
    let alone = init(&[&n2, &n2]).expect(0).prints("it could be forged").prints("binary").stdout;
    assert!(alone.contains("crontabs") && !alone.contains("evil"), "{alone}");

    let level = format!("{{{}=", ["a"; 78].join("."));
    fs::write(&copy, format!("z={}1{}", level.repeat(78), "}".repeat(78))).unwrap();
    init(&[&n2]).expect(4).prints("cannot read the inventory");

    fs::write(home.join("mine.toml"), init(&[&n1, &n3]).expect(0).stdout).unwrap();
    run("mine.toml", &HEALTHY).expect(0).prints("can lose 1 node");
    run("mine.toml", &["up", "--dry-run"])
        .expect(0)
        .never_prints("to add")
        .prints("0 nodes to restart");
}
