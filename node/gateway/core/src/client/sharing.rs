//! A client's side of the shared links. `shared_links.rs` has the rules.

use resp::Command;
use resp::gateway::ChunkId;
use rules::{required, rule};

use super::{Client, Phase, Shared};
use crate::offers::{COMMAND_BYTES_MAX, Key, REPLY_BYTES_MAX};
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
    Offered(Key),
    /// It is in a batch of the shared link with this socket.
    Lent(Socket),
    /// It has come back, and needs the client's own link.
    Returned,
}

impl Client {
    /// Offers the oldest command, if it can share a link. Call this while the own link has nothing to do.
    pub(super) fn offer(&mut self, shared: &mut Shared) {
        let Some(link) = self.link.as_ref().filter(|_| self.sharing == Sharing::No) else { return };
        let is_open = shared.nodes.cluster().is_some_and(|cluster| cluster.is_open);
        // Only an answer shows that the node knows this client.
        if link.input_tick.is_none()
            || self.requests.count() != 1
            || !required!(OnlyPlainClientShares, self.state.moves_freely())
            || !(is_open || self.state.login().is_some())
            || self.phase > Phase::Draining
            || shared.now_us < self.shares_from_us
        {
            return;
        }
        let command = self.oldest_command();
        if command.encoded().len() <= COMMAND_BYTES_MAX && shared.nodes.is_shareable(command) {
            let mode = rule!(SharedLinkHasModeOfItsClients, self.state.mode());
            let key = Key { node: link.node, writes: !shared.nodes.is_repeatable(command), mode };
            shared.offers.push((key.clone(), self.socket));
            self.sharing = Sharing::Offered(key);
        }
    }

    /// Whether the oldest command waits for a shared link, or is on one.
    pub(super) fn is_sharing(&self) -> bool {
        matches!(self.sharing, Sharing::Offered(_) | Sharing::Lent(_))
    }

    pub(crate) fn has_offered(&self, key: &Key) -> bool {
        matches!(&self.sharing, Sharing::Offered(offered) if offered == key)
    }

    pub(crate) fn has_lent_to(&self, link: Socket) -> bool {
        self.sharing == Sharing::Lent(link)
    }

    pub(crate) fn oldest_command(&self) -> Command<'_> {
        self.requests.get(0).expect("a command is kept until its reply")
    }

    pub(crate) fn decline_offer(&mut self, key: &Key) {
        if self.has_offered(key) {
            self.sharing = Sharing::Returned;
        }
    }

    /// Call this when the offered command is sent. A write has a `chunk`, with `index` commands before it.
    pub(crate) fn lend(&mut self, link: Socket, chunk: Option<ChunkId>, index: usize) {
        assert!(self.chunk.is_none(), "a write is lent while the last one has no known outcome");
        self.sharing = Sharing::Lent(link);
        let index = rule!(SettleSkipsRepliesOfOthers, index);
        self.chunk = chunk.map(|id| SentChunk::shared(id, index));
    }

    pub(crate) fn on_shared_reply(&mut self, reply: &[u8], shared: &mut Shared) {
        if reply.len() > REPLY_BYTES_MAX {
            self.stop_sharing(shared);
        }
        if self.chunk.take().is_some() {
            self.patience.note_write(shared.now_us, &mut shared.sockets);
        }
        self.answer(reply, shared);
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
