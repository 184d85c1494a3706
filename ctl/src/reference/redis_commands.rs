//! `redis-commands.md`: the store's command table.

use std::collections::BTreeMap;

use store::STORE_VERSION_NEWEST;
use store::commands::{COMMANDS, Handler, Spec};

use super::{assert_current, code_list, table};

const INTRODUCTION: &str = "\
The Redis commands that the cluster supports, apart from the `HELP` subcommands; \
[Differences from Redis](../redis.md) covers their behavior and the omitted ones.

- A *read* is linearizable, and adds nothing to the log.
- A *write* goes through the replicated log.
- A *blocking* read or write can wait for data.
- A *local* command is handled by the client's node, without the data.";

/// Each group's ACL category and title. The last group has all other commands.
const GROUPS: [(&str, &str); 15] = [
    ("string", "Strings"),
    ("hash", "Hashes"),
    ("list", "Lists"),
    ("set", "Sets"),
    ("sortedset", "Sorted sets"),
    ("stream", "Streams"),
    ("bitmap", "Bitmaps"),
    ("hyperloglog", "HyperLogLog"),
    ("geo", "Geospatial indexes"),
    ("keyspace", "Keys and databases"),
    ("pubsub", "Pub/Sub"),
    ("transaction", "Transactions"),
    ("scripting", "Scripts and functions"),
    ("connection", "Connections"),
    ("", "Server and cluster"),
];

#[test]
fn page_is_current() {
    let mut groups = GROUPS.map(|_| BTreeMap::<&str, Vec<String>>::new());
    for spec in COMMANDS.iter().flat_map(|spec| [spec].into_iter().chain(spec.subcommands)) {
        if has_flag(spec, "unsupported") || spec.since > STORE_VERSION_NEWEST {
            continue;
        }
        if let Some(kind) = kind(spec) {
            let name = spec.name.to_uppercase().replace('|', " ");
            groups[group(spec)].entry(kind).or_default().push(name);
        }
    }
    let mut page = format!("{INTRODUCTION}\n\n");
    for ((_, title), group) in GROUPS.iter().zip(groups) {
        let rows = group.into_iter().map(|(kind, names)| [kind.to_owned(), code_list(names)]);
        page += &format!("## {title}\n\n{}", table(["kind", "commands"], &Vec::from_iter(rows)));
    }
    assert_current("redis-commands.md", "Redis commands", &page);
}

fn has_flag(spec: &Spec, flag: &str) -> bool {
    spec.flags.split(' ').any(|word| word == flag)
}

/// Returns the command's index in [`GROUPS`].
fn group(spec: &Spec) -> usize {
    let is_in = |category: &str| spec.categories.names().any(|name| name == category);
    // `SORT` takes keys of several types.
    let is_generic = is_in("list") && is_in("set");
    let matches = |category| if is_generic { category == "keyspace" } else { is_in(category) };
    GROUPS.iter().position(|(category, _)| matches(*category)).unwrap_or(GROUPS.len() - 1)
}

/// Returns `None` for a table entry that the page does not list.
fn kind(spec: &Spec) -> Option<&'static str> {
    let blocks = has_flag(spec, "blocking");
    Some(match spec.handler {
        Handler::Container | Handler::Help => return None,
        Handler::Read(_) if blocks => "read, blocking",
        Handler::Read(_) => "read",
        Handler::Write(_) if blocks => "write, blocking",
        Handler::Write(_) => "write",
        Handler::Transaction(_) => "transaction control",
        Handler::Subscription(_) => "subscription",
        Handler::Local(_) => match spec.variant() {
            Some(variant) if variant.is_write() => "local, or a write for some parameters",
            Some(_) => "local, or a read for some parameters",
            None => "local",
        },
    })
}
