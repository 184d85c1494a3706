//! Membership changes in the event loop: proposes the changes that administrators request, and
//! connects to new members.

mod command;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use config::{MemberConfig, Members};
use paxos::{BatchId, Configuration, Member, NodeId, Now, Role};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::ConsensusThread;
use super::admin::{Reply, try_again};
use crate::consensus::ProposalOutcome;
use crate::settings;
use store::commands::split_address;

/// Connections to a removed member stay open for this long, so that it finds out about its removal.
/// The removed member cannot use them for anything else (`peers/members.rs`).
const DEPARTING_US: u64 = 60_000_000;
/// After this long without a leader, a node assumes that its configuration is the latest.
const CONFIGURATION_KNOWN_AFTER: Duration = Duration::from_secs(10);

/// A configuration exported from one node so that an administrator can import it on another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exported {
    pub number: u32,
    pub removed: Vec<u32>,
    pub members_toml: String,
}

#[derive(Debug, Default)]
pub struct Membership {
    own: NodeId,
    /// Admin clients waiting for the result of a membership change, keyed by the change's id.
    waiting: HashMap<BatchId, Reply>,
    /// The last configuration for which this node updated its peer connections.
    last_configuration: Configuration,
    /// Removed members that may not know of their removal yet, each with the time until which its
    /// connections stay open.
    departing: BTreeMap<NodeId, (Member, u64)>,
    /// Nodes that this node connects to in addition to its configuration, because it may not know
    /// the current members. They come from the members file used at its first start, or from an
    /// administrator. If such a node is a member, the address given here is used until the
    /// configuration changes that address. Non-members are dropped once this node has joined and
    /// has a leader.
    pub introduced: BTreeMap<NodeId, Member>,
    /// Number of the last configuration whose differences from `node.toml` were logged.
    last_logged_number: Option<u32>,
    /// The store version at the first slot. A new member may replay the log from there.
    first_store_version: u32,
}

impl Membership {
    pub fn new(own: NodeId, configuration: &Configuration, initial: Configuration) -> Membership {
        let mut introduced = initial.members;
        // Once this node has joined, only the configuration is authoritative. The members file may
        // be out of date, or a malicious leader may have added a key to it.
        introduced.retain(|id, member| {
            let known = configuration.members.get(id);
            is_before_joining(own, configuration)
                || known.is_some_and(|known| known.peer_address == member.peer_address)
        });
        Membership {
            own,
            last_configuration: configuration.clone(),
            introduced,
            first_store_version: initial.store_version,
            ..Membership::default()
        }
    }

    /// Records the configuration in effect. `leader` is the live leader known to this node. Returns
    /// true if the peer connections must be updated.
    pub fn follow(&mut self, now: Now, current: &Configuration, leader: Option<NodeId>) -> bool {
        let count = self.departing.len() + self.introduced.len();
        self.departing.retain(|id, (_, end_us)| now.mono_us < *end_us && !current.contains(*id));
        // A malicious host may have added a node to `introduced`. Drop all non-members from that
        // list as soon as this node can get later configurations from its leader.
        if current.contains(self.own) && leader.is_some_and(|leader| current.contains(leader)) {
            self.introduced.retain(|id, _| current.contains(*id));
        }
        let has_dropped_nodes = self.departing.len() + self.introduced.len() < count;
        if current.number == self.last_configuration.number {
            return has_dropped_nodes;
        }
        // Keep introduced nodes that are not in this configuration: a joining node first applies
        // old configurations, which do not include the current members. Drop an introduced member
        // once the configuration changes its address.
        self.introduced.retain(|id, _| {
            let Some(member) = current.members.get(id) else { return true };
            let known = self.last_configuration.members.get(id);
            is_before_joining(self.own, current)
                || known.is_some_and(|known| known.peer_address == member.peer_address)
        });
        // Compare with the members as of the last call, because several changes may have been
        // applied since then.
        let previous = std::mem::replace(&mut self.last_configuration, current.clone());
        let mut previous = self.without_untrusted(previous).members;
        previous.retain(|id, _| current.removed.contains(id));
        let until_us = now.mono_us + DEPARTING_US;
        self.departing.extend(previous.into_iter().map(|(id, member)| (id, (member, until_us))));
        true
    }

    /// Drops untrusted members from an old configuration. A joining node replays old
    /// configurations. Their members may have been removed long ago, and their keys stolen since,
    /// so it trusts only the members listed in `introduced`.
    fn without_untrusted(&self, mut configuration: Configuration) -> Configuration {
        let is_old = is_before_joining(self.own, &configuration);
        configuration.members.retain(|id, _| !is_old || self.introduced.contains_key(id));
        configuration
    }

    /// Returns the nodes that this node may connect to: members, recently removed members, and the
    /// `introduced` nodes, through which it can discover the current members (PITFALLS 113).
    pub fn reachable_nodes(&self, configuration: &Configuration) -> Configuration {
        let mut reachable = self.without_untrusted(configuration.clone());
        let introduced =
            self.introduced.iter().filter(|(id, _)| !configuration.removed.contains(id));
        let departing = self.departing.iter().map(|(id, (member, _))| (id, member));
        for (id, member) in departing.chain(introduced) {
            let has_same_key = |other: &Member| other.public_key == member.public_key;
            if let Some(known) = reachable.members.get_mut(id) {
                if known.incarnation == member.incarnation && has_same_key(known) {
                    known.peer_address.clone_from(&member.peer_address);
                }
            } else if *id != self.own
                && (member.public_key.is_empty() || !reachable.members.values().any(has_same_key))
            {
                reachable.members.insert(*id, member.clone());
            }
        }
        reachable
    }
}

/// Whether `configuration` dates from before node `own` joined. In that case the node's members
/// file is newer, so the addresses in the file take precedence.
fn is_before_joining(own: NodeId, configuration: &Configuration) -> bool {
    !configuration.contains(own) && !configuration.removed.contains(&own)
}

impl ConsensusThread {
    /// Connects to the members of a new configuration, and reports the results of membership
    /// changes to the waiting admin clients. Runs after every event-loop iteration.
    pub(crate) fn follow_configuration(&mut self, now: Now) {
        let leader = self.consensus.replica.working_leader(now);
        if self.membership.follow(now, self.consensus.configuration(), leader) {
            self.persist_lease();
            self.update_connections();
        }
        for (id, outcome) in self.consensus.take_outcomes() {
            let Some(reply) = self.membership.waiting.remove(&id) else { continue };
            let result = match outcome {
                ProposalOutcome::Chosen { number, slot } => {
                    Ok(json!({ "configuration": number, "slot": slot.0.to_string() }))
                }
                ProposalOutcome::Lost => Err(try_again(
                    "the change was not applied because the leader changed: try again",
                )),
                ProposalOutcome::Unknown => Err(try_again(
                    "the outcome is unknown: check it with `paxosctl status -o wide`",
                )),
            };
            let _ = reply.send(result);
        }
    }

    pub(crate) fn lease_setting_mismatches(&self) -> Vec<String> {
        let file = &self.setup.config.behaviour;
        let Some(terms) = self.consensus.configuration().lease_terms else { return Vec::new() };
        let settings = [
            ("lease_ms", file.lease_ms, terms.lease_us / 1_000),
            ("drift_percent", file.drift_percent.into(), terms.drift_percent.into()),
        ];
        let text = |(name, own, cluster)| format!("{name} = {own}, but the cluster uses {cluster}");
        settings.into_iter().filter(|(_, own, cluster)| own != cluster).map(text).collect()
    }

    /// Describes each listen address whose port differs from the one in the cluster configuration.
    pub(crate) fn listen_address_mismatches(&self) -> Vec<String> {
        let Some(member) = self.consensus.configuration().members.get(&self.setup.identity.id)
        else {
            return Vec::new();
        };
        let listen = &self.setup.config.listen;
        let ports = [
            ("client", listen.client, &member.client_address),
            ("peer", listen.peer, &member.peer_address),
            ("http", listen.http, &member.http_address),
        ];
        let text = |(setting, own, known)| {
            format!("listen.{setting} = \"{own}\", but the cluster has {known} on record")
        };
        ports
            .into_iter()
            .filter(|(_, own, known)| is_different_address(*own, known))
            .map(text)
            .collect()
    }

    /// Logs the differences between `node.toml` and the cluster configuration, once per
    /// configuration. Does nothing until there is a leader or [`CONFIGURATION_KNOWN_AFTER`] has
    /// passed, because until then the configuration may be outdated.
    pub(crate) fn log_settings_differences(&mut self, now: Now) {
        let number = self.consensus.configuration().number;
        let is_known = self.consensus.replica.working_leader(now).is_some()
            || self.setup.latest_status.started.elapsed() >= CONFIGURATION_KNOWN_AFTER;
        if !is_known || self.membership.last_logged_number.replace(number) == Some(number) {
            return;
        }
        for mismatch in self.lease_setting_mismatches() {
            tracing::warn!(
                "node.toml has {mismatch}. The value in node.toml has no effect. To change the \
                 value for the whole cluster, run `paxosctl member settings`"
            );
        }
        for mismatch in self.listen_address_mismatches() {
            tracing::warn!(
                "this node listens on a different address than the cluster has on record: \
                 node.toml has {mismatch}. Clients and peers connect to the recorded address, so \
                 they can reach this node only if a router forwards their connections. To use the \
                 address in node.toml, set its port in the inventory and run `paxosctl up`. To use \
                 the recorded address, set it in node.toml and restart the node"
            );
        }
    }

    /// Persists the longest lease that this node may grant, because it must honor that lease after
    /// a restart.
    fn persist_lease(&self) {
        if !self.consensus.replica.takes_part_in_leases() {
            return;
        }
        let lease_us = self.consensus.replica.lease_terms().lease_us;
        if let Err(error) = self.setup.scrubber.store_lease(lease_us) {
            tracing::error!(
                "cannot save the lease duration to disk ({error:#}). This node needs it after a \
                 restart to honor the leases that it granted"
            );
        }
    }

    fn update_connections(&mut self) {
        let configuration = self.consensus.configuration();
        let reachable = self.membership.reachable_nodes(configuration);
        if let Err(error) = self.connections.update_members(&reachable) {
            tracing::error!(
                number = configuration.number,
                "not connecting to an invalid member: {error}"
            );
        }
    }

    pub(super) fn member_id(&self, text: &str) -> Result<NodeId> {
        let members = &self.consensus.configuration().members;
        let named = members.iter().filter(|(_, member)| member.name == text);
        match named.map(|(id, _)| *id).collect::<Vec<_>>()[..] {
            [id] => Ok(id),
            // Two members can have the same name while one is replacing the other.
            [first, second, ..] => {
                bail!("{first} and {second} are both named `{text}`: use the id instead")
            }
            [] => match text.strip_prefix('n').unwrap_or(text).parse() {
                Ok(id) => Ok(NodeId(id)),
                Err(_) => bail!("no member is named `{text}`"),
            },
        }
    }

    /// Imports a configuration exported by another node. Useful when all known peers have been
    /// replaced or reject this node's connections. If the configuration shows that this node was
    /// removed, the node stops without asking a quorum to confirm the removal, because the members
    /// may reject its connections.
    pub(super) fn import(&mut self, text: &str) -> Result<Value> {
        let exported: Exported =
            serde_json::from_str(text).context("the input is not the output of `member export`")?;
        let members = Members::parse_exported(&exported.members_toml, "the imported members")?;
        let (own, theirs) = (self.setup.identity.cluster.to_string(), &members.cluster_uuid);
        if !theirs.eq_ignore_ascii_case(&own) {
            bail!(
                "these members belong to cluster {theirs}, but this node belongs to cluster {own}"
            );
        }
        let (known, number) = (self.consensus.configuration().number, exported.number);
        if exported.removed.contains(&self.setup.identity.id.0) {
            self.shutdown.removed_by = Some(number);
            return Ok(json!({ "removed_by": number, "news": true }));
        }
        if number <= known {
            return Ok(json!({ "configuration": known, "news": false }));
        }
        self.introduce(settings::configuration(&members).members)?;
        Ok(json!({ "configuration": known, "told_of": number, "news": true }))
    }

    /// Connects to nodes that may not be members yet. Returns an error if a key or an address is
    /// invalid.
    fn introduce(&mut self, members: BTreeMap<NodeId, Member>) -> Result<()> {
        let introduced = Configuration { members, ..Configuration::default() };
        self.connections.check_members(&introduced)?;
        self.membership.introduced.extend(introduced.members);
        self.update_connections();
        Ok(())
    }

    pub(super) fn export_configuration(&self) -> Exported {
        let configuration = self.consensus.configuration();
        let members = configuration.members.iter().map(|(id, member)| MemberConfig {
            id: id.0,
            name: member.name.clone(),
            role: match member.role {
                Role::Voter => config::Role::Voter,
                Role::Learner => config::Role::Learner,
            },
            incarnation: format!("{:016x}", member.incarnation),
            public_key: hex::encode(&member.public_key),
            peer: member.peer_address.clone(),
            client: member.client_address.clone(),
            http: member.http_address.clone(),
        });
        let members = Members {
            cluster_uuid: self.setup.identity.cluster.to_string(),
            members: members.collect(),
            store_version: Some(self.membership.first_store_version),
            ..Members::default()
        };
        Exported {
            number: configuration.number,
            removed: configuration.removed.iter().map(|id| id.0).collect(),
            members_toml: members.to_toml(),
        }
    }
}

/// Whether this node's advertised address (`known`) differs from its listen address (`own`).
/// Compares only the ports, because `known` may be a host name or a router's address. If `own` is a
/// loopback address, compares the hosts too.
fn is_different_address(own: SocketAddr, known: &str) -> bool {
    let (host, port) = split_address(known);
    let is_other_host = host.parse::<IpAddr>().is_ok_and(|host| host != own.ip());
    !known.is_empty() && (own.port() != port || (own.ip().is_loopback() && is_other_host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_reached_at_its_new_address_until_the_configuration_changes_it() {
        let (n1, n2) = (NodeId(1), NodeId(2));
        let member = |address: &str, incarnation| Member {
            peer_address: address.to_owned(),
            incarnation,
            ..Member::default()
        };
        let with = |number, address| {
            let members = [(n1, member("10.0.0.1:7380", 6)), (n2, member(address, 7))].into();
            Configuration { number, members, ..Configuration::default() }
        };
        let old = with(1, "10.0.0.2:7380");
        let mut membership = Membership::new(n1, &old, old.clone());
        let reached = |membership: &Membership, configuration: &Configuration| {
            membership.reachable_nodes(configuration).members[&n2].peer_address.clone()
        };
        // The administrator's entry for n2 has a different `incarnation`, so it describes a node
        // with a different disk. This node must keep using n2's known address.
        membership.introduced.insert(n2, member("10.0.0.66:7380", 8));
        assert_eq!(reached(&membership, &old), "10.0.0.2:7380");
        membership.introduced.insert(n2, member("10.0.0.22:7380", 7));
        assert_eq!(reached(&membership, &old), "10.0.0.22:7380");
        membership.follow(Now::default(), &with(2, "10.0.0.23:7380"), None);
        assert_eq!(reached(&membership, &with(2, "10.0.0.23:7380")), "10.0.0.23:7380");
        assert_eq!(reached(&membership, &with(3, "10.0.0.2:7380")), "10.0.0.2:7380");
    }

    #[test]
    fn different_port_or_loopback_host_is_a_different_address() {
        let check = |own: &str, known: &str, expect: bool| {
            assert_eq!(is_different_address(own.parse().unwrap(), known), expect, "{own}, {known}");
        };
        check("0.0.0.0:7379", "10.0.0.12:7379", false);
        check("0.0.0.0:7479", "10.0.0.12:7379", true);
        check("10.0.0.12:7379", "203.0.113.9:7379", false);
        check("127.0.0.1:7379", "127.0.0.2:7379", true);
        check("127.0.0.1:7379", "localhost:7379", false);
        check("[::1]:7379", "[::1]:7379", false);
        check("[::]:7479", "[fd77::12]:7379", true);
        check("0.0.0.0:7379", "", false);
    }

    /// Returns a configuration with the given members, each as an id and a peer address.
    fn configuration<const N: usize>(number: u32, members: [(u32, &str); N]) -> Configuration {
        let member = |(id, address): (u32, &str)| {
            (NodeId(id), Member { peer_address: address.to_owned(), ..Member::default() })
        };
        let members = members.map(member).into();
        Configuration { number, members, ..Configuration::default() }
    }

    /// A malicious leader added n77 to the members file of the new node n5.
    #[test]
    fn restarted_member_ignores_non_members_in_its_members_file() {
        let file = configuration(0, [(3, "c"), (77, "planted")]);
        let joined = configuration(4, [(3, "c"), (5, "own")]);
        assert_eq!(Membership::new(NodeId(5), &joined, file).reachable_nodes(&joined), joined);
    }

    /// A malicious leader added n77 to the members file of the new node n5, and n78 to a list that
    /// an administrator imported.
    #[test]
    fn member_with_a_leader_trusts_only_members() {
        let file = configuration(0, [(3, "c"), (77, "planted")]);
        let joined = configuration(4, [(3, "c"), (5, "own")]);
        let mut membership = Membership::new(NodeId(5), &file, file.clone());
        membership.introduced.insert(NodeId(78), Member::default());
        let mut reachable = |configuration, leader: Option<u32>| {
            let has_changed = membership.follow(Now::default(), configuration, leader.map(NodeId));
            (has_changed, membership.reachable_nodes(configuration).members.len())
        };
        assert_eq!(reachable(&file, Some(3)), (false, 3), "n5 has not joined yet");
        assert_eq!(reachable(&joined, None), (true, 4), "n3 may have been replaced since");
        assert_eq!(reachable(&joined, Some(77)), (false, 4));
        assert_eq!(reachable(&joined, Some(3)), (true, 2));
    }

    /// A new node starts with the current members in its members file, then applies the log from
    /// the beginning, including old configurations. It must never accept connections from n2 and
    /// n3, which appear only in those old configurations. The addresses in the file are used until
    /// a configuration that includes the new node changes them.
    #[test]
    fn joining_node_is_connected_only_to_current_members_while_it_applies_old_configurations() {
        let file = configuration(1, [(1, "new"), (4, "d"), (5, "e"), (6, "own")]);
        let mut membership = Membership::new(NodeId(6), &file, file.clone());
        for (old, expected) in [
            (configuration(2, [(2, "b"), (3, "c")]), "1=new 4=d 5=e"),
            (configuration(3, [(1, "old"), (2, "b"), (4, "d")]), "1=new 4=d 5=e"),
            (configuration(4, [(1, "newest"), (4, "d"), (6, "own")]), "1=newest 4=d 5=e 6=own"),
        ] {
            assert!(membership.follow(Now::default(), &old, None));
            let reachable = membership.reachable_nodes(&old).members;
            let text =
                |(id, member): (&NodeId, &Member)| format!("{}={}", id.0, member.peer_address);
            assert_eq!(reachable.iter().map(text).collect::<Vec<_>>().join(" "), expected);
        }
    }

    #[test]
    fn export_keeps_its_json_format() {
        test_support::samples::assert_round_trip::<Exported>("exported_members");
    }
}
