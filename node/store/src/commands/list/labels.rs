//! The element names of a list's chunks. A *label* is a fixed-point number with 64 integer bits and
//! 64 fractional bits. Labels increase from left to right and carry no other meaning.
//!
//! A new chunk at either end gets the next integer, and any other new chunk gets the midpoint
//! between its neighbors. After 64 new chunks at the same position, no label is left there, and the
//! surrounding chunks are relabeled. On average, the number of relabeled chunks is logarithmic in
//! the number of insertions.

use std::ops::Range;

use smallvec::SmallVec;

use crate::keyspace::{Collection, Editor};
use crate::state::Outcome;

const ONE: u128 = 1 << 64;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Label(u128);

impl Label {
    /// The label of a new list's first chunk. It would take 2^63 pushes to reach either end of the
    /// label range.
    pub(super) const FIRST: Label = Label(1 << 127);

    pub(super) fn of(name: &[u8]) -> Label {
        match name.try_into() {
            Ok(integer) => Label(u128::from(u64::from_be_bytes(integer)) * ONE),
            Err(_) => Label(u128::from_be_bytes(name.try_into().unwrap_or_default())),
        }
    }

    /// Returns the label as big-endian bytes. A label without a fractional part takes only eight
    /// bytes.
    pub(super) fn name(self) -> SmallVec<[u8; 16]> {
        let len = if self.0.is_multiple_of(ONE) { 8 } else { 16 };
        SmallVec::from_buf_and_len(self.0.to_be_bytes(), len)
    }

    pub(super) fn previous(self) -> Label {
        Label((self.0 / ONE - 1) * ONE)
    }

    pub(super) fn next(self) -> Label {
        Label((self.0 / ONE + 1) * ONE)
    }
}

fn label_at(chunks: Collection<'_>, rank: usize) -> Label {
    Label::of(chunks.at(rank).expect("the list has a chunk with this rank")[0])
}

/// Returns the label (sort key) for a new list chunk at position `rank`, relabeling other chunks if
/// necessary. The list must not be empty.
pub(super) fn make_room(editor: &mut Editor<'_>, rank: usize) -> Outcome<Label> {
    let (chunks, len) = (editor.view(), editor.view().len());
    if rank == 0 {
        return Ok(label_at(chunks, 0).previous());
    }
    if rank == len {
        return Ok(label_at(chunks, len - 1).next());
    }
    let mut radius = 0;
    loop {
        let ranks = rank.saturating_sub(radius)..len.min(rank + radius);
        let low = match ranks.start {
            0 => label_at(chunks, 0).previous(),
            start => label_at(chunks, start - 1),
        };
        let high = match ranks.end == len {
            true => label_at(chunks, len - 1).next().next(),
            false => label_at(chunks, ranks.end),
        };
        let count = ranks.len() as u128 + 1;
        let gap = (high.0 - low.0) / (count + 1);
        // Require wider gaps between labels when relabeling more chunks, so that expensive
        // relabelings stay rare.
        if gap >= count * count || ranks.len() == len {
            let new = |rank: usize| Label(low.0 + gap * (rank - ranks.start + 1) as u128);
            relabel(editor, ranks.clone(), |old| new(old + usize::from(old >= rank)))?;
            return Ok(new(rank));
        }
        radius = (2 * radius).max(1);
    }
}

/// Assigns new labels (sort keys) to the list chunks at positions `ranks` without ever changing
/// their order. It first lowers labels, going from left to right, and then raises labels, going
/// from right to left.
fn relabel(editor: &mut Editor<'_>, ranks: Range<usize>, new: impl Fn(usize) -> Label) -> Outcome {
    for rank in ranks.clone() {
        if new(rank) < label_at(editor.view(), rank) {
            rename(editor, rank, new(rank))?;
        }
    }
    for rank in ranks.rev() {
        if new(rank) > label_at(editor.view(), rank) {
            rename(editor, rank, new(rank))?;
        }
    }
    Ok(())
}

fn rename(editor: &mut Editor<'_>, rank: usize, label: Label) -> Outcome {
    let chunk = editor.view().at(rank).expect("the list has a chunk with this rank");
    let [name, value] = chunk.map(<[u8]>::to_vec);
    editor.remove(&name)?;
    editor.set(&label.name(), &value)?;
    Ok(())
}
