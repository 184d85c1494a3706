//! Tests the `paxosctl member` commands on lab hosts while clients are writing: growing and
//! shrinking a cluster, and replacing hosts.
//!
//! The tests check that clients get only retryable errors, that no write is lost, and that a
//! removed node never votes again. They print the longest gap between acknowledged writes.

mod edits;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::lab_harness::{CommandOutput, HEALTHY, Site};
use crate::show;
use e2e::local_cluster::{TIMEOUT, light_load};
use redis_client::Target;
use test_support::wait::blocking::eventually;
use test_support::wait::until;
use workload::check::{Limits, Verdict};
use workload::load::{Finished, Load};

/// A cluster on lab hosts. The tests edit its inventory as an operator would.
struct Cluster {
    site: Site,
    inventory: PathBuf,
}

impl Cluster {
    /// Creates a lab with `hosts` machines. Adds the first `members` of them to the inventory and
    /// starts them.
    fn new(purpose: &str, hosts: usize, members: usize) -> Option<Cluster> {
        Cluster::with_behaviour(purpose, hosts, members, "")
    }

    fn with_behaviour(purpose: &str, hosts: usize, members: usize, more: &str) -> Option<Cluster> {
        let site = Site::new(purpose, hosts)?;
        let text = fs::read_to_string(site.open_inventory_with(more)).unwrap();
        let (head, _) = text.split_once("\n[[host]]").unwrap();
        let inventory = site.lab.dir().join("mine.toml");
        fs::write(&inventory, head).unwrap();
        let cluster = Cluster { site, inventory };
        for id in 1..=members {
            cluster.write_host(&format!("n{id}"), id, &format!("n{id}"), "");
        }
        cluster.ctl(&["up"]).expect(0);
        Some(cluster)
    }

    fn ctl(&self, args: &[&str]) -> CommandOutput {
        self.site.ctl(&self.inventory, args)
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.inventory).unwrap()
    }

    fn write_host(&self, name: &str, id: usize, machine: &str, more: &str) {
        let address = self.site.address(machine);
        let host =
            format!("\n[[host]]\nname = \"{name}\"\nid = {id}\naddress = \"{address}\"\n{more}");
        fs::write(&self.inventory, self.text() + &host).unwrap();
    }

    /// Checks that `status` and `up` print `words`, which describe a difference that `up` cannot
    /// remove.
    fn expect_all_commands_report(&self, words: &str) {
        for verb in [&["up", "--dry-run"][..], &HEALTHY, &["status", "-o", "wide"]] {
            self.ctl(verb).expect(0).prints(words);
        }
        self.ctl(&["up"]).expect(9).prints(words);
    }

    fn members(&self) -> serde_json::Value {
        self.ctl(&["status", "-o", "wide-json"]).json()
    }

    /// Names of the voters, in the order of the inventory.
    fn voters(&self) -> Vec<String> {
        let members = self.members()["members"].as_array().unwrap().clone();
        let votes = members.iter().filter(|member| member["membership"] == "voter");
        votes.map(|member| member["name"].as_str().unwrap().to_owned()).collect()
    }

    fn target(&self, machines: &[&str]) -> Target {
        let nodes = machines.iter().map(|machine| format!("{}:6379", self.site.address(machine)));
        let mut target = Target::open(nodes.collect());
        // Use a long timeout, because a timed-out request has an unknown outcome, which these tests
        // do not allow.
        target.timeout = Duration::from_secs(30);
        target
    }

    fn load(&self, clients: usize, machines: &[&str]) -> Load {
        Load::start(light_load(self.target(machines), clients))
    }
}

async fn await_more_writes(load: &Load) {
    let before = load.stats().total().writes_ok;
    until("more acknowledged writes", async || load.stats().total().writes_ok > before + 100).await;
}

/// Checks that no write is lost or has an unknown outcome. The only errors allowed are `TRYAGAIN`
/// and those in `also`.
async fn verify_writes(mut finished: Finished, target: &Target, also: &[&str]) {
    let total = finished.stats.total();
    show(&format!(
        "{} writes acknowledged; errors {:?}; unknown outcome {}",
        total.writes_ok, total.error_codes, total.unknown
    ));
    assert_eq!(total.unknown, 0, "{:?}", total.error_codes);
    let allowed = |word: &str| word == "TRYAGAIN" || also.contains(&word);
    assert!(total.error_codes.keys().all(|word| allowed(word)), "{:?}", total.error_codes);
    let verification = finished.verify(target, TIMEOUT, Limits::default()).await;
    assert_eq!(verification.verdict, Verdict::Holds, "{:#?}", verification.audit.findings);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_cluster_grows_from_one_to_five_and_shrinks_to_three_under_load() {
    let Some(cluster) = Cluster::new("grow", 5, 1) else { return };
    let load = cluster.load(16, &["n1"]);
    await_more_writes(&load).await;
    let stats = load.stats().clone();
    stats.reset_gap();
    let pause = |what: &str| {
        show(&format!(
            "{what}: longest time without an acknowledged write {:?}",
            stats.longest_gap()
        ));
        stats.reset_gap();
    };
    for id in 2..=5 {
        let name = format!("n{id}");
        cluster.write_host(&name, id, &name, "");
        let output = cluster.ctl(&["member", "add", &name, "--yes"]).expect(0);
        output.prints(&format!("redundancy: {id} of {id} voters caught up")).prints("audit ");
        await_more_writes(&load).await;
        pause(&format!("add {name}"));
    }
    assert_eq!(cluster.voters(), ["n1", "n2", "n3", "n4", "n5"]);
    cluster.ctl(&["member", "lead", "n5"]).expect(0).prints("transferred leadership to n5");
    await_more_writes(&load).await;
    pause("member lead n5");
    for (name, left) in [("n5", 4), ("n4", 3)] {
        let output = cluster.ctl(&["member", "remove", name, "--yes"]).expect(0);
        let output = output.prints(&format!("redundancy: {left} of {left} voters caught up"));
        output.prints("will never be reused").prints("commented out the [[host]]");
        await_more_writes(&load).await;
        pause(&format!("remove {name}"));
        let left = cluster.site.lab.output(name, "cat /var/lib/paxos/tombstone").unwrap();
        assert!(left.contains("removed by configuration"), "{left}");
        assert!(cluster.site.lab.processes(name, "paxos-node").unwrap().is_empty());
    }
    assert_eq!(cluster.voters(), ["n1", "n2", "n3"]);
    cluster.ctl(&["up"]).expect(0);
    cluster.ctl(&["up", "--dry-run", "--detailed-exitcode"]).expect(0).prints("No changes");
    cluster.ctl(&HEALTHY).expect(0).prints("can lose 1 node");
    await_more_writes(&load).await;
    verify_writes(load.stop().await, &cluster.target(&["n1", "n2", "n3"]), &[]).await;
}

/// A host's data is wiped. The host can rejoin only with a new id, and the cluster must reject a
/// node that starts from a copy of the old data (PITFALLS 8, 27).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn wiped_host_returns_with_a_new_id_and_its_old_id_never_votes() {
    let Some(cluster) = Cluster::new("wiped", 3, 3) else { return };
    let load = cluster.load(8, &["n1", "n3"]);
    await_more_writes(&load).await;
    let lab = &cluster.site.lab;
    // The next step kills n2, so make another node the leader. Killing a leader leaves its pending
    // writes with an unknown outcome, which this test does not allow.
    cluster.ctl(&["member", "lead", "n1"]).expect(0);
    // Keep a copy of n2's data, including its promises, for later in this test.
    cluster.site.kill_node("n2");
    lab.output("n2", "cp -a /var/lib/paxos /opt/found && rm -rf /var/lib/paxos").unwrap();
    await_more_writes(&load).await;

    // `up` must not restart n2 with its old id, and its error must suggest the fix.
    let output = cluster.ctl(&["up"]).expect(7);
    output.prints("error[GUARD] n2").prints(" member rebuild n2`");
    let output = cluster.ctl(&["member", "add", "n2", "--yes"]).expect(7);
    output.prints("could vote twice").prints(" member rebuild n2`");
    assert!(!lab.run("n2", "test -e /var/lib/paxos/identity").unwrap().status.success());

    // Give the host the new name n6 and the new id 6 in the inventory. Then one command replaces
    // the member.
    let text = cluster.text().replace("name = \"n2\"\nid = 2\n", "name = \"n6\"\nid = 6\n");
    fs::write(&cluster.inventory, text).unwrap();
    cluster.ctl(&["member", "add", "n6", "--yes"]).expect(7).prints("member replace n2 n6");
    let output = cluster.ctl(&["member", "replace", "n2", "n6", "--dry-run"]).expect(0);
    output.prints("change the voters from n1, n2, n3 to n1, n3, n6").prints("dry run");
    let output = cluster.ctl(&["member", "replace", "n2", "n6", "--yes"]).expect(0);
    let output = output.prints("redundancy restored: 3 of 3 voters caught up, can lose 1 more");
    output.prints("was not changed: it has no host with the name n2 and id 2");
    assert_eq!(cluster.voters(), ["n1", "n6", "n3"]);
    assert_eq!(cluster.members()["configuration"]["removed"], serde_json::json!([2]));
    await_more_writes(&load).await;
    // Repeating the command does nothing.
    cluster.ctl(&["member", "replace", "n2", "n6", "--yes"]).expect(0).prints("No changes");

    // Start a node with the old data of n2, on other ports. The cluster must not accept this node
    // as a member.
    let old = "cd /opt && chown -R root found && mkdir old && \
               cp $(ls -t paxos/node-*.toml | head -n 1) old/node.toml && \
               cp paxos/access.toml paxos/members.toml paxos/releases/*/paxos-node old/ && \
               sed -i 's/^id = 6/id = 2/; s/^name = \"n6\"/name = \"n2\"/; \
               s|/var/lib/paxos|/opt/found|; s/:6379/:8379/; s/:7380/:8380/; s/:7381/:8381/' \
               old/node.toml && \
               (setsid old/paxos-node --config old/node.toml >old/out 2>&1 </dev/null &)";
    lab.output("n2", old).unwrap();
    let ask = "/opt/old/paxos-node --config /opt/old/node.toml";
    eventually("the old node is running, or has written its tombstone", || {
        let runs = lab.run("n2", &format!("{ask} get /status")).unwrap();
        let gone = lab.run("n2", "test -e /opt/found/tombstone").unwrap();
        (runs.status.success() || gone.status.success()).then_some(())
    });
    for _ in 0..3 {
        await_more_writes(&load).await;
        let status = lab.run("n2", &format!("{ask} get /status")).unwrap();
        if let Ok(status) = serde_json::from_slice::<serde_json::Value>(&status.stdout) {
            assert_ne!(status["role"], "leader", "{status}");
        }
        for host in ["n1", "n3"] {
            let ask = "/opt/paxos/paxos-host node get /status";
            let status: serde_json::Value =
                serde_json::from_str(&lab.output(host, ask).unwrap()).unwrap();
            let peers = status["peers"].as_array().unwrap();
            assert!(peers.iter().all(|peer| peer["id"] != 2), "{status}");
        }
    }
    assert_eq!(cluster.voters(), ["n1", "n6", "n3"]);
    verify_writes(load.stop().await, &cluster.target(&["n1", "n3"]), &[]).await;
}

/// Creates a cluster where n4 and n5 have replaced n1 and n2 while n3 was stopped.
fn replaced_while_n3_was_stopped(lab: &str) -> Option<Cluster> {
    let cluster = Cluster::new(lab, 5, 3)?;
    cluster.ctl(&["call", "SET", "k", "v"]).expect(0);
    cluster.ctl(&["stop", "-n", "n3", "--yes"]).expect(0);
    for (old, new, id) in [("n1", "n4", 4), ("n2", "n5", 5)] {
        cluster.write_host(new, id, new, "");
        let output = cluster.ctl(&["member", "replace", old, new, "--yes"]).expect(0);
        output.prints("2 of 3 voters caught up").prints("n3 is down").never_prints("4 voters");
    }
    assert_eq!(cluster.voters(), ["n3", "n4", "n5"]);
    // n3 knows only n1, n2 and itself. Check that the removed nodes n1 and n2 have stopped, so that
    // they cannot tell n3 about the new members.
    for host in ["n1", "n2"] {
        assert!(cluster.site.lab.processes(host, "paxos-node").unwrap().is_empty());
    }
    Some(cluster)
}

/// Removing a member must warn if a learner has not fsynced the removal, because after a crash that
/// learner would trust the removed member's key again.
#[test]
#[ignore = "needs root"]
fn removal_warns_if_a_learner_has_not_persisted_it() {
    let Some(cluster) = Cluster::with_behaviour("unsynced", 3, 2, "chaos = true\n") else { return };
    cluster.write_host("n3", 3, "n3", "role = \"learner\"\n");
    cluster.ctl(&["member", "add", "n3", "--yes"]).expect(0);
    let admin = |words: &str| {
        let line = format!("/opt/paxos/paxos-host node admin {words}");
        cluster.ctl(&["exec", "-n", "n3", "--as-node", "--", &line]).expect(0).stdout
    };
    admin("chaos disk 10000 600");
    let output = cluster.ctl(&["member", "remove", "n2", "--yes"]).expect(0);
    // Expect the warning only if the change is still pending on n3. On a slow machine, the delayed
    // fsync may finish before the command does.
    if admin("member list").replace(' ', "").contains(r#""change_under_way":true"#) {
        output.prints("a member that missed the removal");
    }
}

/// Loses the host of n3, and puts n4, whose ssh key is unknown, in its place in the inventory. Then
/// follows the hints.
fn follow_the_advice_for_a_lost_host() {
    let Some(cluster) = Cluster::new("lost", 4, 3) else { return };
    let ctl = |line: &str| cluster.ctl(&Vec::from_iter(line.split(' ')));
    ctl("member lead n1").expect(0);
    cluster.site.lab.power_off("n3").unwrap();
    // A host that loses power closes no connections, and it counts as alive until they time out.
    for survivor in ["n1", "n2"] {
        eventually("the survivors notice the loss of n3", || {
            let status = cluster.site.node_status(survivor);
            let mut peers = status["peers"].as_array()?.iter();
            peers.any(|peer| peer["id"] == 3 && peer["connected"] == false).then_some(())
        });
    }
    let (known_hosts, n4) = (cluster.site.lab.known_hosts(), cluster.site.address("n4"));
    let keys = fs::read_to_string(&known_hosts).unwrap();
    let keys = keys.split_inclusive('\n').filter(|line| !line.contains(&n4));
    fs::write(&known_hosts, String::from_iter(keys)).unwrap();
    let text = hosts::edit::remove_host(&cluster.text(), "n3").unwrap();
    fs::write(&cluster.inventory, text).unwrap();
    cluster.write_host("n4", 4, "n4", "");

    let trust = "check --trust -n n4";
    assert_eq!(ctl("up --yes").expect(3).never_prints("delete its").suggested(), [trust]);
    ctl(&format!("{trust} --yes")).expect(0).never_prints("firewall");
    ctl("up --yes").expect(2).prints("removes n3 (id 3)").prints("--allow remove-member");
    ctl("up --yes --allow remove-member").expect(0);
    assert_eq!(cluster.voters(), ["n1", "n2", "n4"]);
}

mod long_runs {
    use super::*;

    /// An unsafe change must be rejected with a message that suggests a fix. While the inventory
    /// and the membership differ, every command must suggest the same fix.
    #[test]
    #[ignore = "long run"]
    fn pitfall_25_unsafe_change_is_rejected_with_a_suggested_fix() {
        let Some(cluster) = Cluster::new("shared", 4, 3) else { return };
        // The inventory does not contain n4, so the error shows the lines to add.
        let output = cluster.ctl(&["member", "add", "n4", "--yes"]).expect(2);
        output.prints("error[USAGE] n4").prints("[[host]]");
        cluster.ctl(&["member", "remove", "n9", "--yes"]).expect(2).prints("n3 (id 3)");
        cluster.ctl(&["member", "remove", "n3"]).expect(2).prints("--yes");

        // n4 is in the inventory, but is not a member yet.
        cluster.write_host("n4", 4, "n4", "role = \"learner\"\n");
        cluster.ctl(&["up", "--dry-run", "--detailed-exitcode"]).expect(10).prints("n4");
        cluster.ctl(&["status", "-o", "wide"]).expect(0).prints("not a member").prints("voter");
        cluster.ctl(&HEALTHY).expect(0).prints("can lose 1 node");

        // Change a cluster setting. Repeating the command does nothing.
        cluster.ctl(&["member", "settings", "--lease-ms", "80", "--yes"]).expect(0);
        cluster
            .ctl(&["member", "settings", "--lease-ms", "80", "--yes"])
            .expect(0)
            .prints("No changes");
        let version = e2e::binaries::store_version();
        let settings =
            format!("settings: leases of 80 ms, clock drift of 20 %, store version {version}");
        cluster.ctl(&["status", "-o", "wide"]).expect(0).prints(&settings);

        // While one voter is down, no other voter may be removed, but a learner may be added. First
        // transfer leadership to n2 and back, so that the audit log contains a transfer to n1.
        cluster.ctl(&["member", "lead", "n2"]).expect(0);
        cluster.ctl(&["member", "lead", "n1"]).expect(0);
        cluster.site.kill_node("n3");
        let output = cluster.ctl(&["member", "remove", "n1", "--yes"]).expect(7);
        output
            .prints("n3 is down; removing n1 leaves 1 caught-up voter of 2, but a quorum needs 2");
        cluster.ctl(&["member", "add", "n4", "--yes"]).expect(0).prints("n3 is down");
        cluster
            .ctl(&["member", "lead", "n4"])
            .expect(2)
            .prints("is a learner and cannot become the leader");
        cluster.ctl(&["member", "promote", "n4", "--yes"]).expect(2).prints("role = \"voter\"");
        let text = cluster.text().replace("role = \"learner\"", "role = \"voter\"");
        fs::write(&cluster.inventory, text).unwrap();
        cluster.ctl(&["status", "-o", "wide"]).expect(12).prints("member promote n4");
        cluster
            .ctl(&["member", "promote", "n4", "--yes"])
            .expect(0)
            .prints("3 of 4 voters caught up");

        // A dead voter may be removed. Its host is still reachable, but the node must not start
        // again.
        let with_n3 = cluster.text();
        let output = cluster.ctl(&["member", "remove", "n3", "--yes"]).expect(0);
        output.prints("redundancy: 3 of 3 voters caught up").prints("id 3 will never be reused");
        // Another operator still has n3 in the inventory.
        fs::write(&cluster.inventory, &with_n3).unwrap();
        let tombstone = cluster.site.lab.output("n3", "cat /var/lib/paxos/tombstone").unwrap();
        assert!(tombstone.contains("removed by configuration"), "{tombstone}");
        cluster.expect_all_commands_report("n3 (id 3) was removed");
        assert!(cluster.site.lab.processes("n3", "paxos-node").unwrap().is_empty());
        // While all nodes are stopped, no node can tell `up` that n3 was removed. `up` must still
        // not start n3 (PITFALLS 91).
        cluster.ctl(&["stop", "--all", "--yes"]).expect(0);
        cluster.ctl(&["up"]).expect(9).prints("n3 (id 3) was removed");
        assert!(cluster.site.lab.processes("n3", "paxos-node").unwrap().is_empty());
        cluster
            .ctl(&["up", "--dry-run", "--detailed-exitcode"])
            .expect(10)
            .prints("n3 (id 3) was removed");
        cluster.ctl(&["status", "-o", "wide"]).expect(0).prints("removed");
        cluster.ctl(&["member", "add", "n3", "--yes"]).expect(2).prints("be reused");
        cluster.ctl(&["member", "remove", "n3", "--dry-run"]).expect(0).prints("No changes");
        cluster
            .ctl(&["member", "remove", "3", "--yes"])
            .expect(0)
            .prints("delete its [[host]] now");
        assert_eq!(cluster.text(), with_n3);
        cluster
            .ctl(&["member", "remove", "n3", "--yes"])
            .expect(0)
            .prints("commented out the [[host]]");
        let audit = cluster.ctl(&["debug", "audit"]).expect(0);
        audit.prints("member add n4").prints("member remove n3").prints("member lead n1");
    }

    #[test]
    #[ignore = "long run"]
    fn advice_for_a_lost_host_that_left_the_inventory_leads_to_its_replacement() {
        follow_the_advice_for_a_lost_host();
    }

    /// PITFALLS 113: only n3 and n5 are left. Together they are a quorum, but n3 was stopped when
    /// n5 joined and does not have its address. There is no leader that `up` could query for the
    /// current members, so `up` itself must give n3 the address of n5.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long run"]
    async fn pitfall_113_two_members_that_do_not_know_each_other_form_a_quorum() {
        let Some(cluster) = replaced_while_n3_was_stopped("outsiders") else { return };
        cluster.site.lab.power_off("n4").unwrap();
        let output = cluster.ctl(&["up", "--skip-unreachable", "--allow=undo-stop"]);
        output.prints("was given the address of n5");
        let read = eventually("a reply", || {
            let output = cluster.ctl(&["call", "GET", "k"]);
            (output.code == 0).then_some(output.stdout)
        });
        assert_eq!(read, "v\n");
    }
}
