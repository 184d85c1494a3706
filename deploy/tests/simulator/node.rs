//! What a simulated node reports, and how it handles admin requests.

use api::admin::{self, MemberChange, Request};
use api::status::{Ballot, Configuration, Member, MemberRole, NodeStatus, Peer, Role};
use api::users::{Edit, NodeUsers, User, fingerprint};
use config::{MemberConfig, Members};
use deploy::plan::RiskKind;
use deploy::protocol::{Identity, Output};
use serde_json::{Value, json};

use super::world::{Cluster, MONITOR, World, setting, store_versions};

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
        let leader = self.leader().filter(|_| self.participates(id));
        let peer = |it: &Member| Peer {
            id: it.id,
            name: it.name.clone(),
            connected: self.participates(it.id),
            acked_slot: SLOTS,
            ..Peer::default()
        };
        let applied_slot = if machine.has_caught_up() { SLOTS } else { 0 };
        let access = machine.files.get("access.toml")?;
        let has_tls = access.contains("[tls]");
        let is_plain = !has_tls || setting(access, "allow_plain") == Some("true");
        Some(NodeStatus {
            certificate_expires_ms: has_tls.then_some(u64::MAX / 2),
            insecure: Vec::from_iter(is_plain.then(|| NodeStatus::PLAIN_CLIENTS.to_owned())),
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
            store_version_newest: store_versions(&process.deployment.release).newest,
            store_version_on_disk: disk.known.store_version,
            needs_host_check: machine.defect.is_some(),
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
        if !disk.known.members.is_empty() || machine.cannot_start {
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
        let release = machine.current.as_ref().map_or("", |it| &it.release);
        founded.configuration.store_version = store_versions(release).newest;
        disk.known.clone_from(&founded.configuration);
        let (id, origin) = (disk.identity.id, machine.backup.take());
        let is_founder = founded.configuration.is_voter(id);
        (founded.uuid, founded.origin) = (uuid.clone(), origin.clone());
        if origin.is_some() && !self.members().iter().any(|it| self.responds(it.id)) {
            self.cluster.take_if(|old| old.uuid != uuid);
        }
        let cluster = self.cluster.get_or_insert(founded);
        let (is_same, has_data) = (cluster.uuid == uuid, cluster.origin == origin);
        self.require(is_same, || "a second cluster has started".to_owned());
        self.require(has_data || !is_founder, || format!("machine {number} has other data"));
    }

    /// Runs `paxos-node` with these arguments.
    pub(super) fn run_node(&mut self, number: u8, arguments: &[String]) -> Output {
        let outcome = match arguments[0].as_str() {
            "identity" => Ok(json!(self.machine(number).disk.as_ref().map(|disk| &disk.identity))),
            "admin" if number == MONITOR => {
                let Ok(Request::Silence(change)) = Request::parse(&arguments[1..]) else {
                    panic!("the simulated monitor has no request {arguments:?}")
                };
                self.change_silences(change);
                Ok(json!({}))
            }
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
            Request::Reload { .. } => Ok(json!({})),
            Request::Meet(peer) => {
                let (number, _) = self.machine_of(node.id).expect("a member");
                self.machine(number).process.as_mut().expect("it responds").met.push(peer.id);
                Ok(json!({}))
            }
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
            MemberChange::Settings(it) => {
                next.store_version = it.store_version.unwrap_or(next.store_version);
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
