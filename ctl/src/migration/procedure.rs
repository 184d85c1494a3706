//! The steps of a migration, in order: initial copy, following changes, cutover, and watching for
//! late writes.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use crate::migration::changes::{Changes, Feed};
use crate::migration::conditions::Conditions;
use crate::migration::copier::{Copier, Listing};
use crate::migration::error::{Error, Result};
use crate::migration::functions::{ExtraLibraries, Functions};
use crate::migration::ledger::{Key, Task};
use crate::migration::marker::Marker;
use crate::migration::plan::{Event, ExistingKeys, Operator, Plan, Summary};
use crate::migration::worker::Worker;
use crate::migration::{omissions, replies};

/// The delay between rounds. A key that changes many times during this delay is copied only once.
const ROUND_DELAY: Duration = Duration::from_millis(100);
const SHORT_ROUND: Duration = Duration::from_millis(500);
/// The source must remain unchanged for this long after the final round. This detects most
/// applications that are still running.
const QUIET_PERIOD: Duration = Duration::from_millis(300);
/// A master rejects writes while it has fewer replicas than this setting requires.
const BLOCKING_SETTING: &str = "min-replicas-to-write";
const LAG_SETTING: &str = "min-replicas-max-lag";
const BLOCKING_VALUE: &str = "99";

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
    /// The indexes of the source masters on which the migration has blocked writes.
    blocked_masters: Vec<usize>,
    functions: Functions,
    summary: Summary,
}

pub async fn run(plan: &Plan, operator: &dyn Operator) -> Result<Summary> {
    let mut copier = Copier::connect(plan, operator).await?;
    let conditions = Conditions::capture(plan, copier.connections()).await?;
    conditions.check(copier.connections()).await?;
    let has_other_databases = !omissions::other_databases(plan, &mut copier).await?.is_empty();
    let mut it = Migration {
        plan,
        operator,
        conditions,
        blocked_masters: Vec::new(),
        copier,
        is_partial: plan.pattern.is_some() || has_other_databases,
        feed: None,
        marker: Marker::of(plan),
        functions: Functions::default(),
        summary: Summary::default(),
    };
    it.report_omissions().await?;
    if plan.existing == ExistingKeys::Keep {
        it.add_missing().await?;
    } else if plan.follows {
        it.follow_and_cut_over().await?;
    } else {
        it.copy_once().await?;
    }
    for (_, seen) in it.copier.ledger.observations() {
        it.summary.keys += 1;
        it.summary.expiring += usize::from(seen.digest.has_deadlines());
    }
    Ok(Summary { libraries: it.functions.copied_count(), ..it.summary })
}

impl Migration<'_> {
    async fn follow_and_cut_over(&mut self) -> Result<()> {
        let source = &mut self.copier.connections().source;
        self.feed = Some(Feed::open(source).await?);
        let must_block =
            !source.facts.is_paxos && self.operator.wants_source_blocked(self.is_partial);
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
        self.check_block().await?;
        self.finish().await?;
        self.operator.notify(Event::StartApplications { skipped: self.summary.skipped.count() });
        // Errors are only warnings here: the migration is complete, and the operator may already
        // have stopped the source.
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
            Err(Error::CannotFollow(_)) => {
                self.warn(
                    "the source cannot report changes, so make sure that no application writes to \
                     it",
                );
            }
            Err(other) => return Err(other),
        }
        self.copy_all().await?;
        self.final_rounds().await?;
        self.finish().await
    }

    async fn add_missing(&mut self) -> Result<()> {
        let Listing { source, target } = self.copier.list_keys().await?;
        for key in source.into_iter().filter(|key| !target.contains(key)) {
            self.copier.ledger.assign(key, Task::Add);
        }
        self.copier.kept = target;
        self.copier.run_round(Some("copying")).await?;
        self.copier.drain().await?;
        self.summary.skipped = self.copier.ledger.unsupported();
        self.check().await?;
        self.ensure_all_supported()?;
        self.ensure_no_failed_keys(false)?;
        self.finish().await
    }

    /// Warns about all remaining differences between source and target, and removes the marker key
    /// that flags the migration as unfinished.
    async fn finish(&mut self) -> Result<()> {
        self.report_omissions().await?;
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
        self.marker.remove(&mut self.copier.connections().target).await
    }

    /// Warns about everything that is not copied, unless an earlier call already reported it.
    async fn report_omissions(&mut self) -> Result<()> {
        let omissions = omissions::list(self.plan, &mut self.copier).await?;
        let texts = Vec::from_iter(omissions.into_iter().map(|it| it.text));
        for text in texts.iter().filter(|text| !self.summary.left_behind.contains(text)) {
            self.warn(text);
        }
        self.summary.left_behind = texts;
        Ok(())
    }

    fn warn(&self, text: impl AsRef<str>) {
        self.operator.notify(Event::Warning(text.as_ref()));
    }

    /// Copies and compares each key once.
    async fn copy_all(&mut self) -> Result<()> {
        let started_at = Instant::now();
        let listing = self.copier.list_keys().await?;
        let target_count = listing.target.len();
        let only_target = self.assign_all(listing);
        let listing_time = started_at.elapsed();
        self.claim_target(target_count - only_target.len(), only_target.len()).await?;
        self.handle_target_only_keys(only_target);

        let started_at = Instant::now();
        self.summary.first_copy_keys = self.copier.run_round(Some("copying")).await?;
        self.summary.first_copy = listing_time + started_at.elapsed();
        self.copy_functions().await?;
        self.report_omissions().await?;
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
    fn assign_all(&mut self, Listing { source, mut target }: Listing) -> HashSet<Key> {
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

    /// Checks that the migration may change the target's keys, and writes the marker key.
    /// `shared_count` is the number of keys that exist on both sides, and `target_only_count` is
    /// the number that exist only on the target.
    async fn claim_target(&mut self, shared_count: usize, target_only_count: usize) -> Result<()> {
        let is_resumed =
            self.marker.exists_from_earlier_run(&mut self.copier.connections().target).await?;
        let surplus = ExtraLibraries::find(self.plan, self.copier.connections()).await?;
        let libraries = surplus.names_to_delete();
        match self.plan.existing {
            _ if shared_count + target_only_count + libraries.len() == 0 => {}
            ExistingKeys::Refuse if !is_resumed => {
                return Err(Error::TargetHasKeys(shared_count + target_only_count));
            }
            ExistingKeys::Replace if is_resumed && target_only_count > 0 => self.warn(format!(
                "keeping {target_only_count} keys that exist only on the target. Some may have \
                 been copied by the interrupted run and deleted on the source since then"
            )),
            ExistingKeys::Replace => {}
            _ if self.operator.allows_overwrite(
                is_resumed,
                shared_count,
                target_only_count,
                libraries,
            ) =>
            {
                self.functions.mark_deletable(libraries)
            }
            _ => return Err(Error::Declined),
        }
        let Worker { source, target } = self.copier.connections();
        if !self.marker.write(target).await? {
            self.warn(
                "this user is not permitted to write the marker key on the target, so resuming an \
                 interrupted run will require --delete",
            );
        } else if self.marker.exists_on(source).await? {
            self.marker.remove(target).await?;
            return Err(Error::SameServer);
        }
        Ok(())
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
        let listing = self.copier.list_keys().await?;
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
        self.blocked_masters.clear();
        let source = &mut self.copier.connections().source;
        for (master, address) in source.facts.clone().masters.iter().enumerate() {
            if source.setting(master, LAG_SETTING).await?.as_deref() == Some("0") {
                let text = format!(
                    "cannot block writes on {address}, so it still accepts them: its {LAG_SETTING} \
                     setting is 0, which disables {BLOCKING_SETTING}"
                );
                self.operator.notify(Event::Warning(&text));
                continue;
            }
            // An interrupted run may already have blocked this master. In that case the previous
            // value is lost, and `undo` sets 0.
            let previous = source.setting(master, BLOCKING_SETTING).await?;
            let previous = previous.filter(|value| value != BLOCKING_VALUE);
            let previous: u32 = previous.and_then(|value| value.parse().ok()).unwrap_or(0);
            let undo = format!("CONFIG SET {BLOCKING_SETTING} {previous}");
            let block = ["CONFIG", "SET", BLOCKING_SETTING, BLOCKING_VALUE].map(str::as_bytes);
            match replies::no_error(source.query(master, &block).await?) {
                Ok(_) => {
                    if let Some(feed) = &mut self.feed {
                        feed.record_own_config_set();
                    }
                    self.blocked_masters.push(master);
                    self.operator.notify(Event::Blocked { address, undo: &undo });
                }
                Err(message) => {
                    let text = format!(
                        "cannot block writes on {address}, so it still accepts them: {message}"
                    );
                    self.operator.notify(Event::Warning(&text));
                }
            }
        }
        Ok(())
    }

    /// Warns if a blocked master accepts writes again.
    async fn check_block(&mut self) -> Result<()> {
        for master in self.blocked_masters.clone() {
            let source = &mut self.copier.connections().source;
            if source.setting(master, BLOCKING_SETTING).await?.as_deref() != Some(BLOCKING_VALUE)
                || source.setting(master, LAG_SETTING).await?.as_deref() == Some("0")
            {
                let address = source.facts.masters[master].clone();
                self.warn(format!(
                    "{address} accepts writes again, because its settings were changed"
                ));
            }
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
