//! The steps of a migration, in order: initial copy, following changes, cutover, and watching for
//! late writes.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use crate::block::{self, Block};
use crate::changes::{Changes, Feed};
use crate::claim::claim_target;
use crate::conditions::Conditions;
use crate::copier::{Copier, Listing};
use crate::error::{Error, Obstacle, Result};
use crate::functions::{ExtraLibraries, Functions};
use crate::ledger::{Key, Task};
use crate::marker::{self, Marker};
use crate::plan::{
    BlockSource, Effect, Event, ExistingKeys, Operator, Plan, Summary, unless_cancelled,
};
use crate::{keyspace_events, omissions};

/// The delay between rounds. A key that changes many times during this delay is copied only once.
const ROUND_DELAY: Duration = Duration::from_millis(100);
const SHORT_ROUND: Duration = Duration::from_millis(500);
/// The source must remain unchanged for this long after the final round. This detects most
/// applications that are still running.
const QUIET_PERIOD: Duration = Duration::from_millis(300);

struct Migration<'a> {
    plan: &'a Plan,
    operator: &'a dyn Operator,
    copier: Copier<'a>,
    /// Whether some of the source's keys are excluded from the migration.
    is_partial: bool,
    /// `None` if the source cannot report changes.
    feed: Option<Feed>,
    marker: Marker,
    conditions: Conditions,
    block: Block,
    functions: Functions,
    summary: Summary,
}

pub async fn run(plan: &Plan, operator: &dyn Operator) -> Result<Summary> {
    let mut it = unless_cancelled(operator, Migration::connect(plan, operator)).await?;
    if let Err(error) = unless_cancelled(operator, it.migrate()).await {
        it.block.lift(&mut it.copier.connections().source, operator).await;
        return Err(error);
    }
    for (_, seen) in it.copier.ledger.observations() {
        it.summary.keys += 1;
        it.summary.expiring += usize::from(seen.digest.has_deadlines());
    }
    Ok(Summary { libraries: it.functions.copied_count(), ..it.summary })
}

pub(super) fn reject_if_any(obstacles: impl IntoIterator<Item = Obstacle>) -> Result<()> {
    let obstacles = Vec::from_iter(obstacles);
    if obstacles.is_empty() { Ok(()) } else { Err(Error::Rejected(obstacles)) }
}

impl<'a> Migration<'a> {
    async fn connect(plan: &'a Plan, operator: &'a dyn Operator) -> Result<Migration<'a>> {
        let mut copier = Copier::connect(plan, operator).await?;
        let conditions = Conditions::capture(plan, copier.connections()).await?;
        conditions.check(copier.connections()).await?;
        Ok(Migration {
            plan,
            operator,
            conditions,
            block: Block::default(),
            is_partial: omissions::is_partial(plan, &mut copier).await?,
            copier,
            feed: None,
            marker: Marker::of(plan),
            functions: Functions::default(),
            summary: Summary::default(),
        })
    }

    async fn migrate(&mut self) -> Result<()> {
        let sides = self.copier.connections();
        let mut obstacles = block::target_obstacles(&mut sides.target).await?;
        if self.plan.follows {
            block::report_existing(&mut sides.source, self.operator).await?;
            obstacles.extend(
                block::source_obstacle(self.plan, &mut sides.source, self.is_partial).await?,
            );
        }
        obstacles.extend(self.report_omissions().await?);
        reject_if_any(obstacles)?;
        if self.plan.existing == ExistingKeys::Keep {
            self.add_missing().await
        } else if self.plan.follows {
            self.follow_and_cut_over().await
        } else {
            self.copy_once().await
        }
    }

    async fn follow_and_cut_over(&mut self) -> Result<()> {
        self.feed = Some(Feed::open(&mut self.copier.connections().source).await?);
        let must_block = self.plan.block != BlockSource::Never;
        self.copy_all().await?;
        self.rehearse().await?;
        loop {
            self.follow_until_applications_stop().await?;
            if must_block {
                self.block_source().await?;
            }
            match self.final_rounds().await {
                Err(Error::SourceIsBusy(key)) => {
                    self.warn(format!("an application is still writing to {key}"))
                }
                result => break result?,
            }
        }
        if must_block {
            block::check(&mut self.copier.connections().source).await?;
        }
        self.finish().await?;
        self.operator.notify(Event::StartApplications { skipped: self.summary.skipped.count() });
        // Errors are only warnings here: the migration is complete, and the operator may already
        // have stopped the source.
        let source = &mut self.copier.connections().source;
        if !must_block {
            self.warn("the source still accepts writes, but they no longer reach the target");
        } else if block::persist(source, self.operator).await.is_err() {
            self.warn("the source is not responding, and a restart may unblock it");
        }
        match self.watch().await {
            Ok(()) => {}
            Err(Error::Unsuitable(_, why)) => {
                self.warn(format!("cannot watch the source for late writes, because {why}"));
            }
            Err(_) => self
                .warn("cannot watch for late writes, because the source is no longer responding"),
        }
        Ok(())
    }

    async fn copy_once(&mut self) -> Result<()> {
        match Feed::open(&mut self.copier.connections().source).await {
            Ok(feed) => self.feed = Some(feed),
            Err(Error::CannotFollow(_)) => {}
            Err(other) => return Err(other),
        }
        self.copy_all().await?;
        self.final_rounds().await?;
        self.finish().await
    }

    async fn add_missing(&mut self) -> Result<()> {
        let Listing { source, target, .. } = self.list_keys().await?;
        for key in source {
            match target.contains(&key) {
                true => self.copier.ledger.add_recovered(key, Effect::EXISTS),
                false => self.copier.ledger.assign(key, Task::Add),
            }
        }
        self.copier.kept = target;
        self.copier.run_round(Some("copying")).await?;
        self.copier.drain().await?;
        self.summary.skipped = self.copier.ledger.unsupported();
        self.summary.recovered = self.copier.ledger.take_recovered();
        self.check().await?;
        self.ensure_all_supported()?;
        self.ensure_no_failed_keys(false)?;
        self.finish().await
    }

    /// Warns about all remaining differences between source and target, copies the keyspace
    /// event flags, and removes the marker key that flags the migration as unfinished.
    async fn finish(&mut self) -> Result<()> {
        reject_if_any(self.report_omissions().await?)?;
        if let Some(text) =
            ExtraLibraries::find(self.plan, self.copier.connections()).await?.warning()
        {
            self.warn(text);
        }
        let Copier { kept, ledger, .. } = &self.copier;
        let kept = Vec::from_iter(kept.iter().filter(|key| !ledger.contains(key)));
        self.summary.kept = kept.len();
        if let (ExistingKeys::Refuse | ExistingKeys::Delete, Some(key)) =
            (self.plan.existing, kept.first())
        {
            self.warn(format!(
                "an application created keys on the target during the migration, such as {key}; \
                 they are kept"
            ));
        }
        keyspace_events::copy(self.plan, self.copier.connections(), self.operator).await?;
        self.marker.remove(&mut self.copier.connections().target).await
    }

    /// Warns about everything that is not copied, unless an earlier call already reported it.
    /// Returns the losses that the operator has not accepted.
    async fn report_omissions(&mut self) -> Result<Vec<Obstacle>> {
        let omissions = omissions::list(self.plan, &mut self.copier).await?;
        let texts = Vec::from_iter(omissions.warnings.into_iter().map(|it| it.text));
        for text in texts.iter().filter(|text| !self.summary.left_behind.contains(text)) {
            self.warn(text);
        }
        self.summary.left_behind = texts;
        Ok(omissions.obstacles)
    }

    /// Lists the keys on both sides. Fails if the source is itself an unfinished copy.
    async fn list_keys(&mut self) -> Result<Listing> {
        let listing = self.copier.list_keys().await?;
        reject_if_any(listing.source_marker.as_ref().map(marker::unfinished_source))?;
        Ok(listing)
    }

    fn warn(&self, text: impl AsRef<str>) {
        self.operator.notify(Event::Warning(text.as_ref()));
    }

    /// Copies and compares each key once.
    async fn copy_all(&mut self) -> Result<()> {
        let started_at = Instant::now();
        let listing = self.list_keys().await?;
        let target_count = listing.target.len();
        let only_target = self.assign_all(listing);
        let listing_time = started_at.elapsed();
        let Migration { plan, operator, copier, marker, .. } = self;
        let shared_count = target_count - only_target.len();
        let libraries =
            claim_target(plan, *operator, copier.connections(), marker, shared_count, &only_target)
                .await?;
        self.functions.mark_deletable(&libraries);
        self.handle_target_only_keys(only_target);

        let started_at = Instant::now();
        self.summary.first_copy_keys = self.copier.run_round(Some("copying")).await?;
        self.summary.first_copy = listing_time + started_at.elapsed();
        self.copy_functions().await?;
        reject_if_any(self.report_omissions().await?)?;
        if !self.copier.follow_target().await? && self.plan.follows {
            self.warn(
                "the target cannot report changes, so the cutover compares all keys again and will \
                 take longer than estimated",
            );
        }
        self.collect_changes().await?;
        self.copier.run_round(Some("comparing")).await?;
        Ok(())
    }

    /// Schedules a copy or a comparison for each source key. Returns the target's keys that are not
    /// part of the migration.
    fn assign_all(&mut self, Listing { source, mut target, .. }: Listing) -> HashSet<Key> {
        let ledger = &mut self.copier.ledger;
        ledger.compare_all();
        for key in source {
            let task = if target.contains(&key) { Task::Compare } else { Task::Copy };
            ledger.assign(key, task);
        }
        target.retain(|key| !ledger.contains(key));
        target
    }

    fn handle_target_only_keys(&mut self, keys: HashSet<Key>) {
        if self.plan.existing == ExistingKeys::Replace {
            self.copier.kept = keys;
            return;
        }
        // These keys do not exist on the source, so `Copy` deletes them on the target.
        for key in keys {
            self.copier.ledger.assign(key, Task::Copy);
        }
    }

    async fn take_changes(&mut self) -> Result<Changes> {
        match &mut self.feed {
            Some(feed) => feed.take(&mut self.copier.connections().source).await,
            None => Ok(Changes::default()),
        }
    }

    async fn collect_changes(&mut self) -> Result<()> {
        let changes = self.take_changes().await?;
        self.assign_changes(changes).await
    }

    /// Fails if an assumption of the migration no longer holds. Runs before each round and at the
    /// end.
    async fn check(&mut self) -> Result<()> {
        self.copier.record_target_changes(&[]).await?;
        self.conditions.check(self.copier.connections()).await?;
        self.marker.check(&mut self.copier.connections().target).await?;
        match self.copier.ledger.changed_at_target() {
            Some(key) => Err(Error::TargetIsBusy(key.to_string())),
            None => Ok(()),
        }
    }

    async fn assign_changes(&mut self, changes: Changes) -> Result<()> {
        self.check().await?;
        if changes.all_keys_changed {
            self.warn(
                "any key may have changed, for example after a flush or a failover; comparing all \
                 keys again",
            );
            self.list_again().await?;
        }
        self.copier.record_changes(&changes.names).await
    }

    async fn list_again(&mut self) -> Result<()> {
        let listing = self.list_keys().await?;
        let only_target = self.assign_all(listing);
        // Keep the keys that exist only on the target. Applications may have created them during
        // the migration, and the operator has not agreed to delete them.
        self.copier.kept = only_target;
        Ok(())
    }

    /// Runs one round of copying and comparing changed keys while the applications are running.
    /// Returns its duration.
    async fn follow_round(&mut self) -> Result<Duration> {
        let started_at = Instant::now();
        self.collect_changes().await?;
        self.ensure_no_failed_keys(true)?;
        self.copier.run_round(None).await?;
        Ok(started_at.elapsed())
    }

    /// Copies changed keys in rounds until one takes less than `SHORT_ROUND`, or is no faster than
    /// the previous one. Returns the duration of the last round.
    async fn catch_up(&mut self) -> Result<Duration> {
        let mut previous = Duration::MAX;
        loop {
            let round = self.follow_round().await?;
            if round < SHORT_ROUND || round >= previous {
                return Ok(round);
            }
            previous = round;
        }
    }

    /// Runs the final copy and comparison once in advance, to estimate the applications' downtime
    /// at cutover. The timings measured during the initial copy are too inaccurate for that,
    /// because other keys were being copied in parallel.
    async fn rehearse(&mut self) -> Result<()> {
        self.catch_up().await?;
        self.copier.ledger.begin_final_rounds();
        self.copier.run_round(Some("measuring")).await?;
        Ok(())
    }

    fn expected_pause(&self, round: Duration) -> Duration {
        // The pause includes two round durations: one for the current round to finish, and one for
        // the final copy and comparison, which together take about as long as a normal round.
        ROUND_DELAY + 2 * round + self.copier.ledger.postponed_time() + QUIET_PERIOD
    }

    async fn follow_until_applications_stop(&mut self) -> Result<()> {
        let mut round = self.catch_up().await?;
        self.operator
            .notify(Event::StopApplications { expected_pause: self.expected_pause(round) });
        loop {
            let changed_keys = self.copier.ledger.task_count();
            let expected_pause = self.expected_pause(round);
            self.operator.notify(Event::Following { changed_keys, expected_pause });
            tokio::time::sleep(ROUND_DELAY).await;
            if self.operator.has_stopped_applications().ok_or(Error::Declined)? {
                return Ok(());
            }
            round = self.follow_round().await?;
        }
    }

    async fn block_source(&mut self) -> Result<()> {
        // Another application may have started to use another database during the copy.
        self.is_partial |= omissions::is_partial(self.plan, &mut self.copier).await?;
        let source = &mut self.copier.connections().source;
        reject_if_any(block::partial_obstacle(self.plan, self.is_partial))?;
        reject_if_any(block::script_obstacle(source).await?)?;
        let command_count = self.block.apply(source, self.operator).await?;
        if let Some(feed) = &mut self.feed {
            feed.record_own_config_sets(command_count);
        }
        Ok(())
    }

    /// Copies and compares the remaining keys until the target equals the source. Fails with
    /// [`Error::SourceIsBusy`] if an application writes in the meantime.
    async fn final_rounds(&mut self) -> Result<()> {
        let started_at = Instant::now();
        if self.feed.is_none() {
            self.list_again().await?;
        }
        if !self.copier.follows_target() {
            self.copier.ledger.recheck_all();
        }
        let mut changes = self.take_changes().await?;
        loop {
            self.assign_changes(changes).await?;
            self.copier.ledger.begin_final_rounds();
            self.copier.drain().await?;
            self.operator.notify(Event::FinalCheck);
            tokio::time::sleep(QUIET_PERIOD).await;
            self.copy_functions().await?;
            changes = self.take_changes().await?;
            if changes.all_keys_changed {
                continue;
            }
            if self.feed.is_none() {
                // Only reading every key once more can show whether an application is writing.
                changes.names = self.copier.all_source_names().await?;
            }
            let written = self.copier.find_source_write(&changes, self.is_partial).await?;
            if let Some(key) = written {
                self.assign_changes(changes).await?;
                return Err(Error::SourceIsBusy(key.to_string()));
            }
            self.check().await?;
            if self.copier.ledger.task_count() == 0 {
                break;
            }
        }
        self.ensure_no_failed_keys(false)?;
        self.delete_skipped().await?;
        self.summary.pause = started_at.elapsed();
        Ok(())
    }

    /// Deletes the target's versions of the skipped keys and libraries, which applications would
    /// otherwise mistake for current ones.
    async fn delete_skipped(&mut self) -> Result<()> {
        let count = self.copier.delete_skipped().await?
            + self.functions.delete_skipped(&mut self.copier.connections().target).await?;
        if count > 0 {
            self.warn(format!(
                "deleted the target's old versions of skipped keys and libraries: {count}"
            ));
        }
        Ok(())
    }

    /// Copies the function libraries, then fails if any keys or libraries are unsupported. Checking
    /// both at this point lets the operator see all of them in one error.
    async fn copy_functions(&mut self) -> Result<()> {
        self.summary.skipped = self.copier.ledger.unsupported();
        if self.plan.copies_functions() {
            self.functions.copy(self.copier.connections(), &mut self.summary.skipped).await?;
        }
        self.ensure_all_supported()
    }

    fn ensure_all_supported(&mut self) -> Result<()> {
        if self.plan.skips_unsupported || self.summary.skipped.count() == 0 {
            return Ok(());
        }
        Err(Error::Unsupported(std::mem::take(&mut self.summary.skipped)))
    }

    fn ensure_no_failed_keys(&self, applications_running: bool) -> Result<()> {
        match self.copier.ledger.failure(applications_running) {
            Some((key, reason)) => {
                Err(Error::Differs { key: key.to_string(), reason: reason.clone() })
            }
            None => Ok(()),
        }
    }

    /// Watches the source after the migration, to detect an application that is still writing to
    /// it.
    async fn watch(&mut self) -> Result<()> {
        while self.summary.late_write.is_none() && self.operator.wants_to_watch() {
            tokio::time::sleep(ROUND_DELAY).await;
            let changes = self.take_changes().await?;
            let key = self.copier.find_source_write(&changes, self.is_partial).await?;
            self.summary.late_write = key.map(|key| key.to_string());
            self.conditions.check_source(&mut self.copier.connections().source).await?;
        }
        Ok(())
    }
}
