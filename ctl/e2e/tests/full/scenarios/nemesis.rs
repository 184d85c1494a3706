//! The nemesis test: real nodes on separate hosts (network namespaces, each with an sshd) serve all
//! kinds of clients, data types and scripts, while all kinds of faults are injected in random
//! order. At the end, the clients' history must be linearizable, and all nodes must have the same
//! state. Blocked clients and subscribers must pass the check in `workload::delivery`. Every fault and
//! every command must show evidence that it had an effect. Otherwise the result is *unknown*, and
//! the test fails (PITFALLS 53).
//!
//! Some clients connect through a gateway. A single fault must be invisible to them, provided that
//! the cluster had recovered from the previous fault and a majority is unaffected. The first faults
//! of each run are of this kind.
//!
//! `cargo xtask nemesis --seed 7 --seconds 600` repeats a schedule, or runs for longer. The seed
//! determines which fault hits which node, and when. How the nodes react also depends on the
//! machine. If a run fails, its history is saved in the directory `NEMESIS_DIR`.
//!
//! `cargo xtask nemesis --broken ReportedValuesAreAdopted` runs nodes that break one rule of the
//! protocol, here `ReportedValuesAreAdopted`. It succeeds if the test detects the broken rule.
//! `NEMESIS_NODE` selects a different node binary.
//!
//! Two faults are tested only in the simulators, because this test cannot cause them: power loss,
//! and clocks that run at different rates. When this test kills all nodes, the kernel still writes
//! their files to disk, which it would not do after a power loss. The nodes shift their own wall
//! clocks (`admin chaos`), because a namespace has no wall clock of its own.

mod behind_gateway;
mod chaos;
mod checks;
mod faults;
mod fleet;
mod guardian;
mod members;
mod network;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::lab_harness::Site;
use crate::{show, skipped};
use checks::FALSIFICATIONS;
use ctl::local::LocalGateway;
use ctl::verification::agreement::{check_ballot_leaders, compare_states};
use ctl::verification::faults::{Deck, Fault};
use e2e::local_cluster::number_from_env;
use fleet::Fleet;
use guardian::Guardian;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use redis_client::{Client, CommandResult, Target};
use test_support::wait::blocking::within;
use workload::check::{Limits, Verdict, linearizable};
use workload::delivery::{Actors, Record};
use workload::history::{History, Operation, Outcome};
use workload::mixed_load::{Clients, Shared};
use workload::routes::{Route, Routes};
use workload::stats::Stats;
use workload::verify;

const VOTERS: u32 = 5;
const HOSTS: usize = 7;
/// How long the test injects faults, in seconds. It always completes the last fault.
const SECONDS: u64 = 75;
/// After each fault, writes must succeed again within this time.
const RECOVERY: Duration = Duration::from_secs(180);
const WRITES_AFTER: u64 = 20;
/// After the last fault, each waiter (a client blocked in a pop) and each subscriber must receive
/// its elements or messages within this time.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Each kind of operation must succeed at least this many times for the run to be meaningful.
const OK_MIN: usize = 40;
/// Each effect that is tracked for blocked clients and subscribers must occur at least this many
/// times for the run to be meaningful.
const EFFECTS_MIN: u64 = 10;
const KINDS: [&str; 8] =
    ["GET", "SET", "SET IFEQ", "SET IFEQ, another value", "DEL", "INCR", "APPEND", "EXEC"];
const LIMITS: Limits =
    Limits { ok_min: 1_000, configurations_max: 3_000_000, time: Duration::from_secs(600) };

#[test]
#[ignore = "needs root"]
fn history_is_linearizable_under_all_faults() {
    let Some(site) = Site::new("nemesis", HOSTS) else { return };
    if Command::new("nft").arg("--version").output().is_err() {
        return skipped("nft is not installed, so packets cannot be dropped");
    }
    let _guardian = Guardian::of(&site);
    let seed = number_from_env("NEMESIS_SEED").unwrap_or_else(|| {
        u64::from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().subsec_micros())
    });
    let seconds = number_from_env("NEMESIS_SECONDS").unwrap_or(SECONDS);
    let repeat =
        format!("to repeat this schedule: cargo xtask nemesis --seed {seed} --seconds {seconds}");
    show(&repeat);
    let mut fleet = Fleet::new(site, VOTERS, SmallRng::seed_from_u64(seed));
    fleet.wait_for_leader();
    let target = fleet.target();
    let runtime = fleet.runtime.handle().clone();
    let gateway = behind_gateway::start(&fleet);
    let routes = Routes::new(target.clone(), gateway.target(), Stats::new(0));
    let clients =
        Clients::start(&runtime, &routes, seed).with_disconnecting_clients(&runtime, seed);
    let actors = Actors::start(&runtime, &routes, seed);
    await_writes(&fleet, &clients, "before the first fault");

    let (acted, leader_changes_ns) =
        inject_faults(&mut fleet, &clients, &gateway, &routes, Duration::from_secs(seconds));
    let missing = clients.shared.untested_commands();

    let (shared, mut history) = runtime.block_on(clients.stop());
    let (delivery, record) = runtime.block_on(actors.finish(DELIVERY_TIMEOUT));
    show(&format!("waiters and subscribers: {delivery}; {:?}", record.effects()));
    behind_gateway::show_counts(&gateway, &routes);
    fleet.eventually("full replication of the last write", || replicated(&fleet));
    runtime.block_on(read_back(&shared, &target, &mut history));
    let compared = equal_states(&fleet);
    let outputs: BTreeMap<u32, String> =
        fleet.all.keys().map(|id| (*id, fleet.output(*id))).collect();
    let led = check_ballot_leaders(&outputs).unwrap_or_else(|found| panic!("{found}"));

    let succeeded = checks::succeeded(&history);
    let is_unknown = |one: &&Operation| one.outcome == Outcome::Unknown;
    show(&format!(
        "succeeded: {succeeded:?}; unknown {}; reads at any node {}; states equal at {compared} \
         slots; {led} ballots with a leader; {} nodes in total",
        history.operations.iter().filter(is_unknown).count(),
        shared.follower_reads(),
        fleet.all.len()
    ));
    let (encoded, varied) = (shared.encoded(), shared.generated());
    show(&format!("checked writes of other types: {encoded:?}; random commands {varied}"));
    assert_eq!(
        shared.impossible_replies(),
        Vec::<String>::new(),
        "replies that are impossible for their command"
    );
    let began = Instant::now();
    let verdict = linearizable(&history, LIMITS);
    let count = history.operations.len();
    show(&format!("{count} operations, judged within {:?}: {verdict}", began.elapsed()));
    if verdict != Verdict::Holds {
        save_history(&history, seed);
    }
    assert_eq!(verdict, Verdict::Holds, "{repeat}");
    assert_eq!(delivery, Verdict::Holds, "{repeat}");
    assert_eq!(routes.verdict(), Verdict::Holds, "{repeat}");
    behind_gateway::had_an_effect(&gateway, &routes);
    actors_had_an_effect(&record, &leader_changes_ns);
    clients_had_an_effect(&shared, &history, &missing);
    let idle: Vec<&Fault> = Fault::ALL.iter().filter(|fault| !acted.contains(fault)).collect();
    assert!(idle.is_empty(), "unknown: these faults had no visible effect: {idle:?}");
    let followed = shared.follower_reads();
    assert!(followed >= OK_MIN as u64, "unknown: only {followed} reads at any node succeeded");
    assert!(led > 3, "unknown: only {led} ballots had a leader");
    falsified_histories_are_rejected(&history);
    unrecorded_delete_is_detected(&fleet, &shared, &target, history);
}

/// Injects faults in random order for at least `lasts`, and until every kind of fault has had an
/// effect. Returns those faults, and the time ranges in which the leader changed. Panics if a fault
/// has no effect, or if the cluster does not recover from it.
fn inject_faults(
    fleet: &mut Fleet,
    clients: &Clients,
    gateway: &LocalGateway,
    routes: &Routes,
    lasts: Duration,
) -> (BTreeSet<Fault>, Vec<Range<u64>>) {
    let began = Instant::now();
    let mut acted = BTreeSet::new();
    let mut leader_changes_ns = Vec::new();
    let mut deck = Deck::new(&Fault::ALL);
    let mut first_faults = behind_gateway::FIRST_FAULTS.into_iter();
    // The start of the current period in which gateway clients may legitimately notice faults. The
    // period lasts until the cluster has recovered.
    let mut noticeable_since_ns = None;
    while acted.len() < Fault::ALL.len() || began.elapsed() < lasts {
        let first = first_faults.next();
        if first.is_some() {
            fleet.eventually("full replication", || replicated(fleet));
        }
        let has_recovered = first.is_some() || replicated(fleet).is_some();
        let before = clients.shared.writes_ok();
        let reroutes_before = gateway.reroute_count();
        let (from_ns, previous) = (clients.shared.now_ns(), fleet.leader());
        let (faults, evidence) = match first {
            Some(fault) => (vec![fault], behind_gateway::inject(fleet, fault, gateway, routes)),
            None => {
                let fault = deck.draw(&mut fleet.rng);
                fleet.inject(fault)
            }
        };
        let is_single = has_recovered && behind_gateway::is_single(&faults);
        let meanwhile = clients.shared.writes_ok() - before;
        let healed = Instant::now();
        await_writes(fleet, clients, &format!("after {faults:?}"));
        if previous.zip(fleet.leader()).is_some_and(|(previous, leader)| previous.id != leader.id) {
            leader_changes_ns.push(from_ns..clients.shared.now_ns());
        }
        let seen: Vec<String> = evidence.iter().map(ToString::to_string).collect();
        show(&format!(
            "{:6.1} s {faults:?}: {}; {meanwhile} writes during the fault, resumed after {:?}; {} \
             reroutes{}",
            from_ns as f64 / 1e9,
            seen.join("; "),
            healed.elapsed(),
            gateway.reroute_count() - reroutes_before,
            if is_single { "" } else { ", which clients may notice" }
        ));
        assert!(
            evidence.iter().all(|seen| seen.had_effect),
            "unknown: {faults:?} had no visible effect"
        );
        let do_all_run = fleet.running.iter().all(|id| fleet.process(*id).is_some());
        assert!(do_all_run, "a node is missing after {faults:?}\n{}", fleet.describe());
        // The initial `FIRST_FAULTS` are short and never combined with others, so they do not count
        // toward covering every kind of fault. They are injected again later.
        if first.is_none() {
            acted.extend(faults);
        }
        let pause = Duration::from_millis(fleet.rng.random_range(0..700));
        std::thread::sleep(pause);
        if !is_single {
            noticeable_since_ns.get_or_insert(from_ns);
        } else if let Some(since_ns) = noticeable_since_ns.take() {
            routes.excuse(since_ns..from_ns);
        }
    }
    fleet.eventually("full replication", || replicated(fleet));
    if let Some(since_ns) = noticeable_since_ns {
        routes.excuse(since_ns..routes.now_ns());
    }
    (acted, leader_changes_ns)
}

/// Asserts that every kind of client operation succeeded often enough for the run to be meaningful.
/// `missing` is the result of [`Shared::missing`] after the last fault.
fn clients_had_an_effect(shared: &Shared, history: &History, missing: &[String]) {
    let succeeded = checks::succeeded(history);
    for kind in KINDS {
        let count = succeeded.get(kind).copied().unwrap_or(0);
        assert!(count >= OK_MIN, "unknown: only {count} {kind} succeeded, {OK_MIN} are needed");
    }
    assert!(missing.is_empty(), "unknown: these had no effect during the faults: {missing:?}");
    for (suffix, count) in shared.encoded() {
        assert!(count >= OK_MIN as u64, "unknown: only {count} writes to keys {suffix} succeeded");
    }
}

fn actors_had_an_effect(record: &Record, leader_changes_ns: &[Range<u64>]) {
    for (effect, count) in record.effects() {
        assert!(count >= EFFECTS_MIN, "unknown: {effect:?} happened only {count} times");
    }
    for route in Route::ALL {
        let record = record.filter_by_route(route);
        let waiters: usize = leader_changes_ns.iter().map(|it| record.waiters_across(it)).sum();
        let subscribers: usize =
            leader_changes_ns.iter().map(|it| record.subscribers_across(it)).sum();
        show(&format!(
            "{route:?}: {waiters} waiters and {subscribers} subscribers were served after one of \
             {} leader changes",
            leader_changes_ns.len()
        ));
        assert!(waiters > 0 && subscribers > 0, "unknown: too few clients outlived a leader");
    }
}

/// Reads every key of the history, and adds these reads to the history.
async fn read_back(shared: &Shared, target: &Target, history: &mut History) {
    let (timeout, now_ns) = (Duration::from_secs(600), || shared.now_ns());
    let (_, unreadable) =
        verify::read_back(history, BTreeSet::new(), target, timeout, now_ns).await;
    assert_eq!(unreadable, 0, "some keys cannot be read");
}

fn await_writes(fleet: &Fleet, clients: &Clients, when: &str) {
    let before = clients.shared.writes_ok();
    let come =
        within(RECOVERY, || (clients.shared.writes_ok() >= before + WRITES_AFTER).then_some(()));
    assert!(come.is_some(), "no writes within {RECOVERY:?} {when}\n{}", fleet.describe());
}

/// Returns `Some` if all members are running, follow the same leader and have applied nearly all
/// chosen slots.
fn replicated(fleet: &Fleet) -> Option<()> {
    let statuses = fleet.statuses();
    let leader = fleet.leader()?;
    let members: BTreeSet<u32> = leader.configuration.members.iter().map(|m| m.id).collect();
    let chosen = statuses.values().map(|status| status.chosen_slot).max()?;
    // Clients are still writing, and the statuses were not read at the same instant, so allow some
    // lag.
    let close = |status: &api::status::NodeStatus| {
        status.leader == Some(leader.id) && status.applied_slot + 200 >= chosen
    };
    (members == fleet.running && members.iter().all(|id| statuses.get(id).is_some_and(close)))
        .then_some(())
}

/// Compares the state hashes of all nodes, and returns the number of slots compared (at least one).
/// Writes a few keys first, because nodes publish hashes only at some slots.
fn equal_states(fleet: &Fleet) -> usize {
    let mut client = Client::new(fleet.target(), 0);
    fleet.eventually("a slot whose state hash all nodes publish", || {
        for _ in 0..20 {
            fleet.runtime.block_on(client.call(&[b"SET", b"more", b"x"]));
        }
        let statuses = fleet.statuses();
        let is_complete = statuses.len() == fleet.running.len();
        let statuses: Vec<_> = statuses.into_values().map(Some).collect();
        let compared = compare_states(&statuses).unwrap_or_else(|found| panic!("{found}"));
        (compared > 0 && is_complete).then_some(compared)
    })
}

/// Checks that the checker rejects falsified versions of the history. A checker that accepted them
/// would also miss real bugs.
fn falsified_histories_are_rejected(history: &History) {
    for lie in &FALSIFICATIONS {
        match lie.verdict(history, LIMITS) {
            Ok(Verdict::Violated(found)) => show(&format!("  {}: {found}", lie.what)),
            other => panic!("{}: {other:?}", lie.what),
        }
    }
}

/// Deletes a key without recording the deletion in the history, and then reads the key. The checker
/// must reject this read, because the history does not explain why the key has no value.
fn unrecorded_delete_is_detected(
    fleet: &Fleet,
    shared: &Shared,
    target: &Target,
    history: History,
) {
    let object = checks::history_of_an_existing_key(&history);
    let key = object.operations[0].key.clone();
    // Use a long timeout. No more faults are injected, so every reply will arrive.
    let long_timeout_target = Target { timeout: fleet::SOON, ..target.clone() };
    let mut meddler = Client::new(long_timeout_target, 0);
    let mut object = object;
    fleet.runtime.block_on(async {
        let mut deleted = CommandResult::Rejected("not sent yet".to_owned());
        // A node that is not the leader may reject the command. Retry until the client has found
        // the leader.
        for _ in 0..HOSTS {
            if matches!(deleted, CommandResult::Rejected(_)) {
                deleted = meddler.call(&[b"DEL", &key]).await;
            }
        }
        assert_eq!(deleted, CommandResult::Done(redis_client::resp::Reply::Integer(1)));
        read_back(shared, target, &mut object).await;
    });
    let verdict = linearizable(&object, Limits { ok_min: 1, ..LIMITS });
    assert!(
        matches!(verdict, Verdict::Violated(_)),
        "the checker accepted the disappearance of {key:?}: {verdict}"
    );
}

/// Saves the history of a failed run for later analysis.
fn save_history(history: &History, seed: u64) {
    let Some(directory) = std::env::var_os("NEMESIS_DIR") else { return };
    let path = std::path::Path::new(&directory).join(format!("history-{seed}.txt"));
    let lines: String = history.operations.iter().map(|one| format!("{one:?}\n")).collect();
    std::fs::write(&path, lines).expect("write the history");
    show(&format!("the history is in {}", path.display()));
}
