//! Geospatial commands. Positions are stored as the members of a sorted set whose scores encode the
//! coordinates (see `geo/position.rs`).

mod position;
mod query;
mod search;
mod text;

use self::position::Position;
use self::text::{parse_position, parse_unit, write_distance, write_position};
use super::prelude::*;
use super::scores::{AddOptions, add_members, score_of};
use crate::resp::Command;
use crate::spec::{Begin, Find};

const READS: &str = "readonly @geo";
const GROWS: &str = "write denyoom @geo";
const MAY_STORE: &str = "write denyoom movablekeys @geo";
const READ: &[Keys] = &[key(1, "RO access")];

pub(super) const COMMANDS: &[Spec] = &[
    write("geoadd", -5, GROWS, geoadd).keys_at(&[key(1, "RW update")]),
    read("geodist", -4, READS, geodist).keys_at(READ),
    read("geohash", -2, READS, geohash).keys_at(READ),
    read("geopos", -2, READS, geopos).keys_at(READ),
    write("georadius", -6, MAY_STORE, search::georadius).keys_at(&radius_keys::<6>()),
    read("georadius_ro", -6, READS, search::georadius_ro).keys_at(READ),
    write("georadiusbymember", -5, MAY_STORE, search::georadiusbymember)
        .keys_at(&radius_keys::<5>()),
    read("georadiusbymember_ro", -5, READS, search::georadiusbymember_ro).keys_at(READ),
    read("geosearch", -7, READS, search::geosearch).keys_at(READ),
    write("geosearchstore", -8, GROWS, search::geosearchstore)
        .keys_at(&[key(1, "OW update"), key(2, "RO access")]),
];

/// Returns the key specs of a `GEORADIUS` variant whose options start at position `FROM`.
const fn radius_keys<const FROM: usize>() -> [Keys; 3] {
    let one = Find::Range { last: 0, step: 1 };
    let store = Begin::After {
        keyword: "STORE",
        from: FROM,
        position: |command| destination_position(command, FROM, b"store"),
    };
    let storedist = Begin::After {
        keyword: "STOREDIST",
        from: FROM,
        position: |command| destination_position(command, FROM, b"storedist"),
    };
    [
        key(1, "RO access"),
        Keys::new(store, one, "OW update"),
        Keys::new(storedist, one, "OW update"),
    ]
}

/// Returns the position of the argument that follows the last occurrence of the option
/// `option_name`.
fn destination_position(command: Command<'_>, from: usize, option_name: &[u8]) -> Option<usize> {
    let (mut args, mut position) = (command.words_after(from), None);
    while let Some(option) = args.keyword() {
        if &option[..] == option_name {
            position = Some(command.len() - args.len());
        }
        if matches!(&option[..], b"store" | b"storedist") {
            args.next();
        }
    }
    position
}

/// `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member …]`
fn geoadd(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, mut options) = (args.word()?, AddOptions::default());
    while options.take_common(&mut args) {}
    if args.is_empty() || (options.only_new && options.only_existing) {
        return Err(syntax_error());
    }
    let members = args.groups().ok_or_else(syntax_error)?.map(|[longitude, latitude, name]| {
        parse_position([longitude, latitude]).map(|position| (name, position.score()))
    });
    for member in members.clone() {
        member?;
    }
    add_members(db.open()?, key, members, options, reply)
}

/// `GEODIST key member member [M | KM | FT | MI]`
fn geodist(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, names) = (args.word()?, args.words()?);
    let unit_meters = if args.len() == 1 { parse_unit(&mut args)? } else { 1.0 };
    args.end()?;
    let set = view.open()?.collection(key, Kind::SortedSet)?;
    match names.map(|name| score_of(set, name).map(Position::from_score)) {
        [Some(from), Some(to)] => write_distance(reply, from.meters_to(to) / unit_meters),
        _ => reply.null(),
    }
    Ok(())
}

/// Parses `key [member …]` and returns each member's position.
fn positions(
    mut args: Args<'_>,
    view: Access<View<'_>>,
) -> Outcome<impl ExactSizeIterator<Item = Option<Position>>> {
    let view = view.open()?;
    let set = view.collection(args.word()?, Kind::SortedSet)?;
    view.spend(4 * args.len())?;
    Ok(args.map(move |name| score_of(set, name).map(Position::from_score)))
}

/// `GEOHASH key [member …]`
fn geohash(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let positions = positions(args, view)?;
    reply.array(positions.len());
    for position in positions {
        match position {
            Some(position) => reply.bulk(position.geohash()),
            None => reply.null(),
        }
    }
    Ok(())
}

/// `GEOPOS key [member …]`
fn geopos(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let positions = positions(args, view)?;
    reply.array(positions.len());
    for position in positions {
        match position {
            Some(position) => write_position(reply, position),
            None => reply.null_array(),
        }
    }
    Ok(())
}
