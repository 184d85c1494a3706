//! What the surviving disks prove about the value of one slot.

use paxos::{Ballot, NodeId, Record, Slot, Value};

/// The variants are ordered from weakest to strongest. A slot keeps the value with the strongest
/// evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    /// A node accepted the value in this ballot. It may or may not be chosen.
    Accepted(Ballot),
    /// The value is chosen, but its record comes from a corrupt journal. The corrupt region may
    /// have contained a new configuration.
    Salvaged(AcceptedIn),
    /// The value is chosen.
    Chosen,
}

/// The configuration in which a value was accepted. `Unknown` sorts above all numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AcceptedIn {
    Configuration(u32),
    Unknown,
}

/// The logs that hosts exchange during recovery have no record type for [`Evidence::Salvaged`], so
/// it is encoded as a [`Record::Accepted`] with this sentinel ballot's round and node, which no
/// real leader uses. The sentinel's configuration number stands for [`AcceptedIn::Unknown`].
const SALVAGED: Ballot =
    Ballot { configuration: u32::MAX, round: u64::MAX, node: NodeId(u32::MAX) };

impl Evidence {
    /// Decodes the ballot of a [`Record::Accepted`].
    pub(super) fn from_ballot(ballot: Ballot) -> Evidence {
        if ballot.round != SALVAGED.round {
            Evidence::Accepted(ballot)
        } else if ballot.configuration == SALVAGED.configuration {
            Evidence::Salvaged(AcceptedIn::Unknown)
        } else {
            Evidence::Salvaged(AcceptedIn::Configuration(ballot.configuration))
        }
    }

    /// Encodes a slot's value and this evidence as a record.
    pub(super) fn record(self, slot: Slot, value: Value) -> Record {
        let ballot = match self {
            Evidence::Accepted(ballot) => ballot,
            Evidence::Salvaged(AcceptedIn::Configuration(configuration)) => {
                Ballot { configuration, ..SALVAGED }
            }
            Evidence::Salvaged(AcceptedIn::Unknown) => SALVAGED,
            Evidence::Chosen => return Record::Chosen { slot, value },
        };
        Record::Accepted { slot, ballot, value }
    }

    /// Fills in an unknown configuration from `other`, which is evidence for the same value.
    pub(super) fn complete_from(&mut self, other: Evidence) {
        let Evidence::Salvaged(own @ AcceptedIn::Unknown) = self else { return };
        match other {
            Evidence::Accepted(ballot) => *own = AcceptedIn::Configuration(ballot.configuration),
            Evidence::Salvaged(accepted_in) => *own = accepted_in,
            Evidence::Chosen => {}
        }
    }
}
