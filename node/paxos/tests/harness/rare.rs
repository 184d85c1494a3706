//! Rare-event counters, shared by both simulators. A simulator that never produces a case, such as
//! a missing slot or a lost batch, does not test that case (PITFALLS 53). The standard run
//! therefore fails if any listed event never occurs.

use std::collections::BTreeMap;
use std::fmt::Debug;

/// The set of rare events that a simulator must produce. Implemented by the `rare!` macro.
pub trait Event: Copy + Ord + Debug + Send + 'static {
    const ALL: &[Self];

    fn text(self) -> &'static str;
}

macro_rules! rare {
    ($($name:ident: $text:literal,)*) => {
        /// A rare event that the simulator must produce at least once.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Rare { $($name,)* }

        impl super::rare::Event for Rare {
            const ALL: &[Rare] = &[$(Rare::$name,)*];

            fn text(self) -> &'static str {
                match self { $(Rare::$name => $text,)* }
            }
        }
    };
}
pub(crate) use rare;

#[derive(Clone, Debug)]
pub struct Counters<R>(BTreeMap<R, u64>);

impl<R> Default for Counters<R> {
    fn default() -> Counters<R> {
        Counters(BTreeMap::new())
    }
}

impl<R: Event> Counters<R> {
    pub fn count(&mut self, event: R) {
        self.add(event, 1);
    }

    pub fn add(&mut self, event: R, n: u64) {
        if n > 0 {
            *self.0.entry(event).or_default() += n;
        }
    }

    pub fn merge(&mut self, other: &Counters<R>) {
        for (event, n) in &other.0 {
            self.add(*event, *n);
        }
    }

    pub fn of(&self, event: R) -> u64 {
        self.0.get(&event).copied().unwrap_or(0)
    }

    pub fn table(&self) -> String {
        let line = |event: &R| format!("{:>10}  {}\n", self.of(*event), event.text());
        R::ALL.iter().map(line).collect()
    }
}
