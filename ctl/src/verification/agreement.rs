//! Checks that the nodes of a cluster agree: each ballot had one leader, and all nodes have the same
//! state.

use std::collections::{BTreeMap, BTreeSet};

use api::status::NodeStatus;

/// Checks that each ballot had at most one leader, and that the ballot contains that leader's ID.
/// `outputs` holds each node's complete log output. Returns the number of ballots that had a
/// leader.
pub fn check_ballot_leaders(outputs: &BTreeMap<u32, String>) -> Result<usize, String> {
    let mut led_ballots = BTreeSet::new();
    for (id, text) in outputs {
        for ballot in won_ballots(text) {
            let ballot =
                ballot.ok_or_else(|| format!("n{id} became leader without logging a ballot"))?;
            if !ballot.ends_with(&format!(".{id}")) {
                return Err(format!("n{id} became leader in another node's ballot: {ballot}"));
            }
            if !led_ballots.insert(ballot.to_owned()) {
                return Err(format!("n{id} became leader a second time in {ballot}"));
            }
        }
    }
    Ok(led_ballots.len())
}

/// Returns the ballot of each election win in a node's log, or `None` for a line that has no
/// ballot.
fn won_ballots(log: &str) -> impl Iterator<Item = Option<&str>> {
    let lines = log.lines().filter(|line| line.contains("this node leads"));
    lines.map(|line| line.split_once("ballot=")?.1.split(' ').next())
}

/// Compares the state hashes published by all nodes. Returns the number of slots for which every
/// node has the same hash. Returns 0 if a node does not respond or no slot is common to all nodes,
/// because the comparison then proves nothing (PITFALLS 53). Returns an error naming the first slot
/// at which two nodes differ.
pub fn compare_states(statuses: &[Option<NodeStatus>]) -> Result<usize, String> {
    struct Seen<'a> {
        first_node: &'a str,
        hash: &'a str,
        node_count: usize,
    }
    let mut by_slot = BTreeMap::new();
    for status in statuses.iter().flatten() {
        let name = status.name.as_str();
        for state in &status.state_hashes {
            let first_seen = Seen { first_node: name, hash: state.hash.as_str(), node_count: 0 };
            let seen = by_slot.entry(state.slot).or_insert(first_seen);
            if seen.hash != state.hash {
                return Err(format!("slot {}: {} and {name} differ", state.slot, seen.first_node));
            }
            seen.node_count += 1;
        }
    }
    Ok(by_slot.values().filter(|seen| seen.node_count == statuses.len()).count())
}

#[cfg(test)]
mod tests {
    use api::status::StateHash;

    use super::*;

    #[test]
    fn states_without_a_common_slot_prove_nothing() {
        let node = |name: &str, hashes: &[(u64, &str)]| {
            let hash =
                |(slot, hash): &(u64, &str)| StateHash { slot: *slot, hash: (*hash).to_owned() };
            let state_hashes = hashes.iter().map(hash).collect();
            Some(NodeStatus { name: name.to_owned(), state_hashes, ..NodeStatus::default() })
        };
        let (one, two) =
            (node("n1", &[(64, "a"), (128, "b")]), node("n2", &[(128, "b"), (192, "c")]));
        assert_eq!(compare_states(&[one.clone(), two.clone()]), Ok(1));
        assert_eq!(compare_states(&[one.clone(), two, None]), Ok(0), "one node does not respond");
        assert_eq!(compare_states(&[one.clone(), node("n2", &[(192, "c")])]), Ok(0));
        assert_eq!(
            compare_states(&[one.clone(), node("n2", &[])]),
            Ok(0),
            "one node has no hashes yet"
        );
        let differs = compare_states(&[one, node("n2", &[(64, "x")])]);
        assert_eq!(differs, Err("slot 64: n1 and n2 differ".to_owned()));
    }

    #[test]
    fn ballot_won_twice_is_detected() {
        let check = |texts: &[(u32, &str)]| {
            let lines = texts.iter().map(|(id, text)| (*id, (*text).to_owned()));
            check_ballot_leaders(&lines.collect())
        };
        let line = |ballot: &str| format!("INFO node: this node leads ballot={ballot} adopted=0\n");
        let (one, two) = (line("0.1.1"), line("0.2.2"));
        assert_eq!(check(&[(1, &one), (2, &two)]), Ok(2));
        let again = format!("{one}… started …\n{one}");
        assert!(check(&[(1, &again), (2, &two)]).is_err_and(|found| found.contains("second time")));
        assert!(check(&[(1, &two)]).is_err_and(|found| found.contains("another node's")));
        assert!(check(&[(1, "this node leads")]).is_err());
    }
}
