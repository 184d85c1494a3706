//! Handles gateway requests. `resp/src/gateway.rs` defines them, and `clients/upstreams.rs`
//! implements replying on and closing upstream connections.
//!
//! These requests are not in the command table, so they never appear in statistics, `MONITOR`
//! output or error messages.

use api::status::StandaloneGateway;
use config::Reads;
use rules::rule;
use store::apply::{PUT_BACK_SINCE, SessionAction};
use store::commands;
use store::resp::gateway::{
    BallotId, Capabilities, ChunkId, Confirmation, Frame, Request, Resumption, Roster, Status,
    VERSION, obstacle_in,
};
use store::resp::{Command, Reply, longer_than};

use super::Data;
use super::clients::{ClientId, ClientRequest, REQUEST_BYTES, Resume};
use super::name_index::entry_bytes;
use super::reply_cache::NotCached;
use crate::status::metrics::Op;

/// The error for an invalid `GATEWAY` request. It does not echo the argument, which may contain a
/// session ID.
const INVALID: &str = "ERR GATEWAY is only for `paxosctl gateway`";

const OTHER_CLUSTER: &str = "this node belongs to another cluster";

/// Maximum length of a gateway request. The limit is needed because a decoded list of short names
/// uses several times its encoded length in memory.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// The status fields reported to gateways, except those that come from the consensus thread.
#[derive(Clone, Debug, Default)]
pub struct Profile {
    pub cluster_uuid: String,
    pub cluster_name: String,
    pub node: u32,
    /// Whether clients have full permissions without authenticating.
    pub is_open: bool,
    /// Whether the consensus thread is hung, which makes its last status meaningless.
    pub is_consensus_hung: bool,
    /// See [`Roster::connected`].
    pub connected_peers: Vec<u32>,
    /// See [`Roster::absent`].
    pub absent_peers: Vec<u32>,
}

impl Data {
    /// Processes a `GATEWAY` command.
    pub(super) fn handle_gateway_request(&mut self, id: ClientId, command: Command<'_>) {
        let Some(client) = self.clients.table.get_mut(id) else { return };
        let is_short = command.encoded().len() <= REQUEST_BYTES_MAX;
        let Some(request) = is_short.then(|| Request::read(command)).flatten() else {
            return self.clients.reject(id, &Reply::error(INVALID));
        };
        match request {
            Request::Status { version, .. } | Request::Upstream { version, .. }
                if !(1..=VERSION).contains(&version) =>
            {
                let reason = format!(
                    "this node has version {VERSION} of the gateway protocol, not {version}: \
                     use the paxosctl of the cluster's release, or update the cluster first"
                );
                self.reject_gateway(id, &reason);
            }
            Request::Status { with_commands, .. } => {
                // A gateway's probe does not ask for the commands.
                if with_commands && client.is_new() && !client.connection.is_upstream() {
                    self.standalone_gateways.note(id, None);
                }
                self.standalone_gateways.note_obstacle(id, obstacle_in(command));
                self.roll_call.note_heartbeat(id, &self.clients.table);
                let status = self.status(with_commands);
                self.clients.reply_to_heartbeat(id, &Frame::Status(Box::new(status)));
            }
            Request::Introduce(introduction) if client.is_heartbeat => {
                self.standalone_gateways.note(id, Some(introduction));
            }
            Request::Report(placement) if client.is_heartbeat => {
                self.roll_call.note_placement(id, &placement, self.clients.table.now_us);
            }
            Request::Upstream { cluster_uuid, kind, .. } if client.is_new() => {
                if rule!(UpstreamNamesItsCluster, cluster_uuid != self.profile.cluster_uuid) {
                    return self.reject_gateway(id, OTHER_CLUSTER);
                }
                client.connection.become_upstream(kind);
            }
            Request::Rounds { cluster_uuid }
                if client.is_new() && !client.connection.is_upstream() =>
            {
                if rule!(RoundsNameTheirCluster, cluster_uuid != self.profile.cluster_uuid) {
                    return self.reject_gateway(id, OTHER_CLUSTER);
                }
                (client.is_heartbeat, client.carries_rounds) = (true, true);
            }
            Request::Confirm(round) if client.carries_rounds => {
                self.gateway_rounds.push((id, round))
            }
            _ if !client.connection.is_upstream() => {
                self.clients.reject(id, &Reply::error(INVALID))
            }
            Request::AllowTentative(round) => client.gateway_round = round,
            Request::BreakWatch => self.clients.mark_watch_failed(id),
            Request::Release => {
                let is_idle = !client.has_pending() && !client.has_unsent();
                client.is_released = is_idle && !client.connection.is_unauthenticated();
                self.clients.table.close_after_replies(id);
            }
            Request::Age { ms } => {
                client.connection.opened_ms = client.connection.opened_ms.saturating_sub(ms);
            }
            Request::Open(_)
            | Request::RollCall
            | Request::Multicast(_)
            | Request::Join { .. }
            | Request::Settle(_)
            | Request::SettlePart { .. }
            | Request::PutBack { .. }
            | Request::Resume(_)
                if client.connection.is_unauthenticated() =>
            {
                if let Some(id) = self.clients.add_internal_request(id, Op::Invalid, 0) {
                    self.clients.complete(id, &Reply::error("NOAUTH Authentication required."));
                }
            }
            Request::Resume(resumption) if !client.connection.is_subscriber() => {
                self.begin_resume(id, resumption);
            }
            Request::Upstream { .. }
            | Request::Resume(_)
            | Request::Report(_)
            | Request::Rounds { .. }
            | Request::Confirm(_)
            | Request::Introduce(_) => self.clients.reject(id, &Reply::error(INVALID)),
            Request::RollCall => {
                let frame = Frame::RollCall(self.roll_call.reports(&self.clients.table));
                if let Some(id) = self.clients.add_internal_request(id, Op::Local, 0) {
                    self.clients.complete_frame(id, &frame);
                }
            }
            Request::Multicast(name) => {
                self.clients.table.register_multicast(id, name);
                if let Some(id) = self.clients.add_internal_request(id, Op::Local, 0) {
                    self.clients.complete_frame(id, &Frame::End);
                }
            }
            Request::Join { id: name, token } => self.clients.table.join_multicast(id, name, token),
            Request::Leave => {}
            Request::Acknowledge { bytes } => {
                self.clients.table.acknowledge_multicast(id, bytes as usize)
            }
            Request::Open(session) => self.submit_session_action(id, SessionAction::Open(session)),
            Request::Chunk(chunk) => self.clients.table.announce_chunk(id, chunk),
            Request::Blocks(chunk) => {
                self.clients.table.announce_chunk(id, chunk);
                if let Some(id) = self.clients.add_request(id, Op::Local, REQUEST_BYTES) {
                    self.begin(id, ClientRequest::Blocks);
                }
            }
            Request::Settle(chunk) => self.submit_session_action(id, SessionAction::Settle(chunk)),
            Request::SettlePart { id: chunk, indexes } => {
                client.settled_indexes = Some(indexes.start as usize..indexes.end as usize);
                self.submit_session_action(id, SessionAction::Settle(chunk));
            }
            Request::PutBack { id: chunk, index } => self.begin_put_back(id, chunk, index),
        }
    }

    /// `ballot` must have been taken from the consensus side after the requests arrived.
    pub(super) fn reply_to_gateway_rounds(&mut self, ballot: Option<BallotId>) {
        for (id, round) in self.gateway_rounds.drain(..) {
            let confirmation = Confirmation { round, node: self.profile.node, ballot };
            self.clients.reply_to_heartbeat(id, &Frame::Confirmation(confirmation));
        }
    }

    /// Returns the gateways that are not in the inventory, if they have changed since the last call.
    pub fn take_standalone_gateways(&mut self) -> Option<Vec<StandaloneGateway>> {
        self.standalone_gateways.take_changed(&self.clients.table)
    }

    /// Tells the gateways about the first direct client before that client gets a reply. They must
    /// know about it even if this node stops responding before their next heartbeat.
    pub(super) fn announce_direct_client(&mut self, now_us: u64) {
        if self.roll_call.has_direct_clients() {
            return;
        }
        for heartbeat in self.roll_call.note_direct_client(now_us) {
            let status = self.status(false);
            self.clients.reply_to_heartbeat(heartbeat, &Frame::Status(Box::new(status)));
        }
    }

    fn begin_put_back(&mut self, client_id: ClientId, chunk: ChunkId, index: u8) {
        let found = self.reply_cache.put_back(chunk, index, &self.clients.table.memory);
        let bytes = found.iter().flatten().map(|it| it.len_bytes()).sum::<usize>() + REQUEST_BYTES;
        let Some(id) = self.clients.add_internal_request(client_id, Op::Write, bytes) else {
            return;
        };
        match found {
            Err(NotCached) => self.clients.complete_frame(id, &Frame::Unknown),
            Ok(None) => self.clients.complete_frame(id, &Frame::End),
            Ok(Some(_)) if self.store.version() < PUT_BACK_SINCE => {
                let error = "ERR the upgrade is not finished: run `paxosctl up --finish`";
                self.clients.complete(id, &Reply::error(error));
            }
            Ok(Some(put_back)) => self.begin(id, ClientRequest::PutBack(Box::new(put_back))),
        }
    }

    fn begin_resume(&mut self, client_id: ClientId, resumption: Resumption) {
        let bytes = resumption.names.iter().flatten().map(|name| entry_bytes(name)).sum();
        let (resume, bytes_max) = (Resume::new(resumption, bytes), self.command_bytes_max());
        let added =
            self.clients.add_internal_request(client_id, Op::Write, resume.bytes.min(bytes_max));
        let Some(id) = added else { return };
        if resume.bytes > bytes_max {
            let error = format!("ERR the subscriptions would be {}", longer_than(bytes_max));
            return self.clients.complete(id, &Reply::error(error));
        }
        // Reject without waiting for up-to-date ACL rules: if this node's rules are stale, the
        // gateway tries another node.
        if let Err(error) = resume.check_permissions(&self.clients, self.users.current(), id) {
            return self.clients.complete(id, &error);
        }
        self.clients.make_exclusive(id);
        self.begin(id, ClientRequest::Resume(Box::new(resume)));
    }

    /// Rejects a gateway with a plain RESP error, not wrapped in a frame, and closes the
    /// connection. The commands that follow the request are not executed.
    fn reject_gateway(&mut self, id: ClientId, reason: &str) {
        self.clients.reply_protocol_error(id, format!("-ERR {reason}\r\n").as_bytes());
    }

    fn status(&self, with_commands: bool) -> Status {
        let Profile {
            cluster_uuid,
            cluster_name,
            node,
            is_open,
            is_consensus_hung,
            connected_peers,
            absent_peers,
        } = self.profile.clone();
        let serves = self.consensus_status.service.is_ready() && !is_consensus_hung;
        Status {
            cluster_uuid,
            cluster_name,
            node,
            serves,
            leads: serves && self.consensus_status.service.leads(),
            is_open,
            command_bytes_max: self.command_bytes_max() as u64,
            members: self.consensus_status.members.to_vec(),
            repeatable: if with_commands { commands::repeatable_names() } else { Vec::new() },
            shareable: if with_commands { commands::shareable_names() } else { Vec::new() },
            capabilities: match self.store.version() {
                3.. if self.behaviour.reads != Reads::Lease => Capabilities::ROUNDS,
                3.. => Capabilities::BLOCKS,
                _ => Capabilities::BASIC,
            },
            pops: if with_commands { commands::pop_names() } else { Vec::new() },
            roster: Some(Roster {
                has_direct_clients: self.roll_call.has_direct_clients(),
                connected: connected_peers,
                absent: absent_peers,
            }),
            learners: self.consensus_status.learners.clone(),
        }
    }
}
