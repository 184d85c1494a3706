//! Journal record encoding. Each record is a version followed by a [`JournalRecord`]. The journal
//! adds the length and a checksum.

use std::io::Read;

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use paxos::{Ballot, NodeId, Record, Slot};

use super::{Versions, WireError};

pub const RECORD_VERSION: u8 = 8;

/// What this node knows about a peer's disk: see `peers/disk_history.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub struct PeerDisk {
    pub node: NodeId,
    /// The random number that identifies the peer's data directory.
    pub incarnation: u64,
    /// The start count and nonce of the peer's last run that this node accepted. Both are 0 if
    /// there was none.
    pub starts: u64,
    pub process: u64,
    /// The highest promise and slot that the peer has reported as durable.
    pub promised: Ballot,
    pub last_slot: Slot,
}

/// What the peers have reported as durable on their disks. This node writes these reports to its
/// journal.
#[derive(Debug, Default)]
pub struct PeerDisks {
    /// Peer disk states that are not in the journal yet.
    pub changed: Vec<PeerDisk>,
    /// Each peer's latest reported disk state. Every new journal segment starts with all of them,
    /// because older segments are eventually deleted.
    pub all: Vec<PeerDisk>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
pub enum JournalRecord {
    Log(Record),
    PeerDisk(PeerDisk),
    /// The state hash after this slot, as confirmed by a majority: see `consensus/replay_check.rs`.
    Confirmed {
        slot: Slot,
        hash: u128,
    },
}

impl JournalRecord {
    pub fn log(self) -> Option<Record> {
        match self {
            JournalRecord::Log(record) => Some(record),
            JournalRecord::PeerDisk(_) | JournalRecord::Confirmed { .. } => None,
        }
    }

    pub fn decode(input: &mut impl Read) -> Result<JournalRecord, WireError> {
        Versions::only(RECORD_VERSION).check("record", u8::deserialize_reader(input)?)?;
        Ok(JournalRecord::deserialize_reader(input)?)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        (RECORD_VERSION, self).serialize(out).expect("a record is shorter than 4 GiB");
    }
}

/// Encodes a sequence of records, such as those at the start of a new segment.
pub fn encode_records(records: &[Record], disks: &[PeerDisk]) -> Bytes {
    let mut out = Vec::new();
    records.iter().for_each(|record| JournalRecord::Log(record.clone()).encode(&mut out));
    disks.iter().for_each(|disk| JournalRecord::PeerDisk(*disk).encode(&mut out));
    out.into()
}

pub fn decode_records(mut bytes: &[u8]) -> Result<Vec<JournalRecord>, WireError> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        records.push(JournalRecord::decode(&mut bytes)?);
    }
    Ok(records)
}
