use paxos::{Accepted, Ballot, Heartbeat, Message, NodeId, PromisedEntry, Slot, Value};

use super::WireError;
use super::bytes::{Input, Out};
use super::field::{Field, Numbered, fields, variants};

variants!(Message {
    1 => Prepare { ballot, from_slot, release, holds },
    2 => Promise { ballot, from_slot, to_slot, first_unchosen, wall_ms, entries },
    3 => Nack { ballot, promised },
    4 => Behind { ballot, first_kept, first_unchosen },
    5 => Accept { ballot, slot, chosen_below, value },
    6 => Accepted { ballot, slot, first_unchosen },
    7 => Heartbeat(heartbeat),
    8 => Ping,
    9 => Chosen { first, values },
    10 => Learned { first_unchosen },
    11 => CatchUp { first_unchosen },
    12 => Confirm { ballot, round },
    13 => Confirmed { ballot, round },
    14 => Grant { ballot, sequence, length_us },
    15 => Release { ballot, first_unchosen },
    16 => ReadIndex { read },
    17 => ReadFrom { read, slot, clock_ms },
    18 => Forward { ballot, batch },
    19 => ChosenBelow { ballot, below },
    20 => AcceptHeld { ballot, slot, id },
});

fields!(PromisedEntry { slot: Slot, accepted: Accepted, value: Option<Value> });

variants!(Accepted { 0 => Under(ballot), 1 => Chosen, });

/// Returns the position of the message's kind in [`Message::KINDS`].
pub fn kind_index(message: &Message) -> usize {
    usize::from(message.number()) - 1
}

fields!(Heartbeat {
    sequence: u64,
    echo: u64,
    echo_age_us: u64,
    promised: Ballot,
    leading: Option<Ballot>,
    happy_with: Option<NodeId>,
    can_accept: bool,
    full: bool,
    wall_ms: u64,
    store_lags: bool,
    data_bytes_max: u64,
    quorum_connected: bool,
    first_unchosen: Slot,
    chosen_below: Slot,
    priority: u32,
    lease_us: u64,
    asks_grant: bool,
    connected: Vec<NodeId>,
});
