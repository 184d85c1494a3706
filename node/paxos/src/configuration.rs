//! The cluster configuration (members and cluster settings), and the changes that can be made to
//! it.
//!
//! Configuration k is chosen in slot s_k and governs the slots above s_k, up to and including
//! s_(k+1) (DESIGN §3). The initial configuration has number 0 and belongs to slot 0.
//! `paxos-node format` writes it to disk.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use rules::rule;

use crate::ballot::{NodeId, Slot};

/// The cluster's members, their identities, and the cluster settings.
///
/// **Why it is safe to change the lease length L and the clock drift ρ:**
/// - A ballot's leases use the L and ρ of that ballot's configuration.
/// - Each grant states its own length, and the leader relies on the grant for that length, reduced
///   by ρ percent. Nodes may therefore even use different values of L, if `paxos-node format` was
///   run with different settings files.
/// - By the time a node learns that configuration k + 1 is chosen, no lease from configuration k is
///   valid. If the leader of configuration k proposed the change, it ended its own lease in the
///   same step in which the change was chosen. If a leader with a higher ballot re-proposed the
///   change, it first had to wait for the old grants to expire, and it serves no reads until the
///   change is complete.
/// - An acceptor honors every grant until it expires, even if L is reduced. After a restart, it
///   blocks other ballots for the longest L on its disk. No grant can have been longer, because a
///   node records a configuration before it promises any of that configuration's ballots.
/// - A larger ρ applies from the first ballot of the configuration that introduces it.
///
/// **Why it is safe to change `store_version`.** It can only be raised, and only to a version that
/// every member reports that it supports. The log determines the slot at which all nodes switch to
/// the new version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct Configuration {
    /// Opaque to the protocol. It is stored here so that every snapshot and backup identifies its
    /// cluster.
    pub cluster_uuid: [u8; 16],
    pub number: u32,
    /// The slot that holds this configuration. The configuration governs the slots above it.
    pub slot: Slot,
    pub members: BTreeMap<NodeId, Member>,
    /// Ids of removed members. They are never reused (PITFALLS 27).
    pub removed: BTreeSet<NodeId>,
    /// If `None`, each replica uses its local settings until [`Change::Settings`] sets cluster-wide
    /// values.
    pub lease_terms: Option<LeaseTerms>,
    /// The version of the state machine that applies this configuration's slots.
    pub store_version: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct LeaseTerms {
    /// L: the length of a lease grant in microseconds, measured on the acceptor's clock.
    pub lease_us: u64,
    /// ρ: the maximum difference between the rates of two clocks, in percent.
    pub drift_percent: u32,
}

impl LeaseTerms {
    /// The default allows two hosts to slew their clocks by 10% in opposite directions (PITFALLS
    /// 117).
    pub const DRIFT_PERCENT_DEFAULT: u32 = 20;
    /// With a larger clock drift, too little of a lease would remain after subtracting the drift.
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
    /// The name by which operators refer to this member.
    pub name: String,
    pub role: Role,
    /// The random number that `paxos-node format` wrote to the member's disk. If the disk is
    /// reformatted, the node is no longer recognized as this member.
    pub incarnation: u64,
    /// The raw Ed25519 public key for peer connections. Empty if they are not encrypted.
    pub public_key: Vec<u8>,
    /// The host:port at which other nodes connect to this member.
    pub peer_address: String,
    /// The host:port at which clients connect to this member.
    pub client_address: String,
    /// The host:port of this member's read-only HTTP endpoints.
    pub http_address: String,
}

impl Member {
    /// Returns this member's name and addresses, as (field label, value) pairs. No two voters may
    /// share any of these values.
    fn unique_fields(&self) -> [(&'static str, &str); 4] {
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
    /// A non-voting member. It receives the whole log.
    Learner,
}

/// A member's addresses. See [`Member`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    pub peer: String,
    pub client: String,
    pub http: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a member, always as a learner. If `in_place_of` names a voter that the new member is
    /// going to replace, the two may share a name and addresses, because they may be the same
    /// machine. `store_version` is the newest store version that the new member's binary supports,
    /// if known.
    Add { node: NodeId, member: Member, in_place_of: Option<NodeId>, store_version: Option<u32> },
    /// Promotes a caught-up learner to a voter.
    Promote(NodeId),
    /// Removes a member permanently.
    Remove(NodeId),
    /// Atomically replaces the voter `old` with the caught-up learner `new`.
    Replace { old: NodeId, new: NodeId },
    /// Makes exactly these members the voters. All other voters are removed permanently, and all
    /// other learners remain learners. Any learner in the set must have caught up.
    Voters(BTreeSet<NodeId>),
    /// Changes a member's addresses, after its ports have changed or its host has moved.
    Move { node: NodeId, to: Addresses },
    /// Changes the cluster settings without changing the membership.
    Settings(ClusterSettings),
}

/// Why a configuration change was rejected. A rejected change was not executed and never will be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeRejection {
    /// `leader` is the leader that this node follows. It is `None` if there is none, or if this
    /// node has just become leader and is not ready for a change yet.
    #[error("{}", match .leader {
        Some(leader) => format!("this node is not the leader: ask {leader}"),
        None => "the cluster has no leader that can serve requests right now: try again in a moment"
            .to_owned(),
    })]
    NotLeading { leader: Option<NodeId> },
    #[error("another membership change is in progress: try again in a moment")]
    UnderWay,
    #[error("this node is transferring leadership to {to}: ask {to} in a moment")]
    TransferringLeadership { to: NodeId },
    #[error("{0} is not a member: add it first")]
    NotAMember(NodeId),
    #[error("{0} is already a member")]
    AlreadyAMember(NodeId),
    #[error("{0} is already a voter")]
    AlreadyAVoter(NodeId),
    #[error("{0} is a learner, and only a voter can be replaced: remove {0} instead")]
    NotAVoter(NodeId),
    #[error("{0} was removed, and ids cannot be reused: choose a new id")]
    IdUsedBefore(NodeId),
    /// Another member has the same name or address. `what` describes the field, such as
    /// `peer address`, and `which` is its value.
    #[error(
        "{node} and {by} would both have the {what} {which}: give {node} a different one. Two \
         members can share it only while a learner replaces a voter (`paxosctl member replace`)"
    )]
    AlreadyInUse { node: NodeId, by: NodeId, what: &'static str, which: String },
    #[error("this change would leave the cluster without a voter: add another voter first")]
    NoVoterLeft,
    #[error("the cluster would have {voters} voters, but at most {voters_max} are allowed")]
    TooManyVoters { voters: usize, voters_max: usize },
    /// The learner and the leader are not connected in both directions, or the learner currently
    /// cannot accept proposals.
    #[error("{0} is unreachable or cannot accept writes: check that it is running")]
    Unreachable(NodeId),
    #[error("{node} is {lag_slots} slots behind: wait until it has caught up")]
    NotCaughtUp { node: NodeId, lag_slots: u64 },
    #[error(
        "the new configuration would not have a quorum: {able} of its voters can be reached and \
         can accept writes, but a quorum needs {needed}; unavailable: {}",
        .missing.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
    )]
    NoQuorum { able: usize, needed: usize, missing: Vec<NodeId> },
    #[error("these settings are already in effect")]
    NothingToChange,
    #[error("{0} already has these addresses")]
    AddressesUnchanged(NodeId),
    #[error(
        "store version {in_effect} is in effect and cannot be lowered to {asked}: the older \
         version could not apply the newer log entries"
    )]
    StoreVersionLowered { in_effect: u32, asked: u32 },
    /// `newest` is the newest store version that the binary on `node` supports, or `None` if the
    /// node is not connected or does not report it.
    #[error("{node} {}", match .newest {
        Some(newest) => format!(
            "supports store versions up to {newest}, not {store_version}: install a newer release \
             there first"
        ),
        None => format!(
            "has not reported that it supports store version {store_version}: check that it is \
             running a current release and is connected"
        ),
    })]
    UnsupportedStoreVersion { node: NodeId, newest: Option<u32>, store_version: u32 },
    #[error(
        "a lease of {} ms does not fit the timing in this node's settings file, which allows {} to \
         {} ms. These limits are derived from heartbeat_ms, phase1_ms and silence_ms: change those \
         on all nodes first",
        .lease_us / 1_000,
        .min_us.div_ceil(1_000),
        .max_us / 1_000
    )]
    LeaseOutOfBounds { lease_us: u64, min_us: u64, max_us: u64 },
    #[error(
        "a clock drift of {drift_percent}% is out of range: use 1% to {}%. If NTP adjusts the \
         clocks, use at least {}%",
        LeaseTerms::DRIFT_PERCENT_MAX,
        LeaseTerms::DRIFT_PERCENT_DEFAULT
    )]
    DriftOutOfBounds { drift_percent: u32 },
}

impl ChangeRejection {
    /// True if retrying the same change later may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            ChangeRejection::NotLeading { .. }
                | ChangeRejection::UnderWay
                | ChangeRejection::TransferringLeadership { .. }
                | ChangeRejection::Unreachable(_)
                | ChangeRejection::NotCaughtUp { .. }
                | ChangeRejection::UnsupportedStoreVersion { newest: None, .. }
                | ChangeRejection::NoQuorum { .. }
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

    /// Returns the size of a majority, which guarantees that any two quorums intersect.
    pub fn quorum_size(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Returns the configuration that results from applying `change`. Its `slot` field is set
    /// later, when the leader proposes it.
    pub fn with_change(&self, change: &Change) -> Result<Configuration, ChangeRejection> {
        let mut next = self.clone();
        next.number += 1;
        match change {
            Change::Add { node, member, in_place_of, store_version } => {
                if self.contains(*node) {
                    return Err(ChangeRejection::AlreadyAMember(*node));
                }
                if rule!(IdsAreNeverReused, self.removed.contains(node)) {
                    return Err(ChangeRejection::IdUsedBefore(*node));
                }
                if let Some(old) = in_place_of.filter(|old| !self.is_voter(*old)) {
                    return Err(match self.contains(old) {
                        true => ChangeRejection::NotAVoter(old),
                        false => ChangeRejection::NotAMember(old),
                    });
                }
                self.check_name_and_addresses_unique(*node, member, *in_place_of)?;
                self.check_store_version(*node, *store_version)?;
                next.members.insert(*node, Member { role: Role::Learner, ..member.clone() });
            }
            Change::Promote(node) => next.promote(*node)?,
            Change::Remove(node) => next.remove(*node)?,
            Change::Replace { old, new } => {
                if self.contains(*old) && !self.is_voter(*old) {
                    return Err(ChangeRejection::NotAVoter(*old));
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
        // A learner may share its name and addresses with the voter that it is going to replace,
        // but they must be unique once it becomes a voter.
        for (node, member) in &next.members {
            if next.is_voter(*node) && !self.is_voter(*node) {
                next.check_name_and_addresses_unique(*node, member, None)?;
            }
        }
        match next.voters().count() {
            0 => Err(ChangeRejection::NoVoterLeft),
            voters if voters > Self::VOTERS_MAX => {
                Err(ChangeRejection::TooManyVoters { voters, voters_max: Self::VOTERS_MAX })
            }
            _ => Ok(next),
        }
    }

    fn move_member(&mut self, node: NodeId, to: &Addresses) -> Result<(), ChangeRejection> {
        let member = self.members.get(&node).ok_or(ChangeRejection::NotAMember(node))?;
        let moved = Member {
            peer_address: to.peer.clone(),
            client_address: to.client.clone(),
            http_address: to.http.clone(),
            ..member.clone()
        };
        if moved == *member {
            return Err(ChangeRejection::AddressesUnchanged(node));
        }
        self.check_name_and_addresses_unique(node, &moved, None)?;
        self.members.insert(node, moved);
        Ok(())
    }

    /// Returns an error if another member, apart from `except`, already has `member`'s name or one
    /// of its addresses.
    fn check_name_and_addresses_unique(
        &self,
        node: NodeId,
        member: &Member,
        except: Option<NodeId>,
    ) -> Result<(), ChangeRejection> {
        let others = self.members.iter().filter(|(id, _)| **id != node && Some(**id) != except);
        for (by, other) in others {
            for ((what, own), (_, theirs)) in
                member.unique_fields().into_iter().zip(other.unique_fields())
            {
                if own == theirs && !own.is_empty() {
                    let (by, which) = (*by, own.to_owned());
                    return Err(ChangeRejection::AlreadyInUse { node, by, what, which });
                }
            }
        }
        Ok(())
    }

    /// Returns an error if `node` does not support the store version in effect. `newest` is the
    /// newest version that it supports. `None` means unknown, which is acceptable only for version 1.
    pub(crate) fn check_store_version(
        &self,
        node: NodeId,
        newest: Option<u32>,
    ) -> Result<(), ChangeRejection> {
        let store_version = self.store_version;
        if newest.unwrap_or(1) < store_version {
            return Err(ChangeRejection::UnsupportedStoreVersion { node, newest, store_version });
        }
        Ok(())
    }

    fn change_settings(&mut self, settings: ClusterSettings) -> Result<(), ChangeRejection> {
        if let Some(terms) = &mut self.lease_terms {
            terms.lease_us = settings.lease_us.unwrap_or(terms.lease_us);
            terms.drift_percent = settings.drift_percent.unwrap_or(terms.drift_percent);
            if !(1..=LeaseTerms::DRIFT_PERCENT_MAX).contains(&terms.drift_percent) {
                let drift_percent = terms.drift_percent;
                return Err(ChangeRejection::DriftOutOfBounds { drift_percent });
            }
        }
        if let Some(asked) = settings.store_version {
            let in_effect = self.store_version;
            if rule!(StoreVersionNeverGoesBack, asked < in_effect) {
                return Err(ChangeRejection::StoreVersionLowered { in_effect, asked });
            }
            self.store_version = asked;
        }
        Ok(())
    }

    fn promote(&mut self, node: NodeId) -> Result<(), ChangeRejection> {
        let member = self.members.get_mut(&node).ok_or(ChangeRejection::NotAMember(node))?;
        if member.role == Role::Voter {
            return Err(ChangeRejection::AlreadyAVoter(node));
        }
        member.role = Role::Voter;
        Ok(())
    }

    fn remove(&mut self, node: NodeId) -> Result<(), ChangeRejection> {
        self.members.remove(&node).ok_or(ChangeRejection::NotAMember(node))?;
        self.removed.insert(node);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_addresses_preserves_member_identity_and_role() {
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
        let next = known.with_change(&moves(1, "a")).expect("a new address");
        let moved = &next.members[&NodeId(1)];
        assert_eq!(
            (next.number, &*moved.client_address, &*moved.peer_address),
            (1, "a:7379", "a:7380")
        );
        assert_eq!((&*moved.name, moved.incarnation, moved.role), ("n1", 7, Role::Voter));
        assert_eq!(next.members[&NodeId(2)], known.members[&NodeId(2)]);

        assert_eq!(
            next.with_change(&moves(1, "a")),
            Err(ChangeRejection::AddressesUnchanged(NodeId(1)))
        );
        assert_eq!(next.with_change(&moves(3, "b")), Err(ChangeRejection::NotAMember(NodeId(3))));
        let taken = next.with_change(&moves(2, "a")).expect_err("the address of n1");
        assert!(taken.to_string().starts_with("n2 and n1 would both have the peer address a:7380"));
    }
}
