//! What follows each applied command besides its reply: statistics, invalidations, wake-ups and messages.

use paxos::NodeId;
use rules::rule;
use store::Recording;
use store::activity::{CallLog, Caller};

use super::Data;
use super::clients::{ClientId, RequestId};

impl Data {
    /// Call this after each write of a log entry, behind its reply.
    pub(super) fn pass_on_changes(&mut self, client: Option<ClientId>) {
        self.note_changed_keys(client);
        self.messages.deliver(&mut self.clients.table, &mut self.store);
    }

    /// Returns the log for the execution of a request. It lists the read keys if the client may cache the
    /// reply. Pass these keys to the trackers.
    pub(super) fn call_log_for(&self, id: RequestId) -> CallLog {
        let mut log = self.clients.statistics.activity.call_log();
        if !self.trackers.is_empty()
            && self
                .clients
                .table
                .get(id.client_id)
                .is_some_and(|it| it.may_cache_reply(id.sequence))
        {
            log.list_read_keys();
        }
        log
    }

    /// Counts an applied command for its client, or for its node if the client is not here.
    pub(super) fn count_execution(&mut self, node: NodeId, id: RequestId, log: CallLog) {
        match self.clients.table.get(id.client_id) {
            Some(_) => self.clients.executed(id.client_id, log),
            None => self.clients.statistics.activity.add(log, Caller::Node(node.0)),
        }
    }

    /// Returns how many expired keys and fields the store has removed since the last call.
    pub(super) fn count_expired_keys(&mut self) -> u64 {
        let count = self.store.take_expired_count();
        self.clients.statistics.activity.totals.expired_keys += count;
        let field_count = self.store.take_expired_field_count();
        self.clients.statistics.activity.totals.expired_fields += field_count;
        count + field_count
    }

    /// Lets the store record as much about changed keys as the clients of this node need.
    pub(super) fn choose_recording(&mut self) {
        self.store.record_changed_keys(
            match (self.trackers.is_empty(), self.blocking.has_queues()) {
                (false, _) => Recording::IdsAndNames,
                (true, true) => Recording::Ids,
                (true, false) => Recording::Nothing,
            },
        );
    }

    /// Tells trackers and blocked clients. `client` has changed the keys, if it is a client of this node.
    pub(super) fn note_changed_keys(&mut self, client: Option<ClientId>) {
        let Some(changed) = self.store.take_changed_keys() else { return };
        if !self.trackers.is_empty() {
            // A command also removes expired keys. Its client does not know that they have changed.
            let has_expired_keys = rule!(ExpiryIsNoOwnWrite, self.count_expired_keys() > 0);
            self.trackers.invalidate(
                &mut self.clients.table,
                &changed,
                client.filter(|_| !has_expired_keys),
            );
        }
        if self.blocking.has_queues() {
            self.blocking.touch_queues(&changed, client);
        }
    }
}
