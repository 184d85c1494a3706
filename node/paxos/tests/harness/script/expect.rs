//! The `expect` script command, which reports a violation if the cluster is not in the expected
//! state. Liveness tests need it: a missing leader violates no safety invariant, so no other check
//! would report it.

use paxos::NodeId;

use super::{Interpreter, number};

impl Interpreter {
    pub(super) fn expect(&mut self, words: &[&str]) {
        if let Err(missed) = self.is_as_expected(words) {
            self.cluster().checker.fail(missed);
        }
    }

    fn is_as_expected(&mut self, words: &[&str]) -> Result<(), String> {
        let paused = self.paused.clone();
        let cluster = self.cluster();
        let leading = cluster.leaders().into_iter().map(|(node, _)| node);
        // Ignore a paused leader: it does not know yet that it was deposed.
        let leading: Vec<NodeId> = leading.filter(|node| !paused.contains(node)).collect();
        let must_lead = |expected: &[NodeId]| match leading == expected {
            true => Ok(()),
            false => Err(format!("the leaders are {leading:?}, expected: {expected:?}")),
        };
        match *words {
            ["leader", node] => must_lead(&[NodeId(number(node, "") as u32)]),
            ["follower", node] => match leading[..] {
                [leader] if u64::from(leader.0) != number(node, "") => Ok(()),
                _ => Err(format!(
                    "the leaders are {leading:?}, expected: exactly one, other than n{node}"
                )),
            },
            ["no_leader"] => must_lead(&[]),
            ["ballots", most] => {
                let begun = cluster.checker.started_ballot_count() as u64;
                match begun <= number(most, "") {
                    true => Ok(()),
                    false => Err(format!("{begun} ballots were started, expected: at most {most}")),
                }
            }
            ["acknowledged", count] => {
                let done = cluster.checker.acknowledged_count() as u64;
                let lost = cluster.checker.lost_count();
                match (done == number(count, ""), lost) {
                    (true, 0) => Ok(()),
                    _ => Err(format!(
                        "{done} batches are acknowledged and {lost} lost, expected: {count} and 0"
                    )),
                }
            }
            ["running", node] => match cluster.is_up(NodeId(number(node, "") as u32)) {
                true => Ok(()),
                false => Err(format!("n{node} stopped, but it is still needed")),
            },
            ["removed", node] => match cluster.has_tombstone(NodeId(number(node, "") as u32)) {
                true => Ok(()),
                false => Err(format!("n{node} did not stop after its removal")),
            },
            ["waiting", node, most] => {
                let process = cluster.process(NodeId(number(node, "") as u32));
                let waiting = process.map_or(0, |process| process.pending.len() as u64);
                match waiting <= number(most, "") {
                    true => Ok(()),
                    false => Err(format!(
                        "{waiting} batches are waiting at n{node}, expected: at most {most}"
                    )),
                }
            }
            ["failovers", node, count] => {
                let replica = cluster.replica(NodeId(number(node, "") as u32));
                let counted = replica.expect("the node is running").failover_count();
                match counted == number(count, "") {
                    true => Ok(()),
                    false => Err(format!("n{node} counted {counted} failovers, expected: {count}")),
                }
            }
            ["converged"] => match cluster.has_converged() {
                true => Ok(()),
                false => Err("not all members have applied all chosen entries".to_owned()),
            },
            _ => panic!("unknown expectation: {words:?}"),
        }
    }
}
