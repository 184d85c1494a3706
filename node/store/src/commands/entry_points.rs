//! How the node executes commands on its store: writes from the log, and reads.

use super::execute::{self, write_error};
use super::transaction::{self, Answered, Transaction};
use crate::activity::CallLog;
use crate::resp::{Args, Command, CommandBuf, Protocol, Reply, ReplyWriter};
use crate::state::{
    Applying, Execution, MemoryIsFull, PastDeadline, Reading, STEPS_MAX, Stop, Store, Unfinished,
    View,
};

impl Store {
    /// Applies one command of a log entry to the database `db`. The effect does not depend on the limit
    /// of `reply`, so a node without the client sets it to 0. `answered` is for transactions.
    pub fn apply_command(
        &mut self,
        applying: Applying,
        (db, command): (u8, Command<'_>),
        answered: &[Answered],
        log: &CallLog,
        reply: &mut ReplyWriter,
    ) {
        let execution = self.begin_command(applying, db, log);
        if command.name() == Transaction::NAME {
            Transaction::note_multi(log, db);
            transaction::execute(self, &execution, command, answered, reply);
            return Transaction::note_exec(log, execution.db.get());
        }
        let steps_max = execution.steps_left();
        let outcome = execute::run(self, &execution, command, reply);
        self.end_write(&execution, steps_max);
        match write_error(outcome, reply) {
            Ok(()) => {}
            Err(Stop::MemoryIsFull) => reply.error(MemoryIsFull::TEXT),
            Err(stop) => unreachable!("a write has ended with {stop:?}"),
        }
    }

    /// Executes a read with at most `steps_max` steps, and returns how many it has needed. With
    /// [`STEPS_MAX`], a read that needs more gets an error as its reply.
    pub fn read_command(
        &self,
        reading: Reading,
        (db, command): (u8, Command<'_>),
        steps_max: usize,
        log: &CallLog,
        reply: &mut ReplyWriter,
    ) -> Result<usize, Unfinished> {
        let execution = self.begin_read(reading, db, steps_max, log);
        let view = View { store: self, execution: &execution };
        let spec = execute::find(self, command).map_err(Stop::from);
        match spec.and_then(|spec| execute::read(view, spec, command, reply)) {
            Err(Stop::OutOfSteps) if steps_max < STEPS_MAX => return Err(Unfinished::OutOfSteps),
            Err(Stop::PastDeadline) => return Err(Unfinished::PastDeadline),
            outcome => write_error(outcome, reply).expect("a read needs no memory of the store"),
        }
        Ok(steps_max - execution.steps_left())
    }

    /// Returns an error if one of `keys` has expired by the leader's clock, but not by log time.
    pub fn check_deadlines(
        &self,
        reading: Reading,
        db: u8,
        mut keys: Args<'_>,
    ) -> Result<(), PastDeadline> {
        let log = CallLog::default();
        let execution = self.begin_read(reading, db, usize::MAX, &log);
        let view = View { store: self, execution: &execution };
        if keys.all(|key| view.find(key).is_ok()) { Ok(()) } else { Err(PastDeadline) }
    }

    fn begin_read<'a>(
        &self,
        reading: Reading,
        db: u8,
        steps_max: usize,
        log: &'a CallLog,
    ) -> Execution<'a> {
        Execution::new(db, reading.clock_ms.max(self.time_ms()), reading.seed, steps_max, log)
    }

    /// For tests and tools: applies a command to database 0, and returns its reply in RESP2.
    pub fn apply(&mut self, applying: Applying, words: &[&[u8]]) -> Reply {
        let mut reply = ReplyWriter::new(Protocol::Resp2, usize::MAX);
        self.apply_command(
            applying,
            (0, CommandBuf::of(words).as_command()),
            &[],
            &CallLog::default(),
            &mut reply,
        );
        read_back(reply)
    }

    /// Like [`Store::apply`], for a read.
    pub fn read(&self, reading: Reading, words: &[&[u8]]) -> Result<Reply, PastDeadline> {
        let (command, mut reply) =
            (CommandBuf::of(words), ReplyWriter::new(Protocol::Resp2, usize::MAX));
        let read = self.read_command(
            reading,
            (0, command.as_command()),
            STEPS_MAX,
            &CallLog::default(),
            &mut reply,
        );
        read.map(|_| read_back(reply)).map_err(|_| PastDeadline)
    }
}

fn read_back(reply: ReplyWriter) -> Reply {
    Reply::take(&mut &reply.into_bytes()[..]).expect("each command writes a whole reply")
}
