//! Rebuilds the state at a point in the history, for `paxosctl backup --before` and `--at`.

use api::backup::BackupFacts;
use api::history::{Point, Query};
use deploy::manage::backup::CopiedSnapshot;
use deploy::manage::history::{LogEnd, Sink, Start};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

use super::REPLACED_HINT;
use super::replay::{Backup, Ending, Replayer, count_until, describe, exit_error};
use crate::error::{Error, Kind, Result, internal};
use crate::time;

#[derive(Clone, Copy)]
pub enum Past {
    Before(Point),
    /// In milliseconds since the Unix epoch.
    At(u64),
}

impl std::fmt::Display for Past {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Past::Before(point) => write!(out, "before {point}"),
            Past::At(time_ms) => write!(out, "at {}", time::format(*time_ms)),
        }
    }
}

/// Writes a backup of exactly this state to `out`. Writes nothing if the state cannot be rebuilt.
pub async fn write(replayer: &Replayer<'_>, past: Past, out: Sink<'_>) -> Result<CopiedSnapshot> {
    let starts = replayer.history.starts();
    let (query, count) = match past {
        Past::Before(point) => {
            (Query::Before(point), starts.partition_point(|it| it.base.below <= point.slot))
        }
        Past::At(time_ms) => {
            let present = replayer.history.present.filter(|(_, now_ms)| *now_ms > time_ms);
            let later_from_slot = present.map(|(slot, _)| slot);
            (Query::At { time_ms, later_from_slot }, count_until(&starts, time_ms))
        }
    };
    let failure = Error::new(Kind::Guard, format!("cannot rebuild the state {past}"));
    for (index, start) in starts[..count].iter().enumerate().rev() {
        match replayer.run(*start, &query, drop).await? {
            Ending::Backup(backup) => return copy(*backup, *start, out).await,
            Ending::BadBase(error) => replayer.warn(&error),
            Ending::NoSuchStep { last } => {
                return Err(failure
                    .because(format!("that log entry ends at position {last}"))
                    .hint("`paxosctl history` shows the position of each write"));
            }
            Ending::EndOfLog(end, time_ms) => {
                return Err(explain_end(failure, &starts, index, end, time_ms));
            }
            Ending::Listed => unreachable!("the query lists nothing"),
        }
    }
    let cause = match count {
        0 => "it is older than the history",
        _ => "none of the snapshots before it can be read",
    };
    Err(failure.because(cause).hint(match starts.get(count) {
        Some(first) => {
            format!("points from {} onward can be rebuilt. {REPLACED_HINT}", describe(*first))
        }
        None => "use an ordinary backup".to_owned(),
    }))
}

/// Adds to `failure` why the replay from `starts[index]` ended, and which points can be rebuilt.
fn explain_end(
    failure: Error,
    starts: &[Start<'_>],
    index: usize,
    end: LogEnd,
    time_ms: u64,
) -> Error {
    let last = format!("{} ({})", Point { slot: end.next_slot, step: 0 }, time::format(time_ms));
    let failure = match starts.iter().find(|later| later.base.below > end.next_slot) {
        None => failure
            .because(format!("the history ends at {last}"))
            .hint(format!("points from {} up to there can be rebuilt", describe(starts[0]))),
        Some(later) => failure.because(format!("no host can supply slot {}", end.next_slot)).hint(format!(
            "the nearest points that can be rebuilt are those from {} to {last}, and those from {} \
             onward",
            describe(starts[index]),
            describe(*later)
        )),
    };
    end.errors.into_iter().fold(failure, Error::because)
}

async fn copy(backup: Backup, start: Start<'_>, out: Sink<'_>) -> Result<CopiedSnapshot> {
    let Backup { facts, mut file, process } = backup;
    let cannot_write = |cause| Error::usage("cannot write the backup").because(cause);
    let (mut digest, mut bytes) = (deploy::digest::begin(), 0);
    while let piece @ [_, ..] = file.fill_buf().await.map_err(internal("read the backup"))? {
        digest.update(piece);
        out.write_all(piece).await.map_err(cannot_write)?;
        let length = piece.len();
        file.consume(length);
        bytes += length as u64;
    }
    out.flush().await.map_err(cannot_write)?;
    if let Some(error) = exit_error(process).await {
        return Err(error);
    }
    Ok(CopiedSnapshot {
        node: start.member.host.name.clone(),
        facts: BackupFacts { bytes, ..facts },
        digest: deploy::digest::finish(digest),
    })
}
