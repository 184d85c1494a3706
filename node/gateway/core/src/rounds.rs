//! Read rounds that the gateway runs itself, so that a read takes one round trip.
//!
//! 1. The gateway allows the leader to reply *tentatively*, that is, without asking a quorum. It names
//!    a round that has not started yet ([`Rounds::allow`]).
//! 2. [`Rounds::flush`] starts that round, and asks the followers which ballot they confirm.
//! 3. The leader sends [`Frame::Tentative`] ahead of such replies. The gateway *holds* the connection,
//!    and handles none of its frames until a quorum has confirmed the leader's ballot.
//! 4. If that fails, the gateway closes the connection, and the commands are repeated as after any
//!    broken connection. For a while, the leader then confirms reads itself.
//!
//! Time decides only when to give up. `node/design/leases.md` explains why the reads are linearizable.

use std::collections::BTreeMap;

use bytes::BytesMut;
use resp::gateway::{Capabilities, Confirmation, Frame, Request, Tentative};
use rules::{required, rule};

use crate::events::Event;
use crate::nodes::{NodeKey, Nodes};
use crate::sockets::{Socket, Sockets};

/// Maximum number of rounds that one follower has not replied to. The limit keeps a busy gateway
/// from sending one round for every read.
const UNANSWERED_MAX: u32 = 4;
/// How long the gateway waits for a round.
const TIMEOUT_TICKS: u64 = 3;
/// A connection is replaced after this long without a reply.
const REPLACE_TICKS: u64 = 30;
/// The longest time between two rounds. A node closes an unauthenticated connection that is idle.
const KEEPALIVE_TICKS: u64 = 100;
/// How long the gateway waits before it reconnects, and before it allows tentative replies again
/// after the followers have contradicted the leader.
const RETRY_TICKS: u64 = 10;
/// How long the leader confirms reads itself after the followers were too slow. They reply between
/// their other work, whereas the leader's own rounds wait for no client and no command.
const SLOW_PAUSE_TICKS: u64 = 100;
/// A round is slow if it ends `SLOW_US` after the leader's reply. The followers are too slow once
/// such rounds outnumber the others by this much.
const SLOW_COUNT_MAX: u32 = 16;
const SLOW_US: u64 = 5_000;

#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// The number of the last round that has started.
    started: u64,
    /// Whether the next [`Rounds::flush`] starts a round.
    is_wanted: bool,
    followers: BTreeMap<NodeKey, Follower>,
    held: BTreeMap<Socket, Held>,
    slow_count: u32,
    resumes_at_tick: u64,
    connects_at_tick: u64,
}

#[derive(Debug)]
struct Follower {
    socket: Socket,
    /// The last round that was sent.
    asked: u64,
    unanswered_count: u32,
    /// When the follower last replied, or was asked while it owed no reply.
    active_at_tick: u64,
    last: Option<Confirmation>,
}

#[derive(Debug)]
struct Held {
    tentative: Tentative,
    since_us: u64,
    since_tick: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Confirmed,
    Failed,
}

/// What the node at the other end of an upstream connection may do.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    round: Option<u64>,
    /// Whether the last chunk had a tentative reply, so that the next one will probably need a round.
    pub(crate) is_speculating: bool,
}

impl Allowance {
    pub(crate) fn is_given(&self) -> bool {
        self.round.is_some()
    }

    /// Call this before writing a client's command to `out`.
    pub(crate) fn update(&mut self, round: Option<u64>, out: &mut BytesMut) {
        if std::mem::replace(&mut self.round, round) != round {
            Request::AllowTentative(round).put(out);
        }
    }
}

impl Rounds {
    /// Returns the round that can confirm the commands that have arrived so far, or `None` if `node`
    /// must confirm them itself. Unless a tentative reply `is_expected`, only such a reply starts it.
    pub(crate) fn allow(&mut self, node: NodeKey, is_expected: bool, nodes: &Nodes) -> Option<u64> {
        let tick = nodes.current_tick();
        let ready_count = self.followers.values().filter(|it| it.is_ready(tick)).count();
        let is_usable = required!(SlowRoundsAreAvoided, tick >= self.resumes_at_tick)
            && nodes.leader() == Some(node)
            && nodes.has_capabilities(node, Capabilities::ROUNDS)
            && required!(RoundsNeedEnoughFollowers, ready_count >= nodes.voter_count() / 2);
        self.is_wanted |= is_usable && is_expected;
        is_usable.then_some(self.started + rule!(RoundStartsAfterRead, 1))
    }

    pub(crate) fn needs_flush(&self) -> bool {
        self.is_wanted
    }

    /// Sends the newest round to the followers. It is safe for a follower to get a round late.
    pub(crate) fn flush(&mut self, nodes: &Nodes, sockets: &mut Sockets) {
        self.started += u64::from(std::mem::take(&mut self.is_wanted));
        for follower in self.followers.values_mut() {
            if follower.asked < self.started && follower.unanswered_count < UNANSWERED_MAX {
                if follower.unanswered_count == 0 {
                    follower.active_at_tick = nodes.current_tick();
                }
                follower.asked = self.started;
                follower.unanswered_count += 1;
                sockets.write(follower.socket, |out| Request::Confirm(self.started).put(out));
            }
        }
    }

    /// Keeps a connection to each follower while the gateway has clients.
    pub(crate) fn tick(&mut self, nodes: &Nodes, sockets: &mut Sockets) {
        let (tick, wanted) = (nodes.current_tick(), nodes.followers_for_rounds());
        self.followers.retain(|key, follower| {
            let is_kept = wanted.contains(key) && !follower.is_silent_for(REPLACE_TICKS, tick);
            if !is_kept {
                sockets.close(follower.socket);
            }
            is_kept
        });
        for key in wanted.into_iter().filter(|_| tick >= self.connects_at_tick) {
            self.followers.entry(key).or_insert_with(|| Follower {
                socket: nodes.connect_for_rounds(key, sockets),
                asked: 0,
                unanswered_count: 0,
                active_at_tick: tick,
                last: None,
            });
        }
        self.is_wanted |= self.followers.values().any(|it| {
            it.unanswered_count == 0
                && (!it.is_ready(tick) || tick >= it.active_at_tick + KEEPALIVE_TICKS)
        });
    }

    pub(crate) fn on_frame(
        &mut self,
        socket: Socket,
        frame: &Frame<'_>,
        nodes: &Nodes,
        sockets: &mut Sockets,
    ) {
        match (self.followers.values_mut().find(|it| it.socket == socket), frame) {
            (Some(follower), Frame::Confirmation(it)) if follower.unanswered_count > 0 => {
                follower.unanswered_count -= 1;
                (follower.last, follower.active_at_tick) = (Some(*it), nodes.current_tick());
            }
            _ => self.disconnect(socket, nodes, sockets),
        }
    }

    pub(crate) fn disconnect(&mut self, socket: Socket, nodes: &Nodes, sockets: &mut Sockets) {
        sockets.close(socket);
        self.followers.retain(|_, follower| follower.socket != socket);
        self.connects_at_tick = nodes.current_tick() + RETRY_TICKS;
    }

    /// Returns whether the frames after `tentative` may be handled. If not, holds the connection until
    /// [`Rounds::take_ended`] returns it.
    pub(crate) fn admit(
        &mut self,
        socket: Socket,
        tentative: Tentative,
        (since_us, since_tick): (u64, u64),
        sockets: &mut Sockets,
    ) -> bool {
        if required!(TentativeReplyIsHeld, self.outcome(tentative) == Some(Outcome::Confirmed)) {
            return true;
        }
        self.is_wanted |= tentative.round > self.started;
        self.held.entry(socket).or_insert(Held { tentative, since_us, since_tick });
        sockets.set_held(socket, true);
        false
    }

    /// Returns the held connections whose round has ended, and stops holding them.
    pub(crate) fn take_ended(
        &mut self,
        (now_us, tick): (u64, u64),
        sockets: &mut Sockets,
    ) -> Vec<(Socket, Outcome)> {
        let (mut ended, mut shortest_us, mut pause_ticks) = (Vec::new(), None, 0);
        for (socket, Held { tentative, since_us, since_tick }) in &self.held {
            let outcome = self.outcome(*tentative);
            match outcome {
                Some(Outcome::Confirmed) => {
                    let took_us = now_us.saturating_sub(*since_us);
                    shortest_us = Some(took_us.min(shortest_us.unwrap_or(took_us)));
                }
                Some(Outcome::Failed) => pause_ticks = pause_ticks.max(RETRY_TICKS),
                None if rule!(RoundTimesOut, tick >= since_tick + TIMEOUT_TICKS) => {
                    pause_ticks = SLOW_PAUSE_TICKS;
                }
                None => continue,
            }
            ended.push((*socket, outcome.unwrap_or(Outcome::Failed)));
        }
        if let Some(took_us) = shortest_us {
            let change = if took_us < SLOW_US { -1 } else { 1 };
            self.slow_count = self.slow_count.saturating_add_signed(change);
        }
        if self.slow_count >= SLOW_COUNT_MAX {
            (self.slow_count, pause_ticks) = (0, SLOW_PAUSE_TICKS);
        }
        self.resumes_at_tick = self.resumes_at_tick.max(tick + pause_ticks);
        for (socket, outcome) in &ended {
            if *outcome == Outcome::Failed {
                sockets.report(Event::RoundFailed);
            }
            self.held.remove(socket);
            sockets.set_held(*socket, false);
        }
        ended
    }

    /// Returns `None` while the outcome depends on followers that have not replied yet.
    fn outcome(&self, Tentative { round, ballot, needed_count }: Tentative) -> Option<Outcome> {
        let replies = self.followers.values().filter_map(|it| it.last);
        let replies = replies.filter(|it| it.round >= round);
        let confirming = replies
            .clone()
            .filter(|it| required!(RoundConfirmsOneBallot, it.ballot == Some(ballot)))
            .map(|it| it.node);
        // A node can have several addresses.
        let is_repeated = |index, node| {
            rule!(FollowerConfirmsOnce, confirming.clone().take(index).any(|it| it == node))
        };
        let count =
            confirming.clone().enumerate().filter(|(at, it)| !is_repeated(*at, *it)).count();
        if count >= needed_count as usize {
            return Some(Outcome::Confirmed);
        }
        let open_count = self.followers.len() - replies.count();
        (count + open_count < needed_count as usize).then_some(Outcome::Failed)
    }
}

impl Follower {
    fn is_silent_for(&self, ticks: u64, tick: u64) -> bool {
        self.unanswered_count > 0 && tick >= self.active_at_tick + ticks
    }

    /// Whether it will probably confirm the next round.
    fn is_ready(&self, tick: u64) -> bool {
        self.last.is_some_and(|it| it.ballot.is_some()) && !self.is_silent_for(TIMEOUT_TICKS, tick)
    }
}
