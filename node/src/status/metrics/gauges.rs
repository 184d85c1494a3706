//! Computes the gauges from the latest status whenever Prometheus scrapes `/metrics`.

use api::backup_job::FailureKind;
use api::status::{NodeStatus, Role};
use monitoring::exposition::Exposition;
use monitoring::metrics as table;

use super::seconds;

pub(super) fn set(exposition: &Exposition, status: &NodeStatus) {
    let configuration = &status.configuration;
    let scrub = status.scrub;
    for (metric, value) in [
        (&table::CONFIGURATION_NUMBER, configuration.number.into()),
        (&table::VOTERS, configuration.voters().count() as u64),
        (&table::IS_VOTER, configuration.is_voter(status.id).into()),
        (&table::HAS_LEADER, status.leader.is_some().into()),
        (&table::IS_LEADER, (status.role == Role::Leader).into()),
        (&table::BALLOT_ROUND, status.ballot.round),
        (&table::CHOSEN_SLOT, status.chosen_slot),
        (&table::APPLIED_SLOT, status.applied_slot),
        (&table::FIRST_SLOT, status.first_kept_slot),
        (&table::LOG_HOLES, status.log_holes),
        (&table::APPLY_LAG_SLOTS, status.chosen_slot.saturating_sub(status.applied_slot)),
        (&table::PROPOSALS_PENDING, status.proposals_pending),
        (&table::JOURNAL_BYTES, status.journal_bytes),
        (&table::HISTORY_BYTES, status.history.map_or(0, |it| it.bytes)),
        (&table::HISTORY_SECONDS, status.history_ms().unwrap_or(0) / 1_000),
        (&table::DATA_DISK_FREE, status.disk_free_bytes),
        (&table::DATA_DISK_SIZE, status.disk_total_bytes),
        (&table::DATA_DISK_FREE_INODES, status.disk_free_inodes),
        (&table::DATA_DISK_INODES, status.disk_total_inodes),
        (&table::DATA_LOST, status.has_lost_data.into()),
        (&table::LAST_COPY_SAVED, status.last_copy_file.is_some().into()),
        (&table::SNAPSHOT_INSTALL_BLOCKED, status.install_blocker.is_some().into()),
        (&table::CORRUPT_FILES, scrub.corrupt_count),
        (&table::SCRUB_AGE, scrub.age_ms / 1_000),
        (&table::READ_ONLY, status.is_read_only.into()),
        (&table::STORE_BYTES, status.store_bytes),
        (&table::STORE_BYTES_LIMIT, status.store_limit_bytes),
        (&table::RECENT_RESTARTS, status.restarts_ago_ms.len() as u64),
        (&table::SNAPSHOT_SLOT, status.snapshot_slot),
        (&table::CERTIFICATE_EXPIRY, status.certificate_expires_ms.unwrap_or(0) / 1_000),
    ] {
        exposition.gauge(metric).set(value as f64);
    }
    exposition.gauge(&table::LEASE_REMAINING).set(seconds(status.lease_remaining_us));
    if let Some(load) = status.loop_load {
        exposition.gauge(&table::LOOP_WORKING).set(load.working);
        exposition.gauge(&table::LOOP_WAITING).set(load.waiting);
    }
    if let Some(newest) = status.state_hashes.last() {
        exposition.gauge(&table::STATE_HASH_SLOT).set(newest.slot as f64);
        exposition.gauge(&table::STATE_HASH_LOW48).set(newest.low48() as f64);
    }
    for kind in table::CHAOS_KINDS {
        let is_active = status.chaos.iter().any(|active| active == kind);
        exposition.gauge_with(&table::CHAOS_ACTIVE, &[kind]).set(is_active.into());
    }
    set_backup(exposition, status);
    // Remove the series of past members, whose last lag value could keep an alert firing.
    exposition.remove_gauges_with("peer");
    // A member and its replacement may share a name. The replacement comes later in the list, so
    // its values are the ones reported.
    for peer in &status.peers {
        let is_rejected = status.rejected.iter().any(|rejected| rejected.name == peer.name);
        let is_stale =
            status.rejected.iter().any(|rejected| rejected.stale_disk.as_ref() == Some(&peer.name));
        for (metric, value) in [
            (&table::PEER_CONNECTED, peer.connected.into()),
            (&table::PEER_REJECTED, is_rejected.into()),
            (&table::PEER_STALE_DISK, is_stale.into()),
            (&table::PEER_ACKED_SLOT, peer.acked_slot as f64),
            (&table::WRITERS_SLOWED, peer.slows_writers.into()),
        ] {
            exposition.gauge_with(metric, &[&peer.name]).set(value);
        }
        if !peer.lag_is_unknown {
            let lag = |metric| exposition.gauge_with(metric, &[&peer.name]);
            lag(&table::REPLICATION_LAG_SLOTS).set(peer.lag_slots as f64);
            lag(&table::REPLICATION_LAG_SECONDS).set(peer.lag_ms as f64 / 1e3);
        }
    }
}

fn set_backup(exposition: &Exposition, status: &NodeStatus) {
    let report = status.backup.clone().unwrap_or_default();
    let time_ms = report.newest_at(status.time_ms).map_or(0, |newest| newest.time_ms);
    exposition.gauge(&table::BACKUP_INTERVAL).set(report.every_ms as f64 / 1e3);
    exposition.gauge(&table::BACKUP_TIME).set(time_ms as f64 / 1e3);
    for (kind, label) in FailureKind::LABELS {
        let has_failed = report.failure.as_ref().is_some_and(|failure| failure.kind == kind);
        exposition.gauge_with(&table::BACKUP_FAILED, &[label]).set(has_failed.into());
    }
}
