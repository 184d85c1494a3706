//! `paxosctl debug memory`: reports which keys use the memory.

mod patterns;
mod reader;
mod tally;

use api::format::{group_digits, pluralize, size};
use serde_json::json;

use self::reader::{Reader, Store};
use self::tally::{Report, Tally};
use crate::cluster::auth::AuthOptions;
use crate::commands::call::Cluster;
use crate::error::Result;
use crate::job::Context;
use crate::ui::{Cell, Style};

/// Show which keys use the memory, grouped by pattern.
///
/// Ids, hashes and other parts of a key that vary are shown as `*`. The command only reads, so it
/// also works while the store is full. It sends small batches, so other clients are not delayed.
///
/// A large store is sampled. If the sample does not explain the memory use, for example because a
/// few keys are very large, the command reads all keys instead.
///
/// The user needs INFO, SELECT, SCAN, RANDOMKEY, MEMORY USAGE, PTTL and TYPE for all keys.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    login: AuthOptions,
    /// Read all keys instead of a sample.
    #[arg(long)]
    all: bool,
    /// Number of random keys to read from a store that has more keys.
    #[arg(long, value_name = "N", default_value_t = 50_000, conflicts_with = "all")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    samples: u64,
    /// Number of patterns and of largest keys to show.
    #[arg(long, value_name = "N", default_value_t = 10)]
    top: usize,
}

/// Longer key names are truncated in the tables.
const NAME_CHARS_MAX: usize = 60;
/// Scripts are mentioned if they use more than a twentieth of the memory.
const SCRIPT_SHARE_DIVISOR: u64 = 20;

pub async fn run(args: Args, context: &Context) -> Result<()> {
    let cluster = Cluster::load(&args.login, context).await?;
    let store = Store::read(&cluster).await?;
    let mut reader = Reader::new(cluster.target, &store, context);
    let mut tally = Tally::new(args.top);
    let mut is_sampled = !args.all && store.key_count() > args.samples;
    if is_sampled {
        reader.sample(args.samples, &mut tally).await?;
        if !tally.explains(store.key_bytes()) {
            context.ui.say("the sample does not explain the memory use, so all keys are read");
            (is_sampled, tally) = (false, Tally::new(args.top));
        }
    }
    if !is_sampled {
        reader.scan(&mut tally).await?;
    }
    context.ui.clear_progress();
    let report = tally.into_report();
    let json = json!({
        "used_bytes": store.used_bytes,
        "limit_bytes": store.limit_bytes,
        "script_bytes": store.script_bytes,
        "key_count": store.key_count(),
        "sampled": is_sampled,
        "keys_read": report.read_count,
        "patterns": report.patterns,
        "other_patterns": report.other_patterns,
        "largest_keys": report.largest_keys,
    });
    if !context.print_json(json) {
        print(&store, is_sampled, &report, context);
    }
    Ok(())
}

fn print(store: &Store, is_sampled: bool, report: &Report, context: &Context) {
    let ui = &context.ui;
    let limit = if store.limit_bytes > 0 {
        format!(" of {}", size(store.limit_bytes))
    } else {
        String::new()
    };
    ui.data(format!(
        "data {}{limit}   keys {}",
        size(store.used_bytes),
        group_digits(store.key_count())
    ));
    if store.script_bytes > store.used_bytes / SCRIPT_SHARE_DIVISOR {
        ui.data_wrapped(format!(
            "Scripts and functions use {} of it. The cache has {}: `SCRIPT FLUSH` removes them, \
             and `FUNCTION LIST` shows the functions.",
            size(store.script_bytes),
            pluralize(store.script_count as usize, "script")
        ));
    }
    if report.read_count == 0 {
        return;
    }
    if is_sampled {
        ui.data_wrapped(format!(
            "These are estimates from a random sample of {} keys. --all reads every key.",
            group_digits(report.read_count)
        ));
    }
    let shorten = |name: &str| match name.chars().count() > NAME_CHARS_MAX {
        true => Cell::from(format!("{name:.0$}...", NAME_CHARS_MAX - 3)),
        false => Cell::from(name),
    };
    let rows = report.patterns.iter().chain(&report.other_patterns).map(|row| {
        let name =
            row.pattern.as_deref().map_or(Cell::new("(other patterns)", Style::Plain), shorten);
        let cells = [
            row.db.map_or("-".to_owned(), |db| db.to_string()),
            group_digits(row.keys),
            size(row.bytes),
            format!("{:.1}%", 100.0 * row.share),
            group_digits(row.keys_without_ttl),
        ];
        [name].into_iter().chain(cells.map(Cell::from)).collect()
    });
    ui.data(format!(
        "\n{}",
        ui.table(&["PATTERN", "DB", "KEYS", "SIZE", "SHARE", "WITHOUT TTL"], rows)
    ));
    let rows = report.largest_keys.iter().map(|key| {
        let ttl = key.ttl_ms.map_or("none".to_owned(), api::format::duration);
        let cells = [key.db.to_string(), key.kind.clone(), size(key.bytes), ttl];
        [shorten(&key.key)].into_iter().chain(cells.map(Cell::from)).collect()
    });
    let title = if is_sampled { "LARGEST SAMPLED KEY" } else { "LARGEST KEY" };
    ui.data(format!("\n{}", ui.table(&[title, "DB", "TYPE", "SIZE", "TTL"], rows)));
}
