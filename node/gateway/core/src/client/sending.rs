//! Decides how to send a client's next commands: as plain commands, as a chunk, or on a shared
//! upstream connection.

use resp::gateway::{Capabilities, Chunk, Request};
use rules::{required, rule};

use super::broadcasting::invalid_command;
use super::{Client, PAUSE_BYTES, Phase, Shared};
use crate::broadcast;
use crate::new_chunk::{self, Form};
use crate::sent_chunk::SentChunk;
use crate::state::Effect;
use crate::upstream::Awaited;

/// Maximum number of in-flight *plain* commands (sent outside a chunk) per upstream connection.
const PLAIN_MAX: usize = 1_024;

impl Client {
    pub(super) fn send(&mut self, shared: &mut Shared) {
        let must_wait = self.is_sharing() || self.has_lost_multicast();
        let Some(upstream) = self.upstream.as_mut().filter(|_| !must_wait) else { return };
        if let Some(chunk) = &mut self.chunk {
            // The chunk was sent on an earlier connection, so ask for its outcome (settle it) on
            // this one.
            let last = upstream.awaited.back();
            if !matches!(last, Some(Awaited::Chunk(_) | Awaited::Settle | Awaited::PutBack)) {
                let request = match self.phase {
                    Phase::StandingIn { has_popped: true, .. } => {
                        Request::SettlePart { id: chunk.id, indexes: 0..0 }
                    }
                    _ => chunk.begin_settle(),
                };
                upstream.send_request(&request, Some(Awaited::Settle), &mut shared.sockets);
            }
            return;
        }
        // Restore the client's state on a new connection only after the in-flight chunk's outcome
        // is known, because an `EXEC` in the chunk changes that state.
        if !upstream.has_state {
            upstream.restore(&self.state, &mut shared.sockets);
        }
        if shared.sockets.unsent(self.socket).len() >= PAUSE_BYTES {
            return;
        }
        match upstream.awaited.back() {
            None if self.requests.is_empty() => self.search.end(),
            None => upstream.is_in_multi = self.state.is_in_transaction(),
            Some(Awaited::Plain) => {}
            Some(_) => return,
        }
        // Send nothing to a node that is unresponsive or has no majority. It could execute a write
        // after the client has timed out and retried.
        let is_unable = shared.nodes.is_silent(upstream.node) || shared.nodes.is_missing_majority();
        if !self.requests.is_empty() && rule!(SilentNodeGetsNoWrite, is_unable) {
            self.search.begin(&shared.nodes);
            return;
        }
        if upstream.awaited.is_empty() {
            if !self.advance_broadcast(shared) {
                return;
            }
            self.offer(shared);
        }
        if !self.is_sharing() {
            self.send_on_own_upstream(shared);
        }
    }

    /// Whether the client is authenticated or the cluster needs no authentication. If not, nodes
    /// reject the client's writes, so those are safe to send as plain commands.
    pub(super) fn has_access(&self, shared: &Shared) -> bool {
        shared.nodes.cluster().is_some_and(|cluster| cluster.is_open)
            || self.state.credentials().is_some()
    }

    fn send_on_own_upstream(&mut self, shared: &mut Shared) {
        let has_access = self.has_access(shared);
        let upstream = self.upstream.as_mut().expect("the caller has an upstream connection");
        // A failed read round closes the connection, which the client must not notice. `self.state`
        // does not reflect the commands in flight, but those that change it have ended the allowance.
        let mut may_be_tentative = has_access
            && self.state.reroutes_transparently()
            && (upstream.awaited.is_empty() || upstream.allowance.is_given());
        while upstream.awaited.len() < PLAIN_MAX
            && let Some(command) = self.requests.get(upstream.awaited.len())
        {
            if let Some(kind) = broadcast::Kind::of(command) {
                // A broadcast starts only when its command is the oldest pending one.
                if !upstream.awaited.is_empty() {
                    return;
                }
                let has_peers = shared.nodes.cluster().is_some_and(|it| it.members.len() > 1);
                if upstream.is_in_multi && has_peers && kind.is_partial_in_transaction() {
                    let invalid = invalid_command();
                    return upstream.send(
                        invalid.as_command(),
                        Awaited::Rejection,
                        &mut shared.sockets,
                    );
                }
            }
            let effect = Effect::of(command);
            if effect == Effect::Multi
                && upstream.awaited.is_empty()
                && has_access
                && !self.is_declined
                && self.state.reroutes_transparently()
                && shared.nodes.has_capabilities(upstream.node, Capabilities::BLOCKS)
            {
                let unsent = self.requests.iter().take(self.further_count_max);
                let count = new_chunk::further_count(unsent, shared.nodes.further_bytes_max());
                if count > 0 {
                    return self.send_chunk(Form::Blocks, count, may_be_tentative, shared);
                }
            }
            may_be_tentative = required!(
                OnlyPlainClientGetsTentativeReplies,
                may_be_tentative && effect == Effect::None
            );
            let may_write = match effect {
                Effect::None => !upstream.is_in_multi && !shared.nodes.is_repeatable(command),
                _ => effect == Effect::Exec,
            };
            if may_write {
                if !required!(ChunkWaitsForEarlierReplies, upstream.awaited.is_empty()) {
                    return;
                }
                if has_access {
                    let bytes_max =
                        shared.nodes.further_bytes_max().saturating_sub(command.encoded().len());
                    let following = self.requests.iter().skip(upstream.awaited.len() + 1);
                    let count =
                        new_chunk::further_count(following.take(self.further_count_max), bytes_max);
                    return self.send_chunk(Form::Command, 1 + count, may_be_tentative, shared);
                }
            }
            match effect {
                Effect::Multi => upstream.is_in_multi = true,
                Effect::Discard | Effect::Reset => upstream.is_in_multi = false,
                _ => {}
            }
            // A command without arguments, such as `PING`, seldom reads data.
            let allow = || shared.rounds.allow(upstream.node, command.len() > 1, &shared.nodes);
            let round = may_be_tentative.then(allow).flatten();
            shared.sockets.write(upstream.socket, |out| upstream.allowance.update(round, out));
            upstream.send(command, Awaited::Plain, &mut shared.sockets);
        }
    }

    /// Sends the next `count` commands as a chunk (a numbered group). If no deduplication session
    /// is free, asks the node to open one instead.
    fn send_chunk(
        &mut self,
        form: Form,
        count: usize,
        may_be_tentative: bool,
        shared: &mut Shared,
    ) {
        assert!(
            self.chunk.is_none(),
            "a chunk was sent while the outcome of the previous one was unknown"
        );
        let upstream = self.upstream.as_mut().expect("the caller has an upstream connection");
        let Some(id) = shared.sessions.take() else {
            let id = shared.sessions.new_id();
            return upstream.send_request(
                &Request::Open(id),
                Some(Awaited::Open(id)),
                &mut shared.sockets,
            );
        };
        assert!(id.number > 0, "a chunk has number 0, which the store never executes");
        let waited_us = shared.now_us - *self.first_sent_us.get_or_insert(shared.now_us);
        let chunk = Chunk { id, waited_ms: waited_us / 1_000, further: Vec::new() };
        let commands = self.requests.iter().skip(upstream.awaited.len()).take(count);
        let is_expected = std::mem::take(&mut upstream.allowance.is_speculating);
        let allow = || shared.rounds.allow(upstream.node, is_expected, &shared.nodes);
        let round = may_be_tentative.then(allow).flatten();
        shared.sockets.write(upstream.socket, |out| {
            upstream.allowance.update(round, out);
            new_chunk::put(out, form, chunk, commands);
        });
        upstream.awaited.push_back(Awaited::Chunk(form));
        self.chunk = Some(SentChunk::own(id, count));
    }
}
