//! Executes the commands of `redis.call`, and computes their price in steps of Lua.

use crate::commands::{self, execute};
use crate::resp::{Command, CommandBuf, Protocol, Reply, ReplyWriter};
use crate::spec::{Blocks, ConnectionEffect, Spec, database, wrong_number_of_arguments};
use crate::state::{Execution, MemoryIsFull, Outcome, Stop, Store, View, error};

/// A script may use this many steps of Lua for each step of its command: 100 million in total.
pub(super) const LUA_STEPS_PER_STEP: usize = 3;
const CALL_STEPS: usize = 200;
/// A word can cause a search through a packed collection.
const WORD_STEPS: usize = 100;
/// The price of a step that the command has counted itself.
const COMMAND_STEPS: usize = 10;
/// The price of a write without keys, such as `FLUSHALL`. It changes whole databases.
const DATABASE_STEPS: usize = 100_000;
/// One step pays for this many bytes of a reply, of new data, or of old values for the undo.
const BYTES_PER_STEP: usize = 2;
/// One call pays for no more data than this, because `RENAME` seems to copy a whole collection.
const PAID_BYTES_MAX: usize = 16 << 20;
/// If memory is full, a script may still need this much for the undo of commands such as `HDEL`.
const UNDO_RESERVE_BYTES: usize = 8 << 20;

pub(super) enum Target<'a> {
    ReadOnly(&'a Store),
    Writable(&'a mut Store),
}

impl Target<'_> {
    pub(super) fn store(&self) -> &Store {
        match self {
            Target::ReadOnly(store) => store,
            Target::Writable(store) => store,
        }
    }
}

/// The connection of one script to the store.
pub(super) struct Calls<'a> {
    target: Target<'a>,
    /// The execution of the command that has started the script.
    outer: &'a Execution<'a>,
    /// The selected database. A `SELECT` in a script does not affect the client.
    db: u8,
    has_read: bool,
    has_written: bool,
    /// The memory of the new data and of the old values so far.
    grown_bytes: usize,
    /// The price of the current call so far.
    steps: usize,
    command: CommandBuf,
    reply: ReplyWriter,
    /// Why the store has ended the script.
    failure: Option<Stop>,
}

impl<'a> Calls<'a> {
    pub(super) fn new(target: Target<'a>, outer: &'a Execution<'a>) -> Calls<'a> {
        Calls {
            target,
            outer,
            db: outer.db.get(),
            has_read: false,
            has_written: false,
            grown_bytes: 0,
            steps: 0,
            command: CommandBuf::default(),
            reply: ReplyWriter::default(),
            failure: None,
        }
    }

    /// Call this after the script. If it has read any key, its declared keys count as read, as in Redis 7.0.
    pub(super) fn list_declared(&self, keys: &[&[u8]]) {
        if self.has_read {
            let view = View { store: self.target.store(), execution: self.outer };
            view.list_as_read(keys.iter().copied());
        }
    }

    pub(super) fn into_failure(self) -> Option<Stop> {
        self.failure
    }

    /// A command of a later store version is unknown, as it is for a node of an older release.
    fn find(&self, command: Command<'_>) -> Option<&'static Spec> {
        commands::find(command).ok().filter(|spec| spec.since <= self.target.store().version())
    }

    fn execute(&mut self, command: Command<'_>, reply: &mut ReplyWriter) -> Outcome {
        let spec =
            self.find(command).ok_or(error("ERR Unknown Redis command called from script"))?;
        if !spec.accepts(command.len()) {
            return Err(error("ERR Wrong number of args calling Redis command from script"));
        }
        if !spec.is_data() || !spec.serves_scripts {
            let log = self.outer.log;
            return log
                .observe(spec.label(), (self.db, command), || self.answer(spec, command, reply));
        }
        if matches!(spec.blocks, Some(Blocks::Streams))
            && commands::BlockingCall::timeout_ms(spec, command).is_some()
        {
            let name = spec.name;
            return Err(error(format!(
                "ERR {name} command is not allowed with BLOCK option from scripts"
            )));
        }
        commands::check_size(spec, command)?;
        let steps_max = self.outer.steps_left();
        let execution = self.outer.inner(self.db, steps_max);
        let outcome = if spec.is_write() {
            self.write(spec, command, &execution, reply)
        } else {
            self.has_read = true;
            execute::read(
                View { store: self.target.store(), execution: &execution },
                spec,
                command,
                reply,
            )
        };
        self.steps += COMMAND_STEPS * (steps_max - execution.steps_left());
        outcome
    }

    fn write(
        &mut self,
        spec: &Spec,
        command: Command<'_>,
        execution: &Execution,
        reply: &mut ReplyWriter,
    ) -> Outcome {
        let Target::Writable(store) = &mut self.target else {
            return Err(error("ERR Write commands are not allowed from read-only scripts."));
        };
        if spec.keys.is_empty() && !spec.publishes {
            self.steps += DATABASE_STEPS;
        }
        let bytes_before = store.keyspace.bytes_with_old_values();
        match execute::run(store, execution, command, reply) {
            // Redis lets a script finish after its first write. We undo the script instead, so it
            // does not stay half done here either.
            Err(Stop::MemoryIsFull) if !self.has_written => {
                self.steps += DATABASE_STEPS;
                return Err(error(MemoryIsFull::TEXT));
            }
            outcome => outcome?,
        }
        self.has_written = true;
        let grown_bytes = store.keyspace.bytes_with_old_values().saturating_sub(bytes_before);
        self.steps += grown_bytes.min(PAID_BYTES_MAX) / BYTES_PER_STEP;
        self.grown_bytes += grown_bytes;
        if self.grown_bytes > UNDO_RESERVE_BYTES { store.check_memory() } else { Ok(()) }
    }

    /// Executes the few commands without data whose replies are equal on all nodes.
    fn answer(&mut self, spec: &Spec, command: Command<'_>, reply: &mut ReplyWriter) -> Outcome {
        let mut args = spec.arguments(command);
        match (spec.name, args.len()) {
            _ if spec.connection_effect == ConnectionEffect::Selects => {
                self.db = database(args.word()?)?;
                reply.ok();
            }
            ("ping", 0) => reply.status("PONG"),
            ("ping" | "echo", 1) => reply.bulk(args.word()?),
            ("ping", _) => return Err(wrong_number_of_arguments("ping").into()),
            ("time", _) => {
                let ms = self.outer.now_ms.saturating_add_signed(self.target.store().behind_ms());
                let parts = [(ms / 1000).to_string(), (ms % 1000 * 1000).to_string()];
                Reply::Array(Reply::bulks(parts)).write(reply);
            }
            _ => return Err(error("ERR This Redis command is not allowed from script")),
        }
        Ok(())
    }
}

impl lua::Host for Calls<'_> {
    fn call(
        &mut self,
        words: &[&[u8]],
        protocol: lua::Protocol,
    ) -> Result<lua::Answer<'_>, lua::Stop> {
        // Many words can refer to the same long string, so their sum can exceed the memory of Lua.
        let bytes: usize = words.iter().map(|word| word.len()).sum();
        if bytes > self.target.store().script_bytes_max() / 2 {
            return Err(lua::Stop::OutOfMemory);
        }
        let mut command = std::mem::take(&mut self.command);
        command.clear();
        command.reserve(bytes + words.len() * size_of::<u32>());
        for word in words {
            command.push(word);
        }
        let protocol = match protocol {
            lua::Protocol::Resp2 => Protocol::Resp2,
            lua::Protocol::Resp3 => Protocol::Resp3,
        };
        let mut reply = std::mem::take(&mut self.reply);
        // The script pays for a reply afterwards. So do not even copy one that it could never pay for.
        let bytes_max = self.target.store().reply_bytes_max();
        let paid_bytes_max = self.outer.steps_left() * LUA_STEPS_PER_STEP * BYTES_PER_STEP;
        reply.restart(protocol, bytes_max.min(paid_bytes_max));
        self.steps = CALL_STEPS + WORD_STEPS * words.len();
        match self.execute(command.as_command(), &mut reply) {
            Ok(()) => {}
            Err(Stop::Error(error)) => error.write(&mut reply),
            Err(Stop::OutOfSteps) => return Err(lua::Stop::OutOfSteps),
            Err(other) => {
                self.failure = Some(other);
                return Err(lua::Stop::OutOfMemory);
            }
        }
        if !reply.is_complete() {
            // The script ends now, so it pays here for the bytes that were copied.
            let _ = self
                .outer
                .spend(bytes_max.min(paid_bytes_max) / BYTES_PER_STEP / LUA_STEPS_PER_STEP);
            let is_unpaid = paid_bytes_max < bytes_max;
            return Err(if is_unpaid { lua::Stop::OutOfSteps } else { lua::Stop::OutOfMemory });
        }
        self.command = command;
        self.reply = reply;
        let reply = self.reply.in_one_piece();
        let steps = self.steps + reply.len() / BYTES_PER_STEP;
        Ok(lua::Answer { reply, steps: steps as u64 })
    }

    fn allows(&self, words: &[&[u8]]) -> Option<bool> {
        let spec = self.find(CommandBuf::of(words.iter().take(2)).as_command())?;
        Some(!spec.is_write() || matches!(self.target, Target::Writable(_)))
    }
}
