//! The `COMMAND` command. Client libraries use it to locate the keys in a command's arguments.
//!
//! `COMMAND DOCS` is not implemented. When it fails, `redis-cli` falls back to its built-in help.

use super::{PATTERN_STEPS, find};
use crate::permissions::Categories;
use crate::resp::glob;
use crate::resp::{Command, CommandBuf, Reply};
use crate::spec::{
    Begin, CommandContext, Find, Keys, Spec, for_display, help, local, syntax_error,
};

const FLAGS: &str = "loading stale @connection";
const ANY_ORDER: &str = "nondeterministic_output_order";

pub(super) const COMMANDS: &[Spec] =
    &[local("command", -1, FLAGS, info).tips(ANY_ORDER).subcommands(SUBCOMMANDS)];

const SUBCOMMANDS: &[Spec] = &[
    local("command|count", 2, FLAGS, |_, _| Ok(Reply::Integer(super::COMMANDS.len() as i64))),
    local("command|getkeys", -3, FLAGS, getkeys),
    local("command|getkeysandflags", -3, FLAGS, getkeysandflags),
    local("command|info", -2, FLAGS, info).tips(ANY_ORDER),
    local("command|list", -2, FLAGS, list).tips(ANY_ORDER),
    help("command|help", FLAGS),
];

/// `COMMAND` or `COMMAND INFO [name …]`. A subcommand is named in the form `client|id`.
fn info(_context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    if argv.len() <= 2 {
        return Ok(Reply::Array(super::COMMANDS.iter().map(command_info).collect()));
    }
    let one = |name: &&[u8]| find_by_full_name(name).map_or(Reply::Null, command_info);
    Ok(Reply::Array(argv[2..].iter().map(one).collect()))
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
fn list(_context: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let words: Vec<_> = argv[2..].iter().map(|word| word.to_ascii_lowercase()).collect();
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let (mut steps, mut names) = (PATTERN_STEPS, Vec::new());
    for spec in super::COMMANDS.iter().flat_map(|spec| [spec].into_iter().chain(spec.subcommands)) {
        let is_wanted = match words[..] {
            [] => true,
            [b"filterby", b"module", _] => false,
            [b"filterby", b"aclcat", name] => {
                spec.categories.names().any(|own| own.as_bytes() == name)
            }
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
    let command = CommandBuf::of(&argv[2..]);
    let (spec, command) = find_command_with_keys(command.as_command())?;
    Ok(Reply::Array(Reply::bulks(spec.keys(command))))
}

fn getkeysandflags(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let command = CommandBuf::of(&argv[2..]);
    let (spec, command) = find_command_with_keys(command.as_command())?;
    let keys = spec.keys.iter().flat_map(|keys| {
        let access = Reply::Set(Reply::statuses(keys.flags(command, crate::STORE_VERSION_NEWEST)));
        keys.of(command).map(move |key| Reply::Array(vec![Reply::bulk(key), access.clone()]))
    });
    Ok(Reply::Array(keys.collect()))
}

fn find_command_with_keys(command: Command<'_>) -> Result<(&'static Spec, Command<'_>), Reply> {
    let spec = find(command).map_err(|_| Reply::error("ERR Invalid command specified"))?;
    if spec.keys.is_empty() {
        return Err(Reply::error("ERR The command has no key arguments"));
    }
    if !spec.accepts_argument_count(command.len()) {
        return Err(Reply::error("ERR Invalid number of arguments specified for command"));
    }
    // For scripts, Redis does not validate the key count here.
    if !spec.runs_script && spec.keys.iter().any(|keys| keys.has_invalid_count(command)) {
        return Err(Reply::error("ERR Invalid arguments specified for command"));
    }
    Ok((spec, command))
}

/// Finds a command or subcommand by its full name, such as `get` or `client|id`.
pub(super) fn find_by_full_name(name: &[u8]) -> Option<&'static Spec> {
    let words = CommandBuf::of(name.splitn(2, |byte| *byte == b'|'));
    find(words.as_command()).ok().filter(|spec| name.eq_ignore_ascii_case(spec.name.as_bytes()))
}

fn command_info(spec: &Spec) -> Reply {
    let subcommands = Vec::from_iter(spec.subcommands.iter().map(command_info));
    let (first, last, step) = spec.key_range();
    Reply::Array(vec![
        Reply::bulk(spec.name),
        Reply::Integer(i64::from(spec.arity)),
        Reply::Set(Reply::statuses(words(spec.flags).filter(|flag| !flag.starts_with('@')))),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
        Reply::Set(
            spec.categories.names().map(|name| Reply::Simple(format!("@{name}").into())).collect(),
        ),
        Reply::Set(Reply::bulks(words(spec.tips))),
        Reply::Set(spec.keys.iter().map(key_specification).collect()),
        if subcommands.is_empty() { Reply::Set(subcommands) } else { Reply::Array(subcommands) },
    ])
}

fn key_specification(keys: &Keys) -> Reply {
    let mut fields = Vec::new();
    if !keys.notes.is_empty() {
        fields.push(("notes", Reply::bulk(keys.notes)));
    }
    fields.push(("flags", Reply::Set(Reply::statuses(words(keys.access)))));
    let number = |name, number: i64| (name, Reply::Integer(number));
    let (kind, begin) = match keys.begin {
        Begin::At(index) => ("index", vec![number("index", index as i64)]),
        Begin::After { keyword, from, .. } => {
            ("keyword", vec![("keyword", Reply::bulk(keyword)), number("startfrom", from as i64)])
        }
        Begin::Unknown => ("unknown", Vec::new()),
    };
    let part = |kind, spec| Reply::map([("type", Reply::bulk(kind)), ("spec", Reply::map(spec))]);
    fields.push(("begin_search", part(kind, begin)));
    let range = |last, step, limit| {
        vec![number("lastkey", last), number("keystep", step), number("limit", limit)]
    };
    let (kind, find) = match (keys.begin, keys.find) {
        (Begin::Unknown, _) | (_, Find::By(_)) => ("unknown", Vec::new()),
        (_, Find::Range { last, step }) => ("range", range(last.into(), step as i64, 0)),
        (_, Find::Half) => ("range", range(-1, 1, 2)),
        (_, Find::CountedPairs) => {
            ("keynum", vec![number("keynumidx", 0), number("firstkey", 1), number("keystep", 2)])
        }
        (_, Find::Counted) => {
            ("keynum", vec![number("keynumidx", 0), number("firstkey", 1), number("keystep", 1)])
        }
    };
    fields.push(("find_keys", part(kind, find)));
    Reply::map(fields)
}

/// `ACL CAT [category]`
pub(super) fn acl_cat(_: &mut CommandContext<'_>, argv: &[&[u8]]) -> Result<Reply, Reply> {
    let name = match argv[2..] {
        [] => return Ok(Reply::Array(Reply::bulks(Categories::ALL.names()))),
        [name] => name,
        _ => return Err(syntax_error()),
    };
    let category = Categories::named(name)
        .ok_or_else(|| Reply::error(format!("ERR Unknown category '{}'", for_display(name))))?;
    let all = super::COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let members = all.filter(|spec| spec.categories.overlap(category));
    Ok(Reply::Array(Reply::bulks(members.map(|spec| spec.name))))
}

fn words(text: &'static str) -> impl Iterator<Item = &'static str> {
    text.split(' ').filter(|word| !word.is_empty())
}
