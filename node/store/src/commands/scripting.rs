//! Lua scripts and functions, which are executed by the `lua` crate.
//!
//! The log contains the command itself, and every node runs the script. A script that exceeds a
//! limit is rolled back. After an ordinary error, its earlier writes are kept, as in Redis.

mod calls;
mod compiled;
mod functions;
mod libraries;
mod run;
mod sources;

use std::rc::Rc;

use self::calls::Target;
use self::compiled::CompiledScript;
pub use self::compiled::clear_compiled_scripts;
pub(crate) use self::libraries::source as library_source;
use self::run::{Arguments, Callee, run};
use super::prelude::*;
use crate::keyspace::{FUNCTIONS, LIBRARIES, SCRIPTS};
use crate::spec::{Begin, Find, container, help, local};
use crate::state::{Execution, ScriptCounts, Store};

const WRITES: &str = "noscript stale skip_monitor no_mandatory_keys movablekeys @scripting";
const READS: &str = "readonly noscript stale skip_monitor no_mandatory_keys movablekeys @scripting";
const EVERYWHERE: &str = "request_policy:all_nodes response_policy:all_succeeded";
const ALL_SHARDS: &str = "request_policy:all_shards response_policy:all_succeeded";

const fn counted_keys(access: &'static str, notes: &'static str) -> Keys {
    Keys { notes, ..Keys::new(Begin::At(2), Find::Counted, access) }
}

const WRITTEN_KEYS: &[Keys] = &[counted_keys(
    "RW access update",
    "We cannot tell how the keys will be used so we assume the worst, RW and UPDATE",
)];
const READ_KEYS: &[Keys] = &[counted_keys(
    "RO access",
    "We cannot tell how the keys will be used so we assume the worst, RO and ACCESS",
)];

pub(super) const COMMANDS: &[Spec] = &[
    write("eval", -3, WRITES, eval).keys_at(WRITTEN_KEYS),
    write("evalsha", -3, WRITES, evalsha).keys_at(&[counted_keys("RW access update", "")]),
    read("eval_ro", -3, READS, eval_ro).keys_at(READ_KEYS),
    read("evalsha_ro", -3, READS, evalsha_ro).keys_at(&[counted_keys("RO access", "")]),
    write("fcall", -3, WRITES, functions::fcall).keys_at(WRITTEN_KEYS),
    read("fcall_ro", -3, READS, functions::fcall_ro).keys_at(READ_KEYS),
    container("function", FUNCTION),
    container("script", SCRIPT),
];

const SCRIPT: &[Spec] = &[
    local("script|debug", 3, "noscript unsupported @scripting", super::unsupported::reject),
    read("script|exists", -3, "noscript @scripting", exists)
        .tips("request_policy:all_shards response_policy:agg_logical_and"),
    write("script|flush", -2, "noscript @scripting", flush).tips(EVERYWHERE),
    help("script|help", "loading stale @scripting"),
    kill("script|kill"),
    write("script|load", 3, "noscript stale @scripting", load).tips(EVERYWHERE),
];

const FUNCTION: &[Spec] = &[
    write("function|delete", 3, "write noscript @scripting", functions::delete).tips(ALL_SHARDS),
    read("function|dump", 2, "noscript @scripting", functions::dump),
    write("function|flush", -2, "write noscript @scripting", functions::flush).tips(ALL_SHARDS),
    help("function|help", "loading stale @scripting"),
    kill("function|kill"),
    read("function|list", -2, "noscript @scripting", functions::list)
        .tips("nondeterministic_output_order"),
    write("function|load", -3, "write denyoom noscript @scripting", functions::load)
        .tips(ALL_SHARDS),
    write("function|restore", -3, "write denyoom noscript @scripting", functions::restore)
        .tips(ALL_SHARDS),
    read("function|stats", 2, "noscript allow_busy @scripting", functions::stats)
        .tips("nondeterministic_output request_policy:all_shards response_policy:special"),
];

/// Defines `SCRIPT KILL` or `FUNCTION KILL`. Both always fail with `NOTBUSY`, because the step
/// budget stops every script before it would need to be killed.
const fn kill(name: &'static str) -> Spec {
    local(name, 2, "noscript allow_busy @scripting", |_, _| {
        Err(Reply::error("NOTBUSY No scripts in execution right now."))
    })
    .tips("request_policy:all_shards response_policy:one_succeeded")
}

impl Store {
    pub fn script_counts(&self) -> ScriptCounts {
        ScriptCounts {
            scripts: sources::count(self),
            libraries: self.keyspace.database(LIBRARIES).table.len(),
            functions: self.keyspace.database(FUNCTIONS).table.len(),
            memory_bytes: [SCRIPTS, LIBRARIES, FUNCTIONS]
                .map(|db| self.keyspace.database(db).memory_bytes())
                .iter()
                .sum(),
        }
    }
}

/// Parses `script numkeys [key …] [argument …]`. The script is either the source or its SHA-1.
fn parse(mut args: Args<'_>) -> Outcome<(&[u8], Arguments<'_>)> {
    let script = args.word()?;
    Ok((script, Arguments::new(args.integer()?, args)?))
}

fn parse_with_sha(args: Args<'_>) -> Outcome<(&[u8], Arguments<'_>)> {
    if args.peek().is_some_and(|sha| sha.len() != sources::SHA_BYTES) {
        return Err(no_script());
    }
    parse(args)
}

fn no_script() -> Stop {
    error("NOSCRIPT No matching script. Please use EVAL.")
}

/// `EVAL script numkeys [key …] [argument …]`
fn eval(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (text, arguments) = parse(args)?;
    let Db { store, execution } = db.open()?;
    let script = compile(execution, text)?;
    sources::cache_eval_script(store, &script.sha, text);
    run(Callee::script(&script), arguments, (Target::Writable(store), execution), reply)
}

/// `EVALSHA sha1 numkeys [key …] [argument …]`
fn evalsha(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (sha, arguments) = parse_with_sha(args)?;
    let db = db.open()?;
    let script = find(db.view(), sha)?;
    sources::record_use(db.store, &script.sha);
    run(Callee::script(&script), arguments, (Target::Writable(db.store), db.execution), reply)
}

/// `EVAL_RO script numkeys [key …] [argument …]`. It is a read, so it does not add the script to
/// the script cache.
fn eval_ro(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (text, arguments) = parse(args)?;
    let View { store, execution } = view.open()?;
    let script = compile(execution, text)?;
    run(Callee::script(&script), arguments, (Target::ReadOnly(store), execution), reply)
}

/// `EVALSHA_RO sha1 numkeys [key …] [argument …]`
fn evalsha_ro(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (sha, arguments) = parse_with_sha(args)?;
    let view = view.open()?;
    let script = find(view, sha)?;
    run(Callee::script(&script), arguments, (Target::ReadOnly(view.store), view.execution), reply)
}

fn find(view: View<'_>, sha: &[u8]) -> Outcome<Rc<CompiledScript>> {
    let (sha, text) = sources::find(view.store, sha).ok_or_else(no_script)?;
    compiled::get(view.execution, lua::Kind::Script, sha, text)
}

fn compile(execution: &Execution, text: &[u8]) -> Outcome<Rc<CompiledScript>> {
    compiled::get(execution, lua::Kind::Script, lua::sha1_hex(text), text)
}

/// `SCRIPT LOAD script`
fn load(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let text = args.word()?;
    let Db { store, execution } = db.open()?;
    let script = compile(execution, text)?;
    sources::load(store, &script.sha, text)?;
    reply.bulk(script.sha);
    Ok(())
}

/// `SCRIPT EXISTS sha1 [sha1 …]`
fn exists(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let view = view.open()?;
    view.spend(2 * args.len())?;
    reply.array(args.len());
    for sha in args {
        reply.integer(sources::find(view.store, sha).is_some().into());
    }
    Ok(())
}

/// `SCRIPT FLUSH [ASYNC | SYNC]`
fn flush(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let _ = args.flag("async") || args.flag("sync");
    if !args.is_empty() {
        return Err(error("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    db.open()?.clear(SCRIPTS);
    reply.ok();
    Ok(())
}
