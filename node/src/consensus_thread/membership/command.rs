//! Executes the requests `member …` of the admin socket. Members are given by id or by name.

use anyhow::{Context, Result, anyhow, bail};
use config::validate;
use paxos::{Addresses, Change, ClusterSettings, Member, NodeId, Now, Role};
use serde_json::{Value, json};

use super::ConsensusThread;
use crate::consensus_thread::admin::{Reply, invalid, number, try_again};

impl ConsensusThread {
    /// Connects to a node, which need not be a member, and asks it for missing log entries.
    pub(crate) fn meet(&mut self, node: &[&str]) -> Result<Value> {
        let (peer, member) = parse_node(node)?;
        self.introduce([(peer, member)].into())?;
        self.consensus.ask(peer);
        Ok(json!({ "asks": peer.0 }))
    }

    /// Proposes a change of the configuration. `reply` gets its outcome.
    pub(crate) fn change(&mut self, now: Now, words: &[&str], reply: &Reply) -> Result<()> {
        // The members after the change. The links must be able to use their keys and addresses.
        let mut next = self.consensus.configuration().clone();
        let change = match *words {
            ["add", ref rest @ ..] => {
                let (rest, store_version) = match rest {
                    [rest @ .., "--store-version-newest", n] => (rest, Some(any_u32("N", n)?)),
                    rest => (rest, None),
                };
                let (rest, in_place_of) = match rest {
                    [rest @ .., old] if rest.len() == 7 => (rest, Some(self.member_id(old)?)),
                    rest => (rest, None),
                };
                let (node, member) = parse_node(rest)?;
                next.members.entry(node).or_insert_with(|| member.clone());
                self.links.check_members(&next)?;
                Change::Add { node, member, in_place_of, store_version }
            }
            ["promote", node] => Change::Promote(self.member_id(node)?),
            ["remove", node] => Change::Remove(self.member_id(node)?),
            ["replace", old, new] => {
                Change::Replace { old: self.member_id(old)?, new: self.member_id(new)? }
            }
            ["voters", _, ..] => {
                let ids = words[1..].iter().map(|node| self.member_id(node));
                Change::Voters(ids.collect::<Result<_, _>>()?)
            }
            ["move", node, peer, client, http] => {
                let (peer, client, http) = (address(peer)?, address(client)?, address(http)?);
                let node = self.member_id(node)?;
                next.members.entry(node).and_modify(|member| member.peer_address = peer.clone());
                self.links.check_members(&next)?;
                Change::Move { node, to: Addresses { peer, client, http } }
            }
            ["settings", _, ..] => Change::Settings(parse_settings(&words[1..])?),
            _ => return Err(invalid("member")),
        };
        let id = match self.consensus.change(now, &change) {
            Ok(id) => id,
            Err(refusal) if refusal.passes() => return Err(try_again(refusal.to_string())),
            Err(refusal) => bail!(refusal),
        };
        self.membership.waiting.insert(id, reply.clone());
        Ok(())
    }
}

/// Accepts only addresses that `members.toml` may hold, because `member export` writes this format.
fn address(text: &str) -> Result<String> {
    validate::endpoint(text).map_err(|_| anyhow!("the address `{text}` is not host:port"))
}

fn any_u32(name: &str, text: &str) -> Result<u32> {
    Ok(number(name, text, 0..=u32::MAX.into())? as u32)
}

/// Reads the new cluster settings. The leader checks later whether they are valid together with the
/// settings that do not change.
fn parse_settings(words: &[&str]) -> Result<ClusterSettings> {
    let mut settings = ClusterSettings::default();
    for pair in words.chunks(2) {
        match *pair {
            [name @ "--lease-ms", text] => {
                settings.lease_us = Some(1_000 * number(name, text, 10..=10_000)?);
            }
            [name @ "--drift-percent", n] => settings.drift_percent = Some(any_u32(name, n)?),
            [name @ "--store-version", n] => settings.store_version = Some(any_u32(name, n)?),
            _ => return Err(invalid("member")),
        }
    }
    Ok(settings)
}

fn parse_node(words: &[&str]) -> Result<(NodeId, Member)> {
    let [id, name, incarnation, key, peer, client, http] = *words else {
        return Err(invalid("member"));
    };
    let member = Member {
        name: name.to_owned(),
        role: Role::Learner,
        incarnation: u64::from_str_radix(incarnation, 16)
            .map_err(|_| anyhow!("the incarnation `{incarnation}` is not 16 hex digits"))?,
        public_key: match key {
            "-" => Vec::new(),
            key => hex::decode(key)
                .ok()
                .filter(|key| key.len() == 32)
                .with_context(|| format!("the public key `{key}` is not 64 hex digits (or -)"))?,
        },
        peer_address: address(peer)?,
        client_address: address(client)?,
        http_address: address(http)?,
    };
    Ok((NodeId(number("ID", id, 1..=u32::MAX.into())? as u32), member))
}
