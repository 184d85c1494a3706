//! The side effects of an applied command other than its reply: cache invalidations, wake-ups and
//! Pub/Sub messages.

use rules::rule;
use store::Recording;
use store::activity::CallLog;

use super::Data;
use super::clients::{ClientId, RequestId};

impl Data {
    /// Notifies blocked, tracking and subscribed clients of a write's effects. Call this after each
    /// write in a log entry, once its reply is queued.
    pub(super) fn propagate_changes(&mut self, client: Option<ClientId>) {
        self.note_changed_keys(client);
        self.pubsub.deliver(&mut self.clients.table, &mut self.store);
    }

    /// Returns the call log for executing a request. If the client may cache the reply, the log
    /// records the keys that are read; pass those to the trackers.
    pub(super) fn call_log_for(&self, id: RequestId) -> CallLog {
        let mut log = self.clients.statistics.activity.call_log();
        if !self.trackers.is_empty()
            && self
                .clients
                .table
                .get(id.client_id)
                .is_some_and(|it| it.may_cache_reply(id.sequence))
        {
            log.track_read_keys();
        }
        log
    }

    /// Configures the store to record only as much about changed keys as this node's clients need.
    pub(super) fn configure_key_recording(&mut self) {
        self.store.record_changed_keys(
            match (self.trackers.is_empty(), self.blocking.has_queues()) {
                (false, _) => Recording::IdsAndNames,
                (true, true) => Recording::Ids,
                (true, false) => Recording::Nothing,
            },
        );
    }

    /// Notifies trackers and blocked clients of changed keys. `client` is the writer, if connected
    /// to this node.
    pub(super) fn note_changed_keys(&mut self, client: Option<ClientId>) {
        let Some(changed) = self.store.take_changed_keys() else { return };
        if !self.trackers.is_empty() {
            // A command may also remove expired keys. Its client does not know about those
            // removals, so it must be notified like any other client.
            let statistics = &mut self.clients.statistics;
            let has_expired_keys =
                rule!(ExpiryIsNotOwnWrite, statistics.count_expired_keys(&mut self.store) > 0);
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
