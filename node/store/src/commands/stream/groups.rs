//! The `XGROUP` subcommands, and the errors for a missing consumer group.

use super::editor::edit;
use super::id::Id;
use super::layout::{Group, Stream};
use crate::commands::prelude::*;

/// The `XGROUP CREATE` and `XGROUP SETID` options.
#[derive(Default)]
struct Options {
    makes_stream: bool,
    entries_read: Option<i64>,
}

impl Options {
    fn read(mut args: Args<'_>, subcommand: &str) -> Outcome<Options> {
        let mut options = Options::default();
        while !args.is_empty() {
            if subcommand == "CREATE" && args.flag("mkstream") {
                options.makes_stream = true;
            } else if args.len() >= 2 && args.flag("entriesread") {
                options.entries_read = match args.integer()? {
                    ..-1 => return Err(error("ERR value for ENTRIESREAD must be positive or -1")),
                    -1 => None,
                    count => Some(count),
                };
            } else {
                return Err(subcommand_error("XGROUP", subcommand));
            }
        }
        Ok(options)
    }
}

pub(super) fn subcommand_error(command: &str, subcommand: &str) -> Stop {
    error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command} HELP."
    ))
}

/// Looks up a consumer group, failing with the `NOGROUP` message that `XGROUP` and `XINFO` use.
pub(super) fn require_group(stream: Stream<'_>, key: &[u8], name: &[u8]) -> Outcome<Group> {
    stream.group(name)?.ok_or_else(|| {
        let (name, key) = (for_display(name), for_display(key));
        error(format!("NOGROUP No such consumer group '{name}' for key name '{key}'"))
    })
}

/// Looks up a consumer group, failing with the `NOGROUP` message that consumer commands use,
/// followed by `suffix`.
pub(super) fn require_key_and_group(
    stream: Stream<'_>,
    key: &[u8],
    name: &[u8],
    suffix: &str,
) -> Outcome<Group> {
    stream.group(name)?.ok_or_else(|| {
        let (name, key) = (for_display(name), for_display(key));
        error(format!("NOGROUP No such key '{key}' or consumer group '{name}'{suffix}"))
    })
}

fn require_stream(stream: Stream<'_>) -> Outcome<Stream<'_>> {
    if !stream.exists() {
        return Err(error(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may \
             want to use the MKSTREAM option to create an empty stream automatically.",
        ));
    }
    Ok(stream)
}

/// `XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD count]`
pub(super) fn create(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, name, id] = args.words()?;
    let Options { makes_stream, entries_read } = Options::read(args.clone(), "CREATE")?;
    edit(&mut db.open()?, key, "xgroup-create", |editor| {
        let stream = if makes_stream { editor.view() } else { require_stream(editor.view())? };
        if args.len() > 3 {
            return Err(subcommand_error("XGROUP", "CREATE"));
        }
        let last_id = if id == b"$" { stream.header()?.last_id } else { Id::parse(id)? };
        if stream.group(name)?.is_some() {
            return Err(error("BUSYGROUP Consumer Group name already exists"));
        }
        let number = editor.allocate_id()?;
        reply.ok();
        editor.set_group(name, Group { number, last_id, entries_read })
    })
}

/// `XGROUP SETID key group id|$ [ENTRIESREAD count]`
pub(super) fn setid(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, name, id] = args.words()?;
    let entries_read = Options::read(args.clone(), "SETID")?.entries_read;
    edit(&mut db.open()?, key, "xgroup-setid", |editor| {
        let stream = require_stream(editor.view())?;
        let number = require_group(stream, key, name)?.number;
        if args.len() > 2 {
            return Err(subcommand_error("XGROUP", "SETID"));
        }
        let last_id = if id == b"$" { stream.header()?.last_id } else { Id::parse_bound(id, 0)? };
        reply.ok();
        editor.set_group(name, Group { number, last_id, entries_read })
    })
}

/// `XGROUP DESTROY key group`
pub(super) fn destroy(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, name] = args.words()?;
    edit(&mut db.open()?, key, "xgroup-destroy", |editor| {
        let group = require_stream(editor.view())?.group(name)?;
        if let Some(group) = group {
            editor.remove_group(name, group)?;
        }
        reply.integer(group.is_some().into());
        Ok(())
    })
}

/// `XGROUP CREATECONSUMER key group consumer`
pub(super) fn createconsumer(
    mut args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let [key, name, consumer] = args.words()?;
    edit(&mut db.open()?, key, "xgroup-createconsumer", |editor| {
        let group = require_group(require_stream(editor.view())?, key, name)?;
        let is_new = editor.view().consumer(group, consumer)?.is_none();
        if is_new {
            editor.touch_consumer(group, consumer)?;
        }
        reply.integer(is_new.into());
        Ok(())
    })
}

/// `XGROUP DELCONSUMER key group consumer`
pub(super) fn delconsumer(
    mut args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let [key, name, consumer] = args.words()?;
    edit(&mut db.open()?, key, "xgroup-delconsumer", |editor| {
        let group = require_group(require_stream(editor.view())?, key, name)?;
        reply.count(editor.remove_consumer(group, consumer)?);
        Ok(())
    })
}
