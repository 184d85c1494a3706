//! The per-client side of shared upstream connections. The rules are in `shared_upstreams.rs`.

use std::ops::Range;

use resp::Command;
use resp::gateway::ChunkId;
use rules::{required, rule};

use super::{Client, Phase, Shared};
use crate::offers::{Key, Kind, Offer, REPLY_BYTES_MAX};
use crate::sent_chunk::SentChunk;
use crate::sockets::Socket;

/// How long a client is barred from shared upstream connections after one of its commands delayed
/// other clients.
const SHARING_COOLDOWN_US: u64 = 10_000_000;

/// The batching state of a client's oldest pending command, with respect to shared upstream
/// connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Sharing {
    /// The command has not been offered for batching.
    #[default]
    No,
    Offered(Key, Offer),
    /// The command is in a batch on the shared connection with this socket.
    InBatch(Socket),
    /// The command was taken out of batching, and must be sent on the client's dedicated upstream
    /// connection.
    Returned,
}

impl Client {
    /// Offers the client's pending commands for batching on a shared upstream connection, if they
    /// are eligible. Call this only while the client's dedicated upstream connection is idle.
    pub(super) fn offer(&mut self, shared: &mut Shared) {
        let Some(upstream) = self.upstream.as_ref().filter(|_| self.sharing == Sharing::No) else {
            return;
        };
        // Do not use a shared connection until the node has replied on the client's dedicated one.
        // Only that reply proves that the node has registered this client.
        if upstream.input_tick.is_none()
            || self.requests.is_empty()
            || !required!(OnlyPlainClientShares, self.state.reroutes_transparently())
            || !self.has_access(shared)
            || self.phase > Phase::Draining
            || shared.now_us < self.shares_from_us
        {
            return;
        }
        let Some(offer) = Offer::of(&self.requests, upstream.node, &shared.nodes) else { return };
        if offer.kind == Kind::Pop && std::mem::take(&mut self.last_pop_blocked) {
            self.sharing = Sharing::Returned;
            return;
        }
        let mode = rule!(SharedUpstreamMatchesClientMode, self.state.mode());
        let key = Key { node: upstream.node, kind: offer.kind, mode };
        shared.offers.push((key.clone(), self.socket));
        self.sharing = Sharing::Offered(key, offer);
    }

    /// Whether the client's oldest pending command is waiting for a shared upstream connection or
    /// is in flight on one.
    pub(super) fn is_sharing(&self) -> bool {
        matches!(self.sharing, Sharing::Offered(..) | Sharing::InBatch(_))
    }

    pub(crate) fn offer_for(&self, key: &Key) -> Option<Offer> {
        match &self.sharing {
            Sharing::Offered(offered, offer) if offered == key => Some(*offer),
            _ => None,
        }
    }

    pub(crate) fn is_in_batch_on(&self, upstream: Socket) -> bool {
        self.sharing == Sharing::InBatch(upstream)
    }

    pub(crate) fn pending_commands(&self) -> impl Iterator<Item = Command<'_>> {
        self.requests.iter()
    }

    pub(crate) fn decline_offer(&mut self, key: &Key) {
        if self.offer_for(key).is_some() {
            self.sharing = Sharing::Returned;
        }
    }

    /// Records that the client's offered commands were sent on the shared connection `upstream`.
    /// For writes, `chunk` identifies the batch and `indexes` are the commands' positions in it.
    pub(crate) fn join_batch(
        &mut self,
        upstream: Socket,
        chunk: Option<ChunkId>,
        indexes: Range<usize>,
        now_us: u64,
    ) {
        assert!(
            self.chunk.is_none(),
            "a write joined a batch while the outcome of the previous one was unknown"
        );
        self.sharing = Sharing::InBatch(upstream);
        self.first_sent_us.get_or_insert(now_us);
        let indexes = rule!(SettleSkipsRepliesOfOthers, indexes, instead_of = 0..indexes.len());
        self.chunk = chunk.map(|id| SentChunk::shared(id, indexes));
    }

    /// Forwards a reply from the shared connection `upstream`. `is_last` is false if the batch has
    /// more commands of this client.
    pub(crate) fn on_shared_reply(
        &mut self,
        upstream: Socket,
        reply: &[u8],
        is_last: bool,
        shared: &mut Shared,
    ) {
        if reply.len() > REPLY_BYTES_MAX {
            self.stop_sharing(shared);
        }
        if self.chunk.is_none() {
            self.forward_reply(reply, shared);
            if !is_last {
                self.sharing = Sharing::InBatch(upstream);
            }
            return;
        }
        self.on_executed(reply, shared);
        self.chunk
            .take_if(|chunk| required!(ChunkIsKeptUntilAllRepliesArrive, chunk.is_complete()));
        if self.chunk.is_some() {
            self.sharing = Sharing::InBatch(upstream);
        }
    }

    /// Call this when a node stopped executing a shared batch (chunk) just before this client's
    /// oldest command. If that command is a read, the client is barred from shared connections for
    /// a while, because repeating a slow read would cut every batch short.
    pub(crate) fn note_chunk_ended_early(&mut self, shared: &Shared) {
        if self.requests.get(0).is_some_and(|it| shared.nodes.is_shareable_read(it)) {
            self.stop_sharing(shared);
        }
    }

    /// Stops waiting for a reply on the shared connection `upstream`. If the client's write may
    /// have been executed, the client keeps its record of the in-flight chunk, so that the outcome
    /// is determined before any retry.
    pub(crate) fn leave_batch(&mut self, upstream: Socket, may_be_executed: bool) {
        if self.is_in_batch_on(upstream) {
            self.sharing = Sharing::Returned;
            self.chunk.take_if(|_| !may_be_executed);
        }
    }

    pub(crate) fn stop_sharing(&mut self, shared: &Shared) {
        self.shares_from_us = shared.now_us + SHARING_COOLDOWN_US;
    }
}
