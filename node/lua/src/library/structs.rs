//! The `struct` library: converts between Lua values and the bytes of C structs.

use crate::replies::truncate;
use crate::vm::{Lua, Native, Value};

pub(super) const FUNCTIONS: &[(&str, Native)] =
    &[("pack", pack), ("unpack", unpack), ("size", size)];

const INTEGER_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Double,
    Padding,
    /// A string of the given size. Size 0 means that the length comes from the data.
    Characters,
    /// A NUL-terminated string.
    Terminated,
}

/// A cursor over the format, which is the first argument.
struct Format<'a> {
    lua: Lua<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(lua: Lua<'a>) -> Self {
        Format { lua, rest: lua.text(1).bytes(), is_big_endian: false, alignment: 1 }
    }

    /// Returns the kind and the size of the next field.
    fn next_field(&mut self) -> Option<(Kind, usize)> {
        loop {
            self.lua.spend(6);
            let &option = self.rest.split_off_first()?;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            match option {
                0 => return None,
                b' ' => {}
                b'<' | b'>' => self.is_big_endian = option == b'>',
                b'!' => self.set_alignment(),
                b'b' | b'B' => return Some((integer, 1)),
                b'h' | b'H' => return Some((integer, 2)),
                b'l' | b'L' | b'T' => return Some((integer, 8)),
                b'i' | b'I' => return Some((integer, self.integer_size())),
                b'f' => return Some((Kind::Float, 4)),
                b'd' => return Some((Kind::Double, 8)),
                b'x' => return Some((Kind::Padding, 1)),
                b'c' => return Some((Kind::Characters, self.number_or(1))),
                b's' => return Some((Kind::Terminated, 0)),
                _ => {
                    let mut message = *b"invalid format option '?'\0";
                    message[23] = option;
                    self.lua.bad_argument(
                        1,
                        std::ffi::CStr::from_bytes_until_nul(&message).unwrap_or_default(),
                    );
                }
            }
        }
    }

    fn set_alignment(&mut self) {
        self.alignment = self.number_or(8);
        if !self.alignment.is_power_of_two() {
            self.lua.fail(format_args!("alignment {} is not a power of 2", self.alignment));
        }
    }

    fn integer_size(&mut self) -> usize {
        let size = self.number_or(4);
        if size > INTEGER_BYTES_MAX {
            self.lua.fail(format_args!(
                "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
            ));
        }
        size
    }

    fn number_or(&mut self, default: usize) -> usize {
        let mut number = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            self.lua.spend(1);
            self.rest = rest;
            number = Some(number.unwrap_or(0) * 10 + usize::from(digit - b'0'));
            if number > Some(i32::MAX as usize) {
                self.lua.fail(format_args!("integral size overflow"));
            }
        }
        number.unwrap_or(default)
    }

    /// The number of padding bytes needed to align a field at `offset`.
    fn padding(&self, offset: usize, kind: Kind, size: usize) -> usize {
        if size == 0 || kind == Kind::Characters {
            return 0;
        }
        let unit = size.min(self.alignment);
        (unit - (offset & (unit - 1))) & (unit - 1)
    }
}

/// `struct.pack(format, value, ...)`
fn pack(lua: Lua) -> usize {
    let mut format = Format::new(lua);
    let mut output = lua.buffer();
    let mut position = 1;
    while let Some((kind, size)) = format.next_field() {
        output.extend(&[0; INTEGER_BYTES_MAX][..format.padding(output.len(), kind, size)]);
        if kind == Kind::Padding {
            output.push(0);
            continue;
        }
        position += 1;
        if let Kind::Characters | Kind::Terminated = kind {
            let text = lua.text(position).bytes();
            let part = if size == 0 { Some(text) } else { text.get(..size) };
            output.extend(
                part.unwrap_or_else(|| lua.bad_argument(position + 1, c"string too short")),
            );
            if kind == Kind::Terminated {
                output.push(0);
            }
            continue;
        }
        let mut bytes = [0; INTEGER_BYTES_MAX];
        bytes[..8].copy_from_slice(&to_bits(kind, lua.number(position)).to_le_bytes());
        if format.is_big_endian {
            bytes[..size].reverse();
        }
        output.extend(&bytes[..size]);
    }
    lua.push(lua.string(output.as_slice()))
}

fn to_bits(kind: Kind, number: f64) -> u64 {
    match kind {
        // Rust does not define which NaN a cast returns.
        Kind::Float if number.is_nan() => 0xffc0_0000,
        Kind::Float => (number as f32).to_bits().into(),
        Kind::Double => number.to_bits(),
        _ if number > 0.0 => number as u64,
        _ => truncate(number) as u64,
    }
}

fn from_bytes(kind: Kind, bytes: &[u8], is_big_endian: bool) -> f64 {
    let append = |bits: u64, &byte: &u8| bits << 8 | u64::from(byte);
    let bits =
        if is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
    match kind {
        Kind::Float => f32::from_bits(bits as u32).into(),
        Kind::Double => f64::from_bits(bits),
        Kind::Signed => {
            let unused_bits = 64 - 8 * bytes.len().clamp(1, 8);
            ((bits << unused_bits) as i64 >> unused_bits) as f64
        }
        _ => bits as f64,
    }
}

/// `struct.unpack(format, data [, start])`. Returns the values, followed by the next position.
fn unpack(lua: Lua) -> usize {
    let mut format = Format::new(lua);
    let data = lua.text(2).bytes();
    let start = lua.integer_or(3, 1);
    if start == 0 {
        lua.bad_argument(3, c"offset must be 1 or greater");
    }
    let part = |offset: usize, size: usize| {
        let part = data.get(offset..).and_then(|rest| rest.get(..size));
        part.unwrap_or_else(|| lua.bad_argument(2, c"data string too short"))
    };
    let mut offset = usize::try_from(start).map_or(data.len() + 1, |start| start - 1);
    let mut results = 0;
    // Each value is pushed one field late, because `c0` consumes the previous value as its size.
    let mut previous = None;
    while let Some((kind, mut size)) = format.next_field() {
        offset += format.padding(offset, kind, size);
        if kind == Kind::Characters && size == 0 {
            let Some(Value::Number(length)) = previous.take() else {
                lua.fail(format_args!("format 'c0' needs a previous size"));
            };
            size = truncate(length) as usize;
        }
        let bytes = part(offset, size);
        let value = match kind {
            Kind::Padding => None,
            Kind::Characters => Some(lua.string(bytes)),
            Kind::Terminated => {
                let text = read_nul_terminated(lua, &data[offset..]);
                size = text.len() + 1;
                Some(lua.string(text))
            }
            _ => Some(Value::Number(from_bytes(kind, bytes, format.is_big_endian))),
        };
        if let Some(finished) = value.and_then(|value| previous.replace(value)) {
            results += lua.push(finished);
        }
        offset += size;
    }
    results += previous.map_or(0, |last| lua.push(last));
    results + lua.push(Value::Number(offset as f64 + 1.0))
}

fn read_nul_terminated<'a>(lua: Lua, data: &'a [u8]) -> &'a [u8] {
    let text = crate::replies::until_nul(data);
    lua.spend(text.len());
    if text.len() == data.len() {
        lua.fail(format_args!("unfinished string in data"));
    }
    text
}

/// `struct.size(format)`
fn size(lua: Lua) -> usize {
    let mut format = Format::new(lua);
    let mut total = 0;
    while let Some((kind, size)) = format.next_field() {
        match (kind, size) {
            (Kind::Terminated, _) => lua.bad_argument(1, c"option 's' has no fixed size"),
            (Kind::Characters, 0) => lua.bad_argument(1, c"option 'c0' has no fixed size"),
            _ => total += format.padding(total, kind, size) + size,
        }
    }
    lua.push(Value::Number(total as f64))
}
