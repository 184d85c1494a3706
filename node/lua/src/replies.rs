//! Converts between RESP and Lua values, as Redis does.

use std::io::Write;

use crate::host::Protocol;
use crate::vm::{Buffer, Lua, Table, Value};

/// A reply's maximum nesting depth. Needed because a Lua table can contain itself.
const DEPTH_MAX: usize = 200;

/// Converts a float to an integer as x86 does: an out-of-range value becomes `i64::MIN`.
pub(crate) fn truncate(number: f64) -> i64 {
    if number < -(i64::MIN as f64) { number as i64 } else { i64::MIN }
}

/// Truncates `text` at the first NUL byte, as Redis does with messages.
pub(crate) fn until_nul(text: &[u8]) -> &[u8] {
    text.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Returns `{err = message}`. A single-word message gets the error code `ERR`.
pub(crate) fn error_table<'a>(lua: Lua<'a>, message: &[u8]) -> Value<'a> {
    lua.spend(message.len());
    let message = until_nul(message);
    let (code, mut rest) = match message.iter().position(|&byte| byte == b' ') {
        Some(space) => (&message[..space], &message[space + 1..]),
        None => (&b"ERR"[..], message),
    };
    while let [b'\r' | b'\n', inner @ ..] | [inner @ .., b'\r' | b'\n'] = rest {
        rest = inner;
    }
    let mut text = lua.buffer();
    text.extend(code);
    text.push(b' ');
    text.extend(rest);
    lua.tagged_table("err", lua.string(text.as_slice()))
}

/// Converts a command's reply to a Lua value. Returns `None` if it is not valid RESP.
pub(crate) fn decode<'a>(lua: Lua<'a>, input: &mut &[u8], depth: usize) -> Option<Value<'a>> {
    lua.spend(10);
    let (kind, line) = take_line(input).filter(|_| depth <= DEPTH_MAX)?;
    Some(match kind {
        b'$' | b'*' if line == b"-1" => Value::Boolean(false),
        b'_' => Value::Nil,
        b'#' => Value::Boolean(line == b"t"),
        b':' => Value::Number(parse::<i64>(line)? as f64),
        b',' => lua.tagged_table("double", Value::Number(parse(line)?)),
        b'+' => lua.tagged_table("ok", lua.string(line)),
        b'(' => lua.tagged_table("big_number", lua.string(line)),
        b'-' => decode_error(lua, line),
        b'$' => lua.string(take_bulk(input, length(line)?)?),
        b'=' => {
            let bulk = take_bulk(input, length(line)?)?;
            let table = lua.table(0);
            lua.set_field(table, "string", lua.string(bulk.get(4..)?));
            lua.set_field(table, "format", lua.string(bulk.get(..3)?));
            lua.tagged_table("verbatim_string", Value::Table(table))
        }
        b'*' => {
            let count = length(line)?;
            let table = lua.table(count);
            for position in 1..=count {
                lua.set_element(table, position, decode(lua, input, depth + 1)?);
            }
            Value::Table(table)
        }
        b'%' | b'~' => {
            let table = lua.table(0);
            for _ in 0..length(line)? {
                let key = decode(lua, input, depth + 1).filter(|key| !key.is_nil())?;
                let value = if kind == b'%' {
                    decode(lua, input, depth + 1)?
                } else {
                    Value::Boolean(true)
                };
                lua.set(table, key, value);
            }
            lua.tagged_table(if kind == b'%' { "map" } else { "set" }, Value::Table(table))
        }
        _ => return None,
    })
}

fn decode_error<'a>(lua: Lua<'a>, message: &[u8]) -> Value<'a> {
    let error = error_table(lua, message);
    if let Value::Table(table) = error {
        lua.set_field(table, "ignore_error_stats_update", Value::Boolean(true));
    }
    error
}

fn parse<T: std::str::FromStr>(line: &[u8]) -> Option<T> {
    str::from_utf8(line).ok()?.parse().ok()
}

/// Parses the length of a string or a list. This is faster than [`parse`].
fn length(line: &[u8]) -> Option<usize> {
    let mut length = 0_usize;
    for &byte in line {
        length = length.checked_mul(10)?.checked_add(char::from(byte).to_digit(10)? as usize)?;
    }
    (!line.is_empty()).then_some(length)
}

/// Returns the type marker and the rest of the next line.
fn take_line<'i>(input: &mut &'i [u8]) -> Option<(u8, &'i [u8])> {
    let end = input.iter().position(|&byte| byte == b'\r')?;
    let (&kind, line) = take_bulk(input, end)?.split_first()?;
    Some((kind, line))
}

fn take_bulk<'i>(input: &mut &'i [u8], length: usize) -> Option<&'i [u8]> {
    let (bulk, rest) = input.split_at_checked(length)?;
    *input = rest.get(2..)?;
    Some(bulk)
}

/// Converts a script's result to RESP3. Never raises a Lua error.
pub(crate) fn encode<'a>(lua: Lua<'a>, value: Value<'a>) -> &'a [u8] {
    let mut encoder = Encoder { lua, output: lua.buffer() };
    encoder.value(value, 0);
    encoder.output.finish()
}

pub(crate) fn encode_error<'a>(lua: Lua<'a>, message: &[u8]) -> &'a [u8] {
    let mut encoder = Encoder { lua, output: lua.buffer() };
    encoder.line(b'-', message);
    encoder.output.finish()
}

/// Converts the output of [`encode`] to RESP2. This runs after the script, so that the script's
/// step count and memory use do not depend on the client's protocol.
pub(crate) fn to_resp2(mut input: &[u8]) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(input.len());
    while !input.is_empty() {
        let start = input;
        let (kind, line) = take_line(&mut input)?;
        let (kind, line, bulk) = match kind {
            b'_' => (b'$', &b"-1"[..], None),
            b'#' => (b':', if line == b"t" { &b"1"[..] } else { b"0" }, None),
            b'~' => (b'*', line, None),
            b'%' => {
                write!(output, "*{}\r\n", 2 * length(line)?).ok()?;
                continue;
            }
            b',' | b'(' => (b'$', line, Some(line)),
            b'$' => {
                take_bulk(&mut input, length(line)?)?;
                output.extend_from_slice(&start[..start.len() - input.len()]);
                continue;
            }
            b'=' => (b'$', line, Some(take_bulk(&mut input, length(line)?)?.get(4..)?)),
            _ => (kind, line, None),
        };
        output.push(kind);
        if let Some(bulk) = bulk {
            write!(output, "{}\r\n", bulk.len()).ok()?;
        }
        output.extend_from_slice(bulk.unwrap_or(line));
        output.extend_from_slice(b"\r\n");
    }
    Some(output)
}

struct Encoder<'a> {
    lua: Lua<'a>,
    output: Buffer<'a>,
}

impl<'a> Encoder<'a> {
    fn value(&mut self, value: Value<'a>, depth: usize) {
        let has_booleans = self.lua.session().protocol.get() == Protocol::Resp3;
        match value {
            Value::Text(text) => self.bulk(text.bytes()),
            Value::Number(number) => write!(self.output, ":{}\r\n", truncate(number)),
            Value::Boolean(true) if has_booleans => self.line(b'#', b"t"),
            Value::Boolean(false) if has_booleans => self.line(b'#', b"f"),
            Value::Boolean(true) => self.line(b':', b"1"),
            Value::Table(_) if depth >= DEPTH_MAX => {
                self.line(b'-', b"ERR reached lua stack limit")
            }
            Value::Table(table) => self.table(table, depth + 1),
            _ => self.line(b'_', b""),
        }
    }

    fn table(&mut self, table: Table<'a>, depth: usize) {
        let lua = self.lua;
        if let Value::Text(message) = lua.field(table, "err") {
            self.line(b'-', until_nul(message.bytes()));
        } else if let Value::Text(status) = lua.field(table, "ok") {
            self.line(b'+', until_nul(status.bytes()));
        } else if let Value::Number(number) = lua.field(table, "double") {
            let mut digits = lua.buffer();
            digits.push_double(number);
            self.line(b',', digits.as_slice());
        } else if let Value::Text(digits) = lua.field(table, "big_number") {
            self.line(b'(', digits.bytes());
        } else if let Some((format, text)) = verbatim_parts(lua, table) {
            self.verbatim(format, text);
        } else if let Value::Table(map) = lua.field(table, "map") {
            self.header(b'%', lua.pairs(map).count());
            for (key, value) in lua.pairs(map) {
                self.value(key, depth);
                self.value(value, depth);
            }
        } else if let Value::Table(set) = lua.field(table, "set") {
            self.header(b'~', lua.pairs(set).count());
            for (key, _) in lua.pairs(set) {
                self.value(key, depth);
            }
        } else {
            let count =
                (1..).take_while(|&position| !lua.element(table, position).is_nil()).count();
            self.header(b'*', count);
            for position in 1..=count {
                self.value(lua.element(table, position), depth);
            }
        }
    }

    fn verbatim(&mut self, format: &[u8], text: &[u8]) {
        self.header(b'=', text.len() + 4);
        let format = until_nul(&format[..format.len().min(3)]);
        self.output.extend(format);
        self.output.extend(&b"   :"[format.len()..]);
        self.output.extend(text);
        self.output.extend(b"\r\n");
    }

    fn header(&mut self, kind: u8, count: usize) {
        self.lua.spend(10);
        self.output.push(kind);
        self.output.extend(itoa::Buffer::new().format(count).as_bytes());
        self.output.extend(b"\r\n");
    }

    fn bulk(&mut self, bytes: &[u8]) {
        self.header(b'$', bytes.len());
        self.output.extend(bytes);
        self.output.extend(b"\r\n");
    }

    /// Writes a single-line reply. Line breaks in `text` become spaces.
    fn line(&mut self, kind: u8, text: &[u8]) {
        self.output.push(kind);
        for &byte in text {
            self.output.push(if byte == b'\r' || byte == b'\n' { b' ' } else { byte });
        }
        self.output.extend(b"\r\n");
    }
}

fn verbatim_parts<'a>(lua: Lua<'a>, table: Table<'a>) -> Option<(&'a [u8], &'a [u8])> {
    let Value::Table(parts) = lua.field(table, "verbatim_string") else { return None };
    match (lua.field(parts, "format"), lua.field(parts, "string")) {
        (Value::Text(format), Value::Text(text)) => Some((format.bytes(), text.bytes())),
        _ => None,
    }
}
