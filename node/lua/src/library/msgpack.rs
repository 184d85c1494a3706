//! The `cmsgpack` library.

use crate::vm::{Buffer, Lua, Native, Table, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("pack", pack),
    ("unpack", |lua| unpack(lua, 0, 0)),
    ("unpack_one", |lua| unpack(lua, 1, lua.integer_or(2, 0))),
    ("unpack_limit", |lua| unpack(lua, lua.integer(2), lua.integer_or(3, 0))),
];

/// A table at this depth is packed as nil, as in Redis.
const PACK_DEPTH_MAX: usize = 16;
const UNPACK_DEPTH_MAX: usize = 500;

/// `cmsgpack.pack(value, ...)`
fn pack(lua: Lua) -> usize {
    if lua.argument_count() == 0 {
        lua.bad_argument(0, c"MessagePack pack needs input.");
    }
    let mut packer = Packer { lua, output: lua.buffer() };
    for position in 1..=lua.argument_count() {
        packer.value(lua.argument(position), 0);
    }
    lua.push(lua.string(packer.output.as_slice()))
}

struct Packer<'a> {
    lua: Lua<'a>,
    output: Buffer<'a>,
}

impl<'a> Packer<'a> {
    fn value(&mut self, value: Value<'a>, depth: usize) {
        match value {
            Value::Boolean(value) => self.output.push(0xc2 + u8::from(value)),
            Value::Number(number) => self.number(number),
            Value::Text(text) => {
                match text.bytes().len() as u64 {
                    length @ ..32 => self.output.push(0xa0 + length as u8),
                    length @ ..0x100 => self.write_tagged(0xd9, length, 1),
                    length @ ..0x1_0000 => self.write_tagged(0xda, length, 2),
                    length => self.write_tagged(0xdb, length, 4),
                }
                self.output.extend(text.bytes());
            }
            Value::Table(table) if depth < PACK_DEPTH_MAX => self.table(table, depth + 1),
            _ => self.output.push(0xc0),
        }
    }

    /// Writes a tag and the low bytes of a number.
    fn write_tagged(&mut self, tag: u8, number: u64, bytes: usize) {
        self.output.push(tag);
        self.output.extend(&number.to_be_bytes()[8 - bytes..]);
    }

    fn number(&mut self, number: f64) {
        let integer = crate::replies::truncate(number);
        if integer as f64 != number {
            let short = number as f32;
            if f64::from(short) == number {
                return self.write_tagged(0xca, short.to_bits().into(), 4);
            }
            return self.write_tagged(0xcb, number.to_bits(), 8);
        }
        let (tag, bytes) = match integer {
            -32..0x80 => return self.output.push(integer as u8),
            0x80..0x100 => (0xcc, 1),
            0x100..0x1_0000 => (0xcd, 2),
            0x1_0000..0x1_0000_0000 => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-32 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.write_tagged(tag, integer as u64, bytes);
    }

    fn table(&mut self, table: Table<'a>, depth: usize) {
        let lua = self.lua;
        let count = lua.pairs(table).count();
        let is_array = (1..=count).all(|position| !lua.element(table, position).is_nil());
        let (short_tag, tag) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
        match count {
            ..16 => self.output.push(short_tag + count as u8),
            16..0x1_0000 => self.write_tagged(tag, count as u64, 2),
            _ => self.write_tagged(tag + 1, count as u64, 4),
        }
        if is_array {
            for position in 1..=count {
                self.value(lua.element(table, position), depth);
            }
        } else {
            for (key, value) in lua.pairs(table) {
                self.value(key, depth);
                self.value(value, depth);
            }
        }
    }
}

/// Unpacks up to `limit` values, starting at byte `offset`. If both are 0, returns all values to
/// the script. Otherwise, the values are preceded by the next offset, or by -1 at the end of the
/// input.
fn unpack(lua: Lua, limit: i64, offset: i64) -> usize {
    let bytes = lua.text(1).bytes();
    let length = bytes.len();
    if offset < 0 || limit < 0 {
        lua.fail(format_args!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        ));
    }
    let Some(rest) = bytes.get(offset as usize..) else {
        lua.fail(format_args!("Start offset {offset} greater than input length {length}."));
    };
    let takes_all = limit == 0 && offset == 0;
    let mut unpacker = Unpacker { lua, rest };
    let mut values = lua.buffer();
    while !unpacker.rest.is_empty() && (takes_all || values.len() < limit as usize) {
        values.push(unpacker.value(0));
    }
    let mut results = 0;
    if !takes_all {
        let next =
            if unpacker.rest.is_empty() { -1.0 } else { (length - unpacker.rest.len()) as f64 };
        results += lua.push(Value::Number(next));
    }
    for &value in values.as_slice() {
        results += lua.push(value);
    }
    results
}

struct Unpacker<'a> {
    lua: Lua<'a>,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn take(&mut self, length: u64) -> &'a [u8] {
        let Some((taken, rest)) = self.rest.split_at_checked(length as usize) else {
            self.lua.fail(format_args!("Missing bytes in input."));
        };
        self.rest = rest;
        taken
    }

    fn unsigned(&mut self, bytes: u64) -> u64 {
        self.take(bytes).iter().fold(0, |number, &byte| number << 8 | u64::from(byte))
    }

    fn value(&mut self, depth: usize) -> Value<'a> {
        self.lua.spend(6);
        if depth > UNPACK_DEPTH_MAX {
            self.lua.fail(format_args!("stack overflow (too many nested tables in input)"));
        }
        let tag = self.unsigned(1) as u8;
        let length = match tag {
            0x80..=0x9f => u64::from(tag & 0x0f),
            0xa0..=0xbf => u64::from(tag & 0x1f),
            0xd9 => self.unsigned(1),
            0xda | 0xdc | 0xde => self.unsigned(2),
            0xdb | 0xdd | 0xdf => self.unsigned(4),
            _ => return self.scalar(tag),
        };
        if let 0xa0..=0xbf | 0xd9..=0xdb = tag {
            return self.lua.string(self.take(length));
        }
        let is_array = matches!(tag, 0x90..=0x9f | 0xdc | 0xdd);
        let table = self.lua.table(0);
        for position in 1..=length {
            let key = if is_array { Value::Number(position as f64) } else { self.value(depth + 1) };
            let value = self.value(depth + 1);
            self.lua.set(table, key, value);
        }
        Value::Table(table)
    }

    fn scalar(&mut self, tag: u8) -> Value<'a> {
        Value::Number(match tag {
            0xc0 => return Value::Nil,
            0xc2 | 0xc3 => return Value::Boolean(tag == 0xc3),
            ..=0x7f | 0xe0.. => (tag as i8).into(),
            0xca => f32::from_bits(self.unsigned(4) as u32).into(),
            0xcb => f64::from_bits(self.unsigned(8)),
            0xcc..=0xcf => self.unsigned(1 << (tag - 0xcc)) as f64,
            0xd0 => (self.unsigned(1) as i8).into(),
            0xd1 => (self.unsigned(2) as i16).into(),
            0xd2 => (self.unsigned(4) as i32).into(),
            0xd3 => self.unsigned(8) as i64 as f64,
            _ => self.lua.fail(format_args!("Bad data format in input.")),
        })
    }
}
