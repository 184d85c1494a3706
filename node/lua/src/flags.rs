//! The flags that a script or a function can declare.

/// The flag names, in the order in which Redis lists them.
const NAMES: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// A bit set of flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u8);

impl Flags {
    /// Adds the flag `name`. Returns `None` if there is no such flag.
    pub fn with(self, name: &[u8]) -> Option<Flags> {
        let bit = NAMES.iter().position(|known| known.as_bytes() == name)?;
        Some(Flags(self.0 | 1 << bit))
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..NAMES.len()).filter(move |bit| self.0 & 1 << bit != 0).map(|bit| NAMES[bit])
    }

    pub fn may_write(self) -> bool {
        self.names().all(|name| name != "no-writes")
    }
}
