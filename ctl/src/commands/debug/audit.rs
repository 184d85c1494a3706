use deploy::remote::audit::{self, Entry};
use deploy::remote::lock;
use serde_json::json;

use crate::cluster;
use crate::error::{Error, Result};
use crate::job::Context;
use crate::ui::{Cell, Style};

/// Show who changed the cluster, when, and with what result.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Number of most recent entries to show from each host.
    #[arg(long, default_value_t = 20, value_name = "N")]
    last: usize,
}

/// Shown as the result of a command that was killed before it could write its result.
const ABORTED: &str = "broken off";

/// Prints the hosts' audit logs as one table, and marks the commands that were killed.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let inventory = cluster::load_inventory_quietly(context)?;
    let fleet =
        cluster::connect(context, &inventory, &cluster::select_or_nodes(context, &inventory)?)
            .await;
    let mut errors = fleet.unreachable.clone();
    let (found, failed) = fleet
        .gather(|member| async move {
            // Read the entries both before and after reading the lock, because `was_killed` needs
            // both.
            let earlier = audit::read(&member, args.last).await?;
            let lock = lock::inspect(&member).await?;
            Ok((earlier, lock, audit::read(&member, args.last).await?))
        })
        .await;
    errors.extend(failed);
    let (mut started_ids, mut lock_holder_ids) = (Vec::new(), Vec::new());
    let mut logs = Vec::new();
    for (member, (earlier, lock, entries)) in found {
        started_ids.extend(earlier.into_iter().map(|entry| entry.id));
        lock_holder_ids.extend(lock.filter(|held| !held.is_ending).map(|held| held.holder.token));
        logs.push((member.host.name.clone(), entries));
    }
    let mut merged = merge(logs);
    for (entry, _) in &mut merged {
        if was_killed(entry, &started_ids, &lock_holder_ids) {
            entry.result = ABORTED.to_owned();
        }
    }
    let items = merged.iter();
    let items =
        items.map(|(entry, hosts)| (json!({ "entry": entry, "hosts": hosts }), row(entry, hosts)));
    context.print_list("entries", &["TIME", "WHO", "WHAT", "RESULT", "TOOK", "HOSTS", "ID"], items);
    Error::merge(errors)
}

/// Merges the `logs` of all hosts in time order, listing the hosts that have each entry. Only
/// identical entries are merged and none is dropped, so one host cannot alter or hide the entries
/// of the others.
fn merge(logs: Vec<(String, Vec<Entry>)>) -> Vec<(Entry, Vec<String>)> {
    let mut merged: Vec<(Entry, Vec<String>)> = Vec::new();
    for (host, entries) in logs {
        for entry in entries {
            match merged.iter_mut().find(|(known, _)| *known == entry) {
                Some((_, hosts)) => hosts.push(host.clone()),
                None => merged.push((entry, vec![host.clone()])),
            }
        }
    }
    merged.sort_by(|(one, _), (other, _)| (&one.time, &one.id).cmp(&(&other.time, &other.id)));
    merged
}

/// Returns true if the `paxosctl` command that wrote `entry` was killed before it could write its
/// result. The caller reads the audit log, then the operator lock, then the log again. `started`
/// holds the entry ids from the first read, `holders` the ids of the commands that held the lock,
/// and `entry` comes from the second read.
///
/// A command acquires the lock before it writes its first entry, and releases it after writing its
/// result. A command that has started and does not hold the lock must therefore have exited.
fn was_killed(entry: &Entry, started: &[String], holders: &[String]) -> bool {
    entry.result == audit::RUNNING && started.contains(&entry.id) && !holders.contains(&entry.id)
}

/// Formats an audit entry as a table row. No duration is shown for a command that is still running
/// or was killed.
fn row(entry: &Entry, hosts: &[String]) -> Vec<Cell> {
    let took = format!("{:.1}s", entry.duration_ms as f64 / 1000.0);
    let (style, took) = match entry.result.as_str() {
        audit::OK => (Style::Good, took),
        audit::RUNNING => (Style::Plain, "-".to_owned()),
        ABORTED => (Style::Bad, "-".to_owned()),
        _ => (Style::Bad, took),
    };
    vec![
        (&entry.time).into(),
        (&entry.who).into(),
        (&entry.what).into(),
        Cell::new(&entry.result, style),
        took.into(),
        hosts.join(",").into(),
        (&entry.id).into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running() -> Entry {
        Entry {
            id: "a1".to_owned(),
            time: String::new(),
            who: String::new(),
            cluster: String::new(),
            what: "up".to_owned(),
            result: audit::RUNNING.to_owned(),
            duration_ms: 0,
        }
    }

    #[test]
    fn one_host_cannot_alter_the_entries_of_other_hosts() {
        let forged = Entry { who: "ann".to_owned(), ..running() };
        let logs = [("n1", forged.clone()), ("n2", running()), ("n3", running())];
        let merged = merge(logs.map(|(host, entry)| (host.to_owned(), vec![entry])).into());
        let honest = vec!["n2".to_owned(), "n3".to_owned()];
        assert_eq!(merged, [(forged, vec!["n1".to_owned()]), (running(), honest)]);
    }

    #[test]
    fn command_started_after_the_lock_was_read_is_not_reported_as_killed() {
        let entry = running();
        let ids = ["a1".to_owned()];
        assert!(!was_killed(&entry, &[], &[]), "started after the lock was read");
        assert!(!was_killed(&entry, &ids, &ids), "holds the lock");
        assert!(was_killed(&entry, &ids, &[]));
        assert!(!was_killed(&Entry { result: "ok".to_owned(), ..entry }, &ids, &[]));
    }
}
