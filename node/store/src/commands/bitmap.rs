//! Bitmap commands, which treat a string as a sequence of bits. Bit 0 is the most significant bit
//! of the first byte. Bits past the end of the string read as 0.

mod field;

use std::ops::Range;

use super::prelude::*;
use crate::keyspace::Form;
use crate::resp::Command;
use field::{Field, Overflow};

const GROWS: &str = "write denyoom @bitmap";
const READ: &[Keys] = &[key(1, "RO access")];

pub(super) const COMMANDS: &[Spec] = &[
    read("bitcount", -2, "readonly @bitmap", bitcount).keys_at(READ),
    write("bitfield", -2, GROWS, bitfield).keys_at(&[Keys {
        notes: "This command allows both access and modification of the key",
        access_of: Some(bitfield_access),
        ..key(1, "RW access update variable_flags")
    }]),
    read("bitfield_ro", -2, "readonly fast @bitmap", bitfield_ro).keys_at(READ),
    write("bitop", -4, GROWS, bitop).keys_at(&[key(2, "OW update"), keys(3, -1, 1, "RO access")]),
    read("bitpos", -3, "readonly @bitmap", bitpos).keys_at(READ),
    read("getbit", 3, "readonly fast @bitmap", getbit).keys_at(READ),
    write("setbit", 4, GROWS, setbit).keys_at(&[key(1, "RW access update")]),
];

// ---- single bits ------------------------------------------------------------------------------

/// `GETBIT key offset`
fn getbit(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, bit) = (args.word()?, Field::parse_bit(args.word()?)?);
    reply.integer(bit.get(view.open()?.string(key)?.unwrap_or_default()));
    Ok(())
}

/// `SETBIT key offset value`
fn setbit(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, bit) = (args.word()?, Field::parse_bit(args.word()?)?);
    let Some(number @ (0 | 1)) = parse_i64(args.word()?) else {
        return Err(error("ERR bit is not an integer or out of range"));
    };
    let mut db = db.open()?;
    let is_extended = extend(&mut db, key, bit.bytes().end)?;
    let old = bit.get(bitmap(&mut db, key)?);
    set_field(&mut db, key, bit, number)?;
    if is_extended || old != number {
        db.notify(Class::String, "setbit", key);
    }
    reply.integer(old);
    Ok(())
}

/// Returns the string at `key`, or an empty one if the key does not exist.
fn bitmap<'a>(db: &'a mut Db<'_>, key: &[u8]) -> Outcome<&'a [u8]> {
    db.view().spend(2 + key.len() / STEP_BYTES)?;
    Ok(db.string(key)?.map_or(&[], |parts| parts.value))
}

/// Creates the key if necessary and zero-pads its string to at least `length` bytes. Returns false
/// if it was already long enough.
fn extend(db: &mut Db<'_>, key: &[u8], length: usize) -> Outcome<bool> {
    let old_length = bitmap(db, key)?.len();
    if length <= old_length {
        return Ok(false);
    }
    db.store.check_length(length)?;
    if !db.exists(key) {
        db.put(Parts { form: Form::Raw, ..with_default_encoding(key, b"", ExpiresAt::NEVER) })?;
    }
    db.write_at(key, length - 1, &[0])?;
    Ok(true)
}

/// Writes a bit field in the string at `key`, which must exist. `WATCH` is triggered only if the
/// field's value changes.
fn set_field(db: &mut Db<'_>, key: &[u8], field: Field, number: i64) -> Outcome {
    let old = bitmap(db, key)?;
    if field.get(old) != number {
        let bytes = field.bytes_with(old, number);
        db.write_at(key, field.bytes().start, &bytes)?;
    }
    Ok(())
}

// ---- ranges -----------------------------------------------------------------------------------

/// The part of a string that a command examines. Negative positions count from the end.
struct Span {
    first: i64,
    last: i64,
    /// 1 for bit positions, 8 for byte positions.
    unit_bits: i64,
}

impl Span {
    const ALL: Span = Span { first: 0, last: -1, unit_bits: 8 };

    /// Returns the range of bit offsets. A non-empty range lies within `value`.
    fn bits(&self, value: &[u8]) -> Range<usize> {
        let length = value.len() as i64 * 8 / self.unit_bits;
        let place = |index: i64| if index < 0 { (length + index).max(0) } else { index };
        let (first, last) = (place(self.first), place(self.last).min(length - 1));
        if first > last {
            return 0..0;
        }
        (first * self.unit_bits) as usize..((last + 1) * self.unit_bits) as usize
    }
}

/// Parses `BYTE` or `BIT` and returns the size of that unit in bits.
fn parse_unit(word: Option<&[u8]>) -> Outcome<i64> {
    match word {
        None => Ok(8),
        Some(word) if word.eq_ignore_ascii_case(b"byte") => Ok(8),
        Some(word) if word.eq_ignore_ascii_case(b"bit") => Ok(1),
        Some(_) => Err(syntax_error()),
    }
}

/// `BITCOUNT key [start end [BYTE | BIT]]`
fn bitcount(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    let span = match args.len() {
        0 => Span::ALL,
        2 | 3 => Span {
            first: args.integer()?,
            last: args.integer()?,
            unit_bits: parse_unit(args.next())?,
        },
        _ => return Err(syntax_error()),
    };
    let view = view.open()?;
    let value = view.string(key)?.unwrap_or_default();
    let bits = if span.last < span.first && span.first < 0 { 0..0 } else { span.bits(value) };
    view.spend(bits.len() / 8 / STEP_BYTES)?;
    reply.count(count_ones(value, bits));
    Ok(())
}

fn count_ones(value: &[u8], bits: Range<usize>) -> usize {
    let bytes = bits.start / 8..bits.end.div_ceil(8);
    let outside = (bytes.start * 8..bits.start).chain(bits.end..bytes.end * 8);
    let (words, rest) = value[bytes].as_chunks();
    let in_words = words.iter().map(|word| u64::from_le_bytes(*word).count_ones() as usize);
    let in_rest = rest.iter().map(|byte| byte.count_ones() as usize);
    in_words.chain(in_rest).sum::<usize>() - outside.filter(|&it| is_set(value, it)).count()
}

fn is_set(value: &[u8], offset: usize) -> bool {
    value[offset / 8] & (0x80 >> (offset % 8)) != 0
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
fn bitpos(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    let target = match args.integer()? {
        0 => false,
        1 => true,
        _ => return Err(error("ERR The bit argument must be 1 or 0.")),
    };
    let has_end = args.len() >= 2;
    let (span, view) = (parse_bitpos_span(args)?, view.open()?);
    let Some(value) = view.string(key)? else {
        reply.integer(if target { -1 } else { 0 });
        return Ok(());
    };
    let bits = span.bits(value);
    match find_bit(view, value, bits.clone(), target)? {
        Some(offset) => reply.count(offset),
        // Without an explicit end, the search continues into the implicit zeros past the end of the
        // string.
        None if !target && !has_end && !bits.is_empty() => reply.count(bits.end),
        None => reply.integer(-1),
    }
    Ok(())
}

fn parse_bitpos_span(mut args: Args<'_>) -> Outcome<Span> {
    match args.len() {
        0 => Ok(Span::ALL),
        1 => Ok(Span { first: args.integer()?, ..Span::ALL }),
        2 | 3 => {
            let (first, last) = (args.integer()?, args.word()?);
            let unit_bits = parse_unit(args.next())?;
            Ok(Span { first, last: integer(last)?, unit_bits })
        }
        _ => Err(syntax_error()),
    }
}

fn find_bit(
    view: View<'_>,
    value: &[u8],
    bits: Range<usize>,
    target: bool,
) -> Outcome<Option<usize>> {
    const STEP_BITS: usize = STEP_BYTES * 8;
    for start in bits.clone().step_by(STEP_BITS) {
        view.spend(1)?;
        let mut block = start..bits.end.min(start + STEP_BITS);
        if count_ones(value, block.clone()) != if target { 0 } else { block.len() } {
            return Ok(block.find(|&offset| is_set(value, offset) == target));
        }
    }
    Ok(None)
}

// ---- BITOP ------------------------------------------------------------------------------------

/// Folds one more source into the result of `BITOP`.
type Combine = fn(&mut Vec<u8>, &[u8]);

/// `BITOP <AND | OR | XOR | NOT> destination key [key …]`
fn bitop(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (operator, [destination, first]) = (args.keyword().unwrap_or_default(), args.words()?);
    let combine: Option<Combine> = match &operator[..] {
        b"and" => Some(and),
        b"or" => Some(|result, source| merge(result, source, |a, b| a | b)),
        b"xor" => Some(|result, source| merge(result, source, |a, b| a ^ b)),
        b"not" if args.is_empty() => None,
        b"not" => return Err(error("ERR BITOP NOT must be called with a single source key.")),
        _ => return Err(syntax_error()),
    };
    let mut db = db.open()?;
    let mut length = 0;
    for key in args.clone().chain([first]) {
        length = length.max(bitmap(&mut db, key)?.len());
    }
    let mut result = db.view().budget().list(length)?;
    result.extend_from_slice(charged_bitmap(&mut db, first)?);
    match combine {
        Some(combine) => {
            for key in args {
                combine(&mut result, charged_bitmap(&mut db, key)?);
            }
        }
        None => invert(&mut result),
    }
    result.resize(length, 0);
    if result.is_empty() {
        db.delete(destination)?;
    } else {
        db.put(Parts {
            form: Form::Raw,
            ..with_default_encoding(destination, &result, ExpiresAt::NEVER)
        })?;
        db.notify(Class::String, "set", destination);
    }
    reply.count(result.len());
    Ok(())
}

/// Like [`bitmap`], but also charges the step budget for reading the whole string.
fn charged_bitmap<'a>(db: &'a mut Db<'_>, key: &[u8]) -> Outcome<&'a [u8]> {
    let length = bitmap(db, key)?.len();
    db.view().spend(length / STEP_BYTES)?;
    bitmap(db, key)
}

/// Bitwise AND. Truncates the result to the shorter operand, since the remaining bytes would be
/// zero. This avoids a pass over a long result for a short source.
fn and(result: &mut Vec<u8>, source: &[u8]) {
    result.truncate(source.len());
    for (byte, other) in result.iter_mut().zip(source) {
        *byte &= other;
    }
}

fn merge(result: &mut Vec<u8>, source: &[u8], operator: impl Fn(u8, u8) -> u8) {
    result.resize(result.len().max(source.len()), 0);
    for (byte, &other) in result.iter_mut().zip(source) {
        *byte = operator(*byte, other);
    }
}

fn invert(bytes: &mut [u8]) {
    for byte in bytes {
        *byte = !*byte;
    }
}

// ---- BITFIELD ---------------------------------------------------------------------------------

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

struct Operation {
    field: Field,
    action: Action,
    overflow: Overflow,
}

/// A cursor over the `BITFIELD` operations. The command parses them twice instead of collecting
/// them in a list.
#[derive(Clone)]
struct Operations<'a> {
    args: Args<'a>,
    /// The mode set by the most recent `OVERFLOW`.
    overflow: Overflow,
}

struct Summary {
    count: usize,
    /// The string length needed for all writes, or 0 if all operations are reads.
    written_bytes: usize,
}

impl<'a> Operations<'a> {
    fn new(args: Args<'a>) -> Operations<'a> {
        Operations { args, overflow: Overflow::Wrap }
    }

    fn take(&mut self) -> Outcome<Option<Operation>> {
        let args = &mut self.args;
        while args.flag("overflow") {
            self.overflow = Overflow::parse(&args.keyword().ok_or_else(syntax_error)?)?;
        }
        let Some(name) = args.keyword() else { return Ok(None) };
        let (field, action) = match (&name[..], args.len()) {
            (b"get", 2..) => (Field::parse(args.words()?)?, Action::Get),
            (b"set", 3..) => (Field::parse(args.words()?)?, Action::Set(args.integer()?)),
            (b"incrby", 3..) => (Field::parse(args.words()?)?, Action::Add(args.integer()?)),
            _ => return Err(syntax_error()),
        };
        Ok(Some(Operation { field, action, overflow: self.overflow }))
    }

    /// Validates and summarizes the remaining operations.
    fn summary(&self) -> Outcome<Summary> {
        let (mut rest, mut summary) = (self.clone(), Summary { count: 0, written_bytes: 0 });
        while let Some(Operation { field, action, .. }) = rest.take()? {
            summary.count += 1;
            if action != Action::Get {
                summary.written_bytes = summary.written_bytes.max(field.bytes().end);
            }
        }
        Ok(summary)
    }
}

fn bitfield_access(command: Command<'_>, _version: u32) -> &'static str {
    match Operations::new(command.words_after(2)).summary() {
        Ok(Summary { written_bytes: 0, .. }) => "RO access",
        _ => "RW access update",
    }
}

/// `BITFIELD key [GET type offset | SET type offset value | INCRBY type offset increment |
/// OVERFLOW <WRAP | SAT | FAIL>] …`
fn bitfield(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, mut operations) = (args.word()?, Operations::new(args));
    let (summary, mut db) = (operations.summary()?, db.open()?);
    let is_extended = extend(&mut db, key, summary.written_bytes)?;
    let mut has_changed = false;
    reply.array(summary.count);
    while let Some(Operation { field, action, overflow }) = operations.take()? {
        let old = field.get(bitmap(&mut db, key)?);
        let target = match action {
            Action::Get => {
                reply.integer(old);
                continue;
            }
            Action::Set(number) => field.interpret(number),
            Action::Add(increment) => i128::from(old) + i128::from(increment),
        };
        let Some(new) = field.fit(target, overflow) else {
            reply.null();
            continue;
        };
        set_field(&mut db, key, field, new)?;
        has_changed |= is_extended || new != old;
        reply.integer(if let Action::Set(_) = action { old } else { new });
    }
    if has_changed {
        db.notify(Class::String, "setbit", key);
    }
    Ok(())
}

/// `BITFIELD_RO key [GET type offset …]`
fn bitfield_ro(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, mut operations) = (args.word()?, Operations::new(args));
    let summary = operations.summary()?;
    if summary.written_bytes > 0 {
        return Err(error("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let view = view.open()?;
    let value = view.string(key)?.unwrap_or_default();
    view.spend(summary.count)?;
    reply.array(summary.count);
    while let Some(operation) = operations.take()? {
        reply.integer(operation.field.get(value));
    }
    Ok(())
}
