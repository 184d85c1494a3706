//! Set commands. A set is a [`Collection`] whose element names are its members. The values are
//! empty.

use std::collections::BTreeSet;

use super::items::{non_negative_count, owned_items, parse_at_least};
use super::listing::{begin_scan_reply, choose, random_count, scan_elements};
use super::prelude::*;
use crate::spec::{Begin, Find};

const FAST: &str = "readonly fast @set";
const SLOW: &str = "readonly @set";
const SHRINKS: &str = "write fast @set";
const STORES: &str = "write denyoom @set";
const READ: &[Keys] = &[key(1, "RO access")];
const READ_ALL: &[Keys] = &[keys(1, -1, 1, "RO access")];
const READ_COUNTED: &[Keys] = &[Keys::new(Begin::At(1), Find::Counted, "RO access")];
const SOURCES: Keys = keys(2, -1, 1, "RO access");
const POP: Keys = key(1, "RW access delete");
const ANY_ORDER: &str = "nondeterministic_output_order";
const RANDOM: &str = "nondeterministic_output";

pub(super) const COMMANDS: &[Spec] = &[
    write("sadd", -3, "write denyoom fast @set", sadd).keys_at(&[key(1, "RW insert")]),
    read("scard", 2, FAST, scard).keys_at(&[key(1, "RO")]),
    read("sdiff", -2, SLOW, sdiff).keys_at(READ_ALL).tips(ANY_ORDER),
    write("sdiffstore", -3, STORES, sdiffstore).keys_at(&[key(1, "OW update"), SOURCES]),
    read("sinter", -2, SLOW, sinter).keys_at(READ_ALL).tips(ANY_ORDER),
    read("sintercard", -3, "readonly movablekeys @set", sintercard).keys_at(READ_COUNTED),
    write("sinterstore", -3, STORES, sinterstore).keys_at(&[key(1, "OW update"), SOURCES]),
    read("sismember", 3, FAST, sismember).keys_at(&[key(1, "RO")]),
    read("smembers", 2, SLOW, smembers).keys_at(READ).tips(ANY_ORDER),
    read("smismember", -3, FAST, smismember).keys_at(READ),
    write("smove", 4, SHRINKS, smove).keys_at(&[POP, key(2, "RW insert")]),
    write("spop", -2, SHRINKS, spop).keys_at(&[POP]).tips(RANDOM),
    read("srandmember", -2, SLOW, srandmember).keys_at(READ).tips(RANDOM),
    write("srem", -3, SHRINKS, srem).keys_at(&[key(1, "RW delete")]),
    read("sscan", -3, SLOW, sscan).keys_at(READ).tips(RANDOM),
    read("sunion", -2, SLOW, sunion).keys_at(READ_ALL).tips(ANY_ORDER),
    write("sunionstore", -3, STORES, sunionstore).keys_at(&[key(1, "OW update"), SOURCES]),
];

type Members<'a> = Vec<&'a [u8]>;
/// Computes a set from the sets at the given keys.
type Operation = for<'a> fn(View<'a>, Args<'_>) -> Outcome<Members<'a>>;

fn members(set: Collection<'_>) -> impl ExactSizeIterator<Item = &[u8]> {
    set.iter().map(|[member, _]| member)
}

/// Returns true if Redis would use the `intset` encoding for these members, and therefore list them
/// in ascending order.
fn fits_intset<'a>(mut members: impl ExactSizeIterator<Item = &'a [u8]>) -> bool {
    const INTEGERS_MAX: usize = 512;
    members.len() <= INTEGERS_MAX && members.all(|member| parse_i64(member).is_some())
}

/// Returns true if Redis would store this set as an `intset`. See [`fits_intset`].
pub(super) fn is_intset(set: Collection<'_>) -> bool {
    fits_intset(members(set))
}

/// Writes the members without a header. Small integer sets are sorted, because applications rely on
/// that order.
fn write_members(mut members: Members<'_>, reply: &mut ReplyWriter) {
    if fits_intset(members.iter().copied()) {
        members.sort_by_cached_key(|member| parse_i64(member));
    }
    for member in members {
        reply.bulk(member);
    }
}

fn write_set(members: Members<'_>, reply: &mut ReplyWriter) {
    reply.set(members.len());
    write_members(members, reply);
}

fn charge_lookup(view: View<'_>, member: &[u8]) -> Outcome {
    view.spend(TREE_STEPS + member.len() / STEP_BYTES)
}

fn contains(view: View<'_>, set: Collection<'_>, member: &[u8]) -> Outcome<bool> {
    charge_lookup(view, member)?;
    Ok(set.get(member).is_some())
}

/// `SADD key member [member …]`
fn sadd(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    db.open()?.edit(args.word()?, Kind::Set, "sadd", |set| {
        // Adding an existing member must not trigger `WATCH`.
        let add = |member| match set.view().get(member) {
            Some(_) => Ok(false),
            None => set.set(member, b""),
        };
        reply.count(count_changes(args, add)?);
        Ok(())
    })
}

/// `SREM key member [member …]`
fn srem(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    db.open()?.edit(args.word()?, Kind::Set, "srem", |set| {
        reply.count(count_changes(args, |member| set.remove(member))?);
        Ok(())
    })
}

/// `SCARD key`
fn scard(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(view.open()?.collection(args.word()?, Kind::Set)?.len());
    Ok(())
}

/// `SISMEMBER key member`
fn sismember(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let ([key, member], view) = (args.words()?, view.open()?);
    reply.integer(contains(view, view.collection(key, Kind::Set)?, member)?.into());
    Ok(())
}

/// `SMISMEMBER key member [member …]`
fn smismember(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let view = view.open()?;
    let set = view.collection(args.word()?, Kind::Set)?;
    reply.array(args.len());
    for member in args {
        reply.integer(contains(view, set, member)?.into());
    }
    Ok(())
}

/// `SMEMBERS key`
fn smembers(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let view = view.open()?;
    let set = view.collection(args.word()?, Kind::Set)?;
    view.spend(set.len())?;
    if is_intset(set) {
        write_set(members(set).collect(), reply);
        return Ok(());
    }
    reply.set(set.len());
    for member in members(set) {
        reply.bulk(member);
    }
    Ok(())
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
fn sscan(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (cursor, found) = scan_elements(args, view, Kind::Set)?;
    begin_scan_reply(reply, cursor, found.len());
    write_members(found.into_iter().map(|[member, _]| member).collect(), reply);
    Ok(())
}

/// `SRANDMEMBER key [count]`
fn srandmember(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    let count = match args.len() {
        0 => None,
        1 => Some(random_count(args, "")?.0),
        _ => return Err(syntax_error()),
    };
    let view = view.open()?;
    let chosen = choose(view, view.collection(key, Kind::Set)?, count.unwrap_or(1))?;
    if count.is_some() {
        reply.array(chosen.len());
    } else if chosen.is_empty() {
        reply.null();
    }
    for [member, _] in chosen {
        reply.bulk(member);
    }
    Ok(())
}

/// `SPOP key [count]`
fn spop(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, count) = (args.word()?, args.next());
    args.end()?;
    let (count, mut db) = (count.map(non_negative_count).transpose()?, db.open()?);
    let view = db.view();
    let chosen = choose(view, view.collection(key, Kind::Set)?, count.unwrap_or(1) as i64)?;
    let chosen = owned_items(view, chosen.into_iter().map(|[member, _]| member))?;
    match count {
        Some(_) => write_set(chosen.iter().map(Vec::as_slice).collect(), reply),
        None => reply.bulk_or_null(chosen.first().map(Vec::as_slice)),
    }
    db.edit(key, Kind::Set, "spop", |set| {
        for member in &chosen {
            set.remove(member)?;
        }
        Ok(())
    })
}

/// `SMOVE source destination member`
fn smove(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let ([source, destination, member], mut db) = (args.words()?, db.open()?);
    let view = db.view();
    let set = view.collection(source, Kind::Set)?;
    // As in Redis, the destination's type matters only if the source exists.
    if set.is_empty() {
        reply.integer(0);
        return Ok(());
    }
    let is_in_source = contains(view, set, member)?;
    let is_in_destination = contains(view, view.collection(destination, Kind::Set)?, member)?;
    if is_in_source && source != destination {
        db.edit(source, Kind::Set, "srem", |set| Ok(set.remove(member)?))?;
        if !is_in_destination {
            db.edit(destination, Kind::Set, "sadd", |set| Ok(set.set(member, b"")?))?;
        }
    }
    reply.integer(is_in_source.into());
    Ok(())
}

fn sets<'a>(view: View<'a>, keys: Args<'_>) -> Outcome<Vec<Collection<'a>>> {
    view.budget().hold_items::<Collection<'_>>(keys.len())?;
    keys.map(|key| view.collection(key, Kind::Set)).collect()
}

/// Returns up to `count_max` members of the intersection.
fn common_members<'a>(view: View<'a>, keys: Args<'_>, count_max: usize) -> Outcome<Members<'a>> {
    let (mut sets, mut common) = (sets(view, keys)?, Vec::new());
    sets.sort_by_key(|set| set.len());
    let Some((smallest, others)) = sets.split_first() else { return Ok(common) };
    'members: for member in members(*smallest) {
        view.spend(1)?;
        for other in others {
            if !contains(view, *other, member)? {
                continue 'members;
            }
        }
        view.budget().push(&mut common, member)?;
        if common.len() == count_max {
            break;
        }
    }
    Ok(common)
}

fn intersection<'a>(view: View<'a>, keys: Args<'_>) -> Outcome<Members<'a>> {
    common_members(view, keys, usize::MAX)
}

fn union<'a>(view: View<'a>, keys: Args<'_>) -> Outcome<Members<'a>> {
    let mut all = BTreeSet::new();
    for member in sets(view, keys)?.into_iter().flat_map(members) {
        charge_lookup(view, member)?;
        if all.insert(member) {
            view.budget().hold_map_entry()?;
        }
    }
    Ok(all.into_iter().collect())
}

fn difference<'a>(view: View<'a>, keys: Args<'_>) -> Outcome<Members<'a>> {
    let sets = sets(view, keys)?;
    let Some((first, others)) = sets.split_first() else { return Ok(Vec::new()) };
    let mut remaining = BTreeSet::new();
    for member in members(*first) {
        charge_lookup(view, member)?;
        view.budget().hold_map_entry()?;
        remaining.insert(member);
    }
    for other in others {
        // Iterate over the smaller of the two sets. This keeps the difference fast whether we
        // subtract many small sets or one huge set.
        if other.len() < remaining.len() {
            for member in members(*other) {
                charge_lookup(view, member)?;
                remaining.remove(member);
            }
        } else {
            for member in &remaining {
                charge_lookup(view, member)?;
            }
            remaining.retain(|member| other.get(member).is_none());
        }
    }
    Ok(remaining.into_iter().collect())
}

/// `SINTER key [key …]`
fn sinter(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    write_set(intersection(view.open()?, args)?, reply);
    Ok(())
}

/// `SUNION key [key …]`
fn sunion(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    write_set(union(view.open()?, args)?, reply);
    Ok(())
}

/// `SDIFF key [key …]`
fn sdiff(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    write_set(difference(view.open()?, args)?, reply);
    Ok(())
}

/// `SINTERCARD numkeys key [key …] [LIMIT limit]`
fn sintercard(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key_count = parse_at_least(1, args.word()?, "ERR numkeys should be greater than 0")?;
    let keys = args.take_command(key_count);
    let keys = keys.ok_or(error("ERR Number of keys can't be greater than number of args"))?;
    let mut limit = 0;
    while args.flag("limit") {
        limit = parse_at_least(0, args.word()?, "ERR LIMIT can't be negative")?;
    }
    args.end()?;
    let count_max = if limit == 0 { usize::MAX } else { limit };
    reply.count(common_members(view.open()?, keys.words(), count_max)?.len());
    Ok(())
}

/// Parses `destination key [key …]` and replaces the destination with the result. Returns its
/// cardinality.
fn store(
    mut args: Args<'_>,
    db: Access<Db<'_>>,
    operation: Operation,
    event: &str,
) -> Outcome<usize> {
    let (destination, mut db) = (args.word()?, db.open()?);
    let mut set = db.new_collection(Kind::Set);
    for member in operation(db.view(), args)? {
        set.set(member, b"")?;
    }
    let count = set.view().len();
    db.replace(destination, event, set)?;
    Ok(count)
}

/// `SINTERSTORE destination key [key …]`
fn sinterstore(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(store(args, db, intersection, "sinterstore")?);
    Ok(())
}

/// `SUNIONSTORE destination key [key …]`
fn sunionstore(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(store(args, db, union, "sunionstore")?);
    Ok(())
}

/// `SDIFFSTORE destination key [key …]`
fn sdiffstore(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(store(args, db, difference, "sdiffstore")?);
    Ok(())
}
