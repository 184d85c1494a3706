//! Builds the node's [`NodeStatus`], for the HTTP endpoints and for commands such as `INFO`.

use std::sync::atomic::Ordering::Relaxed;

use api::status::{self, NodeStatus, StateHash};
use monitoring::metrics as table;
use paxos::{NodeId, Now, Role};
use rustix::fs::StatVfs;
use store::Limit;

use super::{ConsensusThread, Setup, event_logging};
use crate::disk;
use crate::exchange::State;
use crate::peers::StaleDisk;

impl ConsensusThread {
    /// Builds the status in layers: each function fills in the fields of one topic, and takes the
    /// others from `rest`. The HTTP thread fills in the remaining ones when it serves the status.
    pub(super) fn status(&mut self, now: Now) -> NodeStatus {
        let isolation = self.check_isolation(now);
        let leader = self.observe_leader(now);
        let store_bytes = self.consensus.report.store.memory_bytes as u64;
        let rejected_write_ago_ms = self.tracker.rejected_writes.observe(
            now.mono_us,
            self.metrics.rejections(Limit::Data).get(),
            store_bytes,
            self.consensus.lowest_bytes_max(),
        );
        let replica = &self.consensus.replica;
        self.tracker.observe_slots(
            now,
            replica.first_unchosen().0 - 1,
            replica.pending_count() > 0,
        );

        let state_hash =
            |(slot, hash): State| StateHash { slot: slot.0, hash: format!("{hash:032x}") };
        let service = &self.consensus.to_data.consensus_status.service;
        let status = NodeStatus {
            isolation,
            cannot_serve: service.not_ready_reason().map(str::to_lowercase),
            store_bytes,
            rejected_write_ago_ms,
            users: self.user_count(),
            store_limit_bytes: self.consensus.own_bytes_max().unwrap_or(0),
            state_hashes: self.consensus.divergence.own().map(state_hash).collect(),
            ..NodeStatus::default()
        };
        let status = self.with_replication(now, leader, status);
        let status = self.with_storage(now, status);
        self.with_process(now, status)
    }

    /// Returns the leader, if this node is connected to it. A follower that receives from the
    /// leader but cannot send to it neither votes nor serves clients.
    fn observe_leader(&mut self, now: Now) -> Option<u32> {
        let is_reached =
            |id: &NodeId| *id == self.setup.identity.id || self.connections.is_connected(*id);
        let leader = self.consensus.replica.working_leader(now).filter(is_reached).map(|id| id.0);
        let previous = self.tracker.last_leader;
        let leader_ballot = leader.and(self.consensus.replica.leader_ballot());
        self.tracker.observe_leader(now, leader_ballot, &self.metrics.exposition);
        if previous != self.tracker.last_leader {
            self.log_new_leader(previous);
        }
        leader
    }

    fn with_replication(&self, now: Now, leader: Option<u32>, rest: NodeStatus) -> NodeStatus {
        let replica = &self.consensus.replica;
        let first_unchosen = replica.first_unchosen().0;
        let chosen_slot = first_unchosen - 1;
        let peers = self.peer_statuses(now, chosen_slot);
        let highest_acked_slot = peers.iter().map(|peer| peer.acked_slot).max().unwrap_or(0);
        let ballot = replica.leading().unwrap_or_else(|| replica.promised());
        NodeStatus {
            role: self.role(),
            leader,
            leader_contact_ms: leader.map(|_| replica.leader_silence_us(now) / 1_000),
            leader_for_ms: self.tracker.leader_for_ms(now),
            leader_changes: self.metrics.exposition.counter(&table::LEADER_CHANGES).get(),
            ballot: status::Ballot {
                configuration: ballot.configuration,
                round: ballot.round,
                node: ballot.node.0,
            },
            configuration: self.configuration_status(),
            first_unchosen,
            chosen_slot,
            applied_slot: self.consensus.first_unapplied().0 - 1,
            highest_known_slot: highest_acked_slot.max(chosen_slot),
            first_kept_slot: replica.first_available().0,
            log_holes: replica.hole_count(),
            proposals_pending: replica.pending_count(),
            stalled_ms: self.tracker.stalled_ms(now),
            lease_remaining_us: replica.lease_remaining_us(now),
            largest_lag_slots: leader.and_then(|id| self.largest_lag_slots(NodeId(id), &peers)),
            writers_slowed: status::writers_slowed(&peers),
            peers,
            is_ready_to_serve: replica.is_ready_to_serve(),
            is_read_only: replica.leading().is_some() && replica.is_low_on_space(now),
            rejected: self.rejected_peers(),
            quorum_rtt_us: replica.quorum_round_trip_us(),
            resignation: self.tracker.resignation.filter(|_| replica.has_resigned(now)),
            store_version_newest: replica.store_version_newest(),
            ..rest
        }
    }

    fn with_storage(&self, now: Now, rest: NodeStatus) -> NodeStatus {
        let has_lost_data =
            disk::is_lost(&self.setup.config.data_dir) || !self.setup.scrubber.has_journal_dir();
        let can_accept_reason = self.cannot_accept_reason(now, has_lost_data);
        let disk = rustix::fs::statvfs(self.setup.scrubber.data_dir());
        let disk_bytes = |blocks: fn(&StatVfs) -> u64| {
            disk.as_ref().map_or(0, |disk| blocks(disk) * disk.f_frsize)
        };
        NodeStatus {
            snapshot_slot: self.snapshots.newest_below().0 - 1,
            can_accept: can_accept_reason.is_none(),
            can_accept_reason,
            disk_is_full: self.log_writer.state.is_full() && !has_lost_data,
            journal_is_blocked: self.log_writer.state.is_blocked(),
            scrub: self.setup.scrubber.status(now),
            last_copy_file: self.snapshots.last_copy_file().map(|path| path.display().to_string()),
            install_blocker: self.snapshots.install_blocker(),
            has_lost_data,
            journal_bytes: self.log_writer.state.journal_bytes.load(Relaxed),
            history: self.history.reach(),
            disk_free_bytes: disk_bytes(|disk| disk.f_bavail),
            disk_total_bytes: disk_bytes(|disk| disk.f_blocks),
            disk_free_inodes: disk.as_ref().map_or(0, |disk| disk.f_favail),
            disk_total_inodes: disk.as_ref().map_or(0, |disk| disk.f_files),
            sync_p99_us: self.metrics.recent_syncs.p99_us(std::time::Instant::now()),
            store_version_on_disk: self.snapshots.store_version_on_disk(&self.consensus),
            ..rest
        }
    }

    fn with_process(&self, now: Now, rest: NodeStatus) -> NodeStatus {
        let Setup { config, identity, .. } = &self.setup;
        NodeStatus {
            schema_version: status::SCHEMA_VERSION,
            cluster: config.cluster.clone(),
            cluster_uuid: identity.cluster.to_string(),
            name: config.name.clone(),
            id: identity.id.0,
            version: crate::VERSION.to_owned(),
            git_sha: crate::GIT_SHA.to_owned(),
            build: crate::BUILD.clone(),
            arch: std::env::consts::ARCH.to_owned(),
            uptime_ms: self.setup.latest_status.started.elapsed().as_millis() as u64,
            starts: self.connections.starts(),
            restarts_ago_ms: self.restarts.ago_ms(now.wall_ms),
            loop_load: self.tracker.load_meter.load(),
            insecure: self.insecure_settings(),
            certificate_expires_ms: self.setup.tls.as_ref().map(|tls| tls.expires_ms),
            chaos: self.faults.keys().map(ToString::to_string).collect(),
            file_differs: self.lease_setting_mismatches(),
            listens_elsewhere: self.listen_address_mismatches(),
            time_ms: now.wall_ms,
            awaits_clock_synchronization: self.consensus.awaits_clock_synchronization(),
            ..rest
        }
    }

    fn log_new_leader(&mut self, previous: Option<u32>) {
        let name = |id| self.member_name(NodeId(id));
        let previous = previous.map_or("none".to_owned(), name);
        let leader = self.tracker.last_leader.map_or("none".to_owned(), name);
        let reason = self.tracker.deposed.take().map(event_logging::reason);
        let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
        tracing::info!("leader changed: {previous} -> {leader}{reason}");
    }

    pub(super) fn member_name(&self, id: NodeId) -> String {
        let member = self.consensus.configuration().members.get(&id);
        member.map_or_else(|| id.to_string(), |member| member.name.clone())
    }

    fn role(&self) -> status::Role {
        let is_voter = self.consensus.configuration().is_voter(self.setup.identity.id);
        match (self.consensus.replica.leading(), self.consensus.replica.preparing()) {
            _ if !is_voter => status::Role::Learner,
            (Some(_), _) => status::Role::Leader,
            (_, Some(_)) => status::Role::Candidate,
            _ => status::Role::Follower,
        }
    }

    fn cannot_accept_reason(&self, now: Now, has_lost_data: bool) -> Option<String> {
        let state = &self.log_writer.state;
        if state.is_full() {
            let reason =
                if has_lost_data { "the data directory is missing" } else { "the disk is full" };
            return Some(reason.to_owned());
        }
        let unsynced_ms = state.unsynced_us(now.mono_us) / 1_000;
        (!state.can_write(now.mono_us))
            .then(|| format!("an fsync has taken {unsynced_ms} ms so far"))
    }

    fn largest_lag_slots(&self, leader: NodeId, peers: &[status::Peer]) -> Option<u64> {
        if leader != self.setup.identity.id {
            return self.stats.lag_slots(leader);
        }
        let is_known = peers.iter().all(|peer| !peer.lag_is_unknown);
        is_known.then(|| peers.iter().map(|peer| peer.lag_slots).max().unwrap_or(0))
    }

    /// Returns the status of each peer. The lag is 0 unless this node is the leader, because only
    /// the leader knows how far its peers lag.
    fn peer_statuses(&self, now: Now, chosen_slot: u64) -> Vec<status::Peer> {
        let leading = self.consensus.replica.leading().is_some();
        let lag = |value: u64| if leading { value } else { 0 };
        let chosen_history = &self.tracker.chosen_history;
        let peers = self.consensus.replica.peer_views(now).into_iter().map(|peer| {
            let acked_slot = peer.first_unchosen.0.saturating_sub(1);
            status::Peer {
                id: peer.node.0,
                name: self.member_name(peer.node),
                connected: peer.connected,
                rtt_us: peer.round_trip_us,
                acked_slot,
                lag_slots: lag(chosen_slot.saturating_sub(acked_slot)),
                lag_ms: lag(chosen_history.lag_us(now.mono_us, acked_slot) / 1_000),
                lag_is_unknown: leading && peer.first_unchosen.0 == 0,
                slows_writers: leading
                    && self
                        .snapshots
                        .peers_causing_throttle()
                        .any(|lagging_peer| lagging_peer == peer.node),
            }
        });
        peers.collect()
    }

    pub(super) fn configuration_status(&self) -> status::Configuration {
        let configuration = self.consensus.configuration();
        let members = configuration.members.iter().map(|(id, member)| status::Member {
            id: id.0,
            name: member.name.clone(),
            role: match member.role {
                Role::Voter => status::MemberRole::Voter,
                Role::Learner => status::MemberRole::Learner,
            },
            peer: member.peer_address.clone(),
            client: member.client_address.clone(),
            http: member.http_address.clone(),
        });
        status::Configuration {
            number: configuration.number,
            members: members.collect(),
            removed: configuration.removed.iter().map(|id| id.0).collect(),
            change_in_progress: self.consensus.replica.change_is_in_progress(),
            lease_ms: configuration.lease_terms.map(|terms| terms.lease_us / 1_000),
            drift_percent: configuration.lease_terms.map(|terms| terms.drift_percent),
            store_version: configuration.store_version,
        }
    }

    fn rejected_peers(&self) -> Vec<status::RejectedPeer> {
        let members = &self.consensus.configuration().members;
        let rejected = members.iter().filter_map(|(id, member)| {
            let (name, (why, stale_disk)) =
                (member.name.clone(), self.connections.disk_rejection(*id)?);
            let stale_disk = stale_disk.map(|copy| match copy {
                StaleDisk::ThisNode => self.setup.config.name.clone(),
                StaleDisk::Peer => name.clone(),
            });
            Some(status::RejectedPeer { name, why, stale_disk })
        });
        rejected.collect()
    }

    fn user_count(&self) -> Option<u32> {
        let report = &self.consensus.report;
        let serves =
            self.consensus.to_data.consensus_status.service.serves() && !report.has_dropped_store;
        serves.then_some(report.store.users as u32)
    }

    /// Returns the settings that disable a security feature.
    fn insecure_settings(&self) -> Vec<String> {
        let config::NodeConfig { security, tls, listen, .. } = &self.setup.config;
        let serves_plaintext = tls.as_ref().is_none_or(|tls| tls.allow_plain);
        let words = [
            (serves_plaintext && !listen.client.ip().is_loopback(), NodeStatus::PLAIN_CLIENTS),
            (security.peers == config::PeerSecurity::Plain, NodeStatus::PLAIN_PEERS),
            (security.clients == config::ClientSecurity::Open, NodeStatus::OPEN_CLIENTS),
        ];
        words.into_iter().filter(|(is_off, _)| *is_off).map(|(_, word)| word.to_owned()).collect()
    }
}
