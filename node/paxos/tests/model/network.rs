//! The messages of a model, reduced to the fields that matter.
//!
//! Each distinct message has a number. Fields that have no effect in a model are set to a fixed
//! value, so that equivalent messages are equal. Some kinds of messages are omitted, because the
//! search covers their effect in another way:
//! - `Nack` and `Behind` end a ballot and report a higher one. Losing all further messages of a
//!   ballot has the same effect as ending it, and a node can also learn of the higher ballot from
//!   that ballot's Prepare.
//! - `Chosen`, `Learned` and `CatchUp` report chosen entries. In the search, any node may learn any
//!   chosen entry at any time (`Action::Learn`), which covers more cases.
//! - The `chosen_below` of an Accept is sent afterward in a separate heartbeat, because the
//!   acceptor handles it after the entry. A leader may send a heartbeat at any time.

use std::collections::HashMap;

use paxos::{Envelope, Heartbeat, Message, NodeId, Slot};

use super::fingerprint::FastHash;

/// Every distinct message sent anywhere in the search, each identified by a number.
#[derive(Debug, Default)]
pub struct Network {
    numbers: HashMap<Envelope, u16, FastHash>,
    envelopes: Vec<Envelope>,
    aged: HashMap<u16, Option<u16>, FastHash>,
}

impl Network {
    pub fn number(&mut self, envelope: Envelope) -> u16 {
        let envelopes = &mut self.envelopes;
        *self.numbers.entry(envelope).or_insert_with_key(|envelope| {
            envelopes.push(envelope.clone());
            u16::try_from(envelopes.len() - 1).expect("a model has too many distinct messages")
        })
    }

    pub fn get(&self, number: u16) -> &Envelope {
        &self.envelopes[usize::from(number)]
    }

    /// Ages a message by one heartbeat. Heartbeats and grants carry a sequence number that counts
    /// backward from the newest heartbeat, so it changes whenever the leader sends another one.
    /// Returns the updated message's index in this `Network`, or `None` if the message is now too
    /// old to arrive.
    pub fn aged(&mut self, number: u16, oldest: u64) -> Option<u16> {
        if let Some(aged) = self.aged.get(&number) {
            return *aged;
        }
        let mut envelope = self.get(number).clone();
        let aged = match &mut envelope.message {
            Message::Heartbeat(Heartbeat { sequence, .. }) | Message::Grant { sequence, .. } => {
                *sequence += 1;
                (*sequence <= oldest).then(|| self.number(envelope))
            }
            _ => Some(number),
        };
        self.aged.insert(number, aged);
        aged
    }
}

/// Returns the message with its irrelevant fields normalized, or `None` if the message has no
/// effect at all. Heartbeats and grants are numbered backward: a leader's newest heartbeat gets
/// number 1. `newest` is the real sequence number of that heartbeat.
pub fn canonical(mut envelope: Envelope, newest: u64, leases: bool) -> Option<Envelope> {
    let from = envelope.from;
    match &mut envelope.message {
        Message::Promise { first_unchosen, .. } | Message::Accepted { first_unchosen, .. } => {
            *first_unchosen = Slot::ZERO;
        }
        Message::Accept { chosen_below, .. } => *chosen_below = Slot::ZERO,
        Message::Heartbeat(heartbeat) => {
            let chosen_below = if leases { Slot::ZERO } else { heartbeat.chosen_below };
            let ballot = heartbeat.leading?;
            *heartbeat = Heartbeat {
                sequence: if leases { newest + 1 - heartbeat.sequence } else { 0 },
                promised: ballot,
                leading: Some(ballot),
                chosen_below,
                requests_grant: leases && heartbeat.requests_grant,
                lease_us: heartbeat.lease_us,
                ..healthy_heartbeat(from)
            };
            if leases && !heartbeat.requests_grant {
                return None;
            }
        }
        Message::Release { first_unchosen, .. } => *first_unchosen = Slot::ZERO,
        // A grant's sequence number needs no conversion. It was copied from a heartbeat whose
        // number had already been converted to count backward from the newest.
        Message::Grant { .. } => {}
        Message::Prepare { .. } | Message::Confirm { .. } | Message::Confirmed { .. } => {}
        Message::Nack { .. }
        | Message::Behind { .. }
        | Message::Ping
        | Message::Chosen { .. }
        | Message::Learned { .. }
        | Message::CatchUp { .. }
        | Message::ReadIndex { .. }
        | Message::ReadFrom { .. }
        | Message::Forward { .. }
        | Message::AcceptHeld { .. }
        | Message::ChosenBelow { .. } => return None,
    }
    Some(envelope)
}

/// Returns the heartbeat of a healthy node that has a working leader. A replica that receives only
/// such heartbeats never starts an election spontaneously, so the search alone decides when an
/// election starts.
pub fn healthy_heartbeat(node: NodeId) -> Heartbeat {
    Heartbeat {
        working_leader: Some(node),
        can_accept: true,
        quorum_connected: true,
        // The models never trim the log, so this node can always fetch its missing entries. A
        // leader may therefore transfer leadership to it even if it reports an empty log.
        first_unchosen: Slot::FIRST,
        ..Heartbeat::default()
    }
}
