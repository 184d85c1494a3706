//! The two ways from the test clients to the nodes, and what the clients on each have noticed of faults.
//!
//! With one fault at a time, a client behind a gateway must notice only pauses. The program that injects
//! the faults names the times with worse faults ([`Routes::excuse`]).

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redis_client::Target;

use crate::check::Verdict;
use crate::stats::Stats;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Direct,
    Gateway,
}

impl Route {
    pub const ALL: [Route; 2] = [Route::Direct, Route::Gateway];
}

/// What a client has noticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    UnknownOutcome,
    /// An error reply, a failed attempt to connect, or the end of an idle connection.
    Error,
    /// A blocking pop has lost its connection, and perhaps an element.
    WaiterClosed,
    /// A subscriber has lost its connection, so it misses messages.
    SubscriberClosed,
}

impl Trouble {
    pub const ALL: [Trouble; 4] =
        [Trouble::UnknownOutcome, Trouble::Error, Trouble::WaiterClosed, Trouble::SubscriberClosed];

    /// The title of a row that counts this trouble.
    pub fn title(self) -> &'static str {
        match self {
            Trouble::UnknownOutcome => "unknown outcomes",
            Trouble::Error => "errors",
            Trouble::WaiterClosed => "waiting clients cut off",
            Trouble::SubscriberClosed => "subscribers cut off",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    pub trouble: Trouble,
    /// The first word of the error, such as `CLOSED`.
    pub word: String,
    /// From the last request or reply of the client until the trouble. The cause lies in this time.
    pub time_ns: Range<u64>,
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.trouble {
            Trouble::UnknownOutcome => "A request got no answer",
            Trouble::Error => "A client got an error",
            Trouble::WaiterClosed => "A client that waited for an element lost its connection",
            Trouble::SubscriberClosed => "A subscriber lost its connection",
        };
        write!(f, "{what} ({}).", self.word)
    }
}

/// The experience of all clients on one route.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub answered_count: usize,
    /// The incidents that no worse fault explains, the oldest first.
    pub incidents: Vec<Incident>,
    pub excused_count: usize,
}

impl Tally {
    pub fn count(&self, trouble: Trouble) -> usize {
        self.incidents.iter().filter(|incident| incident.trouble == trouble).count()
    }
}

#[derive(Debug)]
pub struct Routes {
    /// The arrays have the order of [`Route::ALL`].
    targets: [Target; 2],
    clock: Arc<Stats>,
    notes: Mutex<Notes>,
}

#[derive(Debug, Default)]
struct Notes {
    answered_counts: [usize; 2],
    incidents: [Vec<Incident>; 2],
    excused_ns: Vec<Range<u64>>,
}

impl Routes {
    /// The patience of `gateway` must be longer than a move. All times of a run come from `clock`.
    pub fn new(direct: Target, gateway: Target, clock: Arc<Stats>) -> Arc<Routes> {
        Arc::new(Routes { targets: [direct, gateway], clock, notes: Mutex::default() })
    }

    pub fn target(&self, route: Route) -> &Target {
        &self.targets[route as usize]
    }

    pub fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    pub(crate) fn note_answer(&self, route: Route) {
        self.notes().answered_counts[route as usize] += 1;
    }

    /// `since_ns` is the start of [`Incident::time_ns`].
    pub(crate) fn note_trouble(&self, route: Route, trouble: Trouble, word: &str, since_ns: u64) {
        let incident =
            Incident { trouble, word: word.to_owned(), time_ns: since_ns..self.now_ns() };
        self.notes().incidents[route as usize].push(incident);
    }

    /// Names a time with several faults at once, or without a majority.
    pub fn excuse(&self, time_ns: Range<u64>) {
        self.notes().excused_ns.push(time_ns);
    }

    pub fn tally(&self, route: Route) -> Tally {
        let notes = self.notes();
        let answered_count = notes.answered_counts[route as usize];
        let mut tally = Tally { answered_count, ..Tally::default() };
        for incident in &notes.incidents[route as usize] {
            let Range { start, end } = incident.time_ns;
            match notes.excused_ns.iter().any(|it| it.start <= end && start < it.end) {
                true => tally.excused_count += 1,
                false => tally.incidents.push(incident.clone()),
            }
        }
        tally
    }

    /// Checks that the clients behind the gateway have noticed no single fault.
    pub fn verdict(&self) -> Verdict {
        let Tally { answered_count, incidents, .. } = self.tally(Route::Gateway);
        match incidents.first() {
            Some(first) => Verdict::Violated(format!(
                "clients behind the gateway have noticed a single fault, first at {:.3?}: {first}",
                Duration::from_nanos(first.time_ns.end)
            )),
            None if answered_count == 0 => {
                Verdict::Unknown("no client behind the gateway has got an answer".to_owned())
            }
            None => Verdict::Holds,
        }
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().expect("no client panics while it holds the lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trouble_behind_the_gateway_is_a_violation_unless_a_worse_fault_overlaps_it() {
        let target = Target::open(Vec::new());
        let routes = Routes::new(target.clone(), target, Stats::new(0));
        routes.note_answer(Route::Direct);
        assert!(matches!(routes.verdict(), Verdict::Unknown(_)));
        routes.note_answer(Route::Gateway);
        routes.note_trouble(Route::Direct, Trouble::Error, "CONNECT", 0);
        assert_eq!(routes.verdict(), Verdict::Holds);

        let since_ns = routes.now_ns();
        routes.note_trouble(Route::Gateway, Trouble::WaiterClosed, "CLOSED", since_ns);
        routes.excuse(0..since_ns);
        routes.excuse(routes.now_ns() + 1..u64::MAX);
        assert!(matches!(routes.verdict(), Verdict::Violated(_)));
        routes.excuse(0..since_ns + 1);
        assert_eq!(routes.verdict(), Verdict::Holds);
        assert_eq!(routes.tally(Route::Gateway).excused_count, 1);
    }
}
