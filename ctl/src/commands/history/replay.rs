//! Runs `paxos-node history replay` on this machine, and feeds it the hosts' files.

use std::process::Stdio;

use api::backup::BackupFacts;
use api::format::sanitize_text;
use api::history::{Output, Point, Query, Write};
use deploy::artifacts::release::default_binary;
use deploy::manage::history::{History, LogEnd, Start};
use deploy::progress::Progress;
use deploy::remote::fleet::Fleet;
use hosts::Inventory;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::error::{Error, Kind, Result, internal};
use crate::job::{self, Context};
use crate::time;
use crate::ui::Unit;

pub const ACTION: &str = "replay the history on this machine";

/// The option that selects whose history to read.
#[derive(Debug, clap::Args)]
pub struct Source {
    /// Read the history of the cluster that `restore --set-aside` or `recover` replaced. With N, of
    /// the Nth most recently replaced one.
    #[arg(long, value_name = "N", num_args = 0..=1, require_equals = true, default_missing_value = "1")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub replaced: Option<u16>,
}

pub struct Replayer<'a> {
    pub history: History,
    context: &'a Context,
    pub progress: Progress,
}

pub(super) enum Ending {
    /// The query is answered.
    Listed,
    Backup(Box<Backup>),
    NoSuchStep {
        last: Point,
    },
    /// The hosts have no more log. The time is that of the last entry.
    EndOfLog(LogEnd, u64),
    /// The base cannot be read, so nothing was replayed.
    BadBase(Error),
}

/// A backup that the replay is about to write to `file`.
pub(super) struct Backup {
    pub(super) facts: BackupFacts,
    pub(super) file: BufReader<ChildStdout>,
    pub(super) process: Child,
}

impl<'a> Replayer<'a> {
    pub async fn open(
        inventory: &Inventory,
        fleet: &Fleet,
        source: &Source,
        context: &'a Context,
    ) -> Result<Replayer<'a>> {
        let progress = job::progress(context);
        let history = History::open(inventory, fleet, source.replaced, &progress).await?;
        Ok(Replayer { history, context, progress })
    }

    /// Replays the log after `start`. Passes the listed writes to `show`, several at a time.
    pub(super) async fn run(
        &self,
        start: Start<'_>,
        query: &Query,
        mut show: impl FnMut(Vec<Write>),
    ) -> Result<Ending> {
        let (process, mut input, mut output) = spawn(query)?;
        let (mut sent, mut is_loaded) = (None, false);
        let feed = async {
            sent = Some(match self.history.send_base(start, &mut input, &self.progress).await {
                Ok(()) => Ok(self
                    .history
                    .send_log(start.base.below, &mut input, self.bar(start, query))
                    .await),
                Err(error) => Err(error),
            });
            drop(input);
            std::future::pending().await
        };
        let read = async {
            let (mut line, mut writes) = (String::new(), Vec::new());
            loop {
                line.clear();
                output.read_line(&mut line).await.ok();
                let parsed = serde_json::from_str(&line).ok();
                let last = match parsed {
                    Some(Output::Loaded) => {
                        is_loaded = true;
                        continue;
                    }
                    Some(Output::Write(write)) => {
                        writes.push(write);
                        None
                    }
                    last => Some(last),
                };
                if last.is_some() || writes.len() >= 1_000 || output.buffer().is_empty() {
                    show(std::mem::take(&mut writes));
                }
                if let Some(last) = last {
                    return last;
                }
            }
        };
        let last = tokio::select! { last = read => last, last = feed => last };
        Ok(match (last, sent) {
            (Some(Output::Finished(None)), _) => Ending::Listed,
            (Some(Output::Finished(Some(facts))), _) => {
                Ending::Backup(Box::new(Backup { facts, file: output, process }))
            }
            (Some(Output::NoSuchStep { last }), _) => Ending::NoSuchStep { last },
            (Some(Output::EndOfInput { time_ms }), Some(Ok(end))) => Ending::EndOfLog(end, time_ms),
            (_, sent) => {
                let error =
                    exit_error(process).await.unwrap_or_else(|| internal(ACTION)("it ended early"));
                match sent {
                    _ if is_loaded || error.kind == Kind::Internal => return Err(error),
                    // A usage error only says that the replay stopped reading.
                    Some(Err(from_host)) if from_host.kind != Kind::Usage => {
                        Ending::BadBase(from_host)
                    }
                    _ => Ending::BadBase(error.on(&*start.member.host.name)),
                }
            }
        })
    }

    /// Returns a function that shows the progress of a replay, given its next slot.
    fn bar(&self, start: Start<'_>, query: &Query) -> impl Fn(u64) + use<'_, 'a> {
        let first = start.base.below;
        let end =
            if let Query::Before(point) = query { point.slot } else { self.history.end_slot() };
        move |next| {
            let [done, total] = [next.min(end), end].map(|slot| slot.saturating_sub(first));
            self.context.ui.bar("history", "slots", done, total, Unit::Steps);
        }
    }

    pub(super) fn warn(&self, error: &Error) {
        self.context.ui.warn(error.to_string());
    }
}

/// Starts a replay, and returns it with its input and output.
pub fn spawn(query: &Query) -> Result<(Child, ChildStdin, BufReader<ChildStdout>)> {
    let mut command = Command::new(default_binary()?);
    command.args(["history", "replay", &serde_json::to_string(query).map_err(internal(ACTION))?]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = command.kill_on_drop(true).spawn().map_err(internal(ACTION))?;
    let input = process.stdin.take().expect("stdin was piped");
    let output = process.stdout.take().expect("stdout was piped");
    Ok((process, input, BufReader::with_capacity(1 << 20, output)))
}

/// Waits for the replay to exit, and returns why it failed.
pub async fn exit_error(process: Child) -> Option<Error> {
    let output = match process.wait_with_output().await {
        Ok(output) => output,
        Err(error) => return Some(internal(ACTION)(error)),
    };
    let stderr = String::from_utf8_lossy(&output.stderr);
    let cause = sanitize_text(stderr.trim().trim_start_matches("error: "));
    match output.status.code() {
        Some(0) => None,
        Some(_) => Some(Error::new(Kind::Remote, format!("cannot {ACTION}")).because(cause)),
        None => Some(
            internal(ACTION)(format!("its process ended with {}", output.status))
                .because(cause)
                .hint("this machine needs enough free memory for the cluster's data"),
        ),
    }
}

/// Returns the position and the time of a base.
pub fn describe(start: Start<'_>) -> String {
    format!("{} ({})", Point { slot: start.base.below, step: 0 }, time::format(start.base.time_ms))
}

/// Returns how many of the bases are not later than `time_ms`. Wall time can go backwards, so the
/// first later base ends them.
pub fn count_until(starts: &[Start<'_>], time_ms: u64) -> usize {
    starts.iter().take_while(|start| start.base.time_ms <= time_ms).count()
}
