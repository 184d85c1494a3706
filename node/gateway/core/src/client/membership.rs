//! A subscriber's side of a multicast connection (`multicasts.rs`).
//!
//! The node sends a subscriber's frames on one connection at a time, and ends the old connection's
//! turn with [`Frame::Switch`]. Frames that overtake the switch are held until it arrives.

use resp::gateway::{Frame, MulticastId, Request};
use rules::rule;

use super::{Client, PAUSE_BYTES, Phase, Shared};
use crate::nodes::Nodes;
use crate::sockets::Socket;
use crate::upstream::{Group, Membership, Stage};

/// After its multicast connection breaks, a subscriber is rerouted at the second next tick.
/// `CLIENT KILL` may have closed both of its connections, and then it must not survive.
const LOST_TICKS: u64 = 2;
/// A subscriber with this many unread bytes leaves its multicast connection. The messages that are
/// on their way can add about as much again.
const BACKLOG_BYTES_MAX: usize = PAUSE_BYTES / 2;

impl Client {
    fn membership(&self) -> Option<&Membership> {
        self.upstream.as_ref()?.membership.as_ref()
    }

    fn membership_mut(&mut self) -> Option<&mut Membership> {
        self.upstream.as_mut()?.membership.as_mut()
    }

    pub(crate) fn is_member_of(&self, multicast: Socket) -> bool {
        self.membership().is_some_and(|it| it.multicast == multicast)
    }

    /// Whether the client is a subscriber that waits for no reply.
    pub(crate) fn only_listens(&self) -> bool {
        self.requests.is_empty() && self.state.expects_only_messages()
    }

    /// Returns the subscriber's group if it should join a multicast connection: it is receiving
    /// messages, keeps up with them, and expects nothing else.
    pub(crate) fn multicast_group(&self, shared: &Shared) -> Option<Group> {
        let upstream = self.upstream.as_ref()?;
        let should_join = upstream.message_tick? + 1 >= shared.nodes.current_tick()
            && upstream.membership.is_none()
            && upstream.awaited.is_empty()
            && self.phase == Phase::Open
            && self.only_listens()
            && shared.sockets.unsent(self.socket).len() < BACKLOG_BYTES_MAX / 2
            && shared.nodes.has_roster(upstream.node);
        should_join.then(|| Group { node: upstream.node, mode: self.state.mode() })
    }

    pub(crate) fn join(&mut self, multicast: Socket, id: MulticastId, shared: &mut Shared) {
        let upstream = self.upstream.as_mut().expect("a subscriber in a group is connected");
        let request = Request::Join { id, token: upstream.socket.0.to_le_bytes() };
        upstream.send_request(&request, None, &mut shared.sockets);
        upstream.membership = Some(Membership::new(multicast));
    }

    /// Handles a frame from the client's own upstream connection.
    pub(crate) fn on_frame(&mut self, frame: Frame<'_>, shared: &mut Shared) {
        let Some(membership) = self.membership_mut() else {
            self.handle_frame(frame, shared);
            if let Some(upstream) = &mut self.upstream {
                upstream.shrink();
            }
            return;
        };
        match (membership.stage, &frame) {
            (Stage::Joining, Frame::Switch) => {
                membership.stage = Stage::Joined;
                for frame in frames(&std::mem::take(&mut membership.held)) {
                    self.on_multicast_frame(frame, shared);
                }
            }
            (Stage::Joining, _) => self.handle_frame(frame, shared),
            (_, Frame::Close) if membership.held.is_empty() => self.handle_frame(frame, shared),
            (Stage::Joined, _) if rule!(OwnFrameWaitsForSwitch, true) => {
                membership.hold(&frame, &shared.nodes);
            }
            // Messages before this frame may be missing, so the client's position must not advance.
            (Stage::Lost { .. }, _) if rule!(LostMulticastStopsPosition, true) => {}
            _ => self.handle_frame(frame, shared),
        }
    }

    /// Handles a frame that the multicast connection carries for this client.
    pub(crate) fn on_multicast_frame(&mut self, frame: Frame<'_>, shared: &mut Shared) {
        let Some(membership) = self.membership_mut() else { return };
        match (membership.stage, &frame) {
            (Stage::Joining, _) if rule!(MulticastFrameWaitsForSwitch, true) => {
                membership.hold(&frame, &shared.nodes);
            }
            (_, Frame::Switch) => {
                let held = std::mem::take(&mut membership.held);
                self.upstream.as_mut().expect("a member is connected").membership = None;
                for frame in frames(&held) {
                    self.handle_frame(frame, shared);
                }
            }
            _ => self.handle_frame(frame, shared),
        }
    }

    pub(crate) fn on_multicast_lost(&mut self, shared: &mut Shared) {
        if self.holds_close() {
            return self.leave(shared);
        }
        let Some(membership) = self.membership_mut() else { return };
        membership.stage = Stage::Lost { at_tick: shared.nodes.current_tick() };
        membership.held = Vec::new();
    }

    /// Whether the node has dismissed the client, with a frame that is waiting for the switch.
    pub(super) fn holds_close(&self) -> bool {
        self.membership().is_some_and(|it| frames(&it.held).any(|frame| frame == Frame::Close))
    }

    pub(super) fn has_lost_multicast(&self) -> bool {
        self.membership().is_some_and(|it| matches!(it.stage, Stage::Lost { .. }))
    }

    pub(super) fn must_replace_multicast(&self, nodes: &Nodes) -> bool {
        matches!(self.membership().map(|it| it.stage), Some(Stage::Lost { at_tick })
            if nodes.current_tick() >= at_tick + LOST_TICKS)
    }

    /// Returns the tick since which frames from the own connection have been waiting for the
    /// switch.
    pub(crate) fn awaits_multicast_since(&self) -> Option<u64> {
        let membership = self.membership().filter(|it| it.stage == Stage::Joined)?;
        (!membership.held.is_empty()).then_some(membership.held_since_tick)
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.membership().map_or(0, |membership| membership.held.capacity())
    }

    /// Moves a subscriber that falls behind back to its own connection, which the gateway can
    /// pause.
    pub(super) fn leave_multicast_if_slow(&mut self, shared: &mut Shared) {
        let Some(upstream) = &mut self.upstream else { return };
        let Some(membership) = upstream.membership.as_mut().filter(|it| !it.is_leaving) else {
            return;
        };
        let backlog_bytes = shared.sockets.unsent(self.socket).len() + membership.held.len();
        if rule!(SlowSubscriberLeavesMulticast, backlog_bytes >= BACKLOG_BYTES_MAX) {
            membership.is_leaving = true;
            upstream.send_request(&Request::Leave, None, &mut shared.sockets);
        }
    }
}

fn frames(mut held: &[u8]) -> impl Iterator<Item = Frame<'_>> {
    std::iter::from_fn(move || Frame::take(&mut held).expect("the gateway encoded these frames"))
}
