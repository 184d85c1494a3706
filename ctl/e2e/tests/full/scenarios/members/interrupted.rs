//! Kills `paxosctl` in the middle of a membership change. Rerunning the command must resume the
//! change.

use super::Cluster;
use crate::lab_harness::HEALTHY;

/// `paxosctl member add` is killed in two of its phases. The same command must then finish the
/// change. A killed run must not leave a voter that has not caught up (PITFALLS 77, 90). A test in
/// `safety_net.rs` covers the phases that `member add` and `member replace` have in common.
#[test]
#[ignore = "needs root"]
fn pitfall_77_interrupted_addition_is_finished_by_the_same_command() {
    let Some(cluster) = Cluster::new("half", 3, 2) else { return };
    let add = ["member", "add", "n3", "--yes"];
    cluster.write_host("n3", 3, "n3", "");
    for phase in ["add the node as a learner", "promote the node to voter"] {
        let ended = cluster.site.kill_at(&cluster.inventory, &add, |line| line.contains(phase));
        assert!(ended.is_none(), "`{phase}` never started: {ended:?}");
        let voters = cluster.voters();
        // On a busy machine, `paxosctl` may have promoted n3 before it is killed.
        let may_vote = phase == "promote the node to voter";
        assert!(voters == ["n1", "n2"] || may_vote, "killed in `{phase}`: {voters:?}");
    }
    cluster.ctl(&add).expect(0);
    cluster.ctl(&add).expect(0).prints("No changes");
    assert_eq!(cluster.voters(), ["n1", "n2", "n3"]);
    assert_eq!(cluster.site.lab.processes("n3", "paxos-node").unwrap().len(), 1);
    cluster.ctl(&HEALTHY).expect(0).prints("can lose 1 node");
    cluster.ctl(&["debug", "audit"]).expect(0).prints("member add n3");
}
