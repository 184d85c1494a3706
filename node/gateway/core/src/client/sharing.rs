//! A client's side of the shared links. `shared_links.rs` has the rules.

use std::ops::Range;

use resp::Command;
use resp::gateway::ChunkId;
use rules::{required, rule};

use super::{Client, Phase, Shared};
use crate::offers::{Key, Kind, Offer, REPLY_BYTES_MAX};
use crate::sent_chunk::SentChunk;
use crate::sockets::Socket;

/// A client that has delayed others uses only its own link for this long.
const ALONE_US: u64 = 10_000_000;

/// Where the oldest command of a client is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Sharing {
    /// The client has not offered it.
    #[default]
    No,
    Offered(Key, Offer),
    /// It is in a batch of the shared link with this socket.
    Lent(Socket),
    /// It has come back, and needs the client's own link.
    Returned,
}

impl Client {
    /// Offers the unanswered commands, if they can share a link. Call this while the own link has nothing to do.
    pub(super) fn offer(&mut self, shared: &mut Shared) {
        let Some(link) = self.link.as_ref().filter(|_| self.sharing == Sharing::No) else { return };
        // Only an answer shows that the node knows this client.
        if link.input_tick.is_none()
            || self.requests.is_empty()
            || !required!(OnlyPlainClientShares, self.state.moves_freely())
            || !self.has_access(shared)
            || self.phase > Phase::Draining
            || shared.now_us < self.shares_from_us
        {
            return;
        }
        let Some(offer) = Offer::of(&self.requests, link.node, &shared.nodes) else { return };
        if offer.kind == Kind::Pop && std::mem::take(&mut self.has_waited) {
            self.sharing = Sharing::Returned;
            return;
        }
        let mode = rule!(SharedLinkHasModeOfItsClients, self.state.mode());
        let key = Key { node: link.node, kind: offer.kind, mode };
        shared.offers.push((key.clone(), self.socket));
        self.sharing = Sharing::Offered(key, offer);
    }

    /// Whether the oldest command waits for a shared link, or is on one.
    pub(super) fn is_sharing(&self) -> bool {
        matches!(self.sharing, Sharing::Offered(..) | Sharing::Lent(_))
    }

    pub(crate) fn offer_for(&self, key: &Key) -> Option<Offer> {
        match &self.sharing {
            Sharing::Offered(offered, offer) if offered == key => Some(*offer),
            _ => None,
        }
    }

    pub(crate) fn has_lent_to(&self, link: Socket) -> bool {
        self.sharing == Sharing::Lent(link)
    }

    pub(crate) fn unanswered(&self) -> impl Iterator<Item = Command<'_>> {
        self.requests.iter()
    }

    pub(crate) fn decline_offer(&mut self, key: &Key) {
        if self.offer_for(key).is_some() {
            self.sharing = Sharing::Returned;
        }
    }

    /// Call this when the offered commands are sent. Writes have a `chunk`, and these `indexes` in it.
    pub(crate) fn lend(
        &mut self,
        link: Socket,
        chunk: Option<ChunkId>,
        indexes: Range<usize>,
        now_us: u64,
    ) {
        assert!(self.chunk.is_none(), "a write is lent while the last one has no known outcome");
        self.sharing = Sharing::Lent(link);
        self.first_sent_us.get_or_insert(now_us);
        let indexes = rule!(SettleSkipsRepliesOfOthers, indexes, instead_of = 0..indexes.len());
        self.chunk = chunk.map(|id| SentChunk::shared(id, indexes));
    }

    pub(crate) fn on_shared_reply(&mut self, link: Socket, reply: &[u8], shared: &mut Shared) {
        if reply.len() > REPLY_BYTES_MAX {
            self.stop_sharing(shared);
        }
        if self.chunk.is_none() {
            return self.answer(reply, shared);
        }
        self.on_executed(reply, shared);
        self.chunk
            .take_if(|chunk| required!(PartlyAnsweredClientKeepsItsChunk, chunk.is_answered()));
        if self.chunk.is_some() {
            self.sharing = Sharing::Lent(link);
        }
    }

    /// Call this if a shared chunk has ended before the oldest command. A long read would end each chunk.
    pub(crate) fn note_cut(&mut self, shared: &Shared) {
        let is_read =
            |command| shared.nodes.is_shareable(command) && shared.nodes.is_repeatable(command);
        if self.requests.get(0).is_some_and(is_read) {
            self.stop_sharing(shared);
        }
    }

    /// Ends the wait for a shared link. A write that may be executed keeps its chunk, which is settled next.
    pub(crate) fn take_back(&mut self, link: Socket, may_be_executed: bool) {
        if self.has_lent_to(link) {
            self.sharing = Sharing::Returned;
            self.chunk.take_if(|_| !may_be_executed);
        }
    }

    /// Whether the client settles a shared chunk, and the next reply belongs to another client.
    pub(crate) fn skips_next_reply(&self) -> bool {
        self.chunk.as_ref().is_some_and(SentChunk::skips_next_reply)
    }

    pub(crate) fn stop_sharing(&mut self, shared: &Shared) {
        self.shares_from_us = shared.now_us + ALONE_US;
    }
}
