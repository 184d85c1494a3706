//! Kills `paxosctl` in the middle of a membership change. The same command must continue the
//! change.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Cluster;
use crate::lab_site::{HEALTHY, eventually};
use crate::local_cluster::within;

/// After `paxosctl` was killed, all voters must run again within this time. Their hosts start them
/// without `paxosctl`.
const STARTED_WITHIN: Duration = Duration::from_secs(10);

impl Cluster {
    fn is_member(&self, name: &str) -> bool {
        let members = self.members()["members"].as_array().unwrap().clone();
        let mut roles = members.iter().filter(|it| it["name"] == name).map(|it| &it["membership"]);
        roles.any(|role| role == "voter" || role == "learner")
    }

    fn identity(&self, host: &str) -> String {
        let ask = "cat /var/lib/paxos/identity 2>/dev/null";
        String::from_utf8(self.site.lab.run(host, ask).unwrap().stdout).unwrap()
    }
}

/// `paxosctl member add` is killed in two of its phases. The same command must then finish the
/// change. A killed run must not leave a voter that has not caught up (PITFALLS 77, 90). The next
/// test covers the phases that `member add` and `member replace` have in common.
#[test]
fn pitfall_77_interrupted_addition_is_finished_by_the_same_command() {
    let Some(cluster) = Cluster::new("half", 3, 2) else { return };
    let add = ["member", "add", "n3", "--yes"];
    cluster.write_host("n3", 3, "n3", "");
    for phase in ["add the node as a learner", "make the node a voter"] {
        let ended = cluster.site.kill_at(&cluster.inventory, &add, |line| line.contains(phase));
        assert!(ended.is_none(), "`{phase}` never began: {ended:?}");
        let voters = cluster.voters();
        // On a busy machine, `paxosctl` may have made n3 a voter before it is killed.
        let may_vote = phase == "make the node a voter";
        assert!(voters == ["n1", "n2"] || may_vote, "killed in `{phase}`: {voters:?}");
    }
    cluster.ctl(&add).expect(0);
    cluster.ctl(&add).expect(0).says("No changes");
    assert_eq!(cluster.voters(), ["n1", "n2", "n3"]);
    assert_eq!(cluster.site.lab.processes("n3", "paxos-node").unwrap().len(), 1);
    cluster.ctl(&HEALTHY).expect(0).says("can lose 1 more");
    cluster.ctl(&["debug", "audit"]).expect(0).says("member add n3");
}

/// `paxosctl member replace` is killed at each step. After each kill, the cluster must have three
/// running voters and serve clients. The same command must finish the replacement, and must format
/// the disk of the new node only once. The new node must be unable to start until it is a member,
/// because it would not learn of removals. Its host has the list of members of a former node.
#[test]
fn pitfall_77_interrupted_replacement_is_finished_by_the_same_command() {
    let Some(cluster) = Cluster::new("swap", 4, 3) else { return };
    let replace = ["member", "replace", "n1", "n4", "--yes"];
    let (before, replaced) = (["n1", "n2", "n3"], ["n2", "n3", "n4"]);
    cluster.write_host("n4", 4, "n4", "");
    let former_list = "mkdir /opt/paxos; touch /opt/paxos/members.toml; chown -R paxos /opt/paxos";
    cluster.site.lab.output("n4", former_list).unwrap();
    let mut identities = BTreeSet::new();
    let killed = cluster.site.kill_at_each_step(&cluster.inventory, &replace, |step| {
        let began = Instant::now();
        eventually("the cluster serves", || {
            (cluster.ctl(&["call", "SET", "step", step]).code == 0).then_some(())
        });
        eventually("all voters run", || {
            let voters = cluster.voters();
            assert!(voters == before || voters == replaced, "killed at `{step}`: {voters:?}");
            let runs =
                |host: &String| !cluster.site.lab.processes(host, "paxos-node").unwrap().is_empty();
            voters.iter().all(runs).then_some(())
        });
        let can_start = "test -e /var/lib/paxos/identity && test -e /opt/paxos/members.toml";
        if cluster.site.lab.output("n4", can_start).is_ok() {
            eventually("n4 can start, so it is a member", || cluster.is_member("n4").then_some(()));
        }
        identities.insert(cluster.identity("n4"));
        within(&format!("healthy after a kill at `{step}`"), began.elapsed(), STARTED_WITHIN);
    });
    assert!(killed > 12, "the tool was killed only {killed} times");
    identities.remove("");
    assert_eq!(identities.len(), 1, "the disk was formatted once");
    // n1 has left the inventory, so the hosts need a new copy of it.
    cluster.ctl(&replace).expect(0).says("the voters do not change");
    cluster.ctl(&replace).expect(0).says("No changes");
    assert_eq!(cluster.voters(), replaced);

    assert!(cluster.site.lab.processes("n1", "paxos-node").unwrap().is_empty());
    assert_eq!(cluster.site.lab.processes("n4", "paxos-node").unwrap().len(), 1);
    cluster.ctl(&HEALTHY).expect(0).says("can lose 1 more");
    cluster.ctl(&["debug", "audit"]).expect(0).says("member replace n1 n4");
}
