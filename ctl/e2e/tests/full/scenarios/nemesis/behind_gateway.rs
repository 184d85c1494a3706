//! The gateway under test, and the faults that its clients must not notice.

use std::net::Ipv4Addr;

use ctl::local::LocalGateway;
use ctl::verification::faults::Fault;
use gateway::Options;
use test_support::wait::blocking::within;
use workload::routes::{IncidentKind, Route, Routes};

use super::faults::Evidence;
use super::fleet::{Fleet, SOON};
use crate::show;

/// Each run starts with these faults, one at a time. They hit the node that the gateway uses.
pub(crate) const FIRST_FAULTS: [Fault; 4] =
    [Fault::KillLeader, Fault::PauseLeader, Fault::LeaderInMinority, Fault::LeaderSilent];
/// The number of new replies that proves the gateway is serving. It is more than can be in flight
/// when a fault starts.
const REPLIES_MIN: usize = 50;

/// Starts the gateway with a single seed address, so that it has to discover the members and track
/// changes.
pub(crate) fn start(fleet: &Fleet) -> LocalGateway {
    let seeds = vec![fleet.all[&1].client().to_string()];
    let options = Options { hold: SOON, ..Options::new(seeds, (Ipv4Addr::LOCALHOST, 0).into()) };
    LocalGateway::start(options).unwrap()
}

/// Whether this is a single fault that leaves a majority of the nodes unaffected.
pub(crate) fn is_single(faults: &[Fault]) -> bool {
    match faults {
        [Fault::KillAll | Fault::FullAll | Fault::Halves | Fault::Ring | Fault::Loss] => false,
        // These two membership changes never overlap, so they count as a single fault.
        [_] | [Fault::Grow | Fault::Shrink | Fault::RemoveLeader, _] => true,
        _ => false,
    }
}

/// Injects a fault, and holds it until the gateway has rerouted its clients and is serving them
/// through another node.
pub(crate) fn inject(
    fleet: &mut Fleet,
    fault: Fault,
    gateway: &LocalGateway,
    routes: &Routes,
) -> Vec<Evidence> {
    let replies_arrive = || {
        let reply_count = || routes.tally(Route::Gateway).reply_count;
        let enough = reply_count() + REPLIES_MIN;
        within(SOON, || (reply_count() >= enough).then_some(())).is_some()
    };
    // Wait for replies first, so that the gateway has routed its clients to the current leader.
    assert!(replies_arrive(), "the gateway is not serving before {fault:?}");
    let before = gateway.reroute_count();
    fleet.inject_alone(fault, || {
        let has_rerouted =
            within(SOON, || (gateway.reroute_count() > before).then_some(())).is_some();
        let what = "the gateway rerouted its clients and is serving them".to_owned();
        Evidence::of(has_rerouted && replies_arrive(), what)
    })
}

pub(crate) fn show_counts(gateway: &LocalGateway, routes: &Routes) {
    let [direct, behind] = Route::ALL.map(|route| routes.tally(route));
    let row = |title: &str, direct, behind| show(&format!("{title:28}{direct:8}{behind:8}"));
    show(&format!("{:28}{:>8}{:>8}", "", "direct", "gateway"));
    row("completed requests", direct.reply_count, behind.reply_count);
    for problem in IncidentKind::ALL {
        row(problem.title(), direct.count(problem), behind.count(problem));
    }
    row("failures in severe faults", direct.excused_count, behind.excused_count);
    let ([executed, void], reroutes) = (gateway.settled_counts(), gateway.reroute_count());
    show(&format!("{reroutes} reroutes; settled writes: {executed} executed, {void} void"));
    show(&format!("{} commands on shared upstream connections", gateway.shared_count()));
    show(&format!("behind the gateway: {}", routes.verdict()));
}

/// Asserts that the faults did affect the directly connected clients. Otherwise, the absence of
/// errors through the gateway would prove nothing.
pub(crate) fn had_an_effect(gateway: &LocalGateway, routes: &Routes) {
    let direct = routes.tally(Route::Direct);
    for problem in [IncidentKind::UnknownOutcome, IncidentKind::Error] {
        assert!(direct.count(problem) > 0, "unknown: direct clients had no {}", problem.title());
    }
    assert!(gateway.shared_count() > 0, "unknown: no clients shared an upstream connection");
    assert!(!gateway.settled_counts().contains(&0), "unknown: too few writes were in doubt");
}
