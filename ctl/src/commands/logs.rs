mod local;

use std::time::{Duration, UNIX_EPOCH};

use deploy::protocol::{LogGap, ReadLogs};
use deploy::remote::fleet::{Fleet, Member};
use monitoring::date;
use serde::Serialize;
use tokio::sync::mpsc;

use crate::cluster;
use crate::cluster::discovery;
use crate::error::{Error, Result};
use crate::job::Context;
use crate::time;
use crate::ui::Style;

/// Show node logs, merged by time.
///
/// To see the logs of a gateway or the monitor, select it with -n, or with -l kind=gateway.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Number of most recent lines to show from each node. With --grep, only matching lines count
    /// [default: 50, or 10000 with --since].
    #[arg(long, value_name = "N")]
    lines: Option<usize>,
    /// Show lines since this local time, such as `14:05` or `'2026-12-21 14:05'`, or since this long
    /// ago, such as `15m`. Prints a warning if some of those lines are missing.
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    since: Option<u64>,
    /// Keep printing new lines until Ctrl-C.
    #[arg(short, long)]
    follow: bool,
    /// Show only lines that contain this text. If repeated, show lines that contain any of the
    /// texts.
    #[arg(long, value_name = "TEXT")]
    grep: Vec<String>,
}

impl Args {
    fn line_limit(&self) -> usize {
        self.lines.unwrap_or(if self.since.is_some() { 10_000 } else { 50 })
    }

    fn request(&self) -> ReadLogs {
        ReadLogs {
            lines: self.line_limit(),
            grep: self.grep.clone(),
            follows: self.follow,
            since: self.since.map(|ms| UNIX_EPOCH + Duration::from_millis(ms)),
        }
    }

    /// Returns a warning that explains why some of `node`'s log lines are missing.
    fn gap_warning(&self, node: &str, gap: LogGap) -> String {
        match gap {
            LogGap::OverLimit => format!(
                "{node} has more lines since that time (only {} are shown); increase --lines, or \
                 add --grep",
                self.line_limit()
            ),
            LogGap::BeginsLater { time } => {
                format!("{node} has no lines from before {}", date::rfc3339(time))
            }
            LogGap::Flood => {
                format!(
                    "some lines from {node} were dropped because they arrived too fast; add --grep"
                )
            }
        }
    }
}

/// Maximum number of gaps (ranges of missing lines) that a host reports: one if its log starts
/// after `--since`, one for the node's output file, and one for its log files.
const GAPS_MAX: usize = 3;
/// Longer lines are truncated, because `logs -f` buffers many lines when the terminal is slow.
const LINE_CHARS_MAX: usize = 10_000;

/// One line of a node's log. A line without a timestamp inherits the previous line's timestamp.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Line {
    time: String,
    node: String,
    text: String,
}

/// Prints the log lines of the selected hosts, sorted by time, and warns about missing lines.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    time::ensure_has_begun(args.since.unwrap_or(0))?;
    let (inventory, local) = discovery::load(context, cluster::load_inventory_quietly)?;
    if let Some(cluster) = local {
        let nodes = cluster::select(context, &inventory)?.into_iter();
        return local::run(&args, nodes.map(|host| cluster.node(host.id)).collect(), context).await;
    }
    let fleet =
        cluster::connect(context, &inventory, &cluster::select_or_nodes(context, &inventory)?)
            .await;
    let mut errors = fleet.unreachable.clone();
    if args.follow && !fleet.members.is_empty() {
        context.ui.warn_all(errors.iter().map(Error::message));
        return follow(&args, context, &fleet).await;
    }
    let read = async |member: Member| member.session.collect("read the logs", args.request()).await;
    let (logs, failed) = fleet.gather(read).await;
    errors.extend(failed);
    let mut lines: Vec<Line> = logs
        .iter()
        .flat_map(|(member, text)| lines_with_times(&member.host.name, text, args.line_limit()))
        .collect();
    // The sort is stable, so each node's lines keep their order.
    lines.sort_by(|one, other| one.time.cmp(&other.time));
    for line in &lines {
        show(context, line);
    }
    for (member, text) in &logs {
        for gap in text.lines().filter_map(parse_gap).take(GAPS_MAX) {
            context.ui.warn(args.gap_warning(&member.host.name, gap));
        }
    }
    Error::merge(errors)
}

enum LogEvent {
    Line(Line),
    /// The name of a host, and why some of its lines are missing.
    Gap(String, LogGap),
}

/// Parses a host's JSON notice about missing log lines. Returns `None` for a normal log line.
fn parse_gap(line: &str) -> Option<LogGap> {
    serde_json::from_str(line).ok()
}

/// Prints the log lines of all hosts as they arrive, until Ctrl-C or until all streams have ended.
async fn follow(args: &Args, context: &Context, fleet: &Fleet) -> Result<()> {
    /// Queue capacity reserved for `LogEvent::Gap`, so that each host can still report dropped
    /// lines when the rest of the queue is full.
    const ROOM_FOR_GAPS: usize = 1_024;
    // The queue must fit the initial backlog, which all hosts send at once.
    let queue_capacity =
        ROOM_FOR_GAPS + 1_024 + 2 * args.line_limit().min(1 << 20) * fleet.members.len();
    let (sender, mut receiver) = mpsc::channel(queue_capacity);
    for member in fleet.members.clone() {
        let (sender, request) = (sender.clone(), args.request());
        tokio::spawn(async move {
            let (name, mut time) = (member.host.name.clone(), String::new());
            let mut is_dropping = false;
            let followed = member.session.follow("follow the logs", request, |text| {
                // If the terminal is too slow, drop lines to bound memory usage.
                let was_dropping = is_dropping;
                is_dropping = sender.capacity() <= ROOM_FOR_GAPS;
                let event = match parse_gap(text) {
                    _ if is_dropping && was_dropping => return,
                    _ if is_dropping => LogEvent::Gap(name.clone(), LogGap::Flood),
                    Some(gap) => LogEvent::Gap(name.clone(), gap),
                    None => LogEvent::Line(line_with_time(&name, text, &mut time)),
                };
                let _ = sender.try_send(event);
            });
            let end_reason = match followed.await {
                Err(error) => error.to_string(),
                Ok(()) => "the host has no node".to_owned(),
            };
            let text = format!("stopped following the log of this node: {end_reason}");
            let _ = sender
                .send(LogEvent::Line(Line { time: String::new(), node: name.clone(), text }))
                .await;
        });
    }
    drop(sender);
    loop {
        tokio::select! {
            event = receiver.recv() => match event {
                Some(LogEvent::Line(line)) => show(context, &line),
                Some(LogEvent::Gap(node, gap)) => context.ui.warn(args.gap_warning(&node, gap)),
                None => return Ok(()),
            },
            () = context.interrupt.requested() => return Ok(()),
        }
    }
}

/// Splits a host's response into lines. The host sends at most `count` lines of the node's output
/// and `count` lines of its log. Any further lines are ignored, because many short lines would use
/// a lot of memory.
fn lines_with_times(node: &str, text: &str, count: usize) -> Vec<Line> {
    let mut time = String::new();
    let lines = text.lines().filter(|line| !line.is_empty() && parse_gap(line).is_none());
    lines.take(count.saturating_mul(2)).map(|line| line_with_time(node, line, &mut time)).collect()
}

/// Returns true if `word` looks like a timestamp such as `2026-01-02T03:04:05.678Z`.
fn looks_like_time(word: &str) -> bool {
    (20..=40).contains(&word.len()) && word.as_bytes()[4] == b'-' && word.as_bytes()[10] == b'T'
}

/// Builds a line from `text`. If it starts with a timestamp, updates `last_time`. Otherwise the
/// line inherits `last_time`.
fn line_with_time(node: &str, text: &str, last_time: &mut String) -> Line {
    let first_word = text.split_whitespace().next().unwrap_or_default();
    if looks_like_time(first_word) {
        first_word.clone_into(last_time);
    }
    Line {
        time: last_time.clone(),
        node: node.to_owned(),
        text: text.chars().take(LINE_CHARS_MAX).collect(),
    }
}

fn show(context: &Context, line: &Line) {
    if context.is_json() {
        context.ui.json(line);
    } else {
        let node = context.ui.style_stdout(&line.node, Style::Bold);
        context.ui.data(format!("{node} {}", line.text));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_without_a_time_gets_the_time_of_the_previous_line() {
        let text = "2026-01-02T03:04:05.123Z  INFO leading\n  at node.rs:12\n\n2026-01-02T03:04:06Z WARN x\n";
        let lines = lines_with_times("n1", text, 9);
        assert_eq!(lines.len(), 3);
        assert_eq!(lines[1].time, lines[0].time);
        assert!(lines[2].time > lines[1].time);
    }

    #[test]
    fn forged_lines_use_bounded_memory() {
        assert_eq!(lines_with_times("n1", &"x".repeat(1 << 18), 1)[0].text.len(), LINE_CHARS_MAX);
        let text = format!("2026-01-02T{}{}", "0".repeat(9_999), "\nx".repeat(9_999));
        let lines = lines_with_times("n1", &text, 5);
        assert_eq!((lines.len(), lines[1].time.len()), (10, 0));
    }

    #[test]
    fn short_and_unusual_lines_have_no_time() {
        let mut last = String::new();
        for odd in ["", "x", "é", "thread 'main' panicked", "aaaaéaaaaaéaaaaaaaaaaaa"] {
            assert_eq!(line_with_time("n1", odd, &mut last).time, "");
        }
    }
}
