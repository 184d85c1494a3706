//! Handles `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! The node queues the commands after `MULTI`, and writes them to the log as one command on `EXEC`.
//! The store aborts the transaction if a watched key changed after the slot of its `WATCH`. A
//! transaction therefore survives a leader change (DESIGN §6).

use super::Data;
use super::clients::{Call, ClientId, ClientRequest, Exec, Queue, REQUEST_BYTES};
use crate::status::metrics::Op;
use store::commands::{self, Handler, Transaction, TransactionStep as Step};
use store::resp::{Command, Reply};

impl Data {
    /// Sends an error for an invalid or forbidden command. If the command is `EXEC`, this also
    /// discards the transaction.
    pub(super) fn reject_command(&mut self, id: ClientId, command: Command<'_>, reply: &Reply) {
        let spec = commands::find(command).ok();
        if let Some(spec) = spec {
            self.clients.statistics.activity.add_rejected(spec.name);
        }
        let is_exec =
            spec.is_some_and(|spec| matches!(spec.handler, Handler::Transaction(Step::Exec)));
        match reply {
            Reply::Error(text) if is_exec => {
                self.discard(
                    id,
                    Transaction::discard_error(text.strip_prefix("ERR ").unwrap_or(text)),
                );
            }
            _ => self.clients.reject(id, reply),
        }
    }

    /// Discards this connection's transaction and clears its watched keys.
    pub(super) fn discard(&mut self, id: ClientId, reply: Reply) {
        self.clients.table.update(id, |client| client.queue = None);
        if let Some(request) = self.clients.add_request(id, Op::Local, REQUEST_BYTES) {
            self.begin(request, ClientRequest::Unwatch(reply));
        }
    }

    pub(super) fn handle_transaction_command(&mut self, id: ClientId, step: Step, call: Call<'_>) {
        let Some(client) = self.clients.table.get_mut(id) else { return };
        let queue = &mut client.queue;
        let error = match (step, queue.is_some()) {
            (Step::Multi, true) => "ERR MULTI calls can not be nested",
            (Step::Exec, false) => "ERR EXEC without MULTI",
            (Step::Discard, false) => "ERR DISCARD without MULTI",
            (Step::Watch, true) => "ERR WATCH inside MULTI is not allowed",
            (Step::Multi, false) => {
                *queue = Some(Queue::default());
                return self.clients.reply_immediately(id, Op::Local, &Reply::OK);
            }
            (Step::Exec, true) => {
                let queue = queue.take().unwrap_or_default();
                if queue.rejected {
                    let text = "EXECABORT Transaction discarded because of previous errors.";
                    self.clients.count_transaction_without_log(id);
                    return self.discard(id, Reply::error(text));
                }
                return self.submit_exec(id, Exec { queue, ..Exec::default() });
            }
            (Step::Discard, true) => {
                let log = self.clients.statistics.activity.call_log();
                Transaction::record_multi(&log, self.clients.table.selected_db(id));
                self.clients.record_stats(id, log);
                self.clients.record_local_stats(id, call);
                return self.discard(id, Reply::OK);
            }
            (Step::Watch, false) => {
                self.clients.record_local_stats(id, call);
                return self.submit_command(id, call);
            }
            // Inside `MULTI`, `UNWATCH` has no effect, because `EXEC` checks the watched keys
            // before it executes the queued commands.
            (Step::Unwatch, true) => {
                return self.clients.queue_precomputed(id, Reply::OK, self.command_bytes_max());
            }
            (Step::Unwatch, false) => {
                self.clients.record_local_stats(id, call);
                return self.discard(id, Reply::OK);
            }
        };
        self.clients.reply_immediately(id, Op::Invalid, &Reply::error(error));
    }
}
