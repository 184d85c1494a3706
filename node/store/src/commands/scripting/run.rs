//! Runs a script, a function or the body of a library with the steps of its command.

use smallvec::SmallVec;

use super::calls::{Calls, LUA_STEPS_PER_STEP, Target};
use super::compiled::Compiled;
use crate::commands::prelude::*;
use crate::resp::Protocol;
use crate::state::{Execution, STEPS_MAX, Store};

/// The script or the function that a command calls.
pub(super) struct Callee<'a> {
    pub(super) code: &'a lua::Script,
    /// The SHA-1 of a script, or the name of a function.
    pub(super) name: &'a [u8],
    /// `None` for a script that declares no flags. Only `no-writes` has an effect.
    pub(super) flags: Option<lua::Flags>,
}

impl Callee<'_> {
    pub(super) fn script(script: &Compiled) -> Callee<'_> {
        Callee { code: &script.code, name: &script.sha, flags: script.flags }
    }
}

/// `[key …] [argument …]`
pub(super) struct Arguments<'a> {
    key_count: usize,
    words: Args<'a>,
}

impl<'a> Arguments<'a> {
    pub(super) fn new(key_count: i64, words: Args<'a>) -> Outcome<Arguments<'a>> {
        let key_count = usize::try_from(key_count)
            .map_err(|_| error("ERR Number of keys can't be negative"))?;
        if key_count > words.len() {
            return Err(error("ERR Number of keys can't be greater than number of args"));
        }
        Ok(Arguments { key_count, words })
    }
}

pub(super) fn run(
    callee: Callee<'_>,
    arguments: Arguments<'_>,
    (target, execution): (Target<'_>, &Execution),
    reply: &mut ReplyWriter,
) -> Outcome {
    let target = match (target, callee.flags.map(lua::Flags::may_write)) {
        (Target::ReadOnly(_), Some(true)) => {
            return Err(error("ERR Can not execute a script with write flag using *_ro command."));
        }
        (Target::Writable(store), Some(false)) => Target::ReadOnly(store),
        (target, _) => target,
    };
    execution.spend(arguments.words.len())?;
    let steps_max = execution.steps_left();
    let words = SmallVec::<[_; 8]>::from_iter(arguments.words);
    let (keys, arguments) = words.split_at(arguments.key_count);
    let budget = budget(target.store(), execution);
    let input = lua::Input {
        name: str::from_utf8(callee.name).unwrap_or_default(),
        keys,
        arguments,
        protocol: match reply.protocol() {
            Protocol::Resp2 => lua::Protocol::Resp2,
            Protocol::Resp3 => lua::Protocol::Resp3,
        },
        seed: execution.random(),
        budget,
    };
    let mut calls = Calls::new(target, execution);
    let outcome = callee.code.run(&input, &mut calls);
    calls.list_declared(keys);
    let paid = pay(execution, outcome.steps);
    match outcome.reply {
        Ok(encoded) => paid.map(|()| reply.encoded(&encoded)),
        Err(limit) => {
            Err(calls.into_failure().unwrap_or_else(|| exceeded(limit, steps_max, budget)))
        }
    }
}

/// Runs the body of a library, and returns the functions that it registers.
pub(super) fn register(library: &Compiled, view: View<'_>) -> Outcome<Vec<lua::Function>> {
    let View { store, execution } = view;
    // One `FUNCTION RESTORE` can compile many libraries from a short payload.
    pay(execution, library.code.compile_steps())?;
    let budget = budget(store, execution);
    let (functions, steps) = library.code.functions(budget);
    pay(execution, steps)?;
    functions.map_err(|problem| {
        let reason = match problem {
            lua::LoadError::Failed(message) => shown(&message),
            lua::LoadError::Stopped(lua::Stop::OutOfSteps) => "ERR FUNCTION LOAD timeout".into(),
            lua::LoadError::Stopped(lua::Stop::OutOfMemory) => {
                format!(
                    "ERR the library allocated more than {} bytes in total",
                    budget.memory_bytes
                )
            }
        };
        error(format!("ERR Error registering functions: {reason}"))
    })
}

fn budget(store: &Store, execution: &Execution) -> lua::Budget {
    let steps = execution.steps_left().saturating_mul(LUA_STEPS_PER_STEP) as u64;
    lua::Budget { steps, memory_bytes: store.script_bytes_max() }
}

fn pay(execution: &Execution, lua_steps: u64) -> Outcome {
    execution.spend(lua_steps as usize / LUA_STEPS_PER_STEP)
}

fn exceeded(limit: lua::Stop, steps_max: usize, budget: lua::Budget) -> Stop {
    match limit {
        // A read first gets a small budget. The node then repeats it with the whole budget.
        lua::Stop::OutOfSteps if steps_max < STEPS_MAX / 2 => Stop::OutOfSteps,
        lua::Stop::OutOfSteps => error(
            "ERR the script was stopped and has changed nothing, because it ran too long: do less \
             work in one script",
        ),
        lua::Stop::OutOfMemory => error(format!(
            "ERR the script was stopped and has changed nothing, because it allocated more than {} \
             bytes in total: do less work in one script",
            budget.memory_bytes
        )),
    }
}
