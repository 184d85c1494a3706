//! Executes the admin socket's `member …` requests. Members are identified by id or by name.

use anyhow::{Context, Result, anyhow, bail};
use api::admin::{self, MemberChange};
use config::validate;
use paxos::{Addresses, Change, ClusterSettings, Member, NodeId, Now, Role};
use serde_json::{Value, json};

use super::ConsensusThread;
use crate::consensus_thread::admin::{Reply, try_again};

impl ConsensusThread {
    /// Connects to a node, which need not be a member, and asks it for missing log entries.
    pub(crate) fn meet(&mut self, node: admin::Node) -> Result<Value> {
        let (peer, member) = new_member(node)?;
        self.introduce([(peer, member)].into())?;
        self.consensus.request_entries(peer);
        Ok(json!({ "asks": peer.0 }))
    }

    /// Proposes a configuration change. The outcome is sent to `reply`.
    pub(crate) fn change(&mut self, now: Now, change: MemberChange, reply: &Reply) -> Result<()> {
        // The members after the change. Their keys and addresses must be usable for peer
        // connections.
        let mut next = self.consensus.configuration().clone();
        let change = match change {
            MemberChange::Add { node, in_place_of, store_version_newest } => {
                let in_place_of = in_place_of.map(|old| self.member_id(&old)).transpose()?;
                let (node, member) = new_member(node)?;
                next.members.entry(node).or_insert_with(|| member.clone());
                self.connections.check_members(&next)?;
                Change::Add { node, member, in_place_of, store_version: store_version_newest }
            }
            MemberChange::Promote(member) => Change::Promote(self.member_id(&member)?),
            MemberChange::Remove(member) => Change::Remove(self.member_id(&member)?),
            MemberChange::Replace { old, new } => {
                Change::Replace { old: self.member_id(&old)?, new: self.member_id(&new)? }
            }
            MemberChange::Voters(members) => {
                let ids = members.iter().map(|member| self.member_id(member));
                Change::Voters(ids.collect::<Result<_, _>>()?)
            }
            MemberChange::Move { member, to } => {
                let to = parse_addresses(&to)?;
                let node = self.member_id(&member)?;
                next.members.entry(node).and_modify(|member| member.peer_address = to.peer.clone());
                self.connections.check_members(&next)?;
                Change::Move { node, to }
            }
            // The leader later validates the new values together with the unchanged settings.
            MemberChange::Settings(admin::Settings { lease_ms, drift_percent, store_version }) => {
                let lease_us = lease_ms.map(|ms| 1_000 * ms);
                Change::Settings(ClusterSettings { lease_us, drift_percent, store_version })
            }
        };
        let id = match self.consensus.change(now, &change) {
            Ok(id) => id,
            Err(rejection) if rejection.is_transient() => {
                return Err(try_again(rejection.to_string()));
            }
            Err(rejection) => bail!(rejection),
        };
        self.membership.waiting.insert(id, reply.clone());
        Ok(())
    }
}

/// Accepts only addresses that are valid in `members.toml`, because `member export` writes that
/// format.
fn parse_addresses(
    admin::Addresses { peer, client, http }: &admin::Addresses,
) -> Result<Addresses> {
    let address = |text: &str| {
        validate::endpoint(text).map_err(|_| anyhow!("the address `{text}` is not host:port"))
    };
    Ok(Addresses { peer: address(peer)?, client: address(client)?, http: address(http)? })
}

/// Validates a node from an admin request, and converts it to a learner.
fn new_member(node: admin::Node) -> Result<(NodeId, Member)> {
    let admin::Node { id, name, incarnation, public_key: key, .. } = node;
    let Addresses { peer, client, http } = parse_addresses(&node.addresses)?;
    let member = Member {
        name,
        role: Role::Learner,
        incarnation: u64::from_str_radix(&incarnation, 16)
            .map_err(|_| anyhow!("the incarnation `{incarnation}` is not 16 hex digits"))?,
        public_key: hex::decode(&key)
            .ok()
            .filter(|key| matches!(key.len(), 0 | 32))
            .with_context(|| format!("the public key `{key}` is not 64 hex digits (or -)"))?,
        peer_address: peer,
        client_address: client,
        http_address: http,
    };
    Ok((NodeId(id), member))
}
