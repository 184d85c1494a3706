//! What a simulated node reports, and how it handles admin requests.

use api::admin::{self, MemberChange, Request};
use api::status::{Ballot, Configuration, Member, MemberRole, NodeStatus, Peer, Role};
use api::users::{Edit, NodeUsers, User, fingerprint};
use config::{MemberConfig, Members};
use deploy::plan::RiskKind;
use deploy::protocol::{Identity, Output};
use serde_json::{Value, json};

use super::world::{Cluster, World, setting};

const SLOTS: u64 = 5_000;

/// The exit code and message of a request that the node rejects.
type Rejection = (i32, &'static str);
const NO_LEADER: Rejection = (1, "there is no leader");

impl World {
    /// Returns `None` unless the machine's node responds.
    pub(super) fn status(&self, number: u8) -> Option<NodeStatus> {
        let machine = self.machines.get(&number).filter(|it| it.responds())?;
        let (disk, process) = (machine.disk.as_ref()?, machine.process.as_ref()?);
        let (id, settings) = (disk.identity.id, &machine.settings[&process.deployment.settings]);
        let leader = self.leader().filter(|_| self.responds(id));
        let peer = |it: &Member| Peer {
            id: it.id,
            name: it.name.clone(),
            connected: self.responds(it.id),
            acked_slot: SLOTS,
            ..Peer::default()
        };
        let applied_slot = if machine.has_caught_up() { SLOTS } else { 0 };
        Some(NodeStatus {
            schema_version: 1,
            cluster: setting(settings, "cluster")?.to_owned(),
            cluster_uuid: disk.identity.cluster_uuid.clone(),
            name: setting(settings, "name")?.to_owned(),
            id,
            build: process.deployment.release.clone(),
            role: match (leader == Some(id), disk.known.is_voter(id)) {
                (true, _) => Role::Leader,
                (_, true) => Role::Follower,
                _ => Role::Learner,
            },
            leader,
            leader_contact_ms: leader.map(|_| 0),
            ballot: Ballot {
                configuration: 0,
                round: self.cluster.as_ref()?.round,
                node: leader.unwrap_or(id),
            },
            configuration: disk.known.clone(),
            chosen_slot: applied_slot,
            applied_slot,
            highest_known_slot: SLOTS,
            peers: disk.known.members.iter().filter(|it| it.id != id).map(peer).collect(),
            is_ready_to_serve: leader == Some(id),
            can_accept: true,
            ..NodeStatus::default()
        })
    }

    /// Reads the member list at a node's first start. The first node to do so founds the cluster.
    pub(super) fn enroll(&mut self, number: u8) {
        let machine = self.machine(number);
        let (Some(text), Some(disk)) = (machine.files.get("members.toml"), &mut machine.disk)
        else {
            return;
        };
        if !disk.known.members.is_empty() {
            return;
        }
        let list = Members::parse_exported(text, "members.toml").expect("a valid member list");
        let (mut founded, uuid) = (Cluster::default(), disk.identity.cluster_uuid.clone());
        for MemberConfig { id, name, role, incarnation, public_key, peer, client, http } in
            list.members
        {
            let role =
                if role == config::Role::Voter { MemberRole::Voter } else { MemberRole::Learner };
            founded.configuration.members.push(Member { id, name, role, peer, client, http });
            founded.disks.insert(id, identity(id, &uuid, incarnation, public_key));
        }
        disk.known.clone_from(&founded.configuration);
        founded.uuid.clone_from(&uuid);
        let is_same = self.cluster.get_or_insert(founded).uuid == uuid;
        self.require(is_same, || "a second cluster has started".to_owned());
    }

    /// Runs `paxos-node` with these arguments.
    pub(super) fn run_node(&mut self, number: u8, arguments: &[String]) -> Output {
        let outcome = match arguments[0].as_str() {
            "identity" => Ok(json!(self.machine(number).disk.as_ref().map(|disk| &disk.identity))),
            "admin" => match self.status(number) {
                Some(status) => {
                    self.admin(&status, Request::parse(&arguments[1..]).expect("a valid request"))
                }
                None => Err((1, "the node is not running")),
            },
            other => panic!("the simulated node has no command {other}"),
        };
        match outcome {
            Ok(json) => Output { stdout: json.to_string(), ..Output::default() },
            Err((status, why)) => Output { status, stderr: why.to_owned(), ..Output::default() },
        }
    }

    fn admin(&mut self, node: &NodeStatus, request: Request) -> Result<Value, Rejection> {
        let leads = (node.role == Role::Leader).then_some(()).ok_or(NO_LEADER);
        match request {
            Request::Scrub => Ok(json!({ "finished_count": 0 })),
            Request::Reload { .. } | Request::Meet(_) => Ok(json!({})),
            Request::ExportMembers => {
                Ok(json!({ "members_toml": self.export(&node.configuration) }))
            }
            Request::Transfer { to } => {
                leads?;
                let next = self.transfer_leadership(to.map(|id| id.parse().expect("an id")));
                Ok(json!({ "leader": next.ok_or((3, "no other voter can take over"))? }))
            }
            Request::ChangeMembers(change) => leads.and_then(|()| self.change_members(change)),
            Request::ListUsers => node.leader.map(|_| self.users(node)).ok_or(NO_LEADER),
            Request::ChangeUser { revision, name, edit } => {
                node.leader.ok_or(NO_LEADER)?;
                self.change_user(revision, name, edit).map(|()| self.users(node))
            }
            other => panic!("the simulated node has no request {other:?}"),
        }
    }

    fn export(&self, configuration: &Configuration) -> String {
        let cluster = self.cluster.as_ref().expect("a node responds");
        let entry = |it: &Member| {
            let Member { id, name, role, peer, client, http } = it.clone();
            let Identity { incarnation, public_key, .. } = cluster.disks.get(&id)?.clone();
            let role =
                if role == MemberRole::Voter { config::Role::Voter } else { config::Role::Learner };
            Some(MemberConfig { id, name, role, incarnation, public_key, peer, client, http })
        };
        let members = configuration.members.iter().filter_map(entry).collect();
        Members { cluster_uuid: cluster.uuid.clone(), members, ..Members::default() }.to_toml()
    }

    fn change_members(&mut self, change: MemberChange) -> Result<Value, Rejection> {
        let id = |text: &str| text.parse::<u32>().expect("paxosctl sends ids");
        let (promoted, removed) = match &change {
            MemberChange::Promote(new) => (Some(id(new)), None),
            MemberChange::Replace { old, new } => (Some(id(new)), Some(id(old))),
            MemberChange::Remove(old) => (None, Some(id(old))),
            _ => (None, None),
        };
        let Cluster { configuration: next, disks, uuid, .. } =
            self.cluster.as_mut().expect("a leader");
        if promoted.iter().chain(&removed).any(|id| next.member(*id).is_none()) {
            return Err((3, "there is no such member"));
        }
        match change {
            MemberChange::Add { node, in_place_of, .. } => {
                let admin::Addresses { peer, client, http } = node.addresses;
                let is_replaced = |it: &Member| in_place_of == Some(it.id.to_string());
                let collides = |it: &Member| {
                    it.id == node.id
                        || !is_replaced(it) && (it.name == node.name || it.peer == peer)
                };
                if next.removed.contains(&node.id) || next.members.iter().any(collides) {
                    return Err((3, "this id, name or address is taken"));
                }
                disks.insert(node.id, identity(node.id, uuid, node.incarnation, node.public_key));
                next.members.push(Member {
                    id: node.id,
                    name: node.name,
                    role: MemberRole::Learner,
                    peer,
                    client,
                    http,
                });
            }
            MemberChange::Move { member, to } => {
                for it in next.members.iter_mut().filter(|it| it.id == id(&member)) {
                    (it.peer, it.client, it.http) =
                        (to.peer.clone(), to.client.clone(), to.http.clone());
                }
            }
            _ => {}
        }
        for member in next.members.iter_mut().filter(|it| Some(it.id) == promoted) {
            member.role = MemberRole::Voter;
        }
        next.members.retain(|member| Some(member.id) != removed);
        next.removed.extend(removed);
        next.number += 1;
        if let Some(id) = removed {
            let is_allowed =
                self.consent.names_member || self.consent.risks.contains(&RiskKind::RemoveMember);
            self.require(is_allowed, || format!("member {id} was removed unasked"));
        }
        Ok(json!({}))
    }

    /// All clients are connected to the leader.
    fn users(&self, node: &NodeStatus) -> Value {
        let cluster = self.cluster.as_ref().expect("a node responds");
        let in_use = cluster.passwords_in_use.iter().filter(|_| node.role == Role::Leader);
        json!(NodeUsers {
            list: cluster.users.clone(),
            connections: in_use.map(|it| (it.clone(), 1)).collect()
        })
    }

    fn change_user(&mut self, revision: u64, name: String, edit: Edit) -> Result<(), Rejection> {
        let Cluster { users: list, passwords_in_use, .. } =
            self.cluster.as_mut().expect("a node responds");
        if revision != list.revision {
            return Err((1, "the users have changed"));
        }
        if matches!(&edit, Edit::SetRules { rules } if rules.contains("+nosuch")) {
            return Err((3, "invalid rule"));
        }
        if let Edit::Add { digest, .. } | Edit::AddPassword { digest } = &edit
            && list.users.iter().any(|user| user.fingerprints.contains(&fingerprint(digest)))
        {
            return Err((3, "this password is already in use"));
        }
        list.revision += 1;
        let index = list.users.iter().position(|user| user.name == name);
        let mut locks_out = false;
        match (edit, index) {
            (Edit::Add { digest, rules }, None) => {
                list.users.push(User {
                    name: name.clone(),
                    rules,
                    fingerprints: vec![fingerprint(&digest)],
                });
                list.users.sort_by(|one, other| one.name.cmp(&other.name));
            }
            (Edit::SetRules { rules }, Some(index)) => list.users[index].rules = rules,
            (Edit::AddPassword { digest }, Some(index))
                if list.users[index].fingerprints.len() == 1 =>
            {
                list.users[index].fingerprints.push(fingerprint(&digest));
            }
            (Edit::DropOldPassword, Some(index)) if list.users[index].fingerprints.len() == 2 => {
                locks_out = passwords_in_use.remove(&list.users[index].fingerprints.remove(0));
            }
            (Edit::Remove, Some(index)) => {
                list.users.remove(index);
                locks_out = true;
            }
            (edit, _) => panic!("{edit:?} does not apply to user {name}"),
        }
        // Only a failure of the leader can hide its clients from a command.
        let is_allowed =
            self.consent.risks.contains(&RiskKind::Lockout) || !self.surprises.is_empty();
        self.require(!locks_out || is_allowed, || {
            format!("clients of {name} were locked out unasked")
        });
        Ok(())
    }
}

pub(super) fn identity(id: u32, uuid: &str, incarnation: String, public_key: String) -> Identity {
    Identity {
        id,
        cluster_uuid: uuid.to_owned(),
        incarnation,
        public_key,
        store_version_newest: None,
    }
}
