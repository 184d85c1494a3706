//! A per-thread cache of script images (memory snapshots taken after loading). It only affects
//! speed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::vm::Image;

/// Memory limit for one thread's script images (memory snapshots). BullMQ's 63 scripts take 3 MiB
/// in total and at most 100 KiB each.
pub const IMAGES_BYTES_MAX: usize = 4 << 20;
/// Approximate overhead of an entry, excluding the image contents.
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
    /// Returns the script's image (its memory snapshot after loading), capturing it on a cache
    /// miss. A full cache is simply cleared, because recapturing an image costs little more than
    /// running the script once without one.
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
    use crate::vm::{Budget, Machine};

    #[test]
    fn cache_fits_a_queue_library_and_stays_within_its_limit() {
        let mut machine = Machine::new(crate::library::install);
        let budget = Budget { steps: u64::MAX, memory_bytes: 1 << 20 };
        let mut images = Images::default();
        for count in 1..200 {
            let capture = || machine.capture(budget, &|lua| Some(lua.string(&[0; 20 << 10])));
            let image = images.get_or_capture(ScriptId::unique(), capture).unwrap();
            assert!(image.bytes() >= 50 << 10, "smaller than an average BullMQ script");
            assert!(count > 63 || images.entries.len() == count);
            let bytes: usize = images.entries.values().flatten().map(Image::bytes).sum();
            assert!(bytes <= IMAGES_BYTES_MAX);
        }
    }

    #[test]
    fn script_is_recaptured_only_after_the_cache_overflows() {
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
