//! The Redis string representation of a HyperLogLog.
//!
//! The 16-byte header consists of `HYLL`, the encoding, three zero bytes and the cached count as a
//! little-endian i64. A negative value means that no count is cached. The body has one of two
//! encodings:
//!
//! - *Dense*: 6 bits per register, starting at the least significant bit of the first byte.
//! - *Sparse*: run-length encoded. `00nnnnnn` and `01nnnnnn nnnnnnnn` encode n + 1 zero registers.
//!   `1rrrrrnn` encodes n + 1 registers with rank r + 1.

use std::ops::Range;

use super::registers::{Histogram, Observation, REGISTER_COUNT, Registers};
use crate::state::{Outcome, Stop, error};

const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_BODY_BYTES: usize = REGISTER_COUNT * 6 / 8;
/// A sparse HyperLogLog that exceeds this size is converted to the dense encoding. This is the
/// default of `hll-sparse-max-bytes` in Redis.
const SPARSE_BYTES_MAX: usize = 3_000;
const LONG_ZEROS_TAG: u8 = 0x40;
const RANK_TAG: u8 = 0x80;

/// A string with a valid header. A sparse body may still be corrupt.
#[derive(Clone, Copy)]
pub(super) struct StoredHyperLogLog<'a> {
    encoding: u8,
    count: i64,
    body: &'a [u8],
}

pub(super) enum RegisterUpdate {
    /// The register is already high enough.
    Unchanged,
    /// Write these bytes at this offset in the string.
    WriteAt(usize, [u8; 3]),
    Replace(Vec<u8>),
    /// The encoding or header must change, which takes a pass over all registers.
    NeedsPass,
}

impl<'a> StoredHyperLogLog<'a> {
    pub(super) fn parse(value: &'a [u8]) -> Outcome<StoredHyperLogLog<'a>> {
        let invalid = || error("WRONGTYPE Key is not a valid HyperLogLog string value.");
        let (header, body) = value.split_first_chunk::<HEADER_BYTES>().ok_or_else(invalid)?;
        let [_, _, _, _, encoding, _, _, _, count @ ..] = *header;
        let is_known = encoding == SPARSE || (encoding == DENSE && body.len() == DENSE_BODY_BYTES);
        if !header.starts_with(MAGIC) || !is_known {
            return Err(invalid());
        }
        Ok(StoredHyperLogLog { encoding, count: i64::from_le_bytes(count), body })
    }

    pub(super) fn is_dense(self) -> bool {
        self.encoding == DENSE
    }

    /// Returns the count cached in the header, if any. Only strings written by Redis can have one.
    pub(super) fn cached_count(self) -> Option<i64> {
        (self.count >= 0).then_some(self.count)
    }

    /// Determines how to raise one register without a pass over all of them.
    pub(super) fn raise(self, observation: Observation) -> Outcome<RegisterUpdate> {
        if !self.is_dense() {
            return raise_sparse(self.body, observation);
        }
        let (group, position) = (observation.index / 4, observation.index % 4);
        let mut ranks = unpack(self.body.as_chunks().0[group]);
        if ranks[position] >= observation.rank {
            return Ok(RegisterUpdate::Unchanged);
        }
        ranks[position] = observation.rank;
        Ok(match self.cached_count() {
            Some(_) => RegisterUpdate::NeedsPass,
            None => RegisterUpdate::WriteAt(HEADER_BYTES + 3 * group, pack(ranks)),
        })
    }

    /// Merges this HyperLogLog into `registers`, keeping the higher rank for each register.
    pub(super) fn merge_into(self, registers: &mut Registers) -> Outcome {
        if !self.is_dense() {
            return visit_runs(self.body, |rank, indexes| {
                if rank > 0 {
                    indexes.for_each(|index| _ = registers.raise(index, rank));
                }
            });
        }
        for (group, bytes) in self.body.as_chunks().0.iter().enumerate() {
            for (position, rank) in unpack(*bytes).into_iter().enumerate() {
                registers.raise(group * 4 + position, rank);
            }
        }
        Ok(())
    }

    pub(super) fn histogram(self) -> Outcome<Histogram> {
        if self.is_dense() {
            return Ok(Histogram::of(self.body.as_chunks().0.iter().copied().map(unpack)));
        }
        let mut histogram = Histogram::EMPTY;
        visit_runs(self.body, |rank, indexes| histogram.add(rank, indexes.len()))?;
        Ok(histogram)
    }
}

/// Three bytes of a dense body hold four registers.
fn unpack([a, b, c]: [u8; 3]) -> [u8; 4] {
    [a & 63, (a >> 6 | b << 2) & 63, (b >> 4 | c << 4) & 63, c >> 2]
}

fn pack([a, b, c, d]: [u8; 4]) -> [u8; 3] {
    [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]
}

/// Calls `visit` with the rank and the registers of each run in a sparse body. The body is corrupt
/// unless its run lengths add up to exactly the number of registers.
fn visit_runs(mut body: &[u8], mut visit: impl FnMut(u8, Range<usize>)) -> Outcome {
    let mut start = 0;
    while start < REGISTER_COUNT {
        let (rank, length) = take_run(&mut body).ok_or_else(corruption_error)?;
        visit(rank, start..REGISTER_COUNT.min(start + length));
        start += length;
    }
    if start == REGISTER_COUNT && body.is_empty() { Ok(()) } else { Err(corruption_error()) }
}

/// Re-encodes only the run that contains the register and the adjacent runs.
fn raise_sparse(body: &[u8], observation: Observation) -> Outcome<RegisterUpdate> {
    let (mut rest, mut start) = (body, 0);
    let (mut previous, mut kept_bytes) = ((0, 0), 0);
    let (rank, length) = loop {
        let offset = body.len() - rest.len();
        let (rank, length) = take_run(&mut rest).ok_or_else(corruption_error)?;
        if observation.index < start + length {
            break (rank, length);
        }
        start += length;
        previous = (rank, length);
        kept_bytes = offset;
    };
    let (mut unchecked, mut end) = (rest, start + length);
    while end < REGISTER_COUNT {
        end += take_run(&mut unchecked).ok_or_else(corruption_error)?.1;
    }
    if end > REGISTER_COUNT || !unchecked.is_empty() {
        return Err(corruption_error());
    }
    if rank >= observation.rank {
        return Ok(RegisterUpdate::Unchanged);
    }
    let (before, next) = (observation.index - start, take_run(&mut rest).unwrap_or_default());
    let mut runs =
        vec![previous, (rank, before), (observation.rank, 1), (rank, length - before - 1), next];
    runs.retain(|(_, length)| *length > 0);
    let mut value = [&header(SPARSE), &body[..kept_bytes]].concat();
    for equal in runs.chunk_by(|one, other| one.0 == other.0) {
        if put_run(&mut value, equal[0].0, equal.iter().map(|run| run.1).sum()).is_none() {
            return Ok(RegisterUpdate::NeedsPass);
        }
    }
    value.extend_from_slice(rest);
    Ok(if value.len() <= SPARSE_BYTES_MAX {
        RegisterUpdate::Replace(value)
    } else {
        RegisterUpdate::NeedsPass
    })
}

/// Appends a run of `length` registers with the same rank. Returns `None` if the rank is too high
/// for the sparse encoding.
fn put_run(value: &mut Vec<u8>, rank: u8, length: usize) -> Option<()> {
    let [n_high, n_low] = (length as u16 - 1).to_be_bytes();
    match (rank, length) {
        (0, ..=64) => value.push(n_low),
        (0, _) => value.extend([LONG_ZEROS_TAG + n_high, n_low]),
        (1..=32, _) => {
            for done in (0..length).step_by(4) {
                value.push(RANK_TAG + (rank - 1) * 4 + (length - done - 1).min(3) as u8);
            }
        }
        _ => return None,
    }
    Some(())
}

/// Consumes the next run of a sparse body and returns its rank and length.
fn take_run(body: &mut &[u8]) -> Option<(u8, usize)> {
    let first = *body.split_off_first()?;
    let (rank, n) = match first {
        ..LONG_ZEROS_TAG => (0, first.into()),
        LONG_ZEROS_TAG..RANK_TAG => {
            (0, u16::from_be_bytes([first - LONG_ZEROS_TAG, *body.split_off_first()?]))
        }
        RANK_TAG.. => ((first - RANK_TAG) / 4 + 1, (first % 4).into()),
    };
    Some((rank, usize::from(n) + 1))
}

fn corruption_error() -> Stop {
    error("INVALIDOBJ Corrupted HLL object detected")
}

fn header(encoding: u8) -> Vec<u8> {
    [MAGIC, &[encoding, 0, 0, 0], &i64::MIN.to_le_bytes()].concat()
}

pub(super) fn encode_dense(registers: &Registers) -> Vec<u8> {
    let mut value = header(DENSE);
    value.reserve_exact(DENSE_BODY_BYTES);
    for ranks in registers.ranks().as_chunks().0 {
        value.extend_from_slice(&pack(*ranks));
    }
    value
}

/// Encodes the registers in the sparse format. Returns `None` if the string would be too long or a
/// rank is too high for that format.
pub(super) fn encode_sparse(registers: &Registers) -> Option<Vec<u8>> {
    let mut value = header(SPARSE);
    for run in registers.ranks().chunk_by(|a, b| a == b) {
        put_run(&mut value, run[0], run.len())?;
    }
    (value.len() <= SPARSE_BYTES_MAX).then_some(value)
}
