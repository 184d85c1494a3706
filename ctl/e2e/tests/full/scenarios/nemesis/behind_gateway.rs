//! The gateway of the test, and the faults that its clients must not notice.

use std::net::Ipv4Addr;

use ctl::local::LocalGateway;
use ctl::verification::faults::Fault;
use gateway::Options;
use proof::routes::{Route, Routes, Trouble};
use test_support::wait::blocking::within;

use super::faults::Evidence;
use super::fleet::{Fleet, SOON};
use crate::show;

/// Each run begins with these faults, one at a time. They hit the node that the gateway uses.
pub(crate) const FIRST_FAULTS: [Fault; 4] =
    [Fault::KillLeader, Fault::PauseLeader, Fault::LeaderInMinority, Fault::LeaderSilent];
/// More answers than can be on their way when a fault begins.
const ANSWERS_MIN: usize = 50;

/// The gateway gets one address, so it must learn and follow the members.
pub(crate) fn start(fleet: &Fleet) -> LocalGateway {
    let seeds = vec![fleet.all[&1].client().to_string()];
    let options = Options { hold: SOON, ..Options::new(seeds, (Ipv4Addr::LOCALHOST, 0).into()) };
    LocalGateway::start(options).unwrap()
}

/// Whether this is one fault that leaves a majority of the nodes unharmed.
pub(crate) fn is_single(faults: &[Fault]) -> bool {
    match faults {
        [Fault::KillAll | Fault::FullAll | Fault::Halves | Fault::Ring | Fault::Loss] => false,
        // A change of the members has ended before the next one begins.
        [_] | [Fault::Grow | Fault::Shrink | Fault::RemoveLeader, _] => true,
        _ => false,
    }
}

/// Keeps a fault until the gateway has moved clients, and serves them at another node.
pub(crate) fn strike(
    fleet: &mut Fleet,
    fault: Fault,
    gateway: &LocalGateway,
    routes: &Routes,
) -> Vec<Evidence> {
    let answers_come = || {
        let answered_count = || routes.tally(Route::Gateway).answered_count;
        let enough = answered_count() + ANSWERS_MIN;
        within(SOON, || (answered_count() >= enough).then_some(())).is_some()
    };
    // These requests bring the clients to the current leader.
    assert!(answers_come(), "the gateway does not serve before {fault:?}");
    let before = gateway.move_count();
    fleet.strike_alone(fault, || {
        let has_moved = within(SOON, || (gateway.move_count() > before).then_some(())).is_some();
        let what = "the gateway has left this node, and serves".to_owned();
        Evidence::of(has_moved && answers_come(), what)
    })
}

pub(crate) fn show_counts(gateway: &LocalGateway, routes: &Routes) {
    let [direct, behind] = Route::ALL.map(|route| routes.tally(route));
    let row = |title: &str, direct, behind| show(&format!("{title:28}{direct:8}{behind:8}"));
    show(&format!("{:28}{:>8}{:>8}", "", "direct", "gateway"));
    row("answered requests", direct.answered_count, behind.answered_count);
    for trouble in Trouble::ALL {
        row(trouble.title(), direct.count(trouble), behind.count(trouble));
    }
    row("failures in worse faults", direct.excused_count, behind.excused_count);
    let ([executed, void], moves) = (gateway.settled_counts(), gateway.move_count());
    show(&format!("{moves} moves; settled writes: {executed} executed, {void} void"));
    show(&format!("{} commands on shared links", gateway.shared_count()));
    show(&format!("behind the gateway: {}", routes.verdict()));
}

/// The same faults must have troubled the direct clients. Otherwise the zeros of the others prove nothing.
pub(crate) fn had_an_effect(gateway: &LocalGateway, routes: &Routes) {
    let direct = routes.tally(Route::Direct);
    for trouble in [Trouble::UnknownOutcome, Trouble::Error] {
        assert!(direct.count(trouble) > 0, "unknown: direct clients had no {}", trouble.title());
    }
    assert!(gateway.shared_count() > 0, "unknown: no clients have shared a link");
    assert!(!gateway.settled_counts().contains(&0), "unknown: too few writes were in doubt");
}
