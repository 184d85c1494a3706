//! Drops packets between hosts, without closing connections. Firewall rules at the receiver drop
//! the packets and count them. If a rule has dropped no packet, the fault had no effect, and the
//! run fails.

use std::collections::BTreeMap;

use ctl::verification::faults::Links;

use super::faults::Evidence;
use super::fleet::Fleet;
use crate::lab_harness::TABLE;

impl Fleet {
    /// Drops the packets on these network links. Returns the nodes that now have firewall rules.
    pub(crate) fn cut(&self, links: &Links) -> Vec<u32> {
        let mut deaf: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        for (from, to) in links {
            deaf.entry(*to).or_default().push(self.all[from].address.to_string());
        }
        for (to, from) in &deaf {
            self.rule(*to, &format!("ip saddr {{ {} }} counter drop", from.join(", ")));
        }
        deaf.into_keys().collect()
    }

    /// Drops a random share of all packets that arrive at these nodes.
    pub(crate) fn drop_packets(&self, nodes: &[u32], percent: u32) {
        let rule = format!("iif != lo numgen random mod 100 < {percent} counter drop");
        for node in nodes {
            self.rule(*node, &rule);
        }
    }

    /// Drops all packets to and from a node, including those of clients.
    pub(crate) fn silence(&self, node: u32) {
        self.site.partition(&self.all[&node].host);
    }

    /// Drops the incoming packets of a node that match `rule`. Replaces the node's previous rules.
    fn rule(&self, node: u32, rule: &str) {
        let rules = format!(
            "table {TABLE} {{}}\ndelete table {TABLE}\ntable {TABLE} {{\n\
             chain input {{\ntype filter hook input priority -190\n{rule}\n}}\n}}\n"
        );
        self.shell(&self.all[&node].host, &format!("nft -f - <<'END'\n{rules}END"));
    }

    /// Removes the firewall rules. Returns how many packets were dropped at each node.
    pub(crate) fn heal_network(&self, nodes: &[u32]) -> Vec<Evidence> {
        let mut dropped = Vec::new();
        for node in nodes {
            let host = &self.all[node].host;
            let listed = self.shell(host, &format!("nft list table {TABLE}"));
            self.shell(host, &format!("nft delete table {TABLE}"));
            let counters = listed.split("packets ").skip(1);
            let counts = counters.filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok());
            dropped.push((*node, counts.sum::<u64>()));
        }
        let all: Vec<String> = dropped.iter().map(|(node, n)| format!("n{node} {n}")).collect();
        let acted = !dropped.is_empty() && dropped.iter().all(|(_, count)| *count > 0);
        vec![Evidence::of(acted, format!("packets dropped: {}", all.join(", ")))]
    }
}
