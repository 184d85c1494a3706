//! Runs a script, a function or a library body within the calling command's step budget.

use smallvec::SmallVec;

use super::calls::{Calls, LUA_STEPS_PER_STEP, Target};
use super::compiled::CompiledScript;
use crate::commands::prelude::*;
use crate::resp::Protocol;
use crate::state::{Execution, Store};

/// The script or function that a command calls.
pub(super) struct Callee<'a> {
    pub(super) code: &'a lua::Script,
    /// The script's SHA-1 or the function's name.
    pub(super) name: &'a [u8],
    /// `None` for a script that declares no flags. Only `no-writes` has an effect.
    pub(super) flags: Option<lua::Flags>,
}

impl Callee<'_> {
    pub(super) fn script(script: &CompiledScript) -> Callee<'_> {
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
    execution.budget().hold_items::<&[u8]>(arguments.words.len())?;
    let words = SmallVec::<[_; 32]>::from_iter(arguments.words);
    let (keys, arguments) = words.split_at(arguments.key_count);
    let budget = reserve_lua_budget(target.store(), execution)?;
    let input = lua::Input {
        name: str::from_utf8(callee.name).unwrap_or_default(),
        keys,
        arguments,
        uses_image: target.store().version() >= 3,
        protocol: match reply.protocol() {
            Protocol::Resp2 => lua::Protocol::Resp2,
            Protocol::Resp3 => lua::Protocol::Resp3,
        },
        seed: execution.random(),
        budget,
    };
    let mut calls = Calls::new(target, execution);
    let outcome = callee.code.run(&input, &mut calls);
    if outcome.has_called_random {
        execution.log().note_chance();
    }
    if let Some(stop) = calls.into_failure() {
        return Err(stop);
    }
    // Lua's step count includes the script's Redis commands, which were already charged, so charge
    // only the difference.
    let charged_steps = budget.steps - lua_steps_left(execution);
    charge(execution, outcome.steps.saturating_sub(charged_steps))?;
    let encoded = outcome.reply.map_err(to_store_limit)?;
    if encoded.starts_with(b"-") {
        execution.log().note_failed_script();
    }
    reply.append_encoded(&encoded);
    Ok(())
}

/// Runs a library body and returns the functions that it registers.
pub(super) fn register(library: &CompiledScript, view: View<'_>) -> Outcome<Vec<lua::Function>> {
    let View { store, execution } = view;
    // Charge for compilation, because one `FUNCTION RESTORE` can compile many libraries from a
    // short payload.
    charge(execution, library.code.compile_steps())?;
    let (functions, steps) = view.budget().for_command(|| -> Outcome<_> {
        Ok(library.code.functions(reserve_lua_budget(store, execution)?))
    })?;
    charge(execution, steps)?;
    functions.map_err(|problem| {
        let reason = match problem {
            lua::LoadError::Failed(message) => for_display(&message),
            // Return the error that Redis returns when a library body runs too long.
            lua::LoadError::Stopped(lua::Stop::OutOfSteps) if view.budget().steps_left() > 0 => {
                "ERR FUNCTION LOAD timeout".into()
            }
            lua::LoadError::Stopped(limit) => return to_store_limit(limit).into(),
        };
        error(format!("ERR Error registering functions: {reason}"))
    })
}

/// Gives Lua half of the request's memory budget. The other half is for the script's commands and
/// their changes.
fn reserve_lua_budget(store: &Store, execution: &Execution) -> Outcome<lua::Budget> {
    let bytes_max = (2 * store.working_bytes()).min(lua::MEMORY_BYTES);
    let memory_bytes = (execution.budget().bytes_left() / 2).min(bytes_max);
    execution.budget().hold(memory_bytes)?;
    Ok(lua::Budget { steps: lua_steps_left(execution), memory_bytes })
}

fn lua_steps_left(execution: &Execution) -> u64 {
    execution.budget().steps_left().saturating_mul(LUA_STEPS_PER_STEP) as u64
}

fn charge(execution: &Execution, lua_steps: u64) -> Outcome {
    execution.spend(lua_steps as usize / LUA_STEPS_PER_STEP)
}

fn to_store_limit(limit: lua::Stop) -> Limit {
    match limit {
        lua::Stop::OutOfSteps => Limit::Steps,
        lua::Stop::OutOfMemory => Limit::Memory,
    }
}
