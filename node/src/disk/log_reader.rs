//! Reads evicted log entries from the journal, for a peer that has fallen behind the in-memory log.
//! This runs on a separate thread, because neither heartbeats nor fsyncs may wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use anyhow::{Context, Result};
use api::crash::Position;
use journal::Reader;
use paxos::{JournalRead, NodeId, Now, Record, Slot, Value};
use tokio::sync::Notify;

use crate::consensus::Consensus;
use crate::log::skip;
use crate::os::threads;
use crate::wire::{self, JournalRecord};

/// The log entries in the journal, minus the requests that an operator has skipped with
/// `paxosctl skip`.
pub struct StoredLog {
    reader: Reader,
    skipped: Vec<Position>,
}

impl StoredLog {
    pub(crate) fn new(reader: Reader, skipped: Vec<Position>) -> StoredLog {
        StoredLog { reader, skipped }
    }

    /// Returns all records that hold entries for these slots, oldest first.
    pub(crate) fn records(
        &self,
        slots: RangeInclusive<u64>,
    ) -> Result<Vec<Record>, journal::Error> {
        let mut records = Vec::new();
        self.reader.read(slots, |bytes| {
            records.extend(wire::decode_records(bytes)?.into_iter().filter_map(JournalRecord::log));
            Ok(())
        })?;
        for record in &mut records {
            skip::replace_skipped(record, &self.skipped);
        }
        Ok(records)
    }

    /// Returns the chosen values for the slots in `read`, starting at the first. May stop early
    /// once it has `read.enough_bytes`.
    pub(crate) fn values(&self, read: &JournalRead) -> Result<Vec<Value>> {
        let (mut values, mut bytes) = (Vec::new(), 0);
        let mut next = read.slots.start;
        let missing = |slot: Slot| format!("the journal has no entry for slot {slot}");
        while next < read.slots.end && bytes < read.enough_bytes {
            let run = self.reader.run_from(next.0).with_context(|| missing(next))?;
            let last = Slot(*run.end()).min(read.slots.end.previous());
            // The last record for a slot holds the chosen value.
            let mut newest = BTreeMap::new();
            for record in self.records(next.0..=last.0)? {
                if let Record::Accepted { slot, value, .. } | Record::Chosen { slot, value } =
                    record
                {
                    newest.insert(slot, value);
                }
            }
            while next <= last {
                let value = newest.remove(&next).with_context(|| missing(next))?;
                bytes += Value::CHOSEN_OVERHEAD_BYTES + value.len_bytes();
                values.push(value);
                next = next.next();
            }
        }
        Ok(values)
    }
}

type Finished = (JournalRead, Result<Vec<Value>>);

/// The event loop's end of the queues to and from the reader thread.
pub struct LogReader {
    reads: Sender<JournalRead>,
    finished: Receiver<Finished>,
    /// The nodes for which a read is in progress.
    waiting: BTreeSet<NodeId>,
}

/// The reader thread's end of the queues.
pub struct ReadWorker {
    log: StoredLog,
    reads: Receiver<JournalRead>,
    finished: Sender<Finished>,
}

impl LogReader {
    pub fn new(log: StoredLog) -> (LogReader, ReadWorker) {
        let ((reads, received), (results, finished)) = (channel(), channel());
        let worker = ReadWorker { log, reads: received, finished: results };
        (LogReader { reads, finished, waiting: BTreeSet::new() }, worker)
    }

    /// Starts a journal read, unless one is already in progress for the same node. In that case the
    /// replica asks again later.
    pub fn begin(&mut self, read: JournalRead) {
        if self.waiting.insert(read.node) {
            // Sending fails only if the node is stopping.
            let _ = self.reads.send(read);
        }
    }

    /// Passes completed journal reads to the replica.
    pub fn finish(&mut self, now: Now, consensus: &mut Consensus) {
        let (replica, output) = consensus.replica_mut();
        for (read, result) in self.finished.try_iter() {
            self.waiting.remove(&read.node);
            // Drop any repeated request that the replica just made for the same node, so that the
            // entries are not sent twice.
            output.journal_reads.retain(|request| request.node != read.node);
            match result {
                Ok(values) => replica.finish_journal_read(now, &read, values, output),
                Err(error) => {
                    if replica.fail_journal_read(&read) {
                        tracing::error!(
                            error = format!("{error:#}"),
                            "cannot read old entries from the journal; {} will get a snapshot \
                             instead. Check this node's disk",
                            read.node
                        );
                    }
                }
            }
        }
    }
}

impl ReadWorker {
    /// Starts the reader thread. It notifies `wake` after each read.
    pub fn start_thread(self, wake: Arc<Notify>) -> std::io::Result<()> {
        let work = move || {
            for read in &self.reads {
                self.execute_read(read);
                wake.notify_one();
            }
        };
        threads::start("log reader", work).map(drop)
    }

    /// Runs the pending reads on the calling thread, for a simulator. Returns each read and whether
    /// it succeeded.
    pub fn run_pending(&self) -> Vec<(JournalRead, bool)> {
        self.reads.try_iter().map(|read| (read.clone(), self.execute_read(read))).collect()
    }

    fn execute_read(&self, read: JournalRead) -> bool {
        let values = self.log.values(&read);
        let is_ok = values.is_ok();
        let _ = self.finished.send((read, values));
        is_ok
    }
}
