//! Closes this node's direct clients after an absence, and reports the absence of its peers to the
//! gateways. See `status/presence.rs`.

use std::time::Duration;

use super::DataThread;

/// Covers the time between two statuses. An absence can begin that much later than it seems to.
const MARGIN: Duration = Duration::from_secs(1);

impl DataThread {
    fn absence_length(&self) -> Duration {
        Duration::from_micros(self.data.listener_timeout_us())
    }

    /// Closes the direct clients that were connected before an absence that has just ended. Call
    /// this before executing any request.
    pub(super) fn close_clients_after_absence(&mut self) {
        let serves = self.inbox.consensus_status.service.serves();
        let absence = self.latest_status.presence().last_absence(self.absence_length(), serves);
        let Some(began_at) = absence.filter(|_| absence > self.handled_absence) else { return };
        self.handled_absence = absence;
        let mut ids = Vec::new();
        for (id, socket) in &self.connections.sockets {
            let is_direct = self.data.clients.table.get(*id).is_some_and(|it| it.is_direct());
            if is_direct && socket.opened_at <= began_at + MARGIN {
                ids.push(*id);
            }
        }
        if !ids.is_empty() {
            tracing::warn!(
                clients = ids.len(),
                "closing the clients that are connected without a gateway, because this node was \
                 out of contact with the cluster for {} s",
                began_at.elapsed().as_secs()
            );
        }
        for id in ids {
            self.kill(id);
        }
    }

    pub(super) fn update_peers_in_profile(&mut self) {
        let Some(status) = self.latest_status.published() else { return };
        // A peer notices the loss of its leader up to two silence periods later than the leader.
        let delay = 2 * Duration::from_millis(self.behaviour.silence_ms) + MARGIN;
        let absent = self.latest_status.presence().absent_peers(self.absence_length() + delay);
        let connected = status.peers.iter().filter(|peer| peer.connected);
        self.data.profile.connected_peers = connected.map(|peer| peer.id).collect();
        self.data.profile.absent_peers = absent;
    }
}
