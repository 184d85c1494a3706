//! The dry run: will the data and the programs of the source work at the target?

use std::collections::BTreeMap;

use proof::resp::Reply;

use crate::changes::Feed;
use crate::copier::{Copier, Listing};
use crate::error::{Error, Result};
use crate::functions;
use crate::ledger::Task;
use crate::mark::Mark;
use crate::plan::{Existing, Operator, Plan};
use crate::replies::{self, Info};
use crate::server::Server;
use crate::worker::Worker;

/// Deadlines are copied as absolute times, so a difference between the clocks changes how long keys live.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 2_000;
/// A command without any of these flags only describes or administers a server.
const FLAGS_OF_DATA: [&str; 4] = ["write", "readonly", "pubsub", "module"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Ok,
    Warning,
    /// The move would fail, or programs would fail after it.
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

pub(crate) async fn run(plan: &Plan, operator: &dyn Operator) -> Result<Vec<Finding>> {
    let mut copier = Copier::connect(plan, operator).await?;
    let mut findings = Findings::default();
    findings.check_commands(copier.sides()).await?;
    let needed_bytes = findings.check_keys(plan, &mut copier).await?;
    let sides = copier.sides();
    let (source, target) =
        (sides.source.info("default").await?, sides.target.info("default").await?);
    findings.check_memory(plan, needed_bytes, &target);
    findings.check_eviction(&source, &target);
    findings.check_modules(&source);
    findings.check_source(plan, sides).await?;
    Ok(findings.0)
}

pub(crate) fn check_clocks(Worker { source, target }: &Worker<'_>) -> Result<(), String> {
    match source.facts.clock_ahead_ms.abs_diff(target.facts.clock_ahead_ms) {
        ..=CLOCK_DIFFERENCE_MS_MAX => Ok(()),
        ms => Err(format!(
            "the clocks of source and target differ by {} s, so keys would expire at wrong times; set \
             both with NTP",
            ms / 1000
        )),
    }
}

/// Returns a warning if the plan leaves out databases that have keys.
pub(crate) async fn other_databases(
    plan: &Plan,
    source: &mut Server<'_>,
) -> Result<Option<String>> {
    let Some(only) = plan.source.database else { return Ok(None) };
    let used = source.used_databases().await?;
    let others: Vec<String> = used.iter().filter(|db| **db != only).map(u32::to_string).collect();
    let text = format!(
        "the URL ends with a number, so these databases stay behind: {}",
        others.join(", ")
    );
    Ok((!others.is_empty()).then_some(text))
}

/// Returns the flags of a command, or `None` if the server does not know it.
async fn flags_of(server: &mut Server<'_>, command: &str) -> Result<Option<Vec<String>>> {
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

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

impl Findings {
    fn add(&mut self, level: Level, topic: &'static str, text: impl Into<String>) {
        self.0.push(Finding { level, topic, text: text.into() });
    }

    async fn check_commands(&mut self, Worker { source, target }: &mut Worker<'_>) -> Result<()> {
        let info = source.info("commandstats").await?;
        let mut used = BTreeMap::<&str, u64>::new();
        for (name, count) in info.calls().filter(|(_, count)| *count > 0) {
            *used.entry(name).or_default() += count;
        }
        let has = |flags: &[String], wanted: &str| flags.iter().any(|flag| flag == wanted);
        let mut working_count = 0;
        let mut of_tools = Vec::new();
        for (name, count) in &used {
            if flags_of(target, name).await?.is_some_and(|flags| !has(&flags, "unsupported")) {
                working_count += 1;
                continue;
            }
            let words = name.replace('|', " ").to_uppercase();
            let text = format!("the target lacks {words} (calls at the source: {count})");
            match flags_of(source, name).await {
                Ok(Some(flags)) if !FLAGS_OF_DATA.iter().any(|flag| has(&flags, flag)) => {
                    of_tools.push(words);
                }
                _ => self.add(Level::Problem, "commands", text),
            }
        }
        let text = format!(
            "the target has {working_count} of the {} commands that the source has executed since its start",
            used.len()
        );
        self.add(Level::Ok, "commands", text);
        if !of_tools.is_empty() {
            let text =
                format!("the target lacks these, which mostly tools use: {}", of_tools.join(", "));
            self.add(Level::Warning, "commands", text);
        }
        Ok(())
    }

    /// Returns an estimate of the memory that the keys need.
    async fn check_keys(&mut self, plan: &Plan, copier: &mut Copier<'_>) -> Result<u64> {
        let Listing { source, target } = copier.list().await?;
        for key in source {
            if plan.existing != Existing::Keep || !target.contains(&key) {
                copier.ledger.assign(key, Task::Inspect);
            }
        }
        let own = target.iter().filter(|key| !copier.ledger.contains(key)).count();
        let common = target.len() - own;
        let is_resumed = Mark::of(plan).was_left(&mut copier.sides().target).await?;
        let (level, text) = match plan.existing {
            _ if target.is_empty() => (Level::Ok, "it has no keys".to_owned()),
            Existing::Keep => (Level::Ok, format!("its {own} keys stay")),
            Existing::Replace => {
                (Level::Warning, format!("{common} keys are replaced, and {own} stay"))
            }
            Existing::Refuse if !is_resumed => {
                (Level::Problem, format!("it has {} keys; add --replace or --delete", target.len()))
            }
            _ => (Level::Warning, format!("{common} keys are replaced, and {own} are deleted")),
        };
        self.add(level, "target", text);

        copier.round(Some("reading")).await?;
        copier.drain().await?;
        let ledger = &copier.ledger;
        let mut text = format!("{} can be copied", ledger.all_seen().count());
        if let Some((key, seen)) = ledger.all_seen().max_by_key(|(_, seen)| seen.memory_bytes) {
            text +=
                &format!("; {key} is the largest, with {}", mebibytes(seen.memory_bytes as u64));
        }
        self.add(Level::Ok, "keys", text);
        let needed_bytes = ledger.all_seen().map(|(_, seen)| seen.memory_bytes as u64).sum();
        let mut unsupported = ledger.unsupported();
        if plan.pattern.is_none() && plan.existing != Existing::Keep {
            functions::read_source(&mut copier.sides().source, &mut unsupported).await?;
        }
        let level = if plan.skips_unsupported { Level::Warning } else { Level::Problem };
        for line in unsupported.lines() {
            self.add(level, "keys", line);
        }
        if let Some((key, reason)) = copier.ledger.failure(false) {
            self.add(Level::Problem, "keys", format!("{key}: {reason}"));
        }
        Ok(needed_bytes)
    }

    fn check_memory(&mut self, plan: &Plan, needed_bytes: u64, target: &Info) {
        let text = format!("the keys need about {}", mebibytes(needed_bytes));
        let free_bytes = match (target.sum("maxmemory"), plan.existing) {
            (0, _) => return self.add(Level::Ok, "memory", text + ", and the target has no limit"),
            (limit, Existing::Refuse | Existing::Delete) if plan.pattern.is_none() => limit,
            (limit, _) => limit.saturating_sub(target.sum("used_memory")),
        };
        let level = match needed_bytes {
            bytes if bytes > free_bytes => Level::Problem,
            // The estimate can be wrong by this factor.
            bytes if 2 * bytes > free_bytes => Level::Warning,
            _ => Level::Ok,
        };
        self.add(
            level,
            "memory",
            format!("{text}, and the target has room for {}", mebibytes(free_bytes)),
        );
    }

    fn check_eviction(&mut self, source: &Info, target: &Info) {
        let evicts =
            |it: &Info| it.sum("maxmemory") > 0 && !it.has("maxmemory_policy", "noeviction");
        let refuses = "but a full target refuses writes instead";
        let (level, text) = match source.sum("evicted_keys") {
            _ if evicts(target) => {
                (Level::Warning, "the target deletes keys when it is full".to_owned())
            }
            _ if !evicts(source) => (Level::Ok, "neither side evicts keys".to_owned()),
            0 => (Level::Warning, format!("the source may evict keys, {refuses}")),
            count => (Level::Problem, format!("the source has evicted {count} keys, {refuses}")),
        };
        self.add(level, "eviction", text);
    }

    fn check_modules(&mut self, source: &Info) {
        let names =
            source.values("module").filter_map(|it| it.strip_prefix("name=")?.split(',').next());
        // These two are a part of each Redis 8 and Valkey 9. Their use shows in the commands and the keys.
        let mut names: Vec<&str> =
            names.filter(|name| !["vectorset", "lua"].contains(name)).collect();
        names.sort_unstable();
        names.dedup();
        match names.join(", ").as_str() {
            "" => self.add(Level::Ok, "modules", "the source has loaded none"),
            names => self.add(Level::Warning, "modules", format!("these stay behind: {names}")),
        }
    }

    async fn check_source(&mut self, plan: &Plan, sides: &mut Worker<'_>) -> Result<()> {
        const EVENTS: &str = "notify-keyspace-events";
        if let Err(text) = check_clocks(sides) {
            self.add(Level::Problem, "clocks", text);
        }
        let Worker { source, target } = sides;
        if let Some(text) = other_databases(plan, source).await? {
            self.add(Level::Warning, "databases", text);
        }
        let flags = source.setting(0, EVENTS).await?.unwrap_or_default();
        if !flags.is_empty() && target.setting(0, EVENTS).await?.as_ref() != Some(&flags) {
            let text =
                format!("the source has {EVENTS} {flags}; set it at the target with CONFIG SET");
            self.add(Level::Warning, "settings", text);
        }
        match Feed::open(source).await {
            Ok(_) => {
                self.add(Level::Ok, "follow", "programs may run during the copy, with --follow")
            }
            Err(Error::CannotFollow(said)) => {
                let level = if plan.follows { Level::Problem } else { Level::Warning };
                self.add(level, "follow", format!("programs must stop before the copy: {said}"));
            }
            Err(other) => return Err(other),
        }
        Ok(())
    }
}
