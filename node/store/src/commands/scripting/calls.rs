//! Executes the commands that a script issues with `redis.call`, and charges them to the calling
//! request's budget.

use crate::budget::Limit;
use crate::commands::{self, acl, execute, info};
use crate::keyspace::Compaction;
use crate::resp::{Command, CommandBuf, Protocol, Reply, ReplyWriter};
use crate::spec::{ConnectionEffect, Spec, database, wrong_number_of_arguments};
use crate::state::{Execution, Outcome, Stop, Store, View, error};

/// One step of a request's work budget takes about as long as this many Lua interpreter steps.
pub(super) const LUA_STEPS_PER_STEP: usize = 4;
const CALL_STEPS: usize = 16;
/// Budget steps charged per argument, because each one can trigger a search through a packed
/// collection.
const ARGUMENT_STEPS: usize = 6;
/// The budget steps charged for a write without keys, such as `FLUSHALL`, which modifies whole
/// databases.
const DATABASE_STEPS: usize = 10_000;
/// The budget steps charged for `INFO`, which samples expiration times in all databases.
const INFO_STEPS: usize = 4_000;
/// One budget step is charged per this many bytes of a command or its reply.
const BYTES_PER_STEP: usize = 32;
/// Initial capacity of the command buffer, chosen so that it rarely has to grow.
const INITIAL_COMMAND_BYTES: usize = 512;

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

/// A running script's interface to the store.
pub(super) struct Calls<'a> {
    target: Target<'a>,
    /// The execution context of the command that started the script, such as `EVAL`.
    outer: &'a Execution<'a>,
    /// The selected database. A `SELECT` in a script does not affect the client.
    db: u8,
    compaction: Compaction,
    command: CommandBuf,
    reply: ReplyWriter,
    /// The reason the store aborted the script.
    failure: Option<Stop>,
}

impl<'a> Calls<'a> {
    pub(super) fn new(target: Target<'a>, outer: &'a Execution<'a>) -> Calls<'a> {
        Calls {
            compaction: target.store().keyspace.begin_compaction(),
            target,
            outer,
            db: outer.db.get(),
            command: CommandBuf::default(),
            reply: ReplyWriter::default(),
            failure: None,
        }
    }

    pub(super) fn into_failure(self) -> Option<Stop> {
        self.failure
    }

    /// Looks up a Redis command. A command from a newer store version is treated as unknown, just
    /// as on a node running an older release.
    fn find(&self, command: Command<'_>) -> Option<&'static Spec> {
        commands::find(command).ok().filter(|spec| spec.since <= self.target.store().version())
    }

    fn execute(&mut self, command: Command<'_>, reply: &mut ReplyWriter) -> Outcome {
        let spec =
            self.find(command).ok_or(error("ERR Unknown Redis command called from script"))?;
        if !spec.accepts_argument_count(command.len()) {
            return Err(error("ERR Wrong number of args calling Redis command from script"));
        }
        if !spec.is_data() || !spec.serves_scripts {
            if spec.serves_scripts {
                self.ensure_permitted(spec, command)?;
            }
            let log = self.outer.log();
            return log.observe(spec.label(), (self.db, command), || {
                self.execute_local(spec, command, reply)
            });
        }
        let execution = &self.outer.inner(self.db);
        if spec.is_read() {
            return execute::read(
                View { store: self.target.store(), execution },
                spec,
                command,
                reply,
            );
        }
        let Target::Writable(store) = &mut self.target else {
            self.ensure_permitted(spec, command)?;
            return Err(error("ERR Write commands are not allowed from read-only scripts."));
        };
        if spec.keys.is_empty() && !spec.publishes {
            execution.spend(DATABASE_STEPS)?;
        }
        execute::run_found(store, execution, spec, command, reply)?;
        store.keyspace.compact(&mut self.compaction);
        Ok(())
    }

    /// Checks permissions for a command that does not go through `execute.rs`.
    fn ensure_permitted(&self, spec: &'static Spec, command: Command<'_>) -> Outcome {
        let execution = &self.outer.inner(self.db);
        acl::ensure_permitted(View { store: self.target.store(), execution }, spec, command)
    }

    /// Implements `redis.acl_check_cmd`.
    fn check_and_charge(&self, words: &[&[u8]]) -> Outcome<Option<bool>> {
        self.charge_for_copy(words)?;
        let words = CommandBuf::of(words);
        let Some(spec) = self.find(words.as_command()) else { return Ok(None) };
        let view = View { store: self.target.store(), execution: self.outer };
        Ok(Some(
            acl::denial(
                view.permissions(),
                spec,
                words.as_command(),
                view.store.version(),
                view.budget(),
            )?
            .is_none(),
        ))
    }

    /// Returns the result of `work` and its cost in Lua interpreter steps. An error aborts the
    /// script.
    fn run_metered<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Outcome<T>,
    ) -> Result<(T, u64), lua::Stop> {
        let budget = self.outer.budget();
        let steps_before = budget.steps_left();
        let result = budget.for_command(|| work(self)).map_err(|stop| {
            self.failure = Some(stop);
            lua::Stop::OutOfSteps
        })?;
        Ok((result, ((steps_before - budget.steps_left()) * LUA_STEPS_PER_STEP) as u64))
    }

    /// Charges the budget for copying a command's arguments. Returns the length of the encoded
    /// command.
    fn charge_for_copy(&self, words: &[&[u8]]) -> Outcome<usize> {
        let budget = self.outer.budget();
        // Many arguments can refer to the same long string, so their total size can exceed Lua's
        // memory limit.
        let bytes: usize = words.iter().map(|word| size_of::<u32>() + word.len()).sum();
        if bytes > self.target.store().working_bytes() {
            return Err(Limit::Memory.into());
        }
        budget.hold(bytes)?;
        budget.spend(CALL_STEPS + ARGUMENT_STEPS * words.len() + bytes / BYTES_PER_STEP)?;
        Ok(bytes)
    }

    /// Executes a command and leaves its reply or error in `self.reply`.
    fn call_and_charge(&mut self, words: &[&[u8]], protocol: Protocol) -> Outcome {
        let (budget, bytes) = (self.outer.budget(), self.charge_for_copy(words)?);
        for word in words {
            self.target.store().check_length(word.len())?;
        }
        let mut reply = std::mem::take(&mut self.reply);
        // The reply is charged to the step budget only after it is written, so cap its size at what
        // the remaining budget can cover.
        let paid_bytes_max = (budget.steps_left() + 1).saturating_mul(BYTES_PER_STEP);
        reply.restart(protocol, budget.bytes_left().min(paid_bytes_max));
        let mut command = std::mem::take(&mut self.command);
        command.clear();
        command.reserve(bytes.max(INITIAL_COMMAND_BYTES));
        for word in words {
            command.push(word);
        }
        execute::write_error(self.execute(command.as_command(), &mut reply), &mut reply)?;
        budget.spend(reply.len_bytes() / BYTES_PER_STEP)?;
        budget.hold(reply.len_bytes())?;
        if !reply.is_complete() {
            return Err(Limit::Memory.into());
        }
        /// A command buffer larger than this is freed instead of reused, because the memory budget
        /// stops accounting for it after the call.
        const KEPT_BYTES_MAX: usize = 64 << 10;
        if bytes <= KEPT_BYTES_MAX {
            self.command = command;
        }
        self.reply = reply;
        Ok(())
    }

    /// Executes the few non-data commands whose replies are identical on all nodes.
    fn execute_local(
        &mut self,
        spec: &Spec,
        command: Command<'_>,
        reply: &mut ReplyWriter,
    ) -> Outcome {
        let mut args = spec.arguments(command);
        match (spec.name, args.len()) {
            _ if spec.connection_effect == ConnectionEffect::Selects => {
                self.db = database(args.word()?)?;
                reply.ok();
            }
            ("ping", 0) => reply.status("PONG"),
            ("ping" | "echo", 1) => reply.bulk(args.word()?),
            ("ping", _) => return Err(wrong_number_of_arguments("ping").into()),
            // `WAIT` and `WAITAOF` count the replicas that have received the script's writes. In
            // Redis, that count is 0 until the script finishes.
            ("wait", _) => reply.integer(0),
            ("waitaof", _) => Reply::Array(vec![Reply::Integer(0); 2]).write(reply),
            ("time", _) => {
                self.outer.log().note_chance();
                let ms =
                    self.outer.now_ms.saturating_add_signed(self.target.store().wall_offset_ms());
                let parts = [(ms / 1000).to_string(), (ms % 1000 * 1000).to_string()];
                Reply::Array(Reply::bulks(parts)).write(reply);
            }
            ("info", count) if self.target.store().version() >= 2 => {
                self.outer.spend(INFO_STEPS)?;
                self.outer.budget().hold_items::<&[u8]>(count)?;
                info::info_for_script(self.target.store(), &Vec::from_iter(args)).write(reply);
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
    ) -> Result<lua::CommandReply<'_>, lua::Stop> {
        let protocol = match protocol {
            lua::Protocol::Resp2 => Protocol::Resp2,
            lua::Protocol::Resp3 => Protocol::Resp3,
        };
        let ((), steps) = self.run_metered(|calls| calls.call_and_charge(words, protocol))?;
        Ok(lua::CommandReply { reply: self.reply.make_contiguous(), steps })
    }

    fn cancel_flag(&self) -> Option<lua::Cancel> {
        self.outer.budget().cancel_flag()
    }

    fn allows(&mut self, words: &[&[u8]]) -> Result<(Option<bool>, u64), lua::Stop> {
        self.run_metered(|calls| calls.check_and_charge(words))
    }
}
