//! Blocks writes on the source at cutover, so that a forgotten application gets errors instead of
//! writing data that never reaches the target.
//!
//! A master rejects writes while it has fewer replicas than `min-replicas-to-write`. The block adds
//! [`OFFSET`] to that setting. Any later run can therefore recognize the block and compute the
//! previous value, even if the process that set it was killed.

use std::collections::BTreeMap;

use crate::config_file;
use crate::error::{Error, Obstacle, Result, Side};
use crate::plan::{BlockSource, Event, Operator, Plan};
use crate::replies::{self, Info, Parsed};
use crate::server::Server;

const REPLICAS: &str = "min-replicas-to-write";
/// If this setting is 0, Redis ignores [`REPLICAS`].
const LAG: &str = "min-replicas-max-lag";
const OFFSET: u32 = 1_000_000;
/// The value of [`REPLICAS`] on a server that was blocked by release 0.4 or earlier.
const OLD_BLOCK: u32 = 99;

/// One master's values of [`REPLICAS`] and [`LAG`].
#[derive(Clone, Copy, PartialEq)]
struct Settings {
    replicas: u32,
    lag_seconds: u32,
}

impl Settings {
    /// Returns `None` if the master does not expose its settings.
    async fn read(server: &mut Server<'_>, master: usize) -> Result<Option<Settings>> {
        let replicas = server.setting(master, REPLICAS).await?.and_then(|it| it.parse().ok());
        let lag_seconds = server.setting(master, LAG).await?.and_then(|it| it.parse().ok());
        Ok(replicas
            .zip(lag_seconds)
            .map(|(replicas, lag_seconds)| Settings { replicas, lag_seconds }))
    }

    fn unblocked(self) -> Settings {
        Settings {
            replicas: if self.replicas == OLD_BLOCK { 0 } else { self.replicas % OFFSET },
            lag_seconds: if self.lag_seconds == OFFSET { 0 } else { self.lag_seconds },
        }
    }

    fn blocked(self) -> Settings {
        Settings {
            replicas: self.unblocked().replicas + OFFSET,
            lag_seconds: if self.lag_seconds == 0 { OFFSET } else { self.lag_seconds },
        }
    }

    fn is_blocked(self) -> bool {
        self.replicas != self.unblocked().replicas && self.lag_seconds > 0
    }

    /// Returns the names and values to set in order to get `wanted`. Each needs its own command,
    /// because Redis 6 accepts only one setting per `CONFIG SET`.
    fn changes_to(self, wanted: Settings) -> Vec<(&'static str, String)> {
        let mut changes = vec![(REPLICAS, wanted.replicas.to_string())];
        if self.lag_seconds != wanted.lag_seconds {
            changes.push((LAG, wanted.lag_seconds.to_string()));
        }
        changes
    }

    async fn change_to(
        self,
        wanted: Settings,
        server: &mut Server<'_>,
        master: usize,
    ) -> Result<Parsed<()>> {
        for (name, value) in self.changes_to(wanted) {
            if let Err(message) = server.set_setting(master, name, &value).await? {
                return Ok(Err(message));
            }
        }
        Ok(Ok(()))
    }
}

/// A master that a migration has blocked.
struct Blocked {
    address: String,
    /// The shell command that restores its previous settings.
    undo: String,
    exempts_scripts: bool,
}

impl Blocked {
    async fn new(server: &mut Server<'_>, master: usize, settings: Settings) -> Result<Blocked> {
        let mut commands = Vec::new();
        for (name, value) in settings.changes_to(settings.unblocked()) {
            commands.push(server.cli_command(master, &format!("CONFIG SET {name} {value}")));
        }
        if config_file::why_not_rewritable(server, master).await?.is_none() {
            commands.push(server.cli_command(master, "CONFIG REWRITE"));
        }
        Ok(Blocked {
            address: server.facts.masters[master].clone(),
            undo: commands.join(" && "),
            exempts_scripts: exempts_scripts(&server.info("server").await?),
        })
    }

    async fn find_all(server: &mut Server<'_>) -> Result<Vec<Blocked>> {
        let mut all = Vec::new();
        for master in 0..server.facts.masters.len() {
            if let Some(settings) = Settings::read(server, master).await?
                && settings.is_blocked()
            {
                all.push(Blocked::new(server, master, settings).await?);
            }
        }
        Ok(all)
    }

    fn report(&self, operator: &dyn Operator) {
        let Blocked { address, undo, exempts_scripts } = self;
        operator.notify(Event::Blocked { address, undo, exempts_scripts: *exempts_scripts });
    }
}

/// Returns one obstacle for each master of the target that an earlier import has blocked.
pub(crate) async fn target_obstacles(target: &mut Server<'_>) -> Result<Vec<Obstacle>> {
    let obstacle = |Blocked { address, undo, .. }| Obstacle {
        topic: "target",
        text: format!("{address} rejects writes, because an import blocked it"),
        remedy: format!("make sure that no application uses it, and unblock it with `{undo}`"),
    };
    Ok(Blocked::find_all(target).await?.into_iter().map(obstacle).collect())
}

/// Returns the reason why the source cannot be blocked as the plan requires, if there is one.
/// `is_partial` is true if the source has keys that are not migrated.
pub(crate) async fn source_obstacle(
    plan: &Plan,
    source: &mut Server<'_>,
    is_partial: bool,
) -> Result<Option<Obstacle>> {
    if plan.block == BlockSource::Never {
        return Ok(None);
    }
    if let Some(why) = why_impossible(source).await? {
        return Ok(Some(impossible(&why)));
    }
    Ok(script_obstacle(source).await?.or(partial_obstacle(plan, is_partial)))
}

fn impossible(why: &str) -> Obstacle {
    Obstacle {
        topic: "block",
        text: format!("writes on the source cannot be blocked at cutover: {why}"),
        remedy: "add --no-block-source, and make sure that every application stops, because later \
                 writes to the source are lost"
            .to_owned(),
    }
}

/// Whether a server lets scripts write although it has too few replicas.
pub(crate) fn exempts_scripts(info: &Info) -> bool {
    let mut versions = info.values("redis_version").filter_map(replies::version);
    versions.any(|it| it < [6, 0, 17] || ([6, 1, 0]..[6, 2, 7]).contains(&it))
}

/// Returns an obstacle if applications run scripts that the block would not stop.
pub(crate) async fn script_obstacle(source: &mut Server<'_>) -> Result<Option<Obstacle>> {
    let info = source.info("all").await?;
    let runs_scripts =
        info.calls().any(|(name, count)| matches!(name, "eval" | "evalsha") && count > 0);
    let why = "it runs scripts, which ignore the block before Redis 6.0.17 and 6.2.7";
    Ok((runs_scripts && exempts_scripts(&info)).then(|| impossible(why)))
}

/// Returns an obstacle if the block would affect other applications without the operator's consent.
pub(crate) fn partial_obstacle(plan: &Plan, is_partial: bool) -> Option<Obstacle> {
    (is_partial && plan.block == BlockSource::IfFullyMigrated).then(|| Obstacle {
        topic: "block",
        text:
            "blocking the source at cutover also rejects writes to the keys that are not migrated"
                .to_owned(),
        remedy: "add --no-block-source if other applications still write to the source, or else \
                 --block-source"
            .to_owned(),
    })
}

/// Tests each master by setting its current values, which changes nothing.
async fn why_impossible(source: &mut Server<'_>) -> Result<Option<String>> {
    if source.facts.is_paxos {
        return Ok(Some("it is a Paxos cluster".to_owned()));
    }
    for master in 0..source.facts.masters.len() {
        let address = source.facts.masters[master].clone();
        let Some(settings) = Settings::read(source, master).await? else {
            return Ok(Some(format!("{address} does not allow CONFIG GET {REPLICAS}")));
        };
        if let Err(message) = settings.change_to(settings, source, master).await? {
            return Ok(Some(format!("{address} replied: {message}")));
        }
    }
    Ok(None)
}

/// Tells the operator about the masters that an earlier run has left blocked.
pub(crate) async fn report_existing(
    source: &mut Server<'_>,
    operator: &dyn Operator,
) -> Result<()> {
    for blocked in Blocked::find_all(source).await? {
        blocked.report(operator);
    }
    Ok(())
}

/// Fails unless every master still rejects writes.
pub(crate) async fn check(source: &mut Server<'_>) -> Result<()> {
    for master in 0..source.facts.masters.len() {
        if !Settings::read(source, master).await?.is_some_and(Settings::is_blocked) {
            return Err(source.unsuitable(&format!(
                "{} accepts writes again, because its settings were changed during the cutover",
                source.facts.masters[master]
            )));
        }
    }
    Ok(())
}

/// Makes the block survive a restart, and warns about each way in which it can still be lost.
pub(crate) async fn persist(source: &mut Server<'_>, operator: &dyn Operator) -> Result<()> {
    for master in 0..source.facts.masters.len() {
        if let Err(why) = config_file::save(source, master).await? {
            operator.notify(Event::Warning(&format!(
                "a restart of {} unblocks it ({why}); shut it down and keep it from starting again",
                source.facts.masters[master]
            )));
        }
    }
    let replica_count = source.info("replication").await?.sum("connected_slaves");
    if replica_count > 0 {
        operator.notify(Event::Warning(&format!(
            "the source's replicas ({replica_count}) are not blocked, so a failover lets \
             applications write again; shut them down before their masters"
        )));
    }
    Ok(())
}

/// The masters that this run has blocked, by index, with the settings that it found on them.
#[derive(Default)]
pub(crate) struct Block(BTreeMap<usize, (Settings, Blocked)>);

impl Block {
    /// Blocks each master that still accepts writes. Returns the number of `CONFIG SET` commands
    /// that it sent.
    pub(crate) async fn apply(
        &mut self,
        source: &mut Server<'_>,
        operator: &dyn Operator,
    ) -> Result<u64> {
        let mut command_count = 0;
        for master in 0..source.facts.masters.len() {
            let Some(found) = Settings::read(source, master).await? else {
                return Err(source.unsuitable("it no longer allows CONFIG GET"));
            };
            if found.is_blocked() {
                continue;
            }
            // Record the master first, because the migration may be cancelled before the reply.
            self.0.insert(master, (found, Blocked::new(source, master, found.blocked()).await?));
            let result = found.change_to(found.blocked(), source, master).await?;
            result.map_err(|message| Error::ErrorReply(Side::Source, message))?;
            self.0[&master].1.report(operator);
            command_count += found.changes_to(found.blocked()).len() as u64;
        }
        Ok(command_count)
    }

    /// Undoes [`Block::apply`] after a failure, so that the applications can return to the source.
    pub(crate) async fn lift(self, source: &mut Server<'_>, operator: &dyn Operator) {
        for (master, (found, blocked)) in self.0 {
            let restore = async {
                // A cancelled command may have left its reply on the old connection.
                source.reconnect(master).await?;
                found.blocked().change_to(found, source, master).await
            };
            if let Ok(Ok(())) = restore.await {
                operator.notify(Event::Unblocked { address: &blocked.address });
            } else {
                operator.notify(Event::Warning(&format!("cannot unblock {}", blocked.address)));
                blocked.report(operator);
            }
        }
    }
}
