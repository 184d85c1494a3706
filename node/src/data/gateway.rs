//! The requests of gateways. `resp/src/gateway.rs` defines them, and `clients/links.rs` has the ways to
//! answer and to end a link.
//!
//! These requests are not in the table of commands. So no statistic, monitor or error text shows them.

use rules::rule;
use store::commands;
use store::resp::gateway::{Frame, Request, Status, VERSION};
use store::resp::{Command, Reply};

use super::Data;
use super::clients::ClientId;
use crate::log::session_command::SessionAction;
use crate::status::metrics::Op;

/// It does not repeat the argument, which may have the id of a session.
const INVALID: &str = "ERR GATEWAY is only for `paxosctl gateway`";

/// The facts for gateways that do not come from the consensus half.
#[derive(Clone, Debug, Default)]
pub struct Profile {
    pub cluster_uuid: String,
    pub cluster_name: String,
    pub node: u32,
    /// Whether a client without a login has all rights.
    pub is_open: bool,
    /// Whether the consensus thread hangs, so that its last verdict means nothing.
    pub is_consensus_silent: bool,
}

impl Data {
    /// Processes a command with the name `GATEWAY`.
    pub(super) fn gateway_request(&mut self, id: ClientId, command: Command<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        let Some(request) = Request::read(command) else {
            return self.refuse(id, &Reply::error(INVALID));
        };
        match request {
            Request::Status { version, .. } | Request::Link { version, .. }
                if version != VERSION =>
            {
                let why = format!(
                    "this node has version {VERSION} of the gateway protocol, not {version}: \
                     use the paxosctl of the cluster's release"
                );
                self.refuse_gateway(id, &why);
            }
            Request::Status { with_commands, .. } => {
                let status = self.status(with_commands);
                self.clients.answer_heartbeat(id, status);
            }
            Request::Link { cluster_uuid, .. } if client.is_new() => {
                if rule!(LinkNamesItsCluster, cluster_uuid != self.profile.cluster_uuid) {
                    return self.refuse_gateway(id, "this node belongs to another cluster");
                }
                client.connection.is_link = true;
            }
            _ if !client.connection.is_link => self.refuse(id, &Reply::error(INVALID)),
            Request::BreakWatch => self.clients.watch_failed(id),
            Request::Open(_) | Request::Settle(_) | Request::Resume(_)
                if client.connection.is_stranger() =>
            {
                if let Some(id) = self.clients.add_own_request(id, Op::Invalid, 0) {
                    self.clients.complete(id, &Reply::error("NOAUTH Authentication required."));
                }
            }
            Request::Resume(_) => {
                if let Some(id) = self.clients.add_own_request(id, Op::Local, 0) {
                    self.clients.complete_frame(id, &Frame::Unknown);
                }
            }
            Request::Link { .. } => self.refuse(id, &Reply::error(INVALID)),
            Request::Open(session) => self.submit_session_action(id, SessionAction::Open(session)),
            Request::Chunk(chunk) => self.clients.announce_chunk(id, chunk),
            Request::Settle(chunk) => self.submit_session_action(id, SessionAction::Settle(chunk)),
        }
    }

    /// Sends a [`Frame::Refusal`]. The commands behind the request are not executed.
    fn refuse_gateway(&mut self, id: ClientId, why: &str) {
        self.clients.refuse_protocol(id, format!("-ERR {why}\r\n").as_bytes());
    }

    fn status(&self, with_commands: bool) -> Status {
        let Profile { cluster_uuid, cluster_name, node, is_open, is_consensus_silent } =
            self.profile.clone();
        let serves = self.standing.service.is_ready() && !is_consensus_silent;
        Status {
            cluster_uuid,
            cluster_name,
            node,
            serves,
            leads: serves && self.standing.service.leads(),
            is_open,
            command_bytes_max: self.command_bytes_max() as u64,
            members: self.standing.members.to_vec(),
            repeatable: if with_commands { commands::repeatable_names() } else { Vec::new() },
        }
    }
}
