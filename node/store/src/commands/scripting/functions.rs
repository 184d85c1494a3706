//! `FUNCTION` and `FCALL`. The store keeps only a library's source and no Lua state, so each call
//! reruns the library body before it calls the function.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::calls::Target;
use super::compiled::{self, CompiledScript};
use super::libraries::{self, Function, NewLibrary};
use super::run::{Arguments, Callee, register, run};
use crate::commands::listing::matches;
use crate::commands::prelude::*;
use crate::commands::rdb::{Reader, Writer};
use crate::keyspace::{FUNCTIONS, LIBRARIES};
use crate::resp::inline;
use crate::state::Execution;

/// The opcode that precedes each library's source in a `FUNCTION DUMP` payload.
const LIBRARY_OPCODE: u8 = 245;
/// The only supported scripting engine.
const ENGINE: &str = "LUA";

/// `FCALL function numkeys [key …] [argument …]`
pub(super) fn fcall(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let db = db.open()?;
    let call = Call::find(db.view(), args)?;
    call.run((Target::Writable(db.store), db.execution), reply)
}

/// `FCALL_RO function numkeys [key …] [argument …]`
pub(super) fn fcall_ro(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let view = view.open()?;
    Call::find(view, args)?.run((Target::ReadOnly(view.store), view.execution), reply)
}

struct Call<'a> {
    library: Rc<CompiledScript>,
    name: Vec<u8>,
    flags: lua::Flags,
    arguments: Arguments<'a>,
}

impl<'a> Call<'a> {
    /// An unknown function is reported before invalid arguments, as in Redis.
    fn find(view: View<'_>, mut args: Args<'a>) -> Outcome<Call<'a>> {
        let not_found = || error("ERR Function not found");
        let function = libraries::function(view.store, args.word()?).ok_or_else(not_found)?;
        let library = libraries::library(view.store, function.library).ok_or_else(not_found)?;
        let key_count = args.integer().map_err(|_| error("ERR Bad number of keys provided"))?;
        Ok(Call {
            arguments: Arguments::new(key_count, args)?,
            library: compiled::get(view.execution, lua::Kind::Library, library.sha, library.text)?,
            name: function.name.to_vec(),
            flags: function.flags,
        })
    }

    fn run(self, target: (Target<'_>, &Execution), reply: &mut ReplyWriter) -> Outcome {
        let callee = Callee { code: &self.library.code, name: &self.name, flags: Some(self.flags) };
        run(callee, self.arguments, target, reply)
    }
}

/// `FUNCTION LOAD [REPLACE] text`
pub(super) fn load(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let mut replaces = false;
    while args.len() > 1 {
        if !args.flag("replace") {
            return Err(error(format!("ERR Unknown option given: {}", for_display(args.word()?))));
        }
        replaces = true;
    }
    let text = args.word()?;
    let name = library_name(text)?;
    let mut db = db.open()?;
    if !replaces && libraries::library(db.store, &name).is_some() {
        return Err(library_exists_error(&name));
    }
    let library = prepare(db.view(), name, text)?;
    libraries::remove(&mut db, &library.name)?;
    libraries::insert(&mut db, &library)?;
    reply.bulk(library.name);
    Ok(())
}

fn library_exists_error(name: &[u8]) -> Stop {
    error(format!("ERR Library '{}' already exists", for_display(name)))
}

/// Parses a library's shebang line: `#!lua name=NAME`.
fn library_name(text: &[u8]) -> Outcome<Vec<u8>> {
    /// Bounds the memory used to split the line into words. A valid line contains little more than
    /// a name.
    const LINE_BYTES_MAX: usize = 128 << 10;
    if !text.starts_with(b"#!") {
        return Err(error("ERR Missing library metadata"));
    }
    let invalid = || error("ERR Invalid library metadata");
    let start = &text[..text.len().min(LINE_BYTES_MAX)];
    let (line, _) = compiled::split_first_line(start).ok_or_else(invalid)?;
    let mut scratch = Vec::new();
    let ranges = inline::split(line, &mut scratch).ok_or_else(invalid)?;
    let mut words = ranges.into_iter().map(|range| &scratch[range]);
    let engine = words.next().and_then(|word| word.strip_prefix(b"#!")).ok_or_else(invalid)?;
    let mut name = None;
    for word in words {
        let (key, value) = word.split_at(word.len().min("name=".len()));
        if !key.eq_ignore_ascii_case(b"name=") {
            return Err(error(format!("ERR Invalid metadata value given: {}", for_display(word))));
        }
        if name.replace(value).is_some() {
            return Err(error(
                "ERR Invalid metadata value, name argument was given multiple times",
            ));
        }
    }
    let name = name.ok_or(error("ERR Library name was not given"))?;
    if !lua::is_valid_name(name) {
        return Err(error(lua::INVALID_NAME));
    }
    if !engine.eq_ignore_ascii_case(ENGINE.as_bytes()) {
        return Err(error(format!("ERR Engine '{}' not found", for_display(engine))));
    }
    Ok(name.to_vec())
}

/// Compiles a library and runs its body.
fn prepare<'a>(view: View<'_>, name: Vec<u8>, text: &'a [u8]) -> Outcome<NewLibrary<'a>> {
    let sha = lua::sha1_hex(text);
    let functions =
        register(&*compiled::get(view.execution, lua::Kind::Library, sha, text)?, view)?;
    if functions.is_empty() {
        return Err(error("ERR No functions registered"));
    }
    Ok(NewLibrary { name, sha, text, functions })
}

/// `FUNCTION DELETE library`
pub(super) fn delete(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    if !libraries::remove(&mut db.open()?, args.word()?)? {
        return Err(error("ERR Library not found"));
    }
    reply.ok();
    Ok(())
}

/// `FUNCTION FLUSH [ASYNC | SYNC]`
pub(super) fn flush(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    if args.len() > 1 {
        return Err(too_many_arguments("flush"));
    }
    if !(args.is_empty() || args.flag("async") || args.flag("sync")) {
        return Err(error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    libraries::clear(&mut db.open()?);
    reply.ok();
    Ok(())
}

fn too_many_arguments(subcommand: &str) -> Stop {
    error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try FUNCTION HELP."
    ))
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
pub(super) fn list(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (mut pattern, mut with_code) = (None, false);
    while let Some(word) = args.peek() {
        if !with_code && args.flag("withcode") {
            with_code = true;
        } else if pattern.is_none() && args.flag("libraryname") {
            let given = args.next().ok_or(error("ERR library name argument was not given"))?;
            pattern = Some(given.to_ascii_lowercase());
        } else {
            return Err(error(format!("ERR Unknown argument {}", for_display(word))));
        }
    }
    let view = view.open()?;
    let pattern = pattern.as_deref().unwrap_or(b"*");
    let mut listed = Vec::new();
    for library in libraries::all(view)? {
        if matches(view, pattern, &library.name.to_ascii_lowercase())? {
            view.budget().push(&mut listed, library)?;
        }
    }
    reply.array(listed.len());
    for library in listed {
        reply.map(3 + usize::from(with_code));
        reply.bulk("library_name");
        reply.bulk(library.name);
        reply.bulk("engine");
        reply.bulk(ENGINE);
        reply.bulk("functions");
        let functions = library.functions(view)?;
        reply.array(functions.len());
        for function in functions {
            view.spend(function.description.unwrap_or_default().len() / STEP_BYTES)?;
            describe(&function, reply);
        }
        if with_code {
            view.spend(library.text.len() / STEP_BYTES)?;
            reply.bulk("library_code");
            reply.bulk(library.text);
        }
    }
    Ok(())
}

fn describe(function: &Function<'_>, reply: &mut ReplyWriter) {
    reply.map(3);
    reply.bulk("name");
    reply.bulk(function.name);
    reply.bulk("description");
    reply.bulk_or_null(function.description);
    reply.bulk("flags");
    reply.set(function.flags.names().count());
    for name in function.flags.names() {
        reply.status(name);
    }
}

/// `FUNCTION STATS`. `running_script` is always null, because a read sees the store only between
/// commands, never while a function is running.
pub(super) fn stats(_: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let keyspace = &view.open()?.store.keyspace;
    reply.map(2);
    reply.bulk("running_script");
    reply.null();
    reply.bulk("engines");
    reply.map(1);
    reply.bulk(ENGINE);
    reply.map(2);
    reply.bulk("libraries_count");
    reply.count(keyspace.database(LIBRARIES).table.len());
    reply.bulk("functions_count");
    reply.count(keyspace.database(FUNCTIONS).table.len());
    Ok(())
}

/// `FUNCTION DUMP`
pub(super) fn dump(_: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let view = view.open()?;
    let mut out = Writer::new(view);
    for library in libraries::all(view)? {
        out.bytes(&[LIBRARY_OPCODE])?;
        out.string(library.text)?;
    }
    reply.bulk(out.finish());
    Ok(())
}

/// What `FUNCTION RESTORE` does with the existing libraries.
#[derive(PartialEq)]
enum Policy {
    Flush,
    Append,
    Replace,
}

/// `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]`
pub(super) fn restore(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let payload = args.word()?;
    if args.len() > 1 {
        return Err(too_many_arguments("restore"));
    }
    let policy = match args.keyword().as_deref() {
        Some(b"flush") => Policy::Flush,
        Some(b"append") | None => Policy::Append,
        Some(b"replace") => Policy::Replace,
        Some(_) => {
            return Err(error(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
    };
    let mut db = db.open()?;
    if policy == Policy::Flush {
        libraries::clear(&mut db);
    }
    // Remove every library being replaced before inserting any new one, because a function may have
    // moved to another library.
    let mut input = Reader::open(payload, db.execution, db.store.version())?;
    let (mut names, mut restored) = (BTreeSet::new(), Vec::new());
    while !input.is_at_end() {
        if input.bytes()? != [LIBRARY_OPCODE] {
            return Err(error("ERR given type is not a function"));
        }
        let text = input.string()?;
        let name = library_name(&text)?;
        if !names.insert(name.clone()) {
            return Err(library_exists_error(&name));
        }
        if libraries::remove(&mut db, &name)? && policy == Policy::Append {
            return Err(error(format!("ERR Library {} already exists", for_display(&name))));
        }
        db.execution.spend(text.len())?;
        restored.push((name, text));
    }
    for (name, text) in restored {
        let library = prepare(db.view(), name, &text)?;
        libraries::insert(&mut db, &library)?;
    }
    reply.ok();
    Ok(())
}
