//! Resumes subscribers behind gateways. A gateway tracks each subscriber's position. After
//! rerouting it, the gateway asks the new node to *resume* from that position.
//!
//! The request goes through the log like a `SUBSCRIBE`. This guarantees that the new node has
//! applied everything the previous node delivered, and that the missed messages end exactly where
//! the new ones start.

use rules::rule;
use store::Users;
use store::commands::SubscriberUpdate;
use store::resp::gateway::{Frame, Position};

use super::{PubSub, change_of, check_size, missed};
use crate::data::batching::{Batches, UpdateCause};
use crate::data::clients::{ClientId, ClientTable, Clients, Recipients, RequestId, Resume, Stage};

/// Interval between position updates to a subscriber, provided the log has advanced.
const POSITION_US: u64 = 1_000_000;
/// Like `POSITION_US`, but used while the ring buffer of recent messages is filling quickly.
const URGENT_POSITION_US: u64 = 100_000;
/// Approximate length of a position frame.
const POSITION_BYTES: usize = 32;
/// Scanning this many messages in the ring buffer is charged to the batch as one step (unit of
/// work).
const MESSAGES_PER_STEP: usize = 16;
/// Copying this many bytes of missed messages is charged as one step.
const BYTES_PER_STEP: usize = 16 << 10;

/// When the subscribers were last sent their position in the message stream, and which position
/// that was.
#[derive(Debug, Default)]
pub(super) struct Announcement {
    at_us: u64,
    position: Position,
    quarter_count: usize,
}

impl PubSub {
    /// Adds a resuming subscriber's subscriber-count update to the open batch.
    pub(in crate::data) fn request_resume(
        &mut self,
        clients: &mut Clients,
        batches: &mut Batches,
        id: RequestId,
        resume: &Resume,
    ) {
        let mut update = SubscriberUpdate::new(self.must_reset_counts(batches));
        for call in resume.calls() {
            let change = change_of(call.spec).expect("a resume contains only subscribe commands");
            for name in call.command.words_after(1) {
                update.push(change, name);
            }
        }
        if let Err(error) = check_size(&clients.statistics, &update) {
            return clients.complete(id, &error);
        }
        clients.set_stage(id, Stage::InBatch, 0);
        self.propose_update(
            &clients.table,
            batches,
            id,
            &update,
            UpdateCause::Resume(Box::new(resume.clone())),
        );
        let missed_count = self.ring.since(resume.position).map_or(0, |missed| missed.len());
        let missed_bytes = missed_count * self.ring.average_bytes();
        batches.add_steps(missed_count / MESSAGES_PER_STEP + missed_bytes / BYTES_PER_STEP);
    }

    /// Restores a rerouted client's subscriptions and sends the messages it missed. Call this when
    /// the update from [`PubSub::request_resume`] is applied.
    pub(super) fn resume(
        &mut self,
        clients: &mut Clients,
        users: &Users,
        id: RequestId,
        resume: &Resume,
    ) {
        let client_id = id.client_id;
        for call in resume.calls() {
            let topic =
                change_of(call.spec).expect("a resume contains only subscribe commands").topic;
            for name in call.command.words_after(1) {
                self.subscribers.of_mut(topic).add(client_id, name);
            }
        }
        self.count_subscriptions(&mut clients.table, client_id);
        // The ACL rules may have changed since the request arrived.
        if let Err(error) = rule!(
            ResumeNeedsPermissions,
            resume.check_permissions(clients, users, id),
            instead_of = Ok(())
        ) {
            self.unsubscribe_all(&mut clients.table, client_id);
            return clients.complete(id, &error);
        }
        let bytes_max = clients.table.missed_bytes_max(client_id);
        let frames = clients.table.get(client_id).and_then(|client| {
            let protocol = client.connection.protocol;
            missed::frames(&self.ring, &self.subscribers, client_id, resume, protocol, bytes_max)
        });
        let Some(mut frames) = frames else {
            self.unsubscribe_all(&mut clients.table, client_id);
            return clients.complete_frame(id, &Frame::Unknown);
        };
        Frame::Position(self.ring.end()).put(&mut frames);
        Frame::End.put(&mut frames);
        clients.complete_frames(id, vec![frames]);
    }

    /// Sends subscribers their current position in the message stream. Call this on each tick.
    /// Otherwise an idle subscriber's position would become too old to resume from.
    pub(in crate::data) fn announce_position(&mut self, clients: &mut ClientTable) {
        let (position, quarter_count) = (self.ring.end(), self.ring.quarter_count());
        let last = &self.announcement;
        let pause_us =
            if quarter_count == last.quarter_count { POSITION_US } else { URGENT_POSITION_US };
        if position == last.position || clients.now_us < last.at_us + pause_us {
            return;
        }
        self.announcement = Announcement { at_us: clients.now_us, position, quarter_count };
        for id in self.subscribers.clients() {
            self.send_position(clients, id);
        }
    }

    pub(super) fn send_position(&self, clients: &mut ClientTable, id: ClientId) {
        if !clients.is_upstream(id) {
            return;
        }
        // A closing upstream connection gets no messages, so its position must not advance.
        if rule!(ClosingUpstreamGetsNoPosition, !clients.admit_push(id, POSITION_BYTES)) {
            return clients.close_upstream(id);
        }
        let (frame, mut recipients) = (Frame::Position(self.ring.end()), Recipients::default());
        match clients.add_recipient(&mut recipients, id, POSITION_BYTES) {
            true => clients.multicast(&recipients, &frame),
            false => clients.send_frame(id, &frame),
        }
    }
}
