//! Feeds the log to the replay that plans an undo, and forwards its patches to the leader.

use api::history::{Output, Query, UndoQuery};
use api::undo::{Instruction, Key, Line, Plan};
use deploy::manage::admin::Rejection;
use deploy::manage::history::{LogReader, Start, send_patches};
use deploy::remote::fleet::{Fleet, Member};
use futures_util::future::join;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout};

use crate::commands::history::replay::{
    ACTION, Replayer, count_until, describe, exit_error, spawn,
};
use crate::error::{Error, Kind, Result, internal};
use crate::job::Context;
use crate::ui::Unit;

/// A host gets about this many bytes of patches in one request.
const REQUEST_BYTES: usize = 8 << 20;

pub(super) struct Planner<'a> {
    /// `None` once it has failed.
    process: Option<Child>,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    log: LogReader<'a>,
}

pub(super) struct Round {
    pub(super) key_count: usize,
    pub(super) conflict_count: usize,
}

impl<'a> Planner<'a> {
    /// Replays the log from the last readable base before the first selected write.
    pub(super) async fn start(
        replayer: &'a Replayer<'_>,
        query: &UndoQuery,
        context: &Context,
    ) -> Result<Planner<'a>> {
        let starts = replayer.history.starts();
        let count = match query.points.iter().min() {
            Some(point) => starts.partition_point(|it| it.base.below <= point.slot),
            // A base includes the writes at its own time. Nothing precedes the first state.
            None => count_until(&starts, query.filter.since_ms.saturating_sub(1))
                .max(starts.partition_point(|it| it.base.below == 1)),
        };
        for start in starts[..count].iter().rev() {
            match Planner::load(replayer, *start, query).await {
                Ok(mut planner) => {
                    let first = start.base.below;
                    let total = planner.log.end_slot.saturating_sub(first);
                    let bar = |next: u64| {
                        let done = total.min(next - first);
                        context.ui.bar("history", "slots", done, total, Unit::Steps);
                    };
                    planner.replay(bar).await?;
                    context.ui.clear_progress();
                    return Ok(planner);
                }
                Err(error) if error.kind == Kind::Internal => return Err(error),
                Err(error) => context.ui.warn(error.to_string()),
            }
        }
        let error = Error::new(Kind::Guard, "cannot undo these writes").because(match count {
            0 => "they are older than the history",
            _ => "none of the snapshots before them can be read",
        });
        Err(error.hint(match starts.get(count) {
            Some(first) => format!("the history starts at {}", describe(*first)),
            None => "`paxosctl import FILE` brings keys back from a backup".to_owned(),
        }))
    }

    async fn load(
        replayer: &'a Replayer<'_>,
        start: Start<'_>,
        query: &UndoQuery,
    ) -> Result<Planner<'a>> {
        let (process, input, output) = spawn(&Query::Undo(query.clone()))?;
        let log = replayer.history.log_from(start.base.below);
        let mut planner = Planner { process: Some(process), input, output, log };
        match replayer.history.send_base(start, &mut planner.input, &replayer.progress).await {
            // A usage error only says that the replay stopped reading.
            Err(error) if error.kind != Kind::Usage => return Err(error),
            _ => {}
        }
        let loaded = planner.read::<Output>().await;
        loaded.map(|_| planner).map_err(|error| error.on(&*start.member.host.name))
    }

    /// Returns why the replay has stopped.
    async fn failure(&mut self) -> Error {
        let error = match self.process.take() {
            Some(process) => exit_error(process).await,
            None => None,
        };
        error.unwrap_or_else(|| internal(ACTION)("it ended early"))
    }

    async fn read<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut line = String::new();
        match self.output.read_line(&mut line).await {
            Ok(_) if line.ends_with('\n') => serde_json::from_str(&line).map_err(internal(ACTION)),
            _ => Err(self.failure().await),
        }
    }

    async fn instruct(&mut self, instruction: Instruction) -> Result<()> {
        match write(&mut self.input, instruction, &[]).await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.failure().await),
        }
    }

    /// Replays the log up to its known end. Calls `on_sent` with the next slot after each piece.
    async fn replay(&mut self, on_sent: impl Fn(u64)) -> Result<()> {
        let mut piece = self.log.next_piece().await;
        while let Some(records) = piece {
            let (instruction, next_slot) =
                (Instruction::Replay(records.len() as u64), self.log.end.next_slot);
            let written;
            (written, piece) =
                join(write(&mut self.input, instruction, &records), self.log.next_piece()).await;
            if written.is_err() {
                return Err(self.failure().await);
            }
            on_sent(next_slot);
        }
        if self.log.end.next_slot >= self.log.end_slot {
            return Ok(());
        }
        let error = Error::new(Kind::Guard, "cannot tell what was written since")
            .because(format!("no host can supply slot {}", self.log.end.next_slot));
        Err(self.log.end.errors.drain(..).fold(error, Error::because))
    }

    /// Replays all writes that have been acknowledged by now. Returns the leader.
    pub(super) async fn catch_up(&mut self, fleet: &Fleet) -> Result<Member> {
        let leader = self.log.extend(fleet).await?;
        self.replay(drop).await?;
        Ok(leader)
    }

    /// Returns the plan. If `with_keys`, first passes all keys to `show`, several at a time.
    pub(super) async fn plan(&mut self, with_keys: bool, show: impl Fn(Vec<Key>)) -> Result<Plan> {
        self.instruct(Instruction::Plan(with_keys)).await?;
        let mut keys = Vec::new();
        loop {
            match self.read().await? {
                Line::Key(key) => keys.push(key),
                Line::Plan(plan) => {
                    show(keys);
                    return Ok(*plan);
                }
                _ => return Err(unexpected()),
            }
            if keys.len() == 1_000 {
                show(std::mem::take(&mut keys));
            }
        }
    }

    /// Plans the next patches. Call [`Planner::send_round`] next.
    pub(super) async fn begin_round(&mut self) -> Result<Round> {
        self.instruct(Instruction::Patch).await?;
        match self.read().await? {
            Line::Round { key_count, conflict_count } => Ok(Round { key_count, conflict_count }),
            _ => Err(unexpected()),
        }
    }

    /// Sends the round's patches until one fails. Returns `None` if there is none.
    pub(super) async fn send_round(
        &mut self,
        leader: &Member,
    ) -> Result<Option<Result<(), Rejection>>> {
        let (mut lines, mut is_last) = self.read_patches().await?;
        if lines.is_empty() {
            return Ok(None);
        }
        let mut outcome = Ok(());
        while !lines.is_empty() {
            let sending = outcome.is_ok().then(|| send_patches(leader, lines));
            let send = async {
                match sending?.await {
                    Ok(rejection) => rejection,
                    // Another node may lead by now.
                    Err(error) => Some(Rejection { message: error.to_string(), is_final: false }),
                }
            };
            let read = async {
                if is_last { Ok((String::new(), true)) } else { self.read_patches().await }
            };
            let (rejection, next) = join(send, read).await;
            (lines, is_last) = next?;
            outcome = rejection.map_or(outcome, Err);
        }
        Ok(Some(outcome))
    }

    /// Returns the lines for one request, and whether the round ends with them.
    async fn read_patches(&mut self) -> Result<(String, bool)> {
        let mut lines = String::new();
        while lines.len() < REQUEST_BYTES {
            match self.read().await? {
                Line::Patch(patch) => lines.extend([&patch, "\n"]),
                Line::End => return Ok((lines, true)),
                _ => return Err(unexpected()),
            }
        }
        Ok((lines, false))
    }
}

async fn write(
    input: &mut ChildStdin,
    instruction: Instruction,
    bytes: &[u8],
) -> std::io::Result<()> {
    input.write_all((serde_json::to_string(&instruction)? + "\n").as_bytes()).await?;
    input.write_all(bytes).await
}

fn unexpected() -> Error {
    internal(ACTION)("it printed an unexpected line")
}
