//! Encodes [`paxos::Record`] for the journal: version, group, kind, then the fields.

use bytes::{Bytes, BytesMut};
use paxos::{Ballot, NodeId, Record, Slot};

use super::bytes::{Input, Out};
use super::field::{Field, Numbered, fields, variants};
use super::{GROUP, WireError, check_group, check_version};

pub const RECORD_VERSION: u8 = 5;

variants!(Record {
    1 => Promised(ballot),
    2 => Accepted { slot, ballot, value },
    3 => Chosen { slot, value },
    4 => ChosenRange { from, below },
    5 => TrimmedBelow(below),
    6 => Configuration(configuration),
});

/// The number of the record kind for a [`PeerDisk`], which is not a part of the replicated log.
const PEER_DISK: u8 = 8;

/// What this node knows about the disk of a peer: see `peers/disk_history.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerDisk {
    pub node: NodeId,
    /// Random number of the peer's data directory.
    pub incarnation: u64,
    /// The last process on this disk that this node has accepted: the number of starts until then,
    /// and its random number. Both are 0 if there was none.
    pub starts: u64,
    pub process: u64,
    /// The highest promise and the highest slot that the peer has reported as synced.
    pub promised: Ballot,
    pub last_slot: Slot,
}

fields!(PeerDisk {
    node: NodeId,
    incarnation: u64,
    starts: u64,
    process: u64,
    promised: Ballot,
    last_slot: Slot,
});

impl PeerDisk {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        put_head(&mut out, PEER_DISK);
        self.put(&mut out);
        out.freeze()
    }
}

/// Reports of the peers about their disks, which this node writes to its journal.
#[derive(Debug, Default)]
pub struct PeerDisks {
    /// Reports that are not in the journal yet.
    pub news: Vec<PeerDisk>,
    /// The newest report of each peer. Each new segment of the journal begins with all of these
    /// reports, because older segments are deleted later.
    pub all: Vec<PeerDisk>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalRecord {
    Log(Record),
    PeerDisk(PeerDisk),
}

impl JournalRecord {
    pub fn log(self) -> Option<Record> {
        match self {
            JournalRecord::Log(record) => Some(record),
            JournalRecord::PeerDisk(_) => None,
        }
    }
}

fn put_head(out: &mut impl Out, kind: u8) {
    out.u8(RECORD_VERSION);
    out.u32(GROUP);
    out.u8(kind);
}

pub fn encode_record(record: &Record, out: &mut impl Out) {
    put_head(out, record.number());
    record.put_fields(out);
}

pub fn decode_record(bytes: Bytes) -> Result<JournalRecord, WireError> {
    let input = &mut Input::new(bytes);
    let found = input.u8("record version")?;
    check_version("record", found, (RECORD_VERSION, RECORD_VERSION))?;
    check_group(input)?;
    let record = match input.u8("record kind")? {
        PEER_DISK => JournalRecord::PeerDisk(Field::take(input, "report about a disk")?),
        kind => JournalRecord::Log(Record::take_fields(kind, input, "record")?),
    };
    input.end()?;
    Ok(record)
}

/// Encodes all records that a new segment of the journal begins with.
pub fn encode_records(records: &[Record], disks: &[PeerDisk]) -> Bytes {
    let mut out = BytesMut::new();
    for record in records {
        let mut bytes = BytesMut::new();
        encode_record(record, &mut bytes);
        out.blob(&bytes);
    }
    disks.iter().for_each(|disk| out.blob(&disk.encode()));
    out.freeze()
}

pub fn decode_records(bytes: Bytes) -> Result<Vec<JournalRecord>, WireError> {
    let mut input = Input::new(bytes);
    let mut records = Vec::new();
    while input.remaining() > 0 {
        let length = input.u32("length of a record")? as usize;
        records.push(decode_record(input.take(length, "record of a checkpoint")?)?);
    }
    Ok(records)
}
