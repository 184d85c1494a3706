//! Applies chosen slots and answers the requests in them.

use paxos::{Now, Slot};
use rules::rule;

use super::Data;
use super::batching::{BatchedRequest, RequestKind};
use super::clients::{OUT_BYTES_REFUSE, OwnedCommand, RequestId};
use super::requests::DISK_IS_FULL;
use crate::batch::Batch;
use crate::command::Transaction;
use crate::exchange::ValidEntry;
use crate::resp::Reply;
use crate::store::{Applying, Reading};

/// The reply to a read that is not executed, because there are too many unread replies.
const TOO_LONG: &str =
    "TRYAGAIN The command was not executed: read the earlier replies, then retry";

impl Data {
    pub(super) fn apply(&mut self, now: Now, slot: Slot, entry: Option<ValidEntry>) {
        assert_eq!(slot, self.first_unapplied, "slots must be applied in order");
        if let Some(ValidEntry { head, batches }) = entry {
            let _timer = self.clients.metrics.as_ref().map(|it| it.apply_seconds.start_timer());
            let log_time_ms = head.stamp_ms.max(rule!(LogTimeNeverGoesBack, self.store.time_ms()));
            let time_ms = rule!(ApplyUsesLogTime, log_time_ms, instead_of = now.wall_ms);
            let applying = Applying { slot: slot.0, time_ms, seed: head.seed };
            self.store.set_behind_ms(head.behind_ms);
            self.store.set_limits(head.limits);
            self.store.mark_time(applying);
            for (batch, is_awaited) in batches {
                let requests = if is_awaited { self.take_executed(now) } else { Vec::new() };
                self.apply_batch(applying, &batch, requests);
            }
        }
        self.first_unapplied = slot.next();
        self.reads.confirmed.retry_past_deadline();
        self.to_consensus.states.push((slot, self.store.state_hash()));
    }

    /// Executes the commands of a batch, and the reads between them.
    fn apply_batch(&mut self, applying: Applying, batch: &Batch, requests: Vec<BatchedRequest>) {
        let is_read = |request: &BatchedRequest| matches!(request.kind, RequestKind::Read(_));
        let (mut requests, mut commands) = (requests.into_iter().peekable(), batch.commands());
        loop {
            while let Some(BatchedRequest { id, kind: RequestKind::Read(read) }) =
                requests.next_if(is_read)
            {
                self.read_in_batch(applying, id, &read);
            }
            let Some(argv) = commands.next() else { break };
            let request = requests.next();
            // The leader has refused a command without arguments.
            let reply = (!argv.is_empty())
                .then(|| self.store.apply_for(applying, &argv, request.is_some()));
            let Some(BatchedRequest { id, kind }) = request else { continue };
            let reply = match (kind, reply) {
                (RequestKind::Exec(exec), Some(reply)) => exec.reply(reply),
                (RequestKind::Exec(_), None) => Transaction::discarded(DISK_IS_FULL),
                (_, reply) => reply.unwrap_or_else(|| Reply::error(DISK_IS_FULL)),
            };
            if let Some(client) = self.clients.get_mut(id.client_id) {
                client.last_write_slot = applying.slot;
            }
            self.clients.complete_write(id, &reply);
        }
        assert!(
            requests.next().is_none(),
            "slot {} has fewer commands than requests that wait for their replies",
            applying.slot
        );
    }

    fn read_in_batch(&mut self, applying: Applying, id: RequestId, read: &OwnedCommand) {
        let client = self.clients.get(id.client_id);
        // An earlier write may have made the replies much longer than they were estimated.
        if self.clients.is_far_above_limit()
            || client.is_none_or(|client| client.reply_bytes() >= OUT_BYTES_REFUSE)
        {
            return self.clients.complete(id, &Reply::error(TOO_LONG));
        }
        let reading = Reading { clock_ms: applying.time_ms, seed: applying.seed };
        let reply = self.store.read(reading, &read.argv());
        self.counts.reads_served += 1;
        self.clients.complete(id, &reply.expect("no key is past its deadline by log time"));
    }
}
