//! Randomized test of the journal against a model, over many seeds. Each run appends, syncs, trims,
//! fills the disk, injects faults, crashes and reopens the journal. After each reopen, the journal
//! must contain all synced groups, optionally followed by a prefix of the unsynced ones. Discarded
//! groups must never reappear.

use faulty_disk::{FailedSync, FaultyDisk};
use journal::{Error, Journal, Options};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::seeds;
use crate::support::{self, SMALL, append_by, open_with, shared};

/// Number of random runs. Set the environment variable `SEEDS=20000` to try more.
const SEEDS: u64 = 1000;
const STEPS: usize = 120;

struct Simulation {
    disk: FaultyDisk,
    options: Options,
    journal: Option<Journal>,
    /// The id of the next group.
    next_id: u64,
    /// All groups below this id are durable.
    synced: u64,
    /// Groups with this id or a higher one must not be trimmed.
    needed_from: u64,
    /// True if the disk failed during the last append, so the journal may or may not contain that
    /// group.
    is_last_append_uncertain: bool,
    coverage: Coverage,
}

/// How often each kind of event occurred. The test sums these counts over all runs, and fails if
/// any kind was too rare to be properly covered.
#[derive(Debug, Default)]
struct Coverage {
    openings: u64,
    cuts: u64,
    lost_groups: u64,
    survived_unsynced: u64,
    rolls: u64,
    trimmed: u64,
    full: u64,
    failed: u64,
    large_groups: u64,
}

impl Simulation {
    fn new(seed: u64, random: &mut SmallRng) -> Simulation {
        let block_bytes = if random.random() { 512 } else { 4096 };
        let disk = FaultyDisk::with_block_bytes(seed, block_bytes);
        let reserve_bytes = SMALL.segment_bytes * random.random_range(0..3);
        let options = Options { reserve_bytes, ..SMALL };
        let journal = Journal::create(shared(&disk), options, &support::checkpoint(1)).unwrap();
        Simulation {
            disk,
            options,
            journal: Some(journal),
            next_id: 1,
            synced: 1,
            needed_from: 1,
            is_last_append_uncertain: false,
            coverage: Coverage::default(),
        }
    }

    fn step(&mut self, random: &mut SmallRng) {
        let Some(journal) = &self.journal else { return self.reopen(random) };
        // `stats` must report exactly the total size of the existing files.
        assert_eq!(journal.stats().bytes, self.disk.used_bytes());
        match random.random_range(0..100) {
            0..45 => self.append(random),
            45..65 => {
                let result = self.journal().sync();
                self.handle_result(result, |simulation| simulation.synced = simulation.next_id);
            }
            65..70 => {
                let result = self.journal().seal();
                self.handle_result(result, |simulation| simulation.synced = simulation.next_id);
            }
            70..74 => {
                let below = random.random_range(self.needed_from..=self.next_id);
                // `trim` may remove the groups below `below` even if it returns an error.
                self.needed_from = below;
                let result = self.journal().trim(below);
                let trimmed = *result.as_ref().unwrap_or(&0);
                self.coverage.trimmed += trimmed;
                self.handle_result(result, |_| {});
            }
            74..78 => {
                let result = self.journal().prepare(random.random_range(1..20_000));
                self.handle_result(result, |_| {});
            }
            78..81 => self.disk.stop_after(random.random_range(0..8)),
            81..83 => {
                let mode = match random.random() {
                    true => FailedSync::KeepsDirty,
                    false => FailedSync::DropsDirty,
                };
                self.disk.fail_sync_after(random.random_range(0..4), mode);
            }
            83..86 => {
                let room = random.random_range(0..40_000);
                self.disk.set_capacity(Some(self.disk.used_bytes() + room));
            }
            86..88 => self.disk.set_write_allowance(Some(random.random_range(0..9_000))),
            88..90 => self.disk.claim_free(Some(1 << 40)),
            90..93 => self.remove_space_limits(),
            _ => self.crash(random),
        }
    }

    fn append(&mut self, random: &mut SmallRng) {
        // Give half of the groups the same size, so that a new group often ends exactly where a
        // discarded group starts. The test fails if the journal returns the discarded group.
        let is_same_size = random.random();
        let records = if is_same_size { 1 } else { random.random_range(1..4) };
        let bytes = match random.random_range(0..40) {
            _ if is_same_size => 200,
            0 => 14_000,
            1..4 => random.random_range(2_000..5_000),
            _ => random.random_range(0..300),
        };
        let how =
            if random.random_range(0..4) == 0 { Journal::append_reserved } else { Journal::append };
        let segments = self.journal().stats().segments;
        let id = self.next_id;
        let result = append_by(how, self.journal(), id, records, bytes);
        if let Ok(()) = result {
            self.next_id += 1;
            self.coverage.large_groups += u64::from(records as usize * bytes > 16_000);
            if self.journal().stats().segments > segments {
                self.coverage.rolls += 1;
                // Starting a new segment fsyncs the entire previous segment.
                self.synced = self.synced.max(id);
            }
        } else {
            self.is_last_append_uncertain =
                !matches!(result, Err(Error::Full { .. } | Error::TooLarge { .. }));
        }
        self.handle_result(result, |_| {});
    }

    /// Handles the result of a journal call. After any error except `Full`, all later calls must
    /// fail.
    fn handle_result<T>(&mut self, result: Result<T, Error>, done: impl FnOnce(&mut Simulation)) {
        match result {
            Ok(_) => done(self),
            Err(Error::Full { .. }) => self.coverage.full += 1,
            Err(error) => {
                assert!(matches!(error, Error::Io { .. }), "{error}");
                let poisoned = self.journal().sync();
                assert!(
                    matches!(poisoned, Err(Error::Poisoned { .. })),
                    "a call succeeded after the fatal error {error}"
                );
                self.coverage.failed += 1;
                self.journal = None;
            }
        }
    }

    fn crash(&mut self, random: &mut SmallRng) {
        self.journal = None;
        match random.random_range(0..4) {
            0 => self.disk.kill(),
            1 => self.disk.crash_keeping_nothing(),
            _ => self.disk.crash(random.random()),
        }
    }

    fn remove_space_limits(&mut self) {
        self.disk.set_capacity(None);
        self.disk.set_write_allowance(None);
        self.disk.claim_free(None);
    }

    fn reopen(&mut self, random: &mut SmallRng) {
        self.crash(random);
        self.remove_space_limits();
        if random.random_range(0..4) == 0 {
            self.disk.stop_after(random.random_range(0..12));
        }
        if random.random_range(0..8) == 0 {
            self.disk.fail_sync_after(random.random_range(0..3), FailedSync::DropsDirty);
        }
        let (journal, replayed, summary) = match open_with(&self.disk, self.options) {
            Ok(opened) => opened,
            // The disk failed while the journal was being opened. Only an I/O error is allowed.
            Err(error) => return assert!(matches!(error, Error::Io { .. }), "{error}"),
        };
        let next_id = replayed.next_id();
        assert!(
            next_id >= self.synced,
            "groups below {} were synced, but only those below {next_id} were found",
            self.synced
        );
        let appended = self.next_id + u64::from(self.is_last_append_uncertain);
        assert!(
            next_id <= appended,
            "groups below {appended} were appended, but those below {next_id} were found"
        );
        let front = replayed.checkpoints[0];
        assert!(
            front <= self.needed_from,
            "the journal starts at group {front}, but group {} is needed",
            self.needed_from
        );

        self.coverage.openings += 1;
        self.coverage.cuts += u64::from(summary.truncated_at.is_some());
        self.coverage.lost_groups += self.next_id.saturating_sub(next_id);
        self.coverage.survived_unsynced += next_id - self.synced;
        // Replayed groups are durable now. Groups that were not replayed are gone.
        (self.next_id, self.synced, self.is_last_append_uncertain) = (next_id, next_id, false);
        self.needed_from = self.needed_from.min(next_id);
        self.journal = Some(journal);
    }

    fn journal(&mut self) -> &mut Journal {
        self.journal.as_mut().expect("the journal is open")
    }
}

fn run_seed(seed: u64) -> Coverage {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut simulation = Simulation::new(seed, &mut random);
    for _ in 0..STEPS {
        simulation.step(&mut random);
    }
    // After any faults, the journal must open on a working disk.
    simulation.journal = None;
    simulation.disk.crash_keeping_nothing();
    simulation.remove_space_limits();
    let (_, replayed, _) = open_with(&simulation.disk, simulation.options).unwrap();
    assert!(replayed.next_id() >= simulation.synced, "synced below {}", simulation.synced);
    simulation.coverage
}

// Covers PITFALLS 1, 2, 3, 4, 5, 7, 11, 56, 59.
#[test]
fn synced_groups_survive_random_faults() {
    let selected = seeds::selected(SEEDS);
    let runs = selected.end - selected.start;
    let mut all = Coverage::default();
    for seed in selected {
        let seen = seeds::run("synced_groups_survive_random_faults", seed, run_seed);
        all.openings += seen.openings;
        all.cuts += seen.cuts;
        all.lost_groups += seen.lost_groups;
        all.survived_unsynced += seen.survived_unsynced;
        all.rolls += seen.rolls;
        all.trimmed += seen.trimmed;
        all.full += seen.full;
        all.failed += seen.failed;
        all.large_groups += seen.large_groups;
    }
    let Coverage { openings, cuts, lost_groups, survived_unsynced, rolls, .. } = all;
    let rare = [all.trimmed, all.full, all.failed, all.large_groups];
    let seen = [openings, cuts, lost_groups, survived_unsynced, rolls];
    assert!(
        seen.iter().chain(&rare).all(|count| *count >= runs / 20),
        "some kinds of events happened too rarely: {all:?}"
    );
}
