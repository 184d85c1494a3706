//! The configuration: the members of the cluster and the cluster settings.
//!
//! Configuration k is chosen in slot s_k. It is in effect for the slots above s_k, up to and
//! including s_(k+1) (DESIGN §3). The first configuration has number 0 and belongs to slot 0. The
//! command `paxos-node format` writes it to disk.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use rules::rule;

use crate::ballot::{NodeId, Slot};

/// The members of the cluster, their identities, and the cluster settings.
///
/// **Why it is safe to change the lease length L and the clock drift ρ:**
/// - The leases of a ballot use the L and the ρ of the configuration of this ballot.
/// - Each grant states its length, and the leader relies on it for this length minus ρ. So the
///   nodes may even use different values of L, if `paxos-node format` got different settings
///   files.
/// - When a node learns that configuration k + 1 is chosen, no lease of configuration k is valid.
///   If the leader of configuration k proposed the change, this leader ended its own lease in the
///   step in which the change was chosen. If a leader with a higher ballot proposed the change
///   again, that leader first had to wait until the old grants ended. It serves no reads before the
///   change is complete.
/// - An acceptor keeps every grant to its end, even if L becomes shorter. After a restart, it
///   blocks other ballots for the longest L on its disk. No grant was longer, because a node
///   records a configuration before it promises any ballot of this configuration.
/// - A larger ρ applies from the first ballot of the configuration that states it.
///
/// **Why it is safe to change `store_version`.** It is only raised, and only to a version that
/// every member reports to support. The log says from which slot on all nodes use the new version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Configuration {
    /// The protocol only passes it on. So each snapshot and each backup names its cluster.
    pub cluster_uuid: [u8; 16],
    pub number: u32,
    /// The slot that holds this configuration. It is in effect for the higher slots.
    pub slot: Slot,
    pub members: BTreeMap<NodeId, Member>,
    /// Ids of removed members. They are never used again (PITFALLS 27).
    pub removed: BTreeSet<NodeId>,
    /// With `None`, each replica uses its own settings, until [`Change::Settings`] sets common values.
    pub lease_terms: Option<LeaseTerms>,
    /// Version of the state machine that applies the slots of this configuration.
    pub store_version: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct LeaseTerms {
    /// L: the length of a lease grant in microseconds, by the acceptor's clock.
    pub lease_us: u64,
    /// ρ: the largest difference between the rates of two clocks, in percent.
    pub drift_percent: u32,
}

impl LeaseTerms {
    /// Default: two hosts may correct their clocks by 10 % in opposite directions (PITFALLS 117).
    pub const DRIFT_PERCENT_DEFAULT: u32 = 20;
    /// With a larger ρ, the usable part of a lease would be too short.
    pub const DRIFT_PERCENT_MAX: u32 = 50;
}

/// New values for the cluster settings. `None` keeps the current value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    pub lease_us: Option<u64>,
    pub drift_percent: Option<u32>,
    pub store_version: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Member {
    /// The name that operators see and use for this member.
    pub name: String,
    pub role: Role,
    /// Random number that `paxos-node format` wrote to the member's disk. If the disk is formatted
    /// again, the node no longer counts as this member.
    pub incarnation: u64,
    /// Raw Ed25519 key for the links between nodes; empty if they are not encrypted.
    pub public_key: Vec<u8>,
    /// host:port where other nodes connect to this member.
    pub peer_address: String,
    /// host:port at which clients reach this node.
    pub client_address: String,
    /// host:port of this member's read-only HTTP pages.
    pub http_address: String,
}

impl Member {
    /// Returns the name and the addresses of this member, each with a description. Two voters must
    /// not share any of these values.
    fn labels(&self) -> [(&'static str, &str); 4] {
        [
            ("name", &self.name),
            ("peer address", &self.peer_address),
            ("client address", &self.client_address),
            ("http address", &self.http_address),
        ]
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum Role {
    #[default]
    Voter,
    /// Receives the whole log but has no vote.
    Learner,
}

/// The addresses of a member: see [`Member`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    pub peer: String,
    pub client: String,
    pub http: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a member, always as a learner. It may have the name and addresses of the voter
    /// `in_place_of`, which it will replace, because both may be the same machine. `store_version`
    /// is the newest store version that the program of the new member supports, if this is known.
    Add { node: NodeId, member: Member, in_place_of: Option<NodeId>, store_version: Option<u32> },
    /// Turns a learner that has caught up into a voter.
    Promote(NodeId),
    /// Removes a member permanently.
    Remove(NodeId),
    /// Replaces the voter `old` with the learner `new`, which has caught up, in one step.
    Replace { old: NodeId, new: NodeId },
    /// Makes exactly these members the voters. Other voters are removed permanently, and other
    /// learners stay learners. A learner in the set must have caught up.
    Voters(BTreeSet<NodeId>),
    /// Changes the addresses of a member, because it listens on other ports or its host has moved.
    Move { node: NodeId, to: Addresses },
    /// Changes the shared settings and keeps the members.
    Settings(ClusterSettings),
}

/// Why a configuration change was refused. A refused change was not executed and never will be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeRefusal {
    /// `leader` is the leader that this node follows. `None` if there is none, or if this node has
    /// just become leader and cannot take a change yet.
    #[error("{}", match .leader {
        Some(leader) => format!("this node does not lead: ask {leader}"),
        None => "the cluster has no leader that can take requests now: try again in a moment"
            .to_owned(),
    })]
    NotLeading { leader: Option<NodeId> },
    #[error("another membership change is not finished yet: try again in a moment")]
    UnderWay,
    #[error("this node is transferring its leadership to {to}: ask {to} in a moment")]
    HandingOver { to: NodeId },
    #[error("{0} is not a member: add it first")]
    NotAMember(NodeId),
    #[error("{0} is a member already")]
    AlreadyAMember(NodeId),
    #[error("{0} is a voter already")]
    AlreadyAVoter(NodeId),
    #[error("{0} is a learner, and only a voter can be replaced: remove {0} instead")]
    NotAVoter(NodeId),
    #[error("{0} was removed, and an id is never used again: take a new id")]
    IdUsedBefore(NodeId),
    /// Another member has the same name or address. `what` is the kind of this value, such as `peer
    /// address`, and `which` is the value.
    #[error(
        "{node} and {by} would both have the {what} {which}: give {node} another one. Two members \
         can share it only while a learner replaces a voter (`paxosctl member replace`)"
    )]
    Taken { node: NodeId, by: NodeId, what: &'static str, which: String },
    #[error("this change would leave the cluster without a voter: add another voter first")]
    NoVoterLeft,
    #[error("the cluster would have {voters} voters, but at most {voters_max} are allowed")]
    TooManyVoters { voters: usize, voters_max: usize },
    /// The learner and the leader are not connected in both directions, or the learner cannot
    /// accept proposals now.
    #[error("{0} cannot be reached, or cannot accept writes: check that it runs")]
    Unreachable(NodeId),
    #[error("{node} is {behind_slots} slots behind: wait until it has caught up")]
    NotCaughtUp { node: NodeId, behind_slots: u64 },
    #[error(
        "the new configuration would have no quorum now: {able} of its voters can be reached and \
         accept writes, {needed} are needed; missing: {}",
        .missing.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
    )]
    CouldNotAnswer { able: usize, needed: usize, missing: Vec<NodeId> },
    #[error("these settings are already in effect")]
    NothingToChange,
    #[error("{0} has these addresses already")]
    NothingToMove(NodeId),
    #[error(
        "store version {in_effect} is in effect and cannot be lowered to {asked}: the older \
         version could not apply the newer log entries"
    )]
    StoreVersionLowered { in_effect: u32, asked: u32 },
    /// `newest` is the newest store version that the program of `node` supports; `None` if the node
    /// is not connected or does not report it.
    #[error("{node} {}", match .newest {
        Some(newest) => format!(
            "supports store versions up to {newest}, not {store_version}: install a newer release \
             there first"
        ),
        None => format!(
            "has not reported that it supports store version {store_version}: check that it runs, \
             is connected, and has a current release"
        ),
    })]
    CannotDo { node: NodeId, newest: Option<u32>, store_version: u32 },
    #[error(
        "a lease of {} ms does not fit the timing in this node's settings file, which allows \
         {} to {} ms. The limits follow from heartbeat_ms, phase1_ms and silence_ms: change these \
         on all nodes first",
        .lease_us / 1_000,
        .least_us.div_ceil(1_000),
        .most_us / 1_000
    )]
    LeaseOutOfBounds { lease_us: u64, least_us: u64, most_us: u64 },
    #[error(
        "a clock drift of {drift_percent} % is out of range: use 1 to {} %. If NTP corrects the \
         clocks, use at least {} %",
        LeaseTerms::DRIFT_PERCENT_MAX,
        LeaseTerms::DRIFT_PERCENT_DEFAULT
    )]
    DriftOutOfBounds { drift_percent: u32 },
}

impl ChangeRefusal {
    /// True if the same change may succeed later.
    pub fn passes(&self) -> bool {
        matches!(
            self,
            ChangeRefusal::NotLeading { .. }
                | ChangeRefusal::UnderWay
                | ChangeRefusal::HandingOver { .. }
                | ChangeRefusal::Unreachable(_)
                | ChangeRefusal::NotCaughtUp { .. }
                | ChangeRefusal::CannotDo { newest: None, .. }
                | ChangeRefusal::CouldNotAnswer { .. }
        )
    }
}

impl Configuration {
    pub const VOTERS_MAX: usize = 9;

    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|(_, member)| member.role == Role::Voter).map(|(id, _)| *id)
    }

    pub fn is_voter(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.role == Role::Voter)
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.members.contains_key(&node)
    }

    /// Returns the size of a majority, so that any two quorums have a voter in common.
    pub fn quorum_size(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Returns the configuration that results from `change`. Its field `slot` is set later, when
    /// the leader proposes the new configuration.
    pub fn changed(&self, change: &Change) -> Result<Configuration, ChangeRefusal> {
        let mut next = self.clone();
        next.number += 1;
        match change {
            Change::Add { node, member, in_place_of, store_version } => {
                if self.contains(*node) {
                    return Err(ChangeRefusal::AlreadyAMember(*node));
                }
                if rule!(IdsAreNeverReused, self.removed.contains(node)) {
                    return Err(ChangeRefusal::IdUsedBefore(*node));
                }
                if let Some(old) = in_place_of.filter(|old| !self.is_voter(*old)) {
                    return Err(match self.contains(old) {
                        true => ChangeRefusal::NotAVoter(old),
                        false => ChangeRefusal::NotAMember(old),
                    });
                }
                self.check_untaken(*node, member, *in_place_of)?;
                self.check_can_do(*node, *store_version)?;
                next.members.insert(*node, Member { role: Role::Learner, ..member.clone() });
            }
            Change::Promote(node) => next.promote(*node)?,
            Change::Remove(node) => next.remove(*node)?,
            Change::Replace { old, new } => {
                if self.contains(*old) && !self.is_voter(*old) {
                    return Err(ChangeRefusal::NotAVoter(*old));
                }
                next.promote(*new)?;
                next.remove(*old)?;
            }
            Change::Voters(voters) => {
                for node in voters.iter().filter(|node| !self.is_voter(**node)) {
                    next.promote(*node)?;
                }
                for node in self.voters().filter(|node| !voters.contains(node)) {
                    next.remove(node)?;
                }
            }
            Change::Move { node, to } => next.move_member(*node, to)?,
            Change::Settings(settings) => next.change_settings(*settings)?,
        }
        // A learner may have the name and the addresses of the voter that it will replace. When the
        // learner becomes a voter, no other member may have them.
        for (node, member) in &next.members {
            if next.is_voter(*node) && !self.is_voter(*node) {
                next.check_untaken(*node, member, None)?;
            }
        }
        match next.voters().count() {
            0 => Err(ChangeRefusal::NoVoterLeft),
            voters if voters > Self::VOTERS_MAX => {
                Err(ChangeRefusal::TooManyVoters { voters, voters_max: Self::VOTERS_MAX })
            }
            _ => Ok(next),
        }
    }

    fn move_member(&mut self, node: NodeId, to: &Addresses) -> Result<(), ChangeRefusal> {
        let member = self.members.get(&node).ok_or(ChangeRefusal::NotAMember(node))?;
        let moved = Member {
            peer_address: to.peer.clone(),
            client_address: to.client.clone(),
            http_address: to.http.clone(),
            ..member.clone()
        };
        if moved == *member {
            return Err(ChangeRefusal::NothingToMove(node));
        }
        self.check_untaken(node, &moved, None)?;
        self.members.insert(node, moved);
        Ok(())
    }

    /// Returns an error if another member already has the name or an address of `member`. Ignores
    /// the member `except`.
    fn check_untaken(
        &self,
        node: NodeId,
        member: &Member,
        except: Option<NodeId>,
    ) -> Result<(), ChangeRefusal> {
        let others = self.members.iter().filter(|(id, _)| **id != node && Some(**id) != except);
        for (by, other) in others {
            for ((what, own), (_, theirs)) in member.labels().into_iter().zip(other.labels()) {
                if own == theirs && !own.is_empty() {
                    let (by, which) = (*by, own.to_owned());
                    return Err(ChangeRefusal::Taken { node, by, what, which });
                }
            }
        }
        Ok(())
    }

    /// Returns an error if `node` does not support the store version in effect. `newest` is the
    /// newest version that it supports; `None` if it is unknown, which is enough only for version 1.
    pub(crate) fn check_can_do(
        &self,
        node: NodeId,
        newest: Option<u32>,
    ) -> Result<(), ChangeRefusal> {
        let store_version = self.store_version;
        if newest.unwrap_or(1) < store_version {
            return Err(ChangeRefusal::CannotDo { node, newest, store_version });
        }
        Ok(())
    }

    fn change_settings(&mut self, settings: ClusterSettings) -> Result<(), ChangeRefusal> {
        if let Some(terms) = &mut self.lease_terms {
            terms.lease_us = settings.lease_us.unwrap_or(terms.lease_us);
            terms.drift_percent = settings.drift_percent.unwrap_or(terms.drift_percent);
            if !(1..=LeaseTerms::DRIFT_PERCENT_MAX).contains(&terms.drift_percent) {
                let drift_percent = terms.drift_percent;
                return Err(ChangeRefusal::DriftOutOfBounds { drift_percent });
            }
        }
        if let Some(asked) = settings.store_version {
            let in_effect = self.store_version;
            if rule!(StoreVersionNeverGoesBack, asked < in_effect) {
                return Err(ChangeRefusal::StoreVersionLowered { in_effect, asked });
            }
            self.store_version = asked;
        }
        Ok(())
    }

    fn promote(&mut self, node: NodeId) -> Result<(), ChangeRefusal> {
        let member = self.members.get_mut(&node).ok_or(ChangeRefusal::NotAMember(node))?;
        if member.role == Role::Voter {
            return Err(ChangeRefusal::AlreadyAVoter(node));
        }
        member.role = Role::Voter;
        Ok(())
    }

    fn remove(&mut self, node: NodeId) -> Result<(), ChangeRefusal> {
        self.members.remove(&node).ok_or(ChangeRefusal::NotAMember(node))?;
        self.removed.insert(node);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_moves_and_stays_what_it_is() {
        let addresses = |host: &str| Addresses {
            peer: format!("{host}:7380"),
            client: format!("{host}:7379"),
            http: format!("{host}:7381"),
        };
        let mut known = Configuration::default();
        for id in 1..=2 {
            let member = Member { name: format!("n{id}"), incarnation: 7, ..Member::default() };
            known.members.insert(NodeId(id), member);
        }
        let moves = |node, host| Change::Move { node: NodeId(node), to: addresses(host) };
        let next = known.changed(&moves(1, "a")).expect("a new address");
        let moved = &next.members[&NodeId(1)];
        assert_eq!(
            (next.number, &*moved.client_address, &*moved.peer_address),
            (1, "a:7379", "a:7380")
        );
        assert_eq!((&*moved.name, moved.incarnation, moved.role), ("n1", 7, Role::Voter));
        assert_eq!(next.members[&NodeId(2)], known.members[&NodeId(2)]);

        assert_eq!(next.changed(&moves(1, "a")), Err(ChangeRefusal::NothingToMove(NodeId(1))));
        assert_eq!(next.changed(&moves(3, "b")), Err(ChangeRefusal::NotAMember(NodeId(3))));
        let taken = next.changed(&moves(2, "a")).expect_err("the address of n1");
        assert!(taken.to_string().starts_with("n2 and n1 would both have the peer address a:7380"));
    }
}
