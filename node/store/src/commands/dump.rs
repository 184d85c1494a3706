//! `DUMP` and `RESTORE`, which use the RDB format (see `rdb.rs`).
//!
//! `DUMP` writes the simplest encoding of each type that Redis 7.0 can read. Only streams and
//! hashes with field expiration need a newer encoding. `RESTORE` reads every encoding that `DUMP`
//! produces in Redis 2.6 to 7.2. Later releases still use most of them.

use std::borrow::Cow;

use super::expiry::{TimeFormat, invalid_time_error};
use super::hash::payload::{self as hash, Layout};
use super::list::chunks::{self, End, List};
use super::prelude::*;
use super::rdb::listpack::Items;
use super::rdb::{
    BYTES_PER_STEP, Reader, Writer, bad_format, decimal, decode_signed, require, ziplist,
};
use super::scores::parse_rounded;
use super::stream::payload::{self as stream, Release};
use crate::keyspace::Value;

pub(super) const COMMANDS: &[Spec] = &[
    read("dump", 2, "readonly @keyspace", dump)
        .keys_at(&[key(1, "RO access")])
        .tips("nondeterministic_output"),
    write("restore", -4, "write denyoom @keyspace @dangerous", restore)
        .keys_at(&[key(1, "OW update")]),
];

// RDB value types. The first byte of a payload is one of these.
const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const SORTED_SET_WITH_TEXT_SCORES: u8 = 3;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
const LIST_IN_ZIPLIST: u8 = 10;
const SET_IN_INTSET: u8 = 11;
const SORTED_SET_IN_ZIPLIST: u8 = 12;
const HASH_IN_ZIPLIST: u8 = 13;
const LIST_OF_ZIPLISTS: u8 = 14;
const REDIS_5_STREAM: u8 = 15;
const HASH_IN_LISTPACK: u8 = 16;
const SORTED_SET_IN_LISTPACK: u8 = 17;
const QUICKLIST: u8 = 18;
const REDIS_7_STREAM: u8 = 19;
const SET_IN_LISTPACK: u8 = 20;
const STREAM: u8 = 21;
const VALKEY_EXPIRING_HASH: u8 = 22;
const EXPIRING_HASH: u8 = 24;
const EXPIRING_HASH_IN_LISTPACK: u8 = 25;
const REDIS_8_6_STREAM: u8 = 26;
const REDIS_8_8_STREAM: u8 = 27;
const TEMPLATE_HASH_IN_LISTPACK: u8 = 29;
const TEMPLATE_HASH: u8 = 31;

// A quicklist node holds either one large item or a listpack.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

// How a hash with a template stores its field names.
const PACKED_NAMES: u64 = 0;
const PLAIN_NAMES: u64 = 1;
/// The working memory for such a name, on top of its length.
const NAME_OVERHEAD_BYTES: usize = 64;

/// `DUMP key`
fn dump(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let view = view.open()?;
    let Some(record) = view.find(args.word()?)? else {
        reply.null();
        return Ok(());
    };
    let mut out = Writer::new(view);
    match record.value() {
        Value::String(parts) => {
            out.bytes(&[STRING])?;
            out.string(parts.value)?;
        }
        Value::Collection(collection) => write_collection(view, collection, &mut out)?,
    }
    reply.bulk(out.finish());
    Ok(())
}

fn write_collection(view: View<'_>, collection: Collection<'_>, out: &mut Writer<'_>) -> Outcome {
    let elements = view.unexpired(collection)?;
    let rdb_type = match collection.kind() {
        Kind::List => LIST,
        Kind::Set => SET,
        Kind::Hash if elements.deadlines().next().is_some() => EXPIRING_HASH,
        Kind::Hash => HASH,
        Kind::SortedSet => SORTED_SET,
        Kind::Stream => {
            let release = stream::release_for(view, collection)?;
            out.bytes(&[if release == Release::Redis8_8 { REDIS_8_8_STREAM } else { STREAM }])?;
            return stream::dump(view, collection, release, out);
        }
    };
    out.bytes(&[rdb_type])?;
    if rdb_type == EXPIRING_HASH {
        return hash::dump(view, &elements, out);
    }
    if rdb_type == LIST {
        let list = List::of(collection);
        out.count(list.len());
        return list.range(0..list.len()).try_for_each(|item| out.string(item));
    }
    out.count(elements.len());
    for [name, value] in elements.iter() {
        out.string(name)?;
        match rdb_type {
            HASH => out.string(value)?,
            // The store encodes scores the same way as RDB, so copy the bytes unchanged.
            SORTED_SET => out.bytes(value)?,
            _ => {}
        }
    }
    Ok(())
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency]`
fn restore(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let [key, ttl, payload] = args.words()?;
    let (replaces, time_form) = restore_options(args)?;
    let mut db = db.open()?;
    if db.exists(key) && !replaces {
        return Err(error("BUSYKEY Target key name already exists."));
    }
    let expires = match integer(ttl)? {
        ..0 => return Err(error("ERR Invalid TTL value, must be >= 0")),
        0 => None,
        ttl => Some(
            time_form.deadline(ttl, db.view().now_ms()).ok_or(invalid_time_error(b"restore"))?,
        ),
    };
    let mut input = Reader::open(payload, db.execution, db.store.version())?;
    let existed = db.silently(|db| -> Outcome<bool> {
        let existed = db.delete(key)?;
        read_value(db, key, &mut input)?;
        // Reject a payload with an empty collection, which we detect because no key was created for
        // it.
        require(db.is_in_memory(key))?;
        // The key may already be gone, if it is a hash whose fields have all expired.
        if db.exists(key)
            && let Some(expires) = expires
        {
            db.set_expires(key, expires)?;
        }
        Ok(existed)
    })?;
    if db.exists(key) {
        db.notify(Class::New, "new", key);
        db.notify(Class::Generic, "restore", key);
    } else if existed {
        db.notify(Class::Generic, "del", key);
    }
    reply.ok();
    Ok(())
}

/// `IDLETIME` and `FREQ` have no effect, because the store never evicts keys.
fn restore_options(mut args: Args<'_>) -> Outcome<(bool, TimeFormat)> {
    let (mut replaces, mut time_form) = (false, TimeFormat::MS);
    let (mut has_idle_time, mut has_frequency) = (false, false);
    while let Some(option) = args.keyword() {
        match &option[..] {
            b"replace" => replaces = true,
            b"absttl" => time_form = TimeFormat::UNIX_MS,
            b"idletime" if !has_frequency => match args.integer()? {
                0.. => has_idle_time = true,
                _ => return Err(error("ERR Invalid IDLETIME value, must be >= 0")),
            },
            b"freq" if !has_idle_time => match args.integer()? {
                0..=255 => has_frequency = true,
                _ => return Err(error("ERR Invalid FREQ value, must be >= 0 and <= 255")),
            },
            _ => return Err(syntax_error()),
        }
    }
    Ok((replaces, time_form))
}

fn read_value(db: &mut Db<'_>, key: &[u8], input: &mut Reader<'_>) -> Outcome {
    let [rdb_type] = input.bytes()?;
    let is_new = db.store.version() >= 4 && !input.is_from_valkey;
    let has_templates = db.store.version() >= 5 && !input.is_from_valkey;
    let kind = match rdb_type {
        STRING => {
            let value = input.string()?;
            db.store.check_length(value.len())?;
            db.put(with_default_encoding(key, &value, ExpiresAt::NEVER))?;
            return Ok(());
        }
        REDIS_5_STREAM => return stream::restore(db, key, Release::Redis5, input),
        REDIS_7_STREAM => return stream::restore(db, key, Release::Redis7, input),
        STREAM => return stream::restore(db, key, Release::Redis7_2, input),
        REDIS_8_6_STREAM if is_new => return stream::restore(db, key, Release::Redis8_6, input),
        REDIS_8_8_STREAM if is_new => return stream::restore(db, key, Release::Redis8_8, input),
        EXPIRING_HASH => return hash::restore(db, key, Layout::Plain, input),
        EXPIRING_HASH_IN_LISTPACK => return hash::restore(db, key, Layout::Listpack, input),
        VALKEY_EXPIRING_HASH if input.is_from_valkey => {
            return hash::restore(db, key, Layout::Valkey, input);
        }
        LIST | LIST_IN_ZIPLIST | LIST_OF_ZIPLISTS | QUICKLIST => Kind::List,
        SET | SET_IN_INTSET | SET_IN_LISTPACK => Kind::Set,
        HASH | HASH_IN_ZIPLIST | HASH_IN_LISTPACK => Kind::Hash,
        TEMPLATE_HASH | TEMPLATE_HASH_IN_LISTPACK if has_templates => Kind::Hash,
        SORTED_SET | SORTED_SET_WITH_TEXT_SCORES => Kind::SortedSet,
        SORTED_SET_IN_ZIPLIST | SORTED_SET_IN_LISTPACK => Kind::SortedSet,
        _ => return Err(bad_format()),
    };
    let mut builder = Builder { db, key, kind, pending: Vec::new(), pending_steps: 0 };
    match rdb_type {
        SET_IN_INTSET => builder.add_integers(&input.string()?)?,
        SET_IN_LISTPACK | HASH_IN_LISTPACK | SORTED_SET_IN_LISTPACK => {
            builder.add_listpack(&input.string()?)?;
        }
        LIST_IN_ZIPLIST | HASH_IN_ZIPLIST | SORTED_SET_IN_ZIPLIST => {
            builder.add_ziplist(&input.string()?)?;
        }
        LIST_OF_ZIPLISTS => {
            for _ in 0..input.number()? {
                builder.add_ziplist(&input.string()?)?;
            }
        }
        QUICKLIST => builder.add_nodes(input)?,
        TEMPLATE_HASH | TEMPLATE_HASH_IN_LISTPACK => builder.add_template(rdb_type, input)?,
        _ => builder.add_plain(rdb_type, input)?,
    }
    builder.flush()
}

/// Builds a collection in batches, because a small compressed payload can contain a huge number of
/// elements.
struct Builder<'a, 'b> {
    db: &'a mut Db<'b>,
    key: &'a [u8],
    kind: Kind,
    /// The names and values of the next batch. List items are stored as names.
    pending: Vec<[Vec<u8>; 2]>,
    pending_steps: usize,
}

/// Encodes the score of a sorted set member. Like `ZADD`, it stores -0 as 0.
fn score_value(score: f64) -> Outcome<Vec<u8>> {
    require(!score.is_nan())?;
    Ok((score + 0.0).to_le_bytes().to_vec())
}

/// Reads a score stored as a length-prefixed string. The two highest length values encode the
/// infinities.
fn read_text_score(input: &mut Reader<'_>) -> Outcome<f64> {
    match input.bytes()? {
        [255] => Ok(f64::NEG_INFINITY),
        [254] => Ok(f64::INFINITY),
        [length @ ..=252] => parse_rounded(input.take(length.into())?).ok_or_else(bad_format),
        _ => Err(bad_format()),
    }
}

impl Builder<'_, '_> {
    fn add_plain(&mut self, rdb_type: u8, input: &mut Reader<'_>) -> Outcome {
        for _ in 0..input.number()? {
            let name = input.string()?;
            let value = match rdb_type {
                HASH => input.string()?.into_owned(),
                SORTED_SET => score_value(f64::from_le_bytes(input.bytes()?))?,
                SORTED_SET_WITH_TEXT_SCORES => score_value(read_text_score(input)?)?,
                _ => Vec::new(),
            };
            self.add(name, value)?;
        }
        Ok(())
    }

    fn add_listpack(&mut self, listpack: &[u8]) -> Outcome {
        let mut items = Items::of(listpack, self.db.store.version()).ok_or_else(bad_format)?;
        self.add_items(std::iter::from_fn(|| items.string()))
    }

    fn add_ziplist(&mut self, bytes: &[u8]) -> Outcome {
        self.add_items(ziplist::items(bytes).ok_or_else(bad_format)?)
    }

    fn add_items<'i>(&mut self, mut items: impl Iterator<Item = Cow<'i, [u8]>>) -> Outcome {
        while let Some(name) = items.next() {
            let value = match self.kind {
                Kind::Hash => items.next().ok_or_else(bad_format)?.into_owned(),
                Kind::SortedSet => {
                    let score = items.next().and_then(|text| parse_rounded(&text));
                    score_value(score.ok_or_else(bad_format)?)?
                }
                _ => Vec::new(),
            };
            self.add(name, value)?;
        }
        Ok(())
    }

    fn add_nodes(&mut self, input: &mut Reader<'_>) -> Outcome {
        for _ in 0..input.number()? {
            match input.number()? {
                PLAIN_NODE => self.add(input.string()?, Vec::new())?,
                PACKED_NODE => self.add_listpack(&input.string()?)?,
                _ => return Err(bad_format()),
            }
        }
        Ok(())
    }

    /// Redis 8.10 can share field names between hashes. Such a hash has all its names first, and
    /// then the values. A listpack of values starts with the ID of the template.
    fn add_template(&mut self, rdb_type: u8, input: &mut Reader<'_>) -> Outcome {
        let (version, mut names) = (self.db.store.version(), Vec::new());
        let view = self.db.view();
        let mut add_name = |name: Cow<'_, [u8]>| -> Outcome {
            view.spend(1)?;
            view.budget().hold(NAME_OVERHEAD_BYTES + name.len())?;
            names.push(name.into_owned());
            Ok(())
        };
        match input.number()? {
            PACKED_NAMES => {
                let listpack = input.string()?;
                let mut items = Items::of(&listpack, version).ok_or_else(bad_format)?;
                while let Some(name) = items.string() {
                    add_name(name)?;
                }
            }
            PLAIN_NAMES => {
                for _ in 0..input.number()? {
                    add_name(input.string()?)?;
                }
            }
            _ => return Err(bad_format()),
        }
        if rdb_type == TEMPLATE_HASH {
            for name in names {
                self.add(name.into(), input.string()?.into_owned())?;
            }
            return Ok(());
        }
        let listpack = input.string()?;
        let mut values = Items::of(&listpack, version).ok_or_else(bad_format)?;
        values.integer().ok_or_else(bad_format)?;
        for name in names {
            self.add(name.into(), values.string().ok_or_else(bad_format)?.into_owned())?;
        }
        require(values.is_empty())
    }

    /// An *intset* consists of the integer width (u32), the count (u32) and the integers.
    fn add_integers(&mut self, intset: &[u8]) -> Outcome {
        let (header, integers) = intset.split_at_checked(8).ok_or_else(bad_format)?;
        let (width, count) = (decode_signed(&header[..4]), decode_signed(&header[4..]));
        require(matches!(width, 2 | 4 | 8) && width * count == integers.len() as i64)?;
        for integer in integers.chunks(width as usize) {
            self.add(decimal(decode_signed(integer)), Vec::new())?;
        }
        Ok(())
    }

    fn add(&mut self, name: Cow<'_, [u8]>, value: Vec<u8>) -> Outcome {
        const BATCH_STEPS: usize = 1 << 10;
        self.db.store.check_length(name.len().max(value.len()))?;
        let element_steps = if self.kind == Kind::List { 2 } else { 8 };
        let steps = element_steps + (name.len() + value.len()) / STEP_BYTES;
        self.db.view().spend(steps)?;
        self.pending.push([name.into_owned(), value]);
        self.pending_steps += steps;
        if self.pending_steps >= BATCH_STEPS { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Outcome {
        let (batch, kind) = (std::mem::take(&mut self.pending), self.kind);
        self.pending_steps = 0;
        self.db.view().spend(self.key.len() / BYTES_PER_STEP)?;
        self.db.edit_silently(self.key, kind, |editor| {
            if kind == Kind::List {
                return chunks::push(editor, End::Right, batch.iter().map(|[item, _]| item));
            }
            // `set` returns false for a duplicate name.
            batch.iter().try_for_each(|[name, value]| require(editor.set(name, value)?))
        })
    }
}
