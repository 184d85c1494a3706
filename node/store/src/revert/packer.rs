//! Packs edits into a chain of patches, each small enough not to delay other clients.

use borsh::BorshSerialize;

use crate::apply::patch::{Edit, KeyEdit, Patch};

/// A patch ends once it has this many bytes, or changes this many keys and elements. A node applies
/// that in a few milliseconds.
const BYTES_MAX: usize = 256 << 10;
const WEIGHT_MAX: usize = 2_000;
/// A body longer than this is split across patches.
const PIECE_BYTES: usize = BYTES_MAX + (128 << 10);

pub(super) struct Packer<'a> {
    /// The next patch.
    patch: Patch,
    weight: usize,
    pub(super) emitted_bytes: usize,
    emit: &'a mut dyn FnMut(&[u8]),
}

impl<'a> Packer<'a> {
    pub(super) fn new(first: Patch, emit: &'a mut dyn FnMut(&[u8])) -> Packer<'a> {
        Packer { patch: first, weight: 0, emitted_bytes: 0, emit }
    }

    pub(super) fn add(&mut self, db: u8, key: &[u8], edit: Edit) {
        self.weight += match &edit {
            Edit::Stage { elements, .. } => elements.len(),
            Edit::List(edit) => edit.weight(),
            _ => 1,
        };
        let edit = KeyEdit { db, key: key.to_vec(), edit };
        edit.serialize(&mut self.patch.body).expect("writing to a Vec cannot fail");
        if self.patch.body.len() >= BYTES_MAX || self.weight >= WEIGHT_MAX {
            self.flush();
        }
    }

    /// Marks the following patches as copies.
    pub(super) fn begin_copies(&mut self) {
        self.flush();
        self.patch.is_copy = true;
    }

    pub(super) fn flush(&mut self) {
        let body = std::mem::take(&mut self.patch.body);
        for (index, piece) in body.chunks(PIECE_BYTES).enumerate() {
            let offset = index * PIECE_BYTES;
            let is_continued = offset + piece.len() < body.len();
            let patch = Patch { body: piece.to_vec(), offset, is_continued, ..self.patch.clone() };
            let encoded = borsh::to_vec(&patch).expect("writing to a Vec cannot fail");
            self.patch.previous = Patch::digest(&encoded);
            (self.emit)(&encoded);
        }
        self.emitted_bytes += body.len();
        self.weight = 0;
    }
}
