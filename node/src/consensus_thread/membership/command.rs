//! Executes the `member` verbs of the admin socket. Members are given by id or by name.

use anyhow::{Context, Result, anyhow, bail};
use paxos::{Addresses, Change, ClusterSettings, Member, NodeId, Now, Role};
use serde_json::json;

use super::{ConsensusThread, Exported};
use crate::consensus_thread::admin::{Answer, number, try_again};

pub const USAGE: [&str; 11] = [
    "list",
    "export",
    "import EXPORTED",
    "add ID NAME INCARNATION PUBLIC_KEY PEER CLIENT HTTP [IN_PLACE_OF] [--store-version-newest \
     N]",
    "promote MEMBER",
    "remove MEMBER",
    "replace OLD NEW",
    "voters MEMBER…",
    "meet ID NAME INCARNATION PUBLIC_KEY PEER CLIENT HTTP",
    "settings [--lease-ms N] [--drift-percent N] [--store-version N]",
    "move MEMBER PEER CLIENT HTTP",
];

impl ConsensusThread {
    pub(in crate::consensus_thread) fn administer_members(
        &mut self,
        now: Now,
        args: &[&str],
    ) -> Result<Answer> {
        let change = match *args {
            ["list"] => return Ok(Answer::Now(json!(self.configuration_status()))),
            ["export"] => return Ok(Answer::Now(json!(self.exported()))),
            // `import` helps a node that cannot connect to any current member.
            ["import", text] => {
                let exported: Exported = serde_json::from_str(text)
                    .context("the input is not the output of `member export`")?;
                return Ok(Answer::Now(self.import(&exported)?));
            }
            // `meet` connects to a node, which need not be a member, and asks it for missing log
            // entries.
            ["meet", ref rest @ ..] => {
                let (peer, member) = parse_node(rest)?;
                self.introduce([(peer, member)].into())?;
                self.consensus.ask(peer);
                return Ok(Answer::Now(json!({ "asks": peer.0 })));
            }
            // `IN_PLACE_OF` names the voter that the new learner will replace. Only then may the
            // learner have the same addresses as a voter.
            ["add", ref rest @ ..] => {
                let (rest, store_version) = match rest {
                    [rest @ .., "--store-version-newest", newest] => {
                        (rest, Some(number("N", newest, 0..=u32::MAX.into())? as u32))
                    }
                    rest => (rest, None),
                };
                let (rest, old) = match rest.split_last() {
                    Some((old, rest)) if rest.len() == 7 => (rest, Some(old)),
                    _ => (rest, None),
                };
                let (node, member) = parse_node(rest)?;
                let in_place_of = old.map(|old| self.member_id(old)).transpose()?;
                let mut next = self.consensus.configuration().clone();
                next.members.entry(node).or_insert_with(|| member.clone());
                self.links.check_members(&next)?;
                Change::Add { node, member, in_place_of, store_version }
            }
            ["promote", node] => Change::Promote(self.member_id(node)?),
            ["remove", node] => Change::Remove(self.member_id(node)?),
            ["replace", old, new] => {
                Change::Replace { old: self.member_id(old)?, new: self.member_id(new)? }
            }
            // Make these members the only voters. All other voters are removed.
            ["voters", _, ..] => {
                let ids = args[1..].iter().map(|node| self.member_id(node));
                Change::Voters(ids.collect::<Result<_, _>>()?)
            }
            ["move", node, peer, client, http] => {
                let [peer, client, http] = addresses([peer, client, http])?;
                let node = self.member_id(node)?;
                let mut next = self.consensus.configuration().clone();
                if let Some(member) = next.members.get_mut(&node) {
                    member.peer_address.clone_from(&peer);
                }
                self.links.check_members(&next)?;
                Change::Move { node, to: Addresses { peer, client, http } }
            }
            ["settings", ref rest @ ..] => Change::Settings(parse_settings(rest)?),
            _ => bail!("invalid arguments: after `member`, write one of: {}", USAGE.join("; ")),
        };
        match self.consensus.change(now, &change) {
            Ok(id) => Ok(Answer::Change(id)),
            Err(refusal) if refusal.passes() => Err(try_again(refusal.to_string())),
            Err(refusal) => Err(anyhow!("{refusal}")),
        }
    }
}

fn addresses(words: [&str; 3]) -> Result<[String; 3]> {
    for address in words {
        let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        if port.is_none_or(|port| port == 0) {
            bail!("the address `{address}` is not host:port");
        }
    }
    Ok(words.map(str::to_owned))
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
            [name @ "--drift-percent", text] => {
                settings.drift_percent = Some(number(name, text, 0..=u32::MAX.into())? as u32);
            }
            [name @ "--store-version", text] => {
                settings.store_version = Some(number(name, text, 0..=u32::MAX.into())? as u32);
            }
            _ => bail!("invalid arguments: expected `{}`", USAGE[9]),
        }
    }
    if settings == ClusterSettings::default() {
        bail!("at least one setting is needed: {}", USAGE[9]);
    }
    Ok(settings)
}

fn parse_node(words: &[&str]) -> Result<(NodeId, Member)> {
    let [id, name, incarnation, key, peer, client, http] = words else {
        bail!("seven arguments are needed: {}", USAGE[3]);
    };
    let id = id.parse().ok().filter(|id| *id > 0);
    let [peer_address, client_address, http_address] = addresses([peer, client, http])?;
    let member = Member {
        name: (*name).to_owned(),
        role: Role::Learner,
        incarnation: u64::from_str_radix(incarnation, 16)
            .map_err(|_| anyhow!("the incarnation `{incarnation}` is not 16 hex digits"))?,
        public_key: match *key {
            "-" => Vec::new(),
            key => hex::decode(key)
                .ok()
                .filter(|key| key.len() == 32)
                .with_context(|| format!("the public key `{key}` is not 64 hex digits (or -)"))?,
        },
        peer_address,
        client_address,
        http_address,
    };
    Ok((NodeId(id.context("the id must be a number above 0")?), member))
}
