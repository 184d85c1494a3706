//! The view of the node and the cluster that client commands such as `INFO` can read. Cluster
//! information comes from the status most recently published by the consensus thread.

use std::sync::Arc;
use std::time::Duration;

use api::status::{MemberRole, NodeStatus};
use monitoring::exposition::ProcessUsage;
use paxos::Now;

use super::DataThread;
use crate::data::clients::{Client, ClientId};
use store::Users;
use store::commands::{
    ClusterView, ConnectionState, MemberView, ServerStats, ServerView, split_address,
    switch_master_messages,
};

pub(super) struct NodeView<'a> {
    pub(super) thread: &'a DataThread,
    pub(super) client_id: ClientId,
    pub(super) now: Now,
}

impl DataThread {
    fn status(&self) -> Arc<NodeStatus> {
        self.latest_status
            .published()
            .expect("the data thread starts after the first status is published")
    }

    fn cluster(&self) -> ClusterView {
        let (status, consensus_status) = (self.status(), &self.data.consensus_status);
        // If the consensus thread is hung, its last status is stale and says nothing reliable about
        // the cluster.
        let is_current = self.latest_status.check_age().is_ok();
        let is_usable = is_current && !consensus_status.service.should_reroute_clients();
        let members = status.configuration.members.iter().map(|member| {
            let (id, (host, port)) = (member.id, split_address(&member.client));
            let is_connected = status.peers.iter().any(|peer| peer.id == id && peer.connected);
            let reachable = if id == status.id { is_usable } else { is_connected };
            let peer_port = split_address(&member.peer).1;
            MemberView { id, host: host.to_owned(), port, peer_port, reachable }
        });
        let mut members: Vec<_> = members.collect();
        let last_leader = consensus_status.leader.map(|id| id.0);
        members.sort_by_key(|member| {
            (member.id == status.id && !is_usable, Some(member.id) != last_leader, member.id)
        });
        ClusterView {
            uuid: status.cluster_uuid.clone(),
            name: status.cluster.clone(),
            own_id: status.id,
            members,
            leader: last_leader.filter(|_| is_current && status.leader.is_some()),
            round: status.ballot.round,
            chosen_slots: self.data.first_unapplied().previous().0,
        }
    }

    /// Notifies Sentinel clients if this node is now serving under a different leader.
    pub(super) fn announce_new_leader(&mut self) {
        let consensus_status = &self.data.consensus_status;
        let Some(leader) = consensus_status.leader.filter(|_| consensus_status.service.serves())
        else {
            return;
        };
        if let Some(previous) = self.announced_leader.replace(leader).filter(|id| *id != leader) {
            for text in switch_master_messages(&self.cluster(), previous.0, leader.0) {
                self.data.announce_master(&text);
            }
        }
    }
}

impl ServerView for NodeView<'_> {
    fn cluster(&self) -> ClusterView {
        self.thread.cluster()
    }

    fn users(&self) -> Arc<Users> {
        Arc::clone(self.thread.data.users())
    }

    fn is_open(&self) -> bool {
        self.thread.data.profile.is_open
    }

    fn connections(&self) -> Vec<ConnectionState> {
        let clients = self.thread.data.clients.table.listed_clients();
        let mut connections: Vec<_> = clients.map(Client::copy_connection).collect();
        connections.sort_by_key(|connection| connection.id);
        connections
    }

    fn stats(&self) -> ServerStats {
        let DataThread { data, behaviour, latest_status, .. } = self.thread;
        let (subscriber_count, subscribed_names) = data.subscriber_counts();
        let usage = ProcessUsage::read();
        ServerStats {
            settings: config::Behaviour {
                command_bytes_max: data.command_bytes_max() as u64,
                redirect: behaviour.redirect && !data.clients.table.is_upstream(self.client_id),
                ..behaviour.clone()
            },
            store: data.store.stats(),
            databases: data.store.database_stats(),
            scripts: data.store.script_counts(),
            event_flags: data.store.event_flags(),
            process_id: std::process::id(),
            resident_bytes: usage.resident_bytes,
            resident_peak_bytes: usage.resident_peak_bytes,
            user_seconds: usage.user_seconds,
            system_seconds: usage.system_seconds,
            system: format!("{} {}", std::env::consts::OS, std::env::consts::ARCH),
            connection_count: data
                .clients
                .table
                .listed_clients()
                .filter(|it| !it.connection.is_broadcast())
                .count(),
            blocked_count: data.blocked_count(),
            subscriber_count,
            watching_count: data
                .clients
                .table
                .listed_clients()
                .filter(|it| it.watches.count() > 0)
                .count(),
            subscribed_names,
            tracking: data.tracking_stats(),
            clients_bytes: data.clients.table.memory.bytes(),
            clients_evicted: data.clients.table.memory.evictions(),
            uptime: latest_status.started.elapsed(),
        }
    }

    fn wall_clock(&self) -> Duration {
        Duration::from_millis(self.now.wall_ms)
    }

    fn followers_with_last_write(&self) -> usize {
        let Some(client) = self.thread.data.clients.table.get(self.client_id) else { return 0 };
        let NodeStatus { configuration, peers, .. } = &*self.thread.status();
        // A write is acknowledged only once a quorum has it on disk, so at least `certain` other
        // nodes have the client's last write.
        let voters = configuration.members.iter().filter(|member| member.role == MemberRole::Voter);
        let certain = voters.count() / 2;
        // A pending request may be a later write whose slot is not known yet.
        if client.has_pending() {
            return certain;
        }
        let slot = self.thread.data.last_write_slot(client);
        peers.iter().filter(|peer| peer.acked_slot >= slot).count().max(certain)
    }
}
