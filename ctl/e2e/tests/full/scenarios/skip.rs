//! Tests `paxosctl skip`: one request gets every node OOM-killed, and does so again on each
//! restart. An operator follows the hints.

use std::fs;
use std::io::Write;
use std::net::TcpStream;

use crate::lab_harness::{HEALTHY, Site};
use crate::skipped;
use bench::groups::Group;

const HOSTS: [&str; 3] = ["n1", "n2", "n3"];
const MEMORY_BYTES: u64 = 64 << 20;

/// Moves the agent and the node into the cgroup. The node computed its memory limits at startup, so
/// it now accepts more data than the cgroup allows.
fn limit_memory(site: &Site, host: &str, group: &Group) {
    for binary in ["paxos-host", "paxos-node"] {
        for pid in site.lab.processes(host, binary).unwrap() {
            // Ignore errors, because a `paxos-host` process from the previous command may be
            // exiting right now.
            let _ = fs::write(group.procs_path(), pid.to_string());
        }
    }
}

#[test]
#[ignore = "needs root"]
fn request_that_exhausts_memory_is_reported_and_skipped() {
    let groups = HOSTS.iter().map(|host| Group::new(&format!("skip-{host}"), MEMORY_BYTES));
    let groups: Vec<Group> = match groups.collect() {
        Ok(groups) => groups,
        Err(reason) => return skipped(&reason),
    };
    let Some(site) = Site::new("skip", 3) else { return };
    let inventory = site.open_inventory();
    let ctl = |args: &[&str]| site.ctl(&inventory, args);
    ctl(&["up"]).expect(0);
    ctl(&["call", "SET", "first", "1"]).expect(0);
    ctl(&["skip", "--yes"]).expect(7).prints("no request to skip");

    for (host, group) in HOSTS.iter().zip(&groups) {
        limit_memory(&site, host, group);
    }
    // Call the script with a harmless argument first. After its first call, a script is appended to
    // the log without a dry run.
    let eval =
        "EVAL \"for i = 1, tonumber(ARGV[1]) do redis.call('SETRANGE', i, 4000000, 'x') end\" 0";
    let requests = format!("SET before 1\r\n{eval} 0\r\n{eval} 32\r\n");
    let mut client = TcpStream::connect((site.address("n2"), 6379)).unwrap();
    client.write_all(requests.as_bytes()).unwrap();
    let cause = "killed by the kernel's OOM killer during EVAL in slot";
    site.until_status_shows(&inventory, 5, &["crashing", cause, "from a client of node 2"]);
    let status = ctl(&["status"]);
    println!("{}", status.stdout);
    assert_eq!(status.suggested()[0], "skip");
    ctl(&["skip", "--dry-run"]).expect(0).prints(cause).prints("nothing was changed");
    ctl(&["skip"]).expect(2).prints("--yes");

    // Run `skip` with an inventory that omits n3. It must fail, but it discovers the missing member
    // only from the disks of n1 and n2, after it has stopped them.
    let (text, partial) = (fs::read_to_string(&inventory).unwrap(), site.lab.dir().join("2.toml"));
    fs::write(&partial, text.rsplit_once("[[host]]").unwrap().0).unwrap();
    let blames = |host: &&str| {
        site.lab.output(host, "/opt/paxos/paxos-host node crashes").unwrap().contains("EVAL")
    };
    test_support::wait::blocking::until("a repeated crash of n1 or n2", || {
        HOSTS[..2].iter().any(blames)
    });
    site.ctl(&partial, &["skip", "--yes"]).expect(9).prints("unknown whether n3 executed");
    assert!(ctl(&["status"]).suggested().iter().all(|command| !command.starts_with("start")));
    assert_eq!(ctl(&["backup"]).expect(5).suggested(), ["skip"]);
    assert_eq!(ctl(&["recover"]).expect(7).suggested(), ["skip"]);

    // n3 cannot write its list of skipped requests, so `skip` fails after configuring only the
    // other nodes to skip the request.
    site.lab.output("n3", "mkdir /var/lib/paxos/skipped.part").unwrap();
    ctl(&["skip", "--yes"]).expect(9).prints("cannot write");
    assert_eq!(ctl(&["start"]).expect(7).suggested(), ["skip"]);
    site.lab.output("n3", "rmdir /var/lib/paxos/skipped.part").unwrap();
    ctl(&["skip", "--yes"]).expect(0);

    ctl(&HEALTHY).expect(0).never_prints("a request");
    ctl(&["call", "SET", "after", "1"]).expect(0);
    for call in [&["call", "EXISTS", "first", "before", "after"][..], &["call", "DBSIZE"]] {
        assert!(ctl(call).expect(0).stdout.split_whitespace().any(|word| word == "3"), "{call:?}");
    }
    ctl(&["backup"]).expect(0).prints("3 keys");
}
