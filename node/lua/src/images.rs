//! The cache of images of one thread. It affects nothing but the time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::vm::Image;

/// The memory of the images of one thread. A script of a queue library takes 35 to 100 KB.
pub const IMAGES_BYTES_MAX: usize = 2 << 20;
/// About the memory of an entry without the content of its image.
const ENTRY_BYTES: usize = 2 << 10;

/// Identifies a compiled script in this process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScriptId(u64);

impl ScriptId {
    pub(crate) fn unique() -> ScriptId {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        ScriptId(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

#[derive(Default)]
pub(crate) struct Images {
    /// `None` for a script that cannot have an image.
    entries: BTreeMap<ScriptId, Option<Image>>,
    bytes: usize,
}

impl Images {
    /// A full cache is emptied, because a new image costs little more than one call without it.
    pub(crate) fn get_or_capture(
        &mut self,
        id: ScriptId,
        capture: impl FnOnce() -> Option<Image>,
    ) -> Option<&Image> {
        if !self.entries.contains_key(&id) {
            let image = capture();
            let bytes = ENTRY_BYTES + image.as_ref().map_or(0, Image::bytes);
            if self.bytes + bytes > IMAGES_BYTES_MAX {
                *self = Images::default();
            }
            self.bytes += bytes;
            self.entries.insert(id, image);
        }
        self.entries[&id].as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_is_captured_again_only_after_the_cache_was_full() {
        let mut images = Images::default();
        let mut is_captured = |id| {
            let mut is_captured = false;
            images.get_or_capture(id, || {
                is_captured = true;
                None
            });
            is_captured
        };
        let first = ScriptId::unique();
        assert!(is_captured(first));
        for _ in 0..IMAGES_BYTES_MAX / ENTRY_BYTES {
            assert!(!is_captured(first));
            assert!(is_captured(ScriptId::unique()));
        }
        assert!(is_captured(first));
    }
}
