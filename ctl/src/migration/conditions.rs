//! Checks what a move assumes about the source and the target. The same check runs before the first
//! key, before each round, after the last comparison, and in the dry run. So the move also notices
//! an assumption that stops being true.

use crate::migration::error::{Error, Result, Side};
use crate::migration::plan::Plan;
use crate::migration::replies::{self, Info};
use crate::migration::server::Server;
use crate::migration::worker::Worker;

/// Maximum difference between the clocks of both sides. Deadlines are copied as absolute times, so
/// a difference changes how long keys live.
const CLOCK_DIFFERENCE_MS_MAX: i64 = 2_000;
/// A server keeps these fields of `INFO` until it restarts, or takes part in a fail-over.
const IDENTITY: [&str; 4] = ["run_id", "role", "master_host", "master_port"];

pub(crate) struct Conditions {
    /// Whether the source may be a replica. It may not if programs run during the move, because a
    /// replica may lack their last writes.
    allows_replica: bool,
    source_at_start: Info,
    target_at_start: Info,
}

impl Conditions {
    pub(crate) async fn note(plan: &Plan, sides: &mut Worker<'_>) -> Result<Conditions> {
        Ok(Conditions {
            allows_replica: !plan.follows,
            source_at_start: sides.source.info("default").await?,
            target_at_start: sides.target.info("default").await?,
        })
    }

    /// Fails with [`Error::Unfit`] if an assumption does not hold.
    pub(crate) async fn check(&self, sides: &mut Worker<'_>) -> Result<()> {
        self.check_source(&mut sides.source).await?;
        self.check_target(&mut sides.target).await?;
        check_clocks(sides).await
    }

    pub(crate) async fn check_source(&self, source: &mut Server<'_>) -> Result<()> {
        let info = source.info("default").await?;
        if info.has("master_link_status", "down") {
            return Err(source.unfit(
                "it is a replica whose link to its master is down, so it may lack any data; name \
                 the master. If the master is lost, send the replica `REPLICAOF NO ONE`",
            ));
        }
        if info.has("role", "slave") && !self.allows_replica {
            return Err(
                source.unfit("it is a replica, which may lack the last writes; name the master")
            );
        }
        check_same_servers(source, &self.source_at_start, &info).await
    }

    async fn check_target(&self, target: &mut Server<'_>) -> Result<()> {
        let info = target.info("default").await?;
        if info.has("role", "slave") {
            return Err(target.unfit("it is a replica; name the master"));
        }
        if info.sum("evicted_keys") > self.target_at_start.sum("evicted_keys") {
            return Err(target.unfit("it has evicted keys during the move; give it more memory"));
        }
        check_same_servers(target, &self.target_at_start, &info).await
    }
}

/// Checks that the masters are the same as at the start of the move, and have the same hash slots.
async fn check_same_servers(server: &mut Server<'_>, at_start: &Info, now: &Info) -> Result<()> {
    let has_changed = |name: &&str| !at_start.values(name).eq(now.values(name));
    // Skip this check for a Paxos cluster: its gateway may change the node at any time, and all
    // nodes have the same data.
    if !server.facts.is_paxos && IDENTITY.iter().any(has_changed) {
        return Err(server.unfit("it has restarted or changed its role during the move"));
    }
    if !server.facts.is_redis_cluster() {
        return Ok(());
    }
    // Each master is asked about itself, because the others learn of its changes only later.
    let mut unmoved_count = 0;
    for master in 0..server.facts.masters.len() {
        let nodes = server.get(master, &[b"CLUSTER", b"NODES"], replies::text).await?;
        let Some(slots) = own_slots(&nodes) else {
            return Err(server.unfit(
                "a hash slot is moving between its masters; wait for the end of the resharding, or \
                 repair it with `redis-cli --cluster fix`",
            ));
        };
        unmoved_count += slots.iter().filter(|it| server.facts.master_of(**it) == master).count();
    }
    if unmoved_count != usize::from(resp::HASH_SLOTS) {
        return Err(server.unfit(
            "a hash slot has got another master during the move; wait for the end of the \
             resharding or fail-over",
        ));
    }
    Ok(())
}

/// Returns the slots of the node that has answered `CLUSTER NODES`, or `None` while it gives or takes one.
fn own_slots(nodes: &str) -> Option<Vec<u16>> {
    const FLAGS_COLUMN: usize = 2;
    const SLOTS_COLUMN: usize = 8;
    let is_own =
        |line: &&str| line.split(' ').nth(FLAGS_COLUMN).is_some_and(|it| it.contains("myself"));
    let mut slots = Vec::new();
    // A moving slot has a form such as `[7->-ID]`.
    for range in nodes.lines().find(is_own)?.split_whitespace().skip(SLOTS_COLUMN) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        slots.extend(first.parse::<u16>().ok()?..=last.parse().ok()?);
    }
    Some(slots)
}

/// Fails if the clocks of both sides differ too much. It asks the source before and after the
/// target, so that a slow reply does not look like a wrong clock.
async fn check_clocks(Worker { source, target }: &mut Worker<'_>) -> Result<()> {
    let (_, before_ms) = clocks(source).await?;
    let (earliest_ms, latest_ms) = clocks(target).await?;
    let (after_ms, _) = clocks(source).await?;
    let difference_ms = (before_ms - earliest_ms).max(latest_ms - after_ms);
    if difference_ms <= CLOCK_DIFFERENCE_MS_MAX {
        return Ok(());
    }
    let why = format!(
        "the clocks of source and target differ by {} s, so keys would expire at wrong times; set \
         both with NTP",
        difference_ms / 1000
    );
    Err(Error::Unfit(Side::Source, why))
}

/// Returns the earliest and the latest Unix time among the masters, in milliseconds.
async fn clocks(server: &mut Server<'_>) -> Result<(i64, i64)> {
    let (mut earliest_ms, mut latest_ms) = (i64::MAX, i64::MIN);
    for master in 0..server.facts.masters.len() {
        let now_ms = server.get(master, &[b"TIME"], replies::unix_ms).await?;
        earliest_ms = earliest_ms.min(now_ms);
        latest_ms = latest_ms.max(now_ms);
    }
    Ok((earliest_ms, latest_ms))
}
