//! Replays a snapshot and the log after it, one command at a time. It drives the store exactly as a
//! node does, and the state hashes that the cluster has confirmed prove that.

use std::collections::VecDeque;
use std::io::{BufRead, Read, Write};

use anyhow::{Context, Result, bail, ensure};
use api::history::{Output, Point, Query};
use api::undo::Instruction;
use paxos::{Ballot, Record, Slot, Value};
use store::PartOutcome;
use store::activity::CallLog;
use store::apply::{self, Applied, EntryMetadata, LogCommand, Origin, PREFETCH_BATCH_SIZE, Run};
use store::resp::{Command, ReplyWriter};

use super::listing::{Executed, Listing, print};
use super::undo::Undo;
use crate::consensus::RestoredState;
use crate::log::batch::BatchedCommand;
use crate::log::entry::Entry;
use crate::settings::store_versions;
use crate::snapshot::{self, backup};
use crate::wire::JournalRecord;

/// Maximum number of state hashes that wait for their confirmation, which takes a fraction of a
/// second.
const HASHES_MAX: usize = 1 << 18;

/// Reads a snapshot and then journal records from `input`, and writes the [`Output`] lines.
pub fn run(query: Query, input: &mut impl BufRead, out: &mut impl Write) -> Result<()> {
    let mut state = snapshot::read_stream("from the host", input)?;
    enter_version(&mut state)?;
    print(out, &Output::Loaded)?;
    let time_ms = state.store.time_ms().saturating_add_signed(state.store.wall_offset_ms());
    let listing = if let Query::List(filter) = &query { Some(Listing::new(filter)) } else { None };
    let undo = if let Query::Undo(query) = &query { Some(Undo::new(query)) } else { None };
    let mut replay = Replay {
        state,
        query: &query,
        listing,
        undo,
        point: Point::default(),
        time_ms,
        hashes: VecDeque::new(),
        reply: ReplyWriter::default(),
        target: None,
        out,
    };
    if replay.undo.is_some() {
        return replay.follow_instructions(input);
    }
    let ending = replay.read(input)?;
    let Replay { target, out, state, .. } = replay;
    drop(state);
    match (ending, target) {
        (Some(ending), _) => print(out, &ending)?,
        (None, None) => print(out, &Output::Finished(None))?,
        (None, Some(target)) => {
            let facts = backup::facts(&target, &target.store.snapshot_head());
            print(out, &Output::Finished(Some(facts)))?;
            snapshot::write_stream(target, out)?;
        }
    }
    Ok(out.flush()?)
}

/// Makes the store use the version of the state's configuration.
fn enter_version(state: &mut RestoredState) -> Result<()> {
    let (version, newest) = (state.configuration.store_version, store_versions().newest);
    ensure!(
        version <= newest,
        "the log needs store version {version}, but this release supports only up to {newest}: use \
         the paxosctl of the cluster's release"
    );
    state.store.set_version(version);
    Ok(())
}

struct Replay<'a, W> {
    state: RestoredState,
    query: &'a Query,
    listing: Option<Listing<'a>>,
    undo: Option<Undo<'a>>,
    /// The step that is being executed, and the wall time of its entry.
    point: Point,
    time_ms: u64,
    /// The state hash after each slot that has not been confirmed yet.
    hashes: VecDeque<(Slot, u128)>,
    reply: ReplyWriter,
    /// A copy of the state that the query asks for, once the replay has reached it.
    target: Option<RestoredState>,
    out: &'a mut W,
}

impl<W: Write> Replay<'_, W> {
    /// Serves `paxosctl undo`, until it closes the input.
    fn follow_instructions(&mut self, input: &mut impl BufRead) -> Result<()> {
        let mut line = String::new();
        loop {
            self.out.flush()?;
            line.clear();
            if input.read_line(&mut line)? == 0 {
                return Ok(());
            }
            let undo = self.undo.as_mut().expect("the query is an undo");
            match serde_json::from_str(&line)? {
                Instruction::Replay(bytes) => _ = self.read(&mut input.take(bytes))?,
                Instruction::Plan(with_keys) => {
                    undo.plan(&self.state.store, with_keys, self.out)?
                }
                Instruction::Patch => undo.patch(&self.state.store, self.out)?,
            }
        }
    }

    /// Applies records until the query is answered. Returns the reason if it cannot be.
    fn read(&mut self, input: &mut impl BufRead) -> Result<Option<Output>> {
        loop {
            let next = self.state.below.0;
            match *self.query {
                Query::Before(point) if point == (Point { slot: next, step: 0 }) => self.keep(next),
                Query::At { later_from_slot: Some(slot), .. } if next >= slot => self.keep(next),
                _ => {}
            }
            // Show what was found before waiting for more input.
            if self.listing.as_mut().is_some_and(Listing::take_has_printed) {
                self.out.flush()?;
            }
            if input.fill_buf()?.is_empty() {
                let time_ms = self.time_ms;
                return Ok(self.target.is_none().then_some(Output::EndOfInput { time_ms }));
            }
            match JournalRecord::decode(input).context("cannot read the log from the host")? {
                JournalRecord::Log(Record::Chosen { slot, value }) => {
                    ensure!(slot.0 == next, "a host sent slot {slot} instead of {next}");
                    if !self.apply_slot(slot, value)? {
                        return Ok(None);
                    }
                    if matches!(self.query, Query::Before(it) if it.slot == next)
                        && self.target.is_none()
                    {
                        return Ok(Some(Output::NoSuchStep { last: self.point }));
                    }
                }
                // The replay continues up to the first confirmed hash after the target.
                JournalRecord::Confirmed { slot, hash } => {
                    let covers = |target: &RestoredState| slot.next() >= target.below;
                    if self.check(slot, hash)? && self.target.as_ref().is_some_and(covers) {
                        return Ok(None);
                    }
                }
                _ => bail!("a host sent a record that is not part of the log"),
            }
        }
    }

    /// Takes the current state as the target, unless there already is one.
    fn keep(&mut self, below: u64) {
        let RestoredState { configuration, order, store, .. } = &self.state;
        self.target.get_or_insert_with(|| RestoredState {
            below: Slot(below),
            configuration: configuration.clone(),
            order: order.clone(),
            store: store.clone(),
        });
    }

    /// Compares a confirmed hash with the replay's own. Returns false if the slot was not replayed.
    fn check(&mut self, slot: Slot, confirmed: u128) -> Result<bool> {
        let older_count = self.hashes.partition_point(|(own, _)| *own < slot);
        self.hashes.drain(..older_count);
        let Some(&(_, computed)) = self.hashes.front().filter(|(own, _)| *own == slot) else {
            return Ok(false);
        };
        ensure!(
            computed == confirmed,
            "after slot {slot}, the replay has the state hash {computed:032x}, but the cluster \
             confirmed {confirmed:032x}"
        );
        Ok(true)
    }

    /// Returns false, without applying the slot, if it comes after the end of a listing.
    fn apply_slot(&mut self, slot: Slot, value: Value) -> Result<bool> {
        self.point = Point { slot: slot.0, step: 0 };
        match value {
            Value::Noop => {}
            Value::Configuration { configuration, .. } => {
                self.state
                    .order
                    .enter(Ballot { configuration: configuration.number, ..Ballot::ZERO });
                self.state.configuration = configuration;
                enter_version(&mut self.state)?;
            }
            Value::Batch { payload, .. } => {
                let entry = Entry::read(&payload)?;
                if self.state.order.enter(entry.head.ballot) {
                    self.time_ms = entry.head.wall_time_ms();
                    match self.query {
                        Query::At { time_ms, .. } if self.time_ms > *time_ms => self.keep(slot.0),
                        Query::List(it) if it.until_ms.is_some_and(|ms| self.time_ms > ms) => {
                            return Ok(false);
                        }
                        _ => {}
                    }
                    self.apply_entry(&entry)?;
                }
            }
        }
        self.state.below = slot.next();
        if self.hashes.len() == HASHES_MAX {
            self.hashes.pop_front();
        }
        self.hashes.push_back((slot, self.state.store.state_hash()));
        Ok(true)
    }

    fn apply_entry(&mut self, entry: &Entry) -> Result<()> {
        if let Some(listing) = &mut self.listing {
            listing.begin_entry(&mut self.state.store, self.time_ms);
        }
        let head = entry.head;
        let applying = self.state.store.begin_entry(EntryMetadata {
            slot: self.point.slot,
            stamp_ms: head.stamp_ms,
            wall_offset_ms: head.wall_offset_ms,
            seed: head.seed,
            limits: head.limits,
        });
        self.end_step(None)?;
        for batch in entry.batches() {
            if !self.state.order.take(batch.name) {
                continue;
            }
            let mut lookahead = batch.commands();
            for (index, BatchedCommand { mode, command }) in batch.commands().enumerate() {
                let store = &self.state.store;
                if index.is_multiple_of(PREFETCH_BATCH_SIZE) && store.benefits_from_prefetch() {
                    let next = lookahead.by_ref().take(PREFETCH_BATCH_SIZE);
                    store.prefetch(next.map(|it| (it.mode.db, LogCommand::peek(it.command))));
                }
                let (node, sender, protocol) = (batch.name.node.0, mode.sender(), mode.protocol);
                self.apply_command(Origin { applying, node, sender, protocol }, command)?;
            }
        }
        Ok(())
    }

    fn apply_command(&mut self, origin: Origin, command: Command<'_>) -> Result<()> {
        let mut run = Run::new(origin, LogCommand::decode(command));
        while let Some(name) = run.next_name() {
            self.point.step += 1;
            if matches!(self.query, Query::Before(point) if *point == self.point) {
                // The backup has part of this slot, so a restored cluster must not use it again.
                self.keep(self.point.slot + 1);
            }
            let log = match &mut self.undo {
                Some(undo) => {
                    undo.begin_step(&mut self.state.store, (self.point, self.time_ms), name)
                }
                None => CallLog::default(),
            };
            let output = apply::Output {
                reply: &mut self.reply,
                reply_bytes_max: if self.undo.is_some() { usize::MAX } else { 0 },
                local_replies: &[],
                log: &log,
            };
            match run.step(&mut self.state.store, output) {
                Applied::Part(PartOutcome::Complete(write)) => {
                    self.apply_command(origin, Command::decode(&write))?;
                }
                Applied::Write(command, _)
                | Applied::Transaction { command, .. }
                | Applied::Patch(command, _)
                | Applied::EmptyAttempt(command) => {
                    self.end_step(Some(Executed { user_id: origin.sender.user_id, command, log }))?;
                }
                _ => self.end_step(None)?,
            }
        }
        Ok(())
    }

    fn end_step(&mut self, executed: Option<Executed<'_>>) -> Result<()> {
        // Nobody subscribes to a replay.
        drop(self.state.store.take_messages());
        let (store, at) = (&mut self.state.store, (self.point, self.time_ms));
        match (&mut self.listing, &mut self.undo, executed) {
            (Some(listing), _, executed) => listing.add(store, at, executed, self.out)?,
            (_, Some(undo), Some(executed)) => undo.end_step(store, at, executed),
            _ => {}
        }
        Ok(())
    }
}
