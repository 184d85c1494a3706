//! Stream commands. `layout.rs` explains how a whole stream is stored in one collection.

mod block;
mod claim;
mod counters;
mod deletion;
mod editor;
pub(super) mod edits;
mod entries;
mod groups;
mod id;
mod idempotency;
mod info;
mod layout;
pub(super) mod payload;
mod pending;
pub(super) mod reading;
mod references;
mod release;
mod trim;
pub(super) mod waiting;

use super::prelude::*;
use crate::resp::Command;
use crate::spec::{Begin, Blocks, Find, container, help};

const GROWS: &str = "write denyoom fast @stream";
const FAST_WRITE: &str = "write fast @stream";
const WRITE: &str = "write @stream";
const READ: &str = "readonly @stream";
const NONDETERMINISTIC: &str = "nondeterministic_output";
const ADD_KEY: Keys = Keys {
    notes: "UPDATE instead of INSERT because of the optional trimming feature",
    ..key(1, "RW update")
};

pub(super) const COMMANDS: &[Spec] = &[
    write("xack", -4, FAST_WRITE, pending::xack).keys_at(&[key(1, "RW update")]).acknowledging(),
    write("xackdel", -6, FAST_WRITE, deletion::xackdel)
        .keys_at(&[key(1, "RW update delete")])
        .acknowledging(),
    write("xadd", -5, GROWS, entries::xadd).keys_at(&[ADD_KEY]).tips(NONDETERMINISTIC),
    write("xautoclaim", -6, FAST_WRITE, claim::xautoclaim)
        .keys_at(&[key(1, "RW delete")])
        .for_consumers()
        .tips(NONDETERMINISTIC),
    write("xcfgset", -2, FAST_WRITE, idempotency::xcfgset).keys_at(&[key(1, "RW update")]).since(4),
    write("xclaim", -6, FAST_WRITE, claim::xclaim)
        .keys_at(&[key(1, "RW update")])
        .for_consumers()
        .tips(NONDETERMINISTIC),
    write("xdel", -3, FAST_WRITE, deletion::xdel).keys_at(&[key(1, "RW delete")]),
    write("xdelex", -5, FAST_WRITE, deletion::xdelex).keys_at(&[key(1, "RW delete")]),
    container("xgroup", XGROUP),
    write("xidmprecord", 5, GROWS, idempotency::xidmprecord)
        .keys_at(&[key(1, "RW update")])
        .since(4),
    container("xinfo", XINFO),
    read("xlen", 2, "readonly fast @stream", entries::xlen).keys_at(&[key(1, "RO")]),
    write("xnack", -7, FAST_WRITE, release::xnack)
        .keys_at(&[key(1, "RW update")])
        .for_consumers()
        .since(4),
    read("xpending", -3, READ, pending::xpending)
        .keys_at(&[key(1, "RO access")])
        .tips(NONDETERMINISTIC),
    read("xrange", -4, READ, entries::xrange).keys_at(&[key(1, "RO access")]),
    read("xread", -4, "readonly blocking movablekeys @stream", reading::xread)
        .keys_at(&[keys_after_streams(1)])
        .blocking(Blocks::Streams),
    write("xreadgroup", -7, "write blocking movablekeys @stream", reading::xreadgroup)
        .keys_at(&[keys_after_streams(4)])
        .for_consumers()
        .blocking(Blocks::Streams),
    read("xrevrange", -4, READ, entries::xrevrange).keys_at(&[key(1, "RO access")]),
    write("xsetid", -3, GROWS, entries::xsetid).keys_at(&[key(1, "RW update")]),
    write("xtrim", -4, WRITE, entries::xtrim)
        .keys_at(&[key(1, "RW delete")])
        .tips(NONDETERMINISTIC),
];

const XGROUP: &[Spec] = &[
    write("xgroup|create", -5, "write denyoom @stream", groups::create)
        .keys_at(&[key(2, "RW insert")]),
    write("xgroup|createconsumer", 5, "write denyoom @stream", groups::createconsumer)
        .keys_at(&[key(2, "RW insert")]),
    write("xgroup|delconsumer", 5, WRITE, groups::delconsumer).keys_at(&[key(2, "RW delete")]),
    write("xgroup|destroy", 4, WRITE, groups::destroy).keys_at(&[key(2, "RW delete")]),
    write("xgroup|setid", -5, WRITE, groups::setid).keys_at(&[key(2, "RW update")]),
    help("xgroup|help", "loading stale @stream"),
];

const XINFO: &[Spec] = &[
    read("xinfo|consumers", 4, READ, info::consumers)
        .keys_at(&[key(2, "RO access")])
        .tips(NONDETERMINISTIC),
    read("xinfo|groups", 3, READ, info::groups).keys_at(&[key(2, "RO access")]),
    read("xinfo|stream", -3, READ, info::stream).keys_at(&[key(2, "RO access")]),
    help("xinfo|help", "loading stale @stream"),
];

const fn keys_after_streams(from: usize) -> Keys {
    Keys::new(
        Begin::After { keyword: "STREAMS", from, position: streams_position },
        Find::Half,
        "RO access",
    )
}

/// Returns the position of the first key. A group or consumer may itself be named `streams`.
fn streams_position(command: Command<'_>) -> Option<usize> {
    let mut args = command.words_after(1);
    loop {
        match &args.keyword()?[..] {
            b"streams" => return Some(command.len() - args.len()),
            b"group" => _ = args.nth(1),
            _ => {}
        }
    }
}
