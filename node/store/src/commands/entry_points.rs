//! The entry points through which the node executes commands on its store: writes from the log, and
//! reads.

use rules::rule;

use super::execute::{self, check_reply, write_error};
use super::transaction::{self, LocalReply, Transaction};
use crate::activity::CallLog;
use crate::budget::{Budget, Limit};
use crate::resp::{Args, Command, CommandBuf, Protocol, Reply, ReplyWriter};
use crate::state::{
    Applying, BRIEF_STEPS, Consumption, Execution, Outcome, PastDeadline, Reading, Request, Sender,
    Stop, Store, Unfinished, UserId, View,
};

/// The resources that a request used, as counted by its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost {
    pub steps: usize,
    pub peak_bytes: usize,
}

impl Store {
    /// Applies one request from a log entry to the database `db`. The effect does not depend on the
    /// size limit of `reply`, so every node except the one serving the client sets the limit to 0.
    /// `local_replies` holds the replies to the local commands in a transaction.
    pub fn apply_command(
        &mut self,
        applying: Applying,
        request: (Sender, Command<'_>),
        local_replies: &[LocalReply],
        log: &CallLog,
        reply: &mut ReplyWriter,
    ) -> Cost {
        let seed = self.begin_command(applying);
        self.apply_or_postpone(seed, request, usize::MAX, local_replies, log, reply)
            .expect("a request with the full step budget is never postponed")
    }

    /// Like [`Store::apply_command`], but rolls the request back and returns `None` if it needs
    /// more than `postponed_at_steps` steps (units of work). Call [`Store::begin_command`] first.
    pub(crate) fn apply_or_postpone(
        &mut self,
        seed: u64,
        (Sender { user_id, db }, command): (Sender, Command<'_>),
        postponed_at_steps: usize,
        local_replies: &[LocalReply],
        log: &CallLog,
        reply: &mut ReplyWriter,
    ) -> Option<Cost> {
        let stats = self.stats_if_expired();
        let steps_max = self.steps_for_write();
        let request = Request::new(self.budget_for_write(steps_max), user_id, log);
        request.budget.withhold_above(postponed_at_steps);
        let execution = Execution::new(db, self.time_ms(), seed, &request);
        let bytes_before = self.bytes_without_scripts();
        let start = reply.len_bytes();
        let outcome = self.atomically(|store| {
            store.execute(&execution, command, local_replies, reply)?;
            store.check_growth(&request, bytes_before)
        });
        match outcome {
            Ok(()) => {}
            Err(Stop::Limit(Limit::Steps)) if request.budget.withheld_steps() > 0 => {
                self.postponed_count += 1;
                reply.truncate(start);
                return None;
            }
            Err(Stop::Limit(limit)) => {
                self.exhausted_count += u32::from(limit == Limit::Steps);
                let is_busy = limit == Limit::Steps && steps_max < self.steps_max();
                reply.truncate(start);
                self.reject(command, if is_busy { Limit::Busy } else { limit }, log, reply);
            }
            Err(stop) => unreachable!("a write stopped with {stop:?}"),
        }
        self.remove_expired_after_write(stats);
        let steps = steps_max - request.budget.steps_left() - request.budget.withheld_steps();
        Some(Cost { steps, peak_bytes: request.budget.peak_bytes() })
    }

    /// Executes a command or a transaction. Returns an error only if it hit a limit.
    fn execute(
        &mut self,
        execution: &Execution,
        command: Command<'_>,
        local_replies: &[LocalReply],
        reply: &mut ReplyWriter,
    ) -> Outcome {
        if command.name() == Transaction::NAME {
            Transaction::record_multi(execution.log(), execution.db.get());
            let outcome = transaction::execute(self, execution, command, local_replies, reply);
            Transaction::record_exec(execution.log(), execution.db.get());
            return outcome;
        }
        let start = reply.len_bytes();
        reply.with_room(self.reply_bytes_max(), |reply| {
            write_error(execute::run(self, execution, command, reply), reply)
        })?;
        check_reply(self, reply.len_bytes() - start)
    }

    fn reject(&self, command: Command<'_>, limit: Limit, log: &CallLog, reply: &mut ReplyWriter) {
        log.note_rejection(limit);
        // Do not wrap a `BUSY` error for a transaction, because client libraries recognize it by
        // its first word.
        if command.name() == Transaction::NAME && limit != Limit::Busy {
            Transaction::discard_error(&self.limit_error(limit)).write(reply);
        } else {
            reply.error(&self.limit_error(limit));
        }
    }

    /// Dry-runs a script or transaction on a copy of the store. Returns true if it consumes no data
    /// and either grows the store or exceeds a small budget. While disks are full, the node uses
    /// this to reject such requests up front, because a logged request takes up journal space even
    /// if it is rejected when applied.
    pub fn is_producer(&self, (Sender { user_id, db }, command): (Sender, Command<'_>)) -> bool {
        let log = CallLog::default();
        let request = Request::new(self.budget_for_read(BRIEF_STEPS), user_id, &log);
        let execution = Execution::new(db, self.time_ms(), 0, &request);
        let reply = &mut ReplyWriter::default();
        let outcome = self.clone().atomically(|copy| copy.execute(&execution, command, &[], reply));
        request.consumption.get() == Consumption::None
            && (request.has_added.get() || outcome.is_err())
    }

    /// Applies a request to this copy of the store as if it were the first request of the next log
    /// entry. Returns the budget steps it used, or the limit it hit.
    pub fn dry_run(mut self, request: (Sender, Command<'_>), seed: u64) -> Result<u64, Limit> {
        let slot = self.keyspace.key_versions.slot + 1;
        self.begin_command(Applying { slot, time_ms: self.time_ms(), seed });
        let (log, mut reply) = (CallLog::default(), ReplyWriter::new(Protocol::Resp2, 0));
        let cost = self.apply_or_postpone(seed, request, usize::MAX, &[], &log, &mut reply);
        match log.rejection() {
            Some(limit) if rule!(AnyLimitRejectsDryRun, true) => Err(limit),
            _ => {
                Ok(cost.expect("a request with the full step budget is never postponed").steps
                    as u64)
            }
        }
    }

    /// Executes a read with the full step budget. A reply larger than `bytes_max` is replaced with
    /// an error reply.
    pub fn long_read(
        &self,
        reading: Reading,
        read: (Sender, Command<'_>),
        protocol: Protocol,
        bytes_max: usize,
        log: &CallLog,
    ) -> Result<ReplyWriter, PastDeadline> {
        let mut reply = ReplyWriter::new(protocol, bytes_max);
        self.read_command(reading, read, usize::MAX, log, &mut reply).map_err(|_| PastDeadline)?;
        if !reply.is_complete() {
            log.note_rejection(Limit::Reply);
            reply.truncate(0);
            execute::reply_too_long_error(bytes_max).write(&mut reply);
        }
        Ok(reply)
    }

    /// Executes a read with at most `steps_max` steps (units of work) and returns the number it
    /// used. With `usize::MAX`, the read gets the full configured budget, and exceeding it produces
    /// an error reply.
    pub fn read_command(
        &self,
        reading: Reading,
        (Sender { user_id, db }, command): (Sender, Command<'_>),
        steps_max: usize,
        log: &CallLog,
        reply: &mut ReplyWriter,
    ) -> Result<usize, Unfinished> {
        let request = Request::new(self.budget_for_read(steps_max), user_id, log);
        let (steps_max, start) = (request.budget.steps_left(), reply.len_bytes());
        let view = View { store: self, execution: &self.begin_read(reading, db, &request) };
        let spec = execute::find(self, command).map_err(Stop::from);
        let outcome = spec.and_then(|spec| execute::read(view, spec, command, reply));
        match write_error(outcome, reply)
            .and_then(|()| check_reply(self, reply.len_bytes() - start))
        {
            Ok(()) => {}
            Err(Stop::Limit(Limit::Steps)) if steps_max < self.steps_max() => {
                return Err(Unfinished::OutOfSteps);
            }
            Err(Stop::Limit(limit)) => {
                reply.truncate(start);
                self.reject(command, limit, log, reply);
            }
            Err(Stop::PastDeadline) => return Err(Unfinished::PastDeadline),
            Err(stop) => unreachable!("a read stopped with {stop:?}"),
        }
        Ok(steps_max - request.budget.steps_left())
    }

    /// Returns an error if one of `keys` has expired according to the leader's clock, but not yet
    /// according to the timestamp of the last applied log entry.
    pub fn check_deadlines(
        &self,
        reading: Reading,
        db: u8,
        mut keys: Args<'_>,
    ) -> Result<(), PastDeadline> {
        let log = CallLog::default();
        let request = Request::new(Budget::unlimited(), UserId::NOBODY, &log);
        let execution = self.begin_read(reading, db, &request);
        let view = View { store: self, execution: &execution };
        if keys.all(|key| view.find(key).is_ok()) { Ok(()) } else { Err(PastDeadline) }
    }

    fn begin_read<'a>(&self, reading: Reading, db: u8, request: &'a Request<'a>) -> Execution<'a> {
        Execution::new(db, reading.clock_ms.max(self.time_ms()), reading.seed, request)
    }

    /// For tests and tools: applies a command to database 0 and returns its RESP2 reply.
    pub fn apply(&mut self, applying: Applying, words: &[&[u8]]) -> Reply {
        let mut reply = ReplyWriter::new(Protocol::Resp2, usize::MAX);
        self.apply_command(
            applying,
            (Sender::OPEN, CommandBuf::of(words).as_command()),
            &[],
            &CallLog::default(),
            &mut reply,
        );
        parse_reply(reply)
    }

    /// Like [`Store::apply`], but for a read.
    pub fn read(&self, reading: Reading, words: &[&[u8]]) -> Result<Reply, PastDeadline> {
        let (command, mut reply) =
            (CommandBuf::of(words), ReplyWriter::new(Protocol::Resp2, usize::MAX));
        let read = self.read_command(
            reading,
            (Sender::OPEN, command.as_command()),
            usize::MAX,
            &CallLog::default(),
            &mut reply,
        );
        read.map(|_| parse_reply(reply)).map_err(|_| PastDeadline)
    }
}

fn parse_reply(reply: ReplyWriter) -> Reply {
    Reply::take(&mut &reply.into_bytes()[..]).expect("every command writes a complete reply")
}
