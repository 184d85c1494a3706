pub(super) mod past;
pub(super) mod replay;

use std::fmt::Write as _;

use api::format::{group_digits, pluralize, size};
use api::history::{Filter, Key, Point, Query, Request, Write};
use deploy::manage::history::Start;
use serde_json::json;

use self::replay::{Ending, Replayer, Source, count_until, describe};
use crate::cli::Format;
use crate::cluster;
use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::time;

const REPLACED_HINT: &str =
    "If the cluster was restored then, --replaced reads the previous one's history";
/// The number of keys that the table names for one write, unless it is wide.
const KEYS_MAX: u64 = 10;
/// Like `KEYS_MAX`, with `--top`.
const TOP_KEYS_MAX: u64 = 3;
/// The number of characters that the table shows of one command's arguments, unless it is wide.
const VALUES_CHARS_MAX: usize = 200;

/// List past writes: who changed a key, and when.
///
/// Each line is a key that a command, a transaction, a script or an expiry changed, oldest first.
/// Requests that changed nothing are not listed. The table names up to 10 keys per write; `-o wide`
/// and `-o json` name all of them.
///
/// To find a mistake, start with --top. To take it back, pass its position to `paxosctl undo`.
///
/// The command replays the log on this machine, which needs enough memory for the cluster's data.
/// It also works while the cluster is down.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    criteria: Criteria,
    /// Show only the N writes that removed or overwrote the most data, largest first [default: 10].
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "10")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    top: Option<u16>,
    /// Only keys that were removed or have expired. That includes a list whose last element was
    /// popped.
    #[arg(long)]
    removed: bool,
    /// Also show each command's arguments, which include the values.
    #[arg(long)]
    values: bool,
    #[command(flatten)]
    source: Source,
}

/// The options with which `history` and `undo` select writes.
#[derive(Debug, clap::Args)]
pub struct Criteria {
    /// Only writes from this local time on, such as `14:05` (today) or `'2026-12-21 14:05'`, or since
    /// this long ago, such as `2h`.
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    pub since: Option<u64>,
    /// Only writes up to this time [default: now].
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    pub until: Option<u64>,
    /// Only keys that match this pattern, as in `SCAN MATCH`. Can be repeated.
    #[arg(long, value_name = "PATTERN")]
    key: Vec<String>,
    /// Only writes by these users.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    user: Vec<String>,
    /// Only these commands, and the transactions and scripts that executed one of them.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    command: Vec<String>,
}

impl Criteria {
    pub fn filter(&self) -> Result<Filter> {
        let since_ms = self.since.unwrap_or(0);
        time::ensure_has_begun(since_ms)?;
        if self.until.is_some_and(|until_ms| since_ms > until_ms) {
            return Err(Error::usage("--since is later than --until")
                .because(format!("they mean {}", time::window(since_ms, self.until))));
        }
        Ok(Filter {
            since_ms,
            until_ms: self.until,
            users: self.user.clone(),
            commands: self.command.iter().map(|name| name.replace(' ', "|")).collect(),
            patterns: self.key.clone(),
            ..Filter::default()
        })
    }
}

pub async fn run(args: Args, context: &Context) -> Result<()> {
    cluster::ensure_no_selection(context, "all nodes have the same history")?;
    let (since, until, filter) =
        (args.criteria.since, args.criteria.until, args.criteria.filter()?);
    let inventory = cluster::load_inventory(context)?;
    let (inventory, fleet) = cluster::connect_and_identify(context, &inventory).await;
    let replayer = Replayer::open(&inventory, &fleet, &args.source, context).await?;
    let is_abridged = context.global.output == Format::Table;
    let keys_max = match (args.top, is_abridged) {
        (Some(_), _) => TOP_KEYS_MAX,
        (None, true) => KEYS_MAX,
        (None, false) => u64::MAX,
    };
    let (only_removed, with_values) = (args.removed, args.values);
    let query = Query::List(Filter { only_removed, with_values, keys_max, ..filter });
    let top = args.top.map(|count| (count.into(), Vec::new()));
    let mut table = Table { context, is_abridged, top, count: 0, last: None };
    let Searched { first, gaps } =
        search(&replayer, &query, since.unwrap_or(0), &mut table).await?;

    context.ui.clear_progress();
    let found_count = table.count;
    table.show_top();
    let since_ms = first.base.time_ms.max(since.unwrap_or(0));
    let (is_clipped, since) = (since.is_some_and(|ms| ms < since_ms), time::format(since_ms));
    if is_clipped {
        context.ui.warn(format!("the history reaches back only to {since}. {REPLACED_HINT}"));
    }
    if replayer.history.present.is_none() && args.source.replaced.is_none() {
        context.ui.warn("the cluster has no leader, so its very last writes may be missing");
    }
    if !context.print_result(json!({
        "writes": found_count,
        "since": since,
        "until": until.map(time::format),
        "is_complete": gaps.is_empty(),
    })) {
        let window = time::window(since_ms, until);
        context.ui.say(format!("found {} {window}", pluralize(found_count, "write")));
        let paxosctl = &context.ui.paxosctl;
        match args.source.replaced {
            _ if found_count == 0 => {}
            None => context.ui.say(format!("to take a write back: {paxosctl} undo POSITION")),
            Some(number) => context.ui.say(format!(
                "to save the state before a write: {paxosctl} backup --replaced={number} --before \
                 POSITION FILE"
            )),
        }
    }
    if gaps.is_empty() {
        return Ok(());
    }
    Err(gaps.into_iter().fold(Error::new(Kind::Partly, "the list is incomplete"), Error::because))
}

struct Searched<'a> {
    /// The base from which the first replay started.
    first: Start<'a>,
    /// Describes each part of the log that no host has.
    gaps: Vec<String>,
}

/// Replays the log from the last base before `since_ms`. After a gap, continues at the next base.
async fn search<'a>(
    replayer: &'a Replayer<'_>,
    query: &Query,
    since_ms: u64,
    table: &mut Table<'_>,
) -> Result<Searched<'a>> {
    let history = &replayer.history;
    let mut starts = history.starts();
    let (mut first, mut gaps, mut gap_slot) = (None, Vec::new(), None);
    while !starts.is_empty() {
        // A base includes the writes at its own time, which may have to be listed.
        let below =
            starts[count_until(&starts, since_ms.saturating_sub(1)).saturating_sub(1)].base.below;
        let start = starts.remove(starts.partition_point(|it| it.base.below <= below) - 1);
        let ending = replayer.run(start, query, |writes| table.show(writes)).await?;
        if let Ending::BadBase(error) = &ending {
            replayer.warn(error);
            continue;
        }
        first.get_or_insert(start);
        if let Some(slot) = gap_slot.take().filter(|_| start.base.time_ms >= since_ms) {
            gaps.push(format!("no host has the log from slot {slot} up to {}", describe(start)));
        }
        let Ending::EndOfLog(end, _) = ending else { break };
        starts.retain(|later| later.base.below > end.next_slot);
        let is_short = history.present.is_some() && end.next_slot < history.end_slot();
        if is_short || !starts.is_empty() || !end.errors.is_empty() {
            end.errors.iter().for_each(|error| replayer.warn(error));
            gap_slot = Some(end.next_slot);
        }
    }
    gaps.extend(gap_slot.map(|slot| format!("no host can supply the log from slot {slot} onward")));
    let first = first.ok_or_else(|| Error::new(Kind::Remote, "no host has a readable history"))?;
    Ok(Searched { first, gaps })
}

/// Prints the writes as they are found, so the columns have fixed widths.
struct Table<'a> {
    context: &'a Context,
    is_abridged: bool,
    /// With `--top`: how many writes to show, and the largest ones so far.
    top: Option<(usize, Vec<Write>)>,
    count: usize,
    /// The position of the last write, and whether it was an expiry.
    last: Option<(Point, bool)>,
}

impl Table<'_> {
    fn show(&mut self, writes: Vec<Write>) {
        let Some((count_max, largest)) = &mut self.top else { return self.print(writes) };
        self.count += writes.len();
        largest.extend(writes.into_iter().filter(|write| write.lost_bytes > 0));
        largest.sort_by_key(|write| std::cmp::Reverse(write.lost_bytes));
        largest.truncate(*count_max);
    }

    fn show_top(&mut self) {
        if let Some((_, largest)) = &mut self.top {
            let largest = std::mem::take(largest);
            self.count = 0;
            self.print(largest);
        }
    }

    /// Starts a row with the column that only `--top` has.
    fn begin_row(&self, text: &mut String, lost: &str) {
        if self.top.is_some() {
            *text += &format!("{lost:>9}  ");
        }
    }

    fn print(&mut self, writes: Vec<Write>) {
        let mut text = String::new();
        for write in writes {
            if self.count == 0 && !self.context.is_json() {
                self.begin_row(&mut text, "LOST");
                row(&mut text, ["POSITION", "TIME", "USER", "COMMAND", "EFFECT", "DB", "KEY"]);
            }
            let id = Some((write.point, write.request.is_none()));
            let is_new = std::mem::replace(&mut self.last, id) != id;
            self.count += usize::from(is_new);
            match self.context.is_json() {
                true => self.context.ui.json(&as_json(&write)),
                false => self.add_rows(&mut text, &write, is_new),
            }
        }
        if !text.is_empty() {
            self.context.ui.data(text);
        }
    }

    fn add_rows(&self, text: &mut String, write: &Write, is_new: bool) {
        let (position, time) = (write.point.to_string(), time::format(write.time_ms));
        let (user, command) = match &write.request {
            None => ("-", "(expiry)".to_owned()),
            Some(Request { user, command, calls, .. }) if calls.is_empty() => {
                (&**user, command.clone())
            }
            Some(Request { user, command, calls, .. }) => {
                (&**user, format!("{command}({})", calls.join(",")))
            }
        };
        let mut lost = size(write.lost_bytes);
        let mut add = |effect: &str, db: &str, key: &str| {
            self.begin_row(text, &std::mem::take(&mut lost));
            row(text, [&position, &time, user, &command, effect, db, key]);
        };
        for Key { db, key, effect } in &write.keys {
            add(&effect.to_string(), &db.to_string(), key);
        }
        match write.omitted_keys {
            0 if write.keys.is_empty() => add("-", "-", "-"),
            0 => {}
            count => add("…", "…", &format!("and {} more keys", group_digits(count))),
        }
        for words in write.request.iter().filter(|_| is_new).flat_map(|it| &it.arguments) {
            let line = Vec::from_iter(words.iter().map(|word| format!("\"{word}\""))).join(" ");
            *text += &match self.is_abridged && line.chars().count() > VALUES_CHARS_MAX {
                true => format!("    {line:.VALUES_CHARS_MAX$}…\n"),
                false => format!("    {line}\n"),
            };
        }
    }
}

fn row(text: &mut String, [position, time, user, command, effect, db, key]: [&str; 7]) {
    // Writing to a `String` cannot fail.
    let _ = writeln!(
        text,
        "{position:12}  {time:29}  {user:8}  {command:10}  {effect:9}  {db:2}  {key}"
    );
}

fn as_json(write: &Write) -> serde_json::Value {
    let request = write.request.as_ref();
    let mut json = json!({
        "event": "write",
        "position": write.point.to_string(),
        "time": time::format(write.time_ms),
        "user": request.map(|it| &it.user),
        "command": request.map(|it| &it.command),
        "calls": request.map_or(&[][..], |it| &it.calls),
        "keys": write.keys,
        "omitted_keys": write.omitted_keys,
        "lost_bytes": write.lost_bytes,
    });
    if let Some(request) = request.filter(|it| !it.arguments.is_empty()) {
        json["arguments"] = json!(request.arguments);
    }
    json
}
