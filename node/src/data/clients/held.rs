//! Each connection's *held* requests (those queued until they can run), in arrival order.

use std::collections::VecDeque;

use store::apply::SessionAction;
use store::resp::{CommandBuf, Reply};

use super::{ClientId, ClientTable, Clients, Exec, OwnedCommand, RequestId, Resume, Stage};
use crate::data::hold::Hold;

/// A request that has to wait, for example because the cluster has no leader.
#[derive(Clone, Debug)]
pub struct HeldRequest {
    pub id: RequestId,
    pub request: ClientRequest,
    /// The last hold reason that was counted in the metrics for this request.
    pub counted_reason: Option<Hold>,
}

#[derive(Clone, Debug)]
pub enum ClientRequest {
    /// A command that reads, writes or watches keys.
    Command(OwnedCommand),
    /// `UNWATCH`, or another command that clears the watched keys, with its reply.
    Unwatch(Reply),
    Exec(Box<Exec>),
    Resume(Box<Resume>),
    /// Placeholder for a command that is waiting for up-to-date user accounts (`data/users.rs`).
    Barrier,
    /// A gateway's request to open a session or settle a chunk.
    Session(SessionAction),
    /// A gateway's chunk that has no separate first command, only blocks (commands or complete
    /// transactions).
    Blocks,
    PutBack(Box<PutBack>),
}

/// The write that returns the elements of a blocking pop, for a gateway whose client has left.
#[derive(Clone, Debug)]
pub struct PutBack {
    pub db: u8,
    /// The leading arguments of the log command.
    pub head: CommandBuf,
    pub push: CommandBuf,
}

impl PutBack {
    pub fn len_bytes(&self) -> usize {
        self.head.as_command().encoded().len() + self.push.as_command().encoded().len()
    }
}

impl Clients {
    /// Returns an already dispatched request to its connection's wait queue, so that it is routed
    /// again.
    pub(in crate::data) fn restart(&mut self, id: RequestId, request: ClientRequest) {
        self.set_stage(id, Stage::Waiting, 0);
        self.hold(HeldRequest { id, request, counted_reason: None });
    }

    /// Queues a request until it can run. Each connection's queue stays in arrival order, so a
    /// restarted read goes ahead of newer requests.
    pub fn hold(&mut self, held: HeldRequest) {
        let client_id = held.id.client_id;
        let Some(client) = self.table.by_id.get_mut(&client_id) else { return };
        if client.held.is_empty() {
            self.holding.push_back(client_id);
        }
        let is_older = |other: &HeldRequest| other.id.sequence < held.id.sequence;
        client.held.insert(client.held.partition_point(is_older), held);
    }

    /// Puts back requests that were removed by [`Clients::remove_next_held`].
    pub fn put_back(&mut self, id: ClientId, mut requests: VecDeque<HeldRequest>) {
        if let Some(client) = self.table.by_id.get_mut(&id).filter(|_| !requests.is_empty()) {
            requests.append(&mut client.held);
            client.held = requests;
            self.holding.push_back(id);
        }
    }

    pub fn remove_held(&mut self, id: ClientId) -> VecDeque<HeldRequest> {
        self.table
            .by_id
            .get_mut(&id)
            .map(|client| std::mem::take(&mut client.held))
            .unwrap_or_default()
    }

    pub(super) fn remove_first_held(&mut self, id: ClientId) -> Option<ClientRequest> {
        Some(self.table.get_mut(id)?.held.pop_front()?.request)
    }

    /// Removes and returns the next connection's held (waiting) requests, for a retry.
    pub fn remove_next_held(&mut self) -> Option<(ClientId, VecDeque<HeldRequest>)> {
        let id = self.holding.pop_front()?;
        Some((id, self.remove_held(id)))
    }

    pub fn holding_count(&self) -> usize {
        self.holding.len()
    }

    pub(in crate::data) fn held_ids(&self) -> impl Iterator<Item = RequestId> {
        self.table.by_id.values().flat_map(|client| &client.held).map(|held| held.id)
    }
}

impl ClientTable {
    /// Whether this request is first in its connection's wait queue.
    pub(in crate::data) fn is_first_held(&self, id: RequestId) -> bool {
        self.get(id.client_id)
            .and_then(|client| client.held.front())
            .is_some_and(|held| held.id == id)
    }
}
