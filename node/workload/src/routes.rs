//! The two routes from the test clients to the nodes (direct and through a gateway), and the errors
//! that clients see on each.
//!
//! During a single fault, a client behind a gateway must see nothing but added latency. The nemesis
//! marks the periods with more severe faults ([`Routes::excuse`]).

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

/// How a fault became visible to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncidentKind {
    UnknownOutcome,
    /// An error reply, a failed connection attempt, or a closed idle connection.
    Error,
    /// A blocking pop lost its connection, and possibly an element.
    WaiterClosed,
    /// A subscriber lost its connection, so it misses messages.
    SubscriberClosed,
}

impl IncidentKind {
    pub const ALL: [IncidentKind; 4] = [
        IncidentKind::UnknownOutcome,
        IncidentKind::Error,
        IncidentKind::WaiterClosed,
        IncidentKind::SubscriberClosed,
    ];

    /// The title of the table row that counts incidents of this kind.
    pub fn title(self) -> &'static str {
        match self {
            IncidentKind::UnknownOutcome => "unknown outcomes",
            IncidentKind::Error => "errors",
            IncidentKind::WaiterClosed => "waiting clients cut off",
            IncidentKind::SubscriberClosed => "subscribers cut off",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    pub kind: IncidentKind,
    /// The error code, such as `CLOSED`.
    pub word: String,
    /// The interval from the client's last request or reply to the incident. The fault that caused
    /// the incident occurred within this interval.
    pub time_ns: Range<u64>,
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            IncidentKind::UnknownOutcome => "A request got no reply",
            IncidentKind::Error => "A client got an error",
            IncidentKind::WaiterClosed => "A client waiting for an element lost its connection",
            IncidentKind::SubscriberClosed => "A subscriber lost its connection",
        };
        write!(f, "{what} ({}).", self.word)
    }
}

/// Totals for all clients on one route.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub reply_count: usize,
    /// The incidents, oldest first, excluding those during periods of severe faults (see
    /// [`Routes::excuse`]).
    pub incidents: Vec<Incident>,
    pub excused_count: usize,
}

impl Tally {
    pub fn count(&self, kind: IncidentKind) -> usize {
        self.incidents.iter().filter(|incident| incident.kind == kind).count()
    }
}

#[derive(Debug)]
pub struct Routes {
    /// The target of each route. Like the arrays in `Notes`, it is ordered as in [`Route::ALL`].
    targets: [Target; 2],
    clock: Arc<Stats>,
    notes: Mutex<Notes>,
}

#[derive(Debug, Default)]
struct Notes {
    reply_counts: [usize; 2],
    incidents: [Vec<Incident>; 2],
    excused_ns: Vec<Range<u64>>,
}

impl Routes {
    /// Creates the direct and gateway routes. The client timeout in `gateway` must exceed the time
    /// it takes to reroute a client. All timestamps in a run come from `clock`.
    pub fn new(direct: Target, gateway: Target, clock: Arc<Stats>) -> Arc<Routes> {
        Arc::new(Routes { targets: [direct, gateway], clock, notes: Mutex::default() })
    }

    pub fn target(&self, route: Route) -> &Target {
        &self.targets[route as usize]
    }

    pub fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    pub(crate) fn record_reply(&self, route: Route) {
        self.notes().reply_counts[route as usize] += 1;
    }

    /// Records an incident that ends now. `since_ns` is the time of the client's last request or
    /// reply.
    pub(crate) fn record_incident(
        &self,
        route: Route,
        kind: IncidentKind,
        word: &str,
        since_ns: u64,
    ) {
        let incident = Incident { kind, word: word.to_owned(), time_ns: since_ns..self.now_ns() };
        self.notes().incidents[route as usize].push(incident);
    }

    /// Marks a period with several concurrent faults or without a majority. Incidents that overlap
    /// it are not violations.
    pub fn excuse(&self, time_ns: Range<u64>) {
        self.notes().excused_ns.push(time_ns);
    }

    pub fn tally(&self, route: Route) -> Tally {
        let notes = self.notes();
        let reply_count = notes.reply_counts[route as usize];
        let mut tally = Tally { reply_count, ..Tally::default() };
        for incident in &notes.incidents[route as usize] {
            let Range { start, end } = incident.time_ns;
            match notes.excused_ns.iter().any(|it| it.start <= end && start < it.end) {
                true => tally.excused_count += 1,
                false => tally.incidents.push(incident.clone()),
            }
        }
        tally
    }

    /// Checks that no single fault was visible to the clients behind the gateway.
    pub fn verdict(&self) -> Verdict {
        let Tally { reply_count, incidents, .. } = self.tally(Route::Gateway);
        match incidents.first() {
            Some(first) => Verdict::Violated(format!(
                "a single fault was visible to clients behind the gateway, first at {:.3?}: \
                 {first}",
                Duration::from_nanos(first.time_ns.end)
            )),
            None if reply_count == 0 => {
                Verdict::Unknown("no client behind the gateway got a reply".to_owned())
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
    fn gateway_incident_is_a_violation_unless_it_overlaps_an_excused_period() {
        let target = Target::open(Vec::new());
        let routes = Routes::new(target.clone(), target, Stats::new(0));
        routes.record_reply(Route::Direct);
        assert!(matches!(routes.verdict(), Verdict::Unknown(_)));
        routes.record_reply(Route::Gateway);
        routes.record_incident(Route::Direct, IncidentKind::Error, "CONNECT", 0);
        assert_eq!(routes.verdict(), Verdict::Holds);

        let since_ns = routes.now_ns();
        routes.record_incident(Route::Gateway, IncidentKind::WaiterClosed, "CLOSED", since_ns);
        routes.excuse(0..since_ns);
        routes.excuse(routes.now_ns() + 1..u64::MAX);
        assert!(matches!(routes.verdict(), Verdict::Violated(_)));
        routes.excuse(0..since_ns + 1);
        assert_eq!(routes.verdict(), Verdict::Holds);
        assert_eq!(routes.tally(Route::Gateway).excused_count, 1);
    }
}
