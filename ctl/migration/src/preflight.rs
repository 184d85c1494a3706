//! The dry run: checks whether the source's data and applications will work on the target.

use std::collections::{BTreeMap, HashSet};

use redis_client::resp::Reply;

use crate::changes::Feed;
use crate::conditions::Conditions;
use crate::copier::{Copier, Listing};
use crate::error::{Error, Obstacle, Result, Side};
use crate::functions::{ExtraLibraries, LibraryListing};
use crate::keyspace_events::{self, Comparison, SETTING};
use crate::ledger::Task;
use crate::marker::{self, Marker};
use crate::plan::{BlockSource, ExistingKeys, Operator, Plan, unless_cancelled};
use crate::replies::{self, Info};
use crate::server::Server;
use crate::worker::Worker;
use crate::{block, omissions};

/// The memory usage that an empty Paxos cluster reports.
const EMPTY_CLUSTER_BYTES: u64 = 1 << 20;
/// A command with none of these flags is purely informational or administrative.
const DATA_FLAGS: [&str; 4] = ["write", "readonly", "pubsub", "module"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Ok,
    Warning,
    /// The migration would fail, or applications would fail after it.
    Problem,
}

#[derive(Debug)]
pub struct Finding {
    pub level: Level,
    pub topic: &'static str,
    pub text: String,
}

#[derive(Default)]
struct Findings(Vec<Finding>);

pub async fn run(plan: &Plan, operator: &dyn Operator) -> Result<Vec<Finding>> {
    unless_cancelled(operator, check_all(plan, operator)).await
}

async fn check_all(plan: &Plan, operator: &dyn Operator) -> Result<Vec<Finding>> {
    let mut copier = Copier::connect(plan, operator).await?;
    let mut findings = Findings::default();
    findings.check_conditions(plan, copier.connections()).await?;
    findings.check_commands(copier.connections()).await?;
    let needed_bytes = findings.check_keys(plan, &mut copier).await?;
    let sides = copier.connections();
    findings.check_extra_libraries(&ExtraLibraries::find(plan, sides).await?);
    let (source, target) =
        (sides.source.info("default").await?, sides.target.info("default").await?);
    findings.check_memory(plan, needed_bytes, &target, sides.target.facts.is_paxos);
    findings.check_eviction(&source, &target);
    let omissions = omissions::list(plan, &mut copier).await?;
    if !omissions.warnings.iter().any(|it| it.topic == "modules") {
        findings.add(Level::Ok, "modules", "none are loaded on the source");
    }
    for omission in omissions.warnings {
        findings.add(Level::Warning, omission.topic, omission.text);
    }
    for obstacle in omissions.obstacles {
        findings.add_obstacle(Level::Problem, obstacle);
    }
    findings.check_keyspace_events(plan, copier.connections()).await?;
    findings.check_feed(plan, &mut copier.connections().source).await?;
    findings.check_blocks(plan, &mut copier).await?;
    Ok(findings.0)
}

/// Returns a Redis command's `COMMAND INFO` flags, or `None` if the server does not know the
/// command.
async fn command_flags(server: &mut Server<'_>, command: &str) -> Result<Option<Vec<String>>> {
    let parse = |reply| match replies::first(replies::array(reply)?)? {
        [Reply::Nil] => Ok(None),
        [entry] => {
            let [_name, _arity, flags] = replies::first(replies::array(entry)?)?;
            replies::array(flags)?
                .into_iter()
                .map(replies::text)
                .collect::<Result<_, _>>()
                .map(Some)
        }
    };
    server.get(0, &[b"COMMAND", b"INFO", command.as_bytes()], parse).await
}

/// Formats a byte count, rounding up so that required memory is never understated.
fn format_size(bytes: u64) -> String {
    match bytes.div_ceil(1 << 10) {
        kibibytes @ ..1_024 => format!("{kibibytes} KiB"),
        kibibytes => format!("{:.1} MiB", (kibibytes as f64 / 102.4).ceil() / 10.0),
    }
}

impl Findings {
    fn add(&mut self, level: Level, topic: &'static str, text: impl Into<String>) {
        self.0.push(Finding { level, topic, text: text.into() });
    }

    fn add_obstacle(&mut self, level: Level, Obstacle { topic, text, remedy }: Obstacle) {
        self.add(level, topic, format!("{text}; {remedy}"));
    }

    async fn check_conditions(&mut self, plan: &Plan, sides: &mut Worker<'_>) -> Result<()> {
        match Conditions::capture(plan, sides).await?.check(sides).await {
            Err(Error::Unsuitable(Side::Source, why)) => self.add(Level::Problem, "source", why),
            Err(Error::Unsuitable(Side::Target, why)) => self.add(Level::Problem, "target", why),
            other => other?,
        }
        Ok(())
    }

    async fn check_commands(&mut self, Worker { source, target }: &mut Worker<'_>) -> Result<()> {
        let info = source.info("commandstats").await?;
        let mut used = BTreeMap::<&str, u64>::new();
        for (name, count) in info.calls().filter(|(_, count)| *count > 0) {
            *used.entry(name).or_default() += count;
        }
        let has = |flags: &[String], wanted: &str| flags.iter().any(|flag| flag == wanted);
        let mut working_count = 0;
        let mut tool_commands = Vec::new();
        for (name, count) in &used {
            if command_flags(target, name).await?.is_some_and(|flags| !has(&flags, "unsupported")) {
                working_count += 1;
                continue;
            }
            let words = name.replace('|', " ").to_uppercase();
            let text =
                format!("the target does not support {words} (calls on the source: {count})");
            match command_flags(source, name).await {
                Ok(Some(flags)) if !DATA_FLAGS.iter().any(|flag| has(&flags, flag)) => {
                    tool_commands.push(words);
                }
                _ => self.add(Level::Problem, "commands", text),
            }
        }
        let text = format!(
            "the target supports {working_count} of the {} commands that the source has executed \
             since startup",
            used.len()
        );
        self.add(Level::Ok, "commands", text);
        // The target's scripts support only some commands, but the source does not report which
        // commands its scripts call, so we can only warn.
        let runs_scripts = used.keys().any(|it| it.starts_with("eval") || it.starts_with("fcall"));
        if runs_scripts && target.facts.is_paxos {
            let text = "on the target, scripts can call data commands, PING, ECHO, TIME, SELECT, \
                        and a subset of INFO; the source does not report whether its scripts use \
                        other commands";
            self.add(Level::Warning, "scripts", text);
        }
        if !tool_commands.is_empty() {
            let text = format!(
                "the target does not support these commands, which are mostly used by tools: \
                     {}",
                tool_commands.join(", ")
            );
            self.add(Level::Warning, "commands", text);
        }
        Ok(())
    }

    /// Reports whether the source's keys can be copied, and returns an estimate of the memory they
    /// need on the target.
    async fn check_keys(&mut self, plan: &Plan, copier: &mut Copier<'_>) -> Result<u64> {
        let Listing { source, target, source_marker } = copier.list_keys().await?;
        if let Some(key) = source_marker {
            self.add_obstacle(Level::Problem, marker::unfinished_source(&key));
        }
        for key in source {
            if plan.existing != ExistingKeys::Keep || !target.contains(&key) {
                copier.ledger.assign(key, Task::Inspect);
            }
        }
        let target_only: HashSet<_> =
            target.iter().filter(|key| !copier.ledger.contains(key)).cloned().collect();
        let target_only_count = target_only.len();
        let shared_count = target.len() - target_only_count;
        let (marker, server) = (Marker::of(plan), &mut copier.connections().target);
        let is_resumed = marker.exists_from_earlier_run(server).await?;
        if plan.existing == ExistingKeys::Replace
            && let Some(obstacle) = marker.stale_keys(server, &target_only).await?
        {
            self.add_obstacle(Level::Problem, obstacle);
        }
        let (level, text) = match plan.existing {
            _ if target.is_empty() => (Level::Ok, "it has no keys".to_owned()),
            ExistingKeys::Keep => (Level::Ok, format!("its {target_only_count} keys will be kept")),
            ExistingKeys::Replace => (
                Level::Warning,
                format!("{shared_count} keys will be replaced, and {target_only_count} kept"),
            ),
            ExistingKeys::Refuse if !is_resumed => {
                (Level::Problem, format!("it has {} keys; add --replace or --delete", target.len()))
            }
            _ => (
                Level::Warning,
                format!("{shared_count} keys will be replaced, and {target_only_count} deleted"),
            ),
        };
        self.add(level, "target", text);

        copier.run_round(Some("reading")).await?;
        copier.drain().await?;
        let ledger = &copier.ledger;
        let mut text = format!("{} can be copied", ledger.observations().count());
        if let Some((key, seen)) = ledger.observations().max_by_key(|(_, seen)| seen.memory_bytes) {
            text +=
                &format!("; {key} is the largest, at {}", format_size(seen.memory_bytes as u64));
        }
        self.add(Level::Ok, "keys", text);
        let mut needed_bytes =
            ledger.observations().map(|(_, seen)| seen.memory_bytes as u64).sum();
        let mut unsupported = ledger.unsupported();
        if plan.copies_functions() {
            let source = &mut copier.connections().source;
            for code in
                LibraryListing::fetch(source).await?.into_supported(&mut unsupported).values()
            {
                // Add overhead, because a server stores more than just a library's source code.
                needed_bytes += 1_024 + 2 * code.len() as u64;
            }
        }
        let level = if plan.skips_unsupported { Level::Warning } else { Level::Problem };
        for line in unsupported.lines() {
            self.add(level, "keys", line);
        }
        let old_count = copier.ledger.unsupported_keys().filter(|key| target.contains(key)).count();
        if old_count > 0 {
            let text = format!(
                "it already has {old_count} of the keys that cannot be copied; --skip-unsupported \
                 deletes them from the target"
            );
            self.add(Level::Warning, "target", text);
        }
        if let Some((key, reason)) = copier.ledger.failure(false) {
            self.add(Level::Problem, "keys", format!("{key}: {reason}"));
        }
        Ok(needed_bytes)
    }

    fn check_extra_libraries(&mut self, surplus: &ExtraLibraries) {
        let names = surplus.names_to_delete().join(", ");
        if !names.is_empty() {
            let text = format!("these libraries will be deleted on the target: {names}");
            self.add(Level::Warning, "functions", text);
        } else if let Some(text) = surplus.warning() {
            self.add(Level::Warning, "functions", text);
        }
    }

    fn check_memory(&mut self, plan: &Plan, needed_bytes: u64, target: &Info, is_paxos: bool) {
        let text = format!("the keys need about {}", format_size(needed_bytes));
        let limit = target.sum("maxmemory");
        if limit == 0 {
            return self.add(Level::Ok, "memory", text + ", and the target has no limit");
        }
        let free_bytes = limit.saturating_sub(target.sum("used_memory"));
        let mut text = format!("{text}, and the target has room for {}", format_size(free_bytes));
        let empty_bytes =
            if is_paxos { EMPTY_CLUSTER_BYTES } else { target.sum("used_memory_startup") };
        let replaces_all = matches!(plan.existing, ExistingKeys::Refuse | ExistingKeys::Delete)
            && plan.pattern.is_none()
            && plan.target.database.is_none()
            && target.lines("db").next().is_some();
        let level = if needed_bytes <= free_bytes / 2 {
            Level::Ok
        } else if needed_bytes <= free_bytes {
            text += "; this leaves little room for growth";
            Level::Warning
        } else if replaces_all && needed_bytes + empty_bytes <= limit {
            text += "; they fit only if replacing the target's existing keys frees memory in time";
            Level::Warning
        } else {
            Level::Problem
        };
        self.add(level, "memory", text);
    }

    fn check_eviction(&mut self, source: &Info, target: &Info) {
        let evicts =
            |it: &Info| it.sum("maxmemory") > 0 && !it.has("maxmemory_policy", "noeviction");
        let rejects = "but the target rejects writes when it is full, instead of evicting keys";
        let (level, text) = match source.sum("evicted_keys") {
            _ if evicts(target) => {
                (Level::Warning, "the target evicts keys when it is full".to_owned())
            }
            _ if !evicts(source) => (Level::Ok, "neither side evicts keys".to_owned()),
            0 => (Level::Warning, format!("the source may evict keys, {rejects}")),
            count => (Level::Problem, format!("the source has evicted {count} keys, {rejects}")),
        };
        self.add(level, "eviction", text);
    }

    async fn check_keyspace_events(&mut self, plan: &Plan, sides: &mut Worker<'_>) -> Result<()> {
        if plan.copies_keyspace_events
            && let Comparison::Missing(flags) = keyspace_events::compare(sides).await?
            && keyspace_events::why_read_only(&mut sides.target).await?.is_none()
        {
            let text =
                format!("the source has {SETTING} {flags}, which will be added on the target");
            match keyspace_events::uncommon(&flags).as_str() {
                "" => self.add(Level::Ok, "settings", text),
                rare => {
                    let text =
                        format!("{text}, except those flags among {rare} that it does not know");
                    self.add(Level::Warning, "settings", text);
                }
            }
        }
        Ok(())
    }

    async fn check_blocks(&mut self, plan: &Plan, copier: &mut Copier<'_>) -> Result<()> {
        let is_partial = omissions::is_partial(plan, copier).await?;
        let Worker { source, target } = copier.connections();
        for obstacle in block::target_obstacles(target).await? {
            self.add_obstacle(Level::Problem, obstacle);
        }
        match block::source_obstacle(plan, source, is_partial).await? {
            Some(obstacle) if plan.follows => self.add_obstacle(Level::Problem, obstacle),
            Some(obstacle) => {
                let text = format!("with --follow, {}", obstacle.text);
                self.add_obstacle(Level::Warning, Obstacle { text, ..obstacle });
            }
            None if plan.block == BlockSource::Never => {}
            None if block::exempts_scripts(&source.info("server").await?) => {
                let text = "with --follow, the source will reject writes from the cutover on, \
                            except those of scripts; it has run none since startup";
                self.add(Level::Warning, "block", text);
            }
            None => {
                let text = "with --follow, the source will reject writes from the cutover on";
                self.add(Level::Ok, "block", text);
            }
        }
        Ok(())
    }

    async fn check_feed(&mut self, plan: &Plan, source: &mut Server<'_>) -> Result<()> {
        match Feed::open(source).await {
            Ok(_) => self.add(
                Level::Ok,
                "follow",
                "with --follow, applications can keep running during the copy",
            ),
            Err(Error::CannotFollow(message)) => {
                let level = if plan.follows { Level::Problem } else { Level::Warning };
                self.add(
                    level,
                    "follow",
                    format!("applications must be stopped before the copy: {message}"),
                );
            }
            Err(other) => return Err(other),
        }
        Ok(())
    }
}
