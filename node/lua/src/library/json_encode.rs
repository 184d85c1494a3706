//! `cjson.encode` and the `cjson` settings. Settings last until the script returns.

use super::json_array;
use crate::vm::{Buffer, JsonSettings, Lua, Native, Table, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("encode", encode),
    ("encode_max_depth", |lua| set_depth(lua, |settings| &mut settings.encode_depth_max)),
    ("decode_max_depth", |lua| set_depth(lua, |settings| &mut settings.decode_depth_max)),
    ("encode_invalid_numbers", |lua| {
        set_flag(lua, |settings| &mut settings.encodes_invalid_numbers)
    }),
    ("encode_sparse_array", |lua| set_flag(lua, |settings| &mut settings.encodes_sparse_arrays)),
    ("decode_array_with_array_mt", |lua| {
        set_flag(lua, |settings| &mut settings.marks_decoded_arrays)
    }),
    ("encode_number_precision", set_digits),
    // This setting never affects the output, so it is accepted and ignored.
    ("encode_keep_buffer", |lua| lua.push(lua.argument(1))),
];

fn set_depth(lua: Lua, field: fn(&mut JsonSettings) -> &mut usize) -> usize {
    let mut settings = lua.session().json.get();
    let depth = lua.integer_or(1, *field(&mut settings) as i64);
    if depth < 1 {
        lua.bad_argument(1, c"expected integer between 1 and 2147483647");
    }
    let depth = JsonSettings::DEPTH_MAX.min(depth as usize);
    *field(&mut settings) = depth;
    lua.session().json.set(settings);
    lua.push(Value::Number(depth as f64))
}

fn set_flag(lua: Lua, field: fn(&mut JsonSettings) -> &mut bool) -> usize {
    let mut settings = lua.session().json.get();
    let is_on = match lua.argument(1) {
        Value::Nil => *field(&mut settings),
        Value::Boolean(is_on) => is_on,
        Value::Text(text) if text.bytes() == b"on" => true,
        Value::Text(text) if text.bytes() == b"off" => false,
        _ => lua.bad_argument(1, c"invalid option"),
    };
    *field(&mut settings) = is_on;
    lua.session().json.set(settings);
    lua.push(Value::Boolean(is_on))
}

fn set_digits(lua: Lua) -> usize {
    let settings = lua.session().json.get();
    let digits = lua.integer_or(1, settings.digits.into());
    if !(1..=14).contains(&digits) {
        lua.bad_argument(1, c"expected integer between 1 and 14");
    }
    lua.session().json.set(JsonSettings { digits: digits as u8, ..settings });
    lua.push(Value::Number(digits as f64))
}

/// `cjson.encode(value)`
fn encode(lua: Lua) -> usize {
    if lua.argument_count() != 1 {
        lua.bad_argument(1, c"expected 1 argument");
    }
    let mut encoder = Encoder { lua, settings: lua.session().json.get(), output: lua.buffer() };
    encoder.value(lua.argument(1), 0);
    lua.push(lua.string(encoder.output.as_slice()))
}

struct Encoder<'a> {
    lua: Lua<'a>,
    settings: JsonSettings,
    output: Buffer<'a>,
}

impl<'a> Encoder<'a> {
    fn value(&mut self, value: Value<'a>, depth: usize) {
        match value {
            Value::Nil | Value::Null => self.output.extend(b"null"),
            Value::Boolean(true) => self.output.extend(b"true"),
            Value::Boolean(false) => self.output.extend(b"false"),
            Value::Number(number) => self.number(number),
            Value::Text(text) => self.string(text.bytes()),
            Value::Table(table) => match self.array_length(table, depth + 1) {
                None => self.object(table, depth + 1),
                Some(length) => self.array(table, length, depth + 1),
            },
            Value::Other(_) => self.reject(value, "type not supported"),
        }
    }

    fn reject(&self, value: Value, reason: &str) -> ! {
        self.lua.fail(format_args!("Cannot serialise {}: {reason}", value.type_name()))
    }

    fn number(&mut self, number: f64) {
        if !number.is_finite() && !self.settings.encodes_invalid_numbers {
            self.reject(Value::Number(number), "must not be NaN or Inf");
        }
        if number.is_nan() {
            self.output.extend(b"nan");
        } else {
            self.output.push_number(number, self.settings.digits);
        }
    }

    fn string(&mut self, mut rest: &[u8]) {
        let needs_escape = |byte: &u8| matches!(byte, b'"' | b'\\' | b'/' | 0..32 | 127);
        self.lua.spend(rest.len() / 4);
        self.output.push(b'"');
        while let Some(position) = rest.iter().position(needs_escape) {
            self.output.extend(&rest[..position]);
            let byte = rest[position];
            rest = &rest[position + 1..];
            match byte {
                b'"' | b'\\' | b'/' => self.output.extend(&[b'\\', byte]),
                8 => self.output.extend(b"\\b"),
                b'\t' => self.output.extend(b"\\t"),
                b'\n' => self.output.extend(b"\\n"),
                12 => self.output.extend(b"\\f"),
                b'\r' => self.output.extend(b"\\r"),
                _ => write!(self.output, "\\u{byte:04x}"),
            }
        }
        self.output.extend(rest);
        self.output.push(b'"');
    }

    /// Returns `None` if the table must be encoded as an object. Also checks the nesting depth.
    fn array_length(&self, table: Table<'a>, depth: usize) -> Option<usize> {
        if depth > self.settings.encode_depth_max {
            self.lua.fail(format_args!("Cannot serialise, excessive nesting ({depth})"));
        }
        if json_array::is_marked(self.lua, table) {
            return Some(self.lua.length(table));
        }
        let mut highest = 0;
        let mut count = 0;
        for (key, _) in self.lua.pairs(table) {
            match key {
                Value::Number(key) if key >= 1.0 && libm::floor(key) == key => {
                    highest = highest.max(key as usize)
                }
                _ => return None,
            }
            count += 1;
        }
        if highest <= 10 || highest <= 2 * count {
            return (highest > 0).then_some(highest);
        }
        if !self.settings.encodes_sparse_arrays {
            self.reject(Value::Table(table), "excessively sparse array");
        }
        None
    }

    fn array(&mut self, table: Table<'a>, length: usize, depth: usize) {
        self.output.push(b'[');
        for position in 1..=length {
            if position > 1 {
                self.output.push(b',');
            }
            self.value(self.lua.element(table, position), depth);
        }
        self.output.push(b']');
    }

    fn object(&mut self, table: Table<'a>, depth: usize) {
        self.output.push(b'{');
        for (index, (key, value)) in self.lua.pairs(table).enumerate() {
            if index > 0 {
                self.output.push(b',');
            }
            self.key(key);
            self.value(value, depth);
        }
        self.output.push(b'}');
    }

    fn key(&mut self, key: Value<'a>) {
        match key {
            Value::Text(text) => self.string(text.bytes()),
            Value::Number(number) => {
                self.output.push(b'"');
                self.number(number);
                self.output.push(b'"');
            }
            _ => self.reject(key, "table key must be a number or string"),
        }
        self.output.push(b':');
    }
}
