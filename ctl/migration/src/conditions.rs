//! Checks the migration's assumptions about the source and the target. The same check runs before
//! the first key, before each round, after the final comparison, and in the dry run, so it also
//! catches an assumption that stops holding midway.

use crate::error::{Error, Result, Side};
use crate::plan::Plan;
use crate::replies::{self, Info};
use crate::server::Server;
use crate::worker::Worker;

/// Maximum clock skew between the two sides. Expiry times are copied as absolute timestamps, so
/// skew changes how long keys live.
const CLOCK_SKEW_MS_MAX: i64 = 2_000;
/// `INFO` fields that change only when a server restarts or takes part in a failover.
const IDENTITY_FIELDS: [&str; 4] = ["run_id", "role", "master_host", "master_port"];

pub(crate) struct Conditions {
    /// Whether the source may be a replica. This is not allowed if applications run during the
    /// migration, because a replica may be missing their latest writes.
    allows_replica: bool,
    source_at_start: Info,
    target_at_start: Info,
}

impl Conditions {
    pub(crate) async fn capture(plan: &Plan, sides: &mut Worker<'_>) -> Result<Conditions> {
        Ok(Conditions {
            allows_replica: !plan.follows,
            source_at_start: sides.source.info("default").await?,
            target_at_start: sides.target.info("default").await?,
        })
    }

    /// Fails with [`Error::Unsuitable`] if the source or the target is unfit for the migration, for
    /// example after a restart or with clock skew.
    pub(crate) async fn check(&self, sides: &mut Worker<'_>) -> Result<()> {
        self.check_source(&mut sides.source).await?;
        self.check_target(&mut sides.target).await?;
        check_clocks(sides).await
    }

    pub(crate) async fn check_source(&self, source: &mut Server<'_>) -> Result<()> {
        let info = source.info("default").await?;
        if info.has("master_link_status", "down") {
            return Err(source.unsuitable(
                "it is a replica whose link to its master is down, so it may be missing any amount \
                 of data; specify the master instead. If the master is lost, run \
                 `REPLICAOF NO ONE` on the replica",
            ));
        }
        if info.has("role", "slave") && !self.allows_replica {
            return Err(source.unsuitable(
                "it is a replica, which may be missing the latest writes; specify the master \
                     instead",
            ));
        }
        check_same_servers(source, &self.source_at_start, &info).await
    }

    async fn check_target(&self, target: &mut Server<'_>) -> Result<()> {
        let info = target.info("default").await?;
        if info.has("role", "slave") {
            return Err(target.unsuitable("it is a replica; specify the master instead"));
        }
        if info.sum("evicted_keys") > self.target_at_start.sum("evicted_keys") {
            return Err(
                target.unsuitable("it evicted keys during the migration; give it more memory")
            );
        }
        check_same_servers(target, &self.target_at_start, &info).await
    }
}

/// Checks that the masters and their hash slots have not changed since the migration started.
async fn check_same_servers(server: &mut Server<'_>, at_start: &Info, now: &Info) -> Result<()> {
    let has_changed = |name: &&str| !at_start.values(name).eq(now.values(name));
    // Skip this check for a Paxos cluster: its gateway may switch nodes at any time, and all nodes
    // have the same data.
    if !server.facts.is_paxos && IDENTITY_FIELDS.iter().any(has_changed) {
        return Err(server.unsuitable("it restarted or changed its role during the migration"));
    }
    if !server.facts.is_redis_cluster() {
        return Ok(());
    }
    // Query each master about itself, because the others see its changes only after a delay.
    let mut unmoved_count = 0;
    for master in 0..server.facts.masters.len() {
        let nodes = server.get(master, &[b"CLUSTER", b"NODES"], replies::text).await?;
        let Some(slots) = own_slots(&nodes) else {
            return Err(server.unsuitable(
                "a hash slot is migrating between its masters; wait for the resharding to finish, \
                 or repair it with `redis-cli --cluster fix`",
            ));
        };
        unmoved_count += slots.iter().filter(|it| server.facts.master_of(**it) == master).count();
    }
    if unmoved_count != usize::from(resp::HASH_SLOTS) {
        return Err(server.unsuitable(
            "a hash slot moved to another master during the migration; wait for the resharding or \
             failover to finish",
        ));
    }
    Ok(())
}

/// Parses `CLUSTER NODES` output and returns the replying node's hash slots, or `None` while it is
/// migrating or importing one.
fn own_slots(nodes: &str) -> Option<Vec<u16>> {
    const FLAGS_COLUMN: usize = 2;
    const SLOTS_COLUMN: usize = 8;
    let is_own =
        |line: &&str| line.split(' ').nth(FLAGS_COLUMN).is_some_and(|it| it.contains("myself"));
    let mut slots = Vec::new();
    // A slot being migrated looks like `[7->-ID]`, which fails to parse.
    for range in nodes.lines().find(is_own)?.split_whitespace().skip(SLOTS_COLUMN) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        slots.extend(first.parse::<u16>().ok()?..=last.parse().ok()?);
    }
    Some(slots)
}

/// Fails if the clock skew between the two sides is too large. Queries the source both before and
/// after the target, so that a slow reply is not mistaken for skew.
async fn check_clocks(Worker { source, target }: &mut Worker<'_>) -> Result<()> {
    let (_, before_ms) = clock_range_ms(source).await?;
    let (earliest_ms, latest_ms) = clock_range_ms(target).await?;
    let (after_ms, _) = clock_range_ms(source).await?;
    let difference_ms = (before_ms - earliest_ms).max(latest_ms - after_ms);
    if difference_ms <= CLOCK_SKEW_MS_MAX {
        return Ok(());
    }
    let why = format!(
        "the source and target clocks differ by {} s, so keys would expire at the wrong time; \
         synchronize both with NTP",
        difference_ms / 1000
    );
    Err(Error::Unsuitable(Side::Source, why))
}

/// Returns the earliest and the latest Unix time among the masters, in milliseconds.
async fn clock_range_ms(server: &mut Server<'_>) -> Result<(i64, i64)> {
    let (mut earliest_ms, mut latest_ms) = (i64::MAX, i64::MIN);
    for master in 0..server.facts.masters.len() {
        let now_ms = server.get(master, &[b"TIME"], replies::unix_ms).await?;
        earliest_ms = earliest_ms.min(now_ms);
        latest_ms = latest_ms.max(now_ms);
    }
    Ok((earliest_ms, latest_ms))
}
