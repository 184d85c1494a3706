//! The `COMMAND` command. Client libraries use it to find the keys in the arguments of a command.
//!
//! There is no `COMMAND DOCS`. If `redis-cli` gets an error for it, it shows its own help texts.

use super::{PATTERN_STEPS, carried, find, table};
use crate::resp::Reply;
use crate::spec::{CommandContext, Keys, Spec, answer, help, syntax_error};
use crate::store::glob;

const FLAGS: &str = "loading stale @connection";
const ANY_ORDER: &str = "nondeterministic_output_order";

pub(super) const COMMANDS: &[Spec] =
    &[answer("command", -1, FLAGS, info).tips(ANY_ORDER).subcommands(SUBCOMMANDS)];

const SUBCOMMANDS: &[Spec] = &[
    answer("command|count", 2, FLAGS, |_, _| Ok(Reply::Integer(table::COMMANDS.len() as i64))),
    answer("command|getkeys", -4, FLAGS, getkeys).with_values(),
    answer("command|getkeysandflags", -4, FLAGS, getkeysandflags).with_values(),
    answer("command|info", -2, FLAGS, info).tips(ANY_ORDER),
    answer("command|list", -2, FLAGS, list).tips(ANY_ORDER),
    help("command|help", FLAGS),
];

/// `COMMAND`, or `COMMAND INFO [name …]`. The name of a subcommand is written as `client|id`.
fn info(_context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    if argv.len() <= 2 {
        return Ok(Reply::Array(table::COMMANDS.iter().map(info_of).collect()));
    }
    let one = |name: &&[u8]| named(name).map_or(Reply::Null, info_of);
    Ok(Reply::Array(argv[2..].iter().map(one).collect()))
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
fn list(_context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let words: Vec<_> = argv[2..].iter().map(|word| word.to_ascii_lowercase()).collect();
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let (mut steps, mut names) = (PATTERN_STEPS, Vec::new());
    for spec in table::COMMANDS.iter().flat_map(|spec| [spec].into_iter().chain(spec.subcommands)) {
        let is_wanted = match words[..] {
            [] => true,
            [b"filterby", b"module", _] => false,
            [b"filterby", b"aclcat", name] => categories(spec).any(|own| own.as_bytes() == name),
            [b"filterby", b"pattern", pattern] => {
                glob::matches(pattern, spec.name.as_bytes(), &mut steps)?
            }
            _ => return Err(syntax_error()),
        };
        names.extend(is_wanted.then_some(spec.name));
    }
    Ok(Reply::Array(Reply::bulks(names)))
}

fn getkeys(_context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let (spec, command) = keys_of(&argv[2..])?;
    Ok(Reply::Array(Reply::bulks(spec.keys(command))))
}

fn getkeysandflags(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let (spec, command) = keys_of(&argv[2..])?;
    let access = |keys: &Keys| keys.access_of.map_or(keys.access, |access_of| access_of(command));
    let keys = spec.keys.iter().flat_map(|keys| {
        let access = Reply::Set(Reply::statuses(access(keys).split(' ')));
        keys.of(command).map(move |key| Reply::Array(vec![Reply::bulk(key), access.clone()]))
    });
    Ok(Reply::Array(keys.collect()))
}

fn keys_of<'a>(command: &'a [&'a [u8]]) -> Result<(&'static Spec, &'a [&'a [u8]]), Reply> {
    let spec = find(command).map_err(|_| Reply::error("ERR Invalid command specified"))?;
    let (spec, command) = carried(spec, command);
    if spec.keys.is_empty() {
        return Err(Reply::error("ERR The command has no key arguments"));
    }
    if !spec.accepts(command.len()) {
        return Err(Reply::error("ERR Invalid number of arguments specified for command"));
    }
    Ok((spec, command))
}

/// Finds a command or subcommand by its full name, such as `get` or `client|id`.
fn named(name: &[u8]) -> Option<&'static Spec> {
    let words: Vec<&[u8]> = name.splitn(2, |byte| *byte == b'|').collect();
    find(&words).ok().filter(|spec| name.eq_ignore_ascii_case(spec.name.as_bytes()))
}

fn info_of(spec: &Spec) -> Reply {
    let (first, last, step) = spec.key_range();
    Reply::Array(vec![
        Reply::bulk(spec.name),
        Reply::Integer(i64::from(spec.arity)),
        Reply::Set(Reply::statuses(words(spec.flags).filter(|flag| !flag.starts_with('@')))),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
        Reply::Set(categories(spec).map(|name| Reply::Simple(format!("@{name}").into())).collect()),
        Reply::Set(Reply::bulks(words(spec.tips))),
        Reply::Set(spec.keys.iter().map(key_specification).collect()),
        Reply::Set(spec.subcommands.iter().map(info_of).collect()),
    ])
}

fn key_specification(keys: &Keys) -> Reply {
    let mut fields = Vec::new();
    if !keys.notes.is_empty() {
        fields.push(("notes", Reply::bulk(keys.notes)));
    }
    fields.push(("flags", Reply::Set(Reply::statuses(words(keys.access)))));
    let index = Reply::map([("index", Reply::Integer(keys.first as i64))]);
    fields.push(("begin_search", Reply::map([("type", Reply::bulk("index")), ("spec", index)])));
    let range = Reply::map([
        ("lastkey", Reply::Integer(i64::from(keys.last))),
        ("keystep", Reply::Integer(keys.step as i64)),
        ("limit", Reply::Integer(0)),
    ]);
    fields.push(("find_keys", Reply::map([("type", Reply::bulk("range")), ("spec", range)])));
    Reply::map(fields)
}

/// Returns all ACL categories of a command, in the order of Redis.
fn categories(spec: &Spec) -> impl Iterator<Item = &'static str> {
    const ORDER: &str = "keyspace read write set sortedset list hash string bitmap hyperloglog geo \
        stream pubsub admin fast slow blocking dangerous connection transaction scripting";
    let has_flag = |flag| words(spec.flags).any(|own| own == flag);
    words(ORDER).filter(move |name| match *name {
        "read" => has_flag("readonly"),
        "write" | "fast" => has_flag(name),
        "slow" => !has_flag("fast"),
        "admin" | "dangerous" if has_flag("admin") => true,
        _ => words(spec.flags).any(|flag| flag.strip_prefix('@') == Some(name)),
    })
}

fn words(text: &'static str) -> impl Iterator<Item = &'static str> {
    text.split(' ').filter(|word| !word.is_empty())
}
