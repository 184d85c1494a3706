//! A gateway's *multicast connection*, which carries each short Pub/Sub message once for all the
//! subscribers that have joined it. This saves a system call per subscriber on both sides.
//!
//! A subscriber's frames travel on one connection at a time, and [`Frame::Switch`] is the last one
//! on the old connection, so the gateway can restore their order. Any request or other push moves
//! the subscriber back to its own connection. If the multicast connection breaks, the gateway
//! resumes its subscribers from their positions, as after any other broken connection.

use std::collections::BTreeMap;

use rules::rule;
use store::resp::gateway::{Frame, MulticastId, Token};

use super::{ClientId, ClientTable};

/// A longer message goes to each subscriber's own connection. So does any message while too many
/// bytes are unacknowledged. A gateway cannot pause a multicast connection for a slow subscriber,
/// so these limits bound what it has to buffer for each of them.
const MESSAGE_BYTES_MAX: usize = 16 << 10;
const UNACKNOWLEDGED_BYTES_MAX: usize = 512 << 10;
/// Limits the unsent frames, which can consist mostly of tokens.
const UNSENT_BYTES_MAX: usize = 4 << 20;

/// The multicast connection that carries a subscriber's messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Membership {
    connection: ClientId,
    token: Token,
}

/// The recipients of one frame, by multicast connection.
#[derive(Debug, Default)]
pub(in crate::data) struct Recipients(BTreeMap<ClientId, Vec<Token>>);

impl Recipients {
    pub(in crate::data) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl ClientTable {
    pub(in crate::data) fn register_multicast(&mut self, id: ClientId, name: MulticastId) {
        self.multicasts.retain(|_, other| *other != id && self.by_id.contains_key(other));
        self.multicasts.entry(name).or_insert(id);
    }

    pub(in crate::data) fn acknowledge_multicast(&mut self, id: ClientId, bytes: usize) {
        if let Some(client) = self.get_mut(id) {
            client.unacknowledged_bytes = client.unacknowledged_bytes.saturating_sub(bytes);
        }
    }

    /// Moves an idle subscriber to a multicast connection. If that is gone, the gateway has to
    /// reroute the subscriber.
    pub(in crate::data) fn join_multicast(
        &mut self,
        id: ClientId,
        name: MulticastId,
        token: Token,
    ) {
        let connection = self.multicasts.get(&name).copied();
        let protocol_of = |id| self.get(id).map(|client| client.connection.protocol);
        let is_idle = self.get(id).is_some_and(|client| !client.has_pending());
        match connection.filter(|it| is_idle && protocol_of(*it) == protocol_of(id)) {
            Some(connection) => {
                self.send_frame(id, &Frame::Switch);
                self.update(id, |client| client.multicast = Some(Membership { connection, token }));
            }
            None => self.close_upstream(id),
        }
    }

    /// Moves a subscriber back to its own connection, if it has joined a multicast connection.
    pub(in crate::data) fn leave_multicast(&mut self, id: ClientId) {
        let membership = self.get_mut(id).and_then(|client| client.multicast.take());
        let Some(Membership { connection, token }) = membership else { return };
        if self.get(connection).is_none_or(|client| client.is_ending()) {
            return self.close_upstream(id);
        }
        self.multicast(&Recipients([(connection, vec![token])].into()), &Frame::Switch);
    }

    /// Adds a subscriber to the `recipients` of a frame with about `len_bytes`. Returns false if
    /// the frame must be sent on the subscriber's own connection instead.
    pub(in crate::data) fn add_recipient(
        &mut self,
        recipients: &mut Recipients,
        id: ClientId,
        len_bytes: usize,
    ) -> bool {
        let Some(Membership { connection, token }) = self.get(id).and_then(|it| it.multicast)
        else {
            return false;
        };
        let has_room = self.get(connection).is_some_and(|it| {
            !it.is_ending()
                && it.reply_bytes() < UNSENT_BYTES_MAX
                && rule!(MulticastWaitsForAcknowledgment, it.unacknowledged_bytes)
                    < UNACKNOWLEDGED_BYTES_MAX
        });
        if has_room && len_bytes <= MESSAGE_BYTES_MAX && !self.memory.is_reached() {
            recipients.0.entry(connection).or_default().push(token);
            return true;
        }
        rule!(OwnFrameEndsMulticast, self.leave_multicast(id));
        false
    }

    pub(in crate::data) fn multicast(&mut self, recipients: &Recipients, frame: &Frame<'_>) {
        for (&connection, tokens) in &recipients.0 {
            if let (Frame::Message(_, bytes), Some(client)) = (frame, self.get_mut(connection)) {
                client.unacknowledged_bytes += bytes.len();
            }
            let frame = Box::new(frame.clone());
            self.send_frame(connection, &Frame::Multicast { tokens, frame });
        }
    }
}
