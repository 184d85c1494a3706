//! Analyzes the nodes' reports about a request that crashes them, and decides whether
//! `paxosctl skip` can safely skip it. All functions are pure.

use api::backup::Survey;
use api::crash::{Crash, CrashReport, Position};
use api::messages::{Command, Verb, message};
use hosts::{Host, Inventory};
use monitoring::health::{Problem, Severity};

use crate::discovery::facts::{AllFacts, Facts};
use crate::error::{Error, Kind, Result};

pub(crate) const CANNOT_SKIP: &str = "cannot skip the request";
const ALTERNATIVES: &str = "give the crashing nodes more memory, or roll back to the previous \
     release with `paxosctl rollback`. As long as a quorum is running, `member replace` can also \
     replace them";

/// Whether a node has applied or skipped a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    NotApplied,
    Applied,
    Skipped,
    /// It is unknown whether the node applied the request. Holds the reason.
    Unknown(&'static str),
}

fn reports(facts: &AllFacts) -> impl Iterator<Item = &CrashReport> {
    facts
        .values()
        .filter(|host_facts| !host_facts.data_dir.is_removed)
        .filter_map(|host_facts| host_facts.crashes.as_ref())
}

/// Returns the crash at the highest log position. The node that crashed there has already applied
/// the earlier requests on which other nodes crashed.
pub(crate) fn latest_crash(facts: &AllFacts) -> Option<&Crash> {
    reports(facts).filter_map(|report| report.crash.as_ref()).max_by_key(|crash| crash.position)
}

/// Returns the request that an interrupted `skip` was handling: some node is set to skip that
/// request, but no node has advanced past it.
fn unfinished_skip(facts: &AllFacts) -> Option<Position> {
    // Rank each node's list of skipped requests by its last slot, then by length: if several
    // requests in one slot were skipped, the longest list ends with the newest.
    let recency = |report: &&CrashReport| Some((report.skipped.last()?.slot, report.skipped.len()));
    let newest = reports(facts).max_by_key(recency)?;
    let position = *newest.skipped.last()?;
    (!facts.values().any(|host_facts| has_applied(host_facts, position))).then_some(position)
}

/// Returns the request that some nodes are set to skip while others would still execute it.
pub(crate) fn partially_skipped(facts: &AllFacts) -> Option<Position> {
    unfinished_skip(facts).filter(|it| reports(facts).any(|report| !report.skipped.contains(it)))
}

/// Returns the log position of the request that `paxosctl skip` would skip.
pub(crate) fn target(facts: &AllFacts) -> Option<Position> {
    partially_skipped(facts)
        .or(latest_crash(facts).map(|crash| crash.position))
        .or(unfinished_skip(facts))
}

fn has_applied(host_facts: &Facts, position: Position) -> bool {
    let recorded = host_facts.crashes.as_ref().map(|report| report.applied_slot);
    let running = host_facts.status.as_ref().map(|status| status.applied_slot);
    recorded.max(running).is_some_and(|slot| slot >= position.slot)
}

/// Returns whether node `id` has applied or skipped the request at `position`.
pub(crate) fn stage(id: u32, position: Position, facts: &AllFacts) -> Stage {
    let Some(host_facts) = facts.get(&id) else {
        return Stage::Unknown("its host cannot be queried");
    };
    // If no node reports a crash at this position, we are resuming an interrupted `skip`, which
    // already did the crash time check below.
    let crash = latest_crash(facts).filter(|crash| crash.position == position);
    match &host_facts.crashes {
        Some(report) if report.skipped.contains(&position) => Stage::Skipped,
        _ if has_applied(host_facts, position) => Stage::Applied,
        None => Stage::Unknown("its data cannot be read"),
        Some(report) if crash.is_some_and(|it| it.time_ms < report.uncertain_before_ms) => {
            Stage::Unknown("its host has since rebooted, or has lost its record of applied slots")
        }
        Some(_) => Stage::NotApplied,
    }
}

/// Returns an error if any node has applied the request, or may have. The operator can exempt nodes
/// whose state is unknown by listing them in `unchecked`, but cannot exempt a node that is known to
/// have applied the request.
pub(crate) fn ensure_not_applied(
    hosts: &[&Host],
    position: Position,
    unchecked: &[String],
    facts: &AllFacts,
) -> Result<()> {
    let rejection = |host: &&Host| match stage(host.id, position, facts) {
        Stage::Applied => Some(
            Error::new(Kind::Guard, CANNOT_SKIP)
                .because(already_applied_reason(host, position))
                .hint(ALTERNATIVES),
        ),
        Stage::Unknown(why) if !unchecked.contains(&host.name) => {
            Some(unknown_stage_error(&host.name, why))
        }
        _ => None,
    };
    Error::merge(hosts.iter().filter_map(rejection).collect())
}

/// Returns an error if any journal contains a state hash that covers the request's slot, which
/// proves that the request was applied. Unlike a node's record of its applied slots, this evidence
/// survives a power failure.
pub(crate) fn ensure_not_confirmed(disks: &[Survey], position: Position) -> Result<()> {
    let slot = position.slot;
    if disks.iter().all(|disk| disk.confirmed_slot < slot) {
        return Ok(());
    }
    let why = format!("a majority has applied slot {slot}, so clients may have seen its effects");
    Err(Error::new(Kind::Guard, CANNOT_SKIP).because(why).hint(ALTERNATIVES))
}

fn already_applied_reason(host: &Host, position: Position) -> String {
    format!(
        "{} has applied slot {}, so clients may have seen its effects",
        host.name, position.slot
    )
}

/// Returns the error that `skip` reports if the node `name` may have executed the request.
pub(crate) fn unknown_stage_error(name: &str, why: &str) -> Error {
    Error::new(Kind::Guard, CANNOT_SKIP)
        .because(format!("it is unknown whether {name} executed the request: {why}"))
        .hint(
            message!(
                "if you cannot fix this, ",
                Verb::SkipUnchecked.with(name),
                " proceeds anyway, but a write that {name} acknowledged may be lost"
            )
            .about(name),
        )
}

/// What an operator can do about a request that crashes nodes.
#[derive(Debug)]
pub struct Advice {
    pub problem: Problem,
    /// True if the next step is to run `paxosctl skip`.
    pub is_skip: bool,
}

/// Returns what the operator can do about a request that crashes nodes, or `None` if there is no
/// such request.
pub fn advice(inventory: &Inventory, facts: &AllFacts) -> Option<Advice> {
    let skip = Command::from(Verb::Skip);
    if partially_skipped(facts).is_some() {
        let cause = "an interrupted command left only some nodes set to skip a request";
        let problem = Problem::blocker(cause, message!("run ", skip, " to finish"));
        return Some(Advice { problem, is_skip: true });
    }
    let Crash { position, command, .. } = latest_crash(facts)?;
    let cause = format!("a request ({command:.24}) crashes nodes on every start");
    let has_applied = |host: &&Host| stage(host.id, *position, facts) == Stage::Applied;
    if let Some(host) = inventory.hosts.iter().find(has_applied) {
        let why = already_applied_reason(host, *position);
        let cause = format!("{cause}. It cannot be skipped, because {why}");
        let problem = Problem::new(Severity::Unreliable, cause).advise(ALTERNATIVES);
        return Some(Advice { problem, is_skip: false });
    }
    let advice = message!(
        "stop the client that sends it, then run ",
        skip,
        " to skip only this request and start the cluster with the rest of its data intact"
    );
    Some(Advice { problem: Problem::blocker(cause, advice), is_skip: true })
}

/// Returns an error if `paxosctl skip` must run before the nodes can load their data.
pub fn ensure_no_skip_needed(
    headline: &str,
    inventory: &Inventory,
    facts: &AllFacts,
) -> Result<()> {
    match advice(inventory, facts) {
        Some(Advice { problem, is_skip: true }) => {
            Err(Error::new(Kind::Guard, headline).hint(problem))
        }
        _ => Ok(()),
    }
}
