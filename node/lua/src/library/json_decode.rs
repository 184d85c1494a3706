//! `cjson.decode`

use super::json_array;
use crate::vm::{Buffer, Lua, Native, Text, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[("decode", decode)];

/// `cjson.decode(text)`
fn decode(lua: Lua) -> usize {
    if lua.argument_count() != 1 {
        lua.bad_argument(1, c"expected 1 argument");
    }
    let text = lua.text(1);
    lua.spend(text.bytes().len() / 4);
    if let [0, _, ..] | [_, 0, ..] = text.bytes() {
        lua.fail(format_args!("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut decoder = Decoder { lua, text, position: 0, token_start: 0, scratch: lua.buffer() };
    let first = decoder.token();
    let value = decoder.value(first, 0);
    match decoder.token() {
        Token::End => lua.push(value),
        other => decoder.expected("the end", other),
    }
}

#[derive(Clone, Copy)]
enum Token<'a> {
    Punctuation(u8),
    Scalar(Value<'a>),
    End,
    Invalid(&'static str),
}

impl Token<'_> {
    /// The token's name in `cjson` error messages.
    fn name(self) -> &'static str {
        match self {
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::Scalar(Value::Text(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(reason) => reason,
        }
    }
}

struct Decoder<'a> {
    lua: Lua<'a>,
    text: Text<'a>,
    position: usize,
    /// The position of the last token, or of the error in it.
    token_start: usize,
    scratch: Buffer<'a>,
}

impl<'a> Decoder<'a> {
    fn expected(&self, what: &str, found: Token) -> ! {
        let character = self.token_start + 1;
        self.lua.fail(format_args!(
            "Expected {what} but found {} at character {character}",
            found.name()
        ))
    }

    fn value(&mut self, token: Token<'a>, depth: usize) -> Value<'a> {
        match token {
            Token::Scalar(value) => value,
            Token::Punctuation(b'{') => self.object(self.checked_next_depth(depth)),
            Token::Punctuation(b'[') => self.array(self.checked_next_depth(depth)),
            _ => self.expected("value", token),
        }
    }

    fn checked_next_depth(&self, depth: usize) -> usize {
        let depth = depth + 1;
        if depth > self.lua.session().json.get().decode_depth_max {
            let position = self.position;
            self.lua.fail(format_args!(
                "Found too many nested data structures ({depth}) at character {position}"
            ));
        }
        depth
    }

    fn array(&mut self, depth: usize) -> Value<'a> {
        let table = self.lua.table(0);
        if self.lua.session().json.get().marks_decoded_arrays {
            json_array::mark(self.lua, table);
        }
        let mut token = self.token();
        if matches!(token, Token::Punctuation(b']')) {
            return Value::Table(table);
        }
        let mut length = 0;
        loop {
            length += 1;
            let value = self.value(token, depth);
            self.lua.set_element(table, length, value);
            token = match self.token() {
                Token::Punctuation(b']') => return Value::Table(table),
                Token::Punctuation(b',') => self.token(),
                other => self.expected("comma or array end", other),
            };
        }
    }

    fn object(&mut self, depth: usize) -> Value<'a> {
        let table = self.lua.table(0);
        let mut token = self.token();
        if matches!(token, Token::Punctuation(b'}')) {
            return Value::Table(table);
        }
        loop {
            let Token::Scalar(key @ Value::Text(_)) = token else {
                self.expected("object key string", token)
            };
            token = match self.token() {
                Token::Punctuation(b':') => self.token(),
                other => self.expected("colon", other),
            };
            let value = self.value(token, depth);
            self.lua.set(table, key, value);
            token = match self.token() {
                Token::Punctuation(b'}') => return Value::Table(table),
                Token::Punctuation(b',') => self.token(),
                other => self.expected("comma or object end", other),
            };
        }
    }

    fn rest(&self) -> &'a [u8] {
        self.text.bytes().get(self.position..).unwrap_or_default()
    }

    fn token(&mut self) -> Token<'a> {
        self.lua.spend(4);
        while let [b' ' | b'\t' | b'\n' | b'\r', ..] = self.rest() {
            self.position += 1;
        }
        self.token_start = self.position;
        let rest = self.rest();
        let is_word =
            |word: &[u8]| rest.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(word));
        let (token, length) = match rest {
            [] | [0, ..] => (Token::End, 0),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => {
                (Token::Punctuation(*byte), 1)
            }
            [b'"', ..] => return self.string(),
            [b'+' | b'-' | b'0'..=b'9', ..] => self.number(),
            _ if is_word(b"inf") || is_word(b"nan") => self.number(),
            _ if rest.starts_with(b"true") => (Token::Scalar(Value::Boolean(true)), 4),
            _ if rest.starts_with(b"false") => (Token::Scalar(Value::Boolean(false)), 5),
            _ if rest.starts_with(b"null") => (Token::Scalar(Value::Null), 4),
            _ => (Token::Invalid("invalid token"), 0),
        };
        self.position += length;
        token
    }

    fn number(&self) -> (Token<'a>, usize) {
        self.lua.spend(20);
        match resp::float::parse_start(self.rest()) {
            None => (Token::Invalid("invalid number"), 0),
            Some((number, length)) => (Token::Scalar(Value::Number(number)), length),
        }
    }

    fn string(&mut self) -> Token<'a> {
        self.position += 1;
        self.scratch.clear();
        let reason = loop {
            let (byte, length) = match self.rest() {
                [] | [0, ..] => break "unexpected end of string",
                [b'"', ..] => {
                    self.position += 1;
                    return Token::Scalar(self.lua.string(self.scratch.as_slice()));
                }
                [b'\\', b'u', ..] => {
                    let Some((character, length)) = unicode_escape(self.rest()) else {
                        break "invalid unicode escape code";
                    };
                    self.scratch.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.position += length;
                    continue;
                }
                [b'\\', byte @ (b'"' | b'\\' | b'/'), ..] => (*byte, 2),
                [b'\\', b'b', ..] => (8, 2),
                [b'\\', b't', ..] => (b'\t', 2),
                [b'\\', b'n', ..] => (b'\n', 2),
                [b'\\', b'f', ..] => (12, 2),
                [b'\\', b'r', ..] => (b'\r', 2),
                [b'\\', ..] => break "invalid escape code",
                rest => {
                    let end = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0));
                    let plain = &rest[..end.unwrap_or(rest.len())];
                    self.scratch.extend(plain);
                    self.position += plain.len();
                    continue;
                }
            };
            self.scratch.push(byte);
            self.position += length;
        };
        self.token_start = self.position;
        Token::Invalid(reason)
    }
}

/// Parses one `\uXXXX`, or a surrogate pair. Returns the character and the length of its escape.
fn unicode_escape(text: &[u8]) -> Option<(char, usize)> {
    let units = text.chunks_exact(6).take(2).map_while(code_unit);
    let character = char::decode_utf16(units).next()?.ok()?;
    Some((character, 6 * character.len_utf16()))
}

fn code_unit(escape: &[u8]) -> Option<u16> {
    let mut unit = 0;
    for &digit in escape.strip_prefix(b"\\u")? {
        unit = unit << 4 | char::from(digit).to_digit(16)? as u16;
    }
    Some(unit)
}
