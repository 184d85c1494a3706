//! The request parser. A request is an array of bulk strings (`*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`) or
//! an inline command. After an error the connection is closed, because the start of the next
//! request is unknown.
//!
//! The parser uses little time and memory, even on malicious input. It remembers its position, so a
//! value that arrives in a thousand pieces is not scanned a thousand times. It does not allocate
//! memory just because a header declares a long value. It rejects a request as soon as the request
//! is certain to exceed a limit.

use std::borrow::Cow;
use std::ops::Range;

use super::command::{Command, CommandBuf};
use super::inline;
use super::number::parse_i64;

const LINE_BYTES_MAX: usize = 64 * 1024;
/// Once this much of a request has arrived, the parser reserves memory for the rest of the current
/// argument, because a growing buffer would be copied many times. The kernel commits the memory
/// only when it is used.
const RESERVES_AFTER_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// Maximum length of an argument. See also [`total_bytes_max`].
    pub command_bytes_max: usize,
    pub arguments_max: usize,
    /// Whether the client has authenticated. Some error messages depend on it.
    pub authenticated: bool,
}

impl RequestLimits {
    pub fn authenticated(command_bytes_max: usize) -> RequestLimits {
        RequestLimits { command_bytes_max, arguments_max: i32::MAX as usize, authenticated: true }
    }

    /// The limits before authentication. They are large enough for `HELLO 3 AUTH user password`.
    pub fn unauthenticated() -> RequestLimits {
        RequestLimits { command_bytes_max: 2 * 1024, arguments_max: 10, authenticated: false }
    }

    /// Maximum length of a header line or inline command.
    fn line_bytes_max(&self) -> usize {
        LINE_BYTES_MAX.min(self.command_bytes_max)
    }

    /// Returns the error for a request that exceeds a limit. The message is `pre_auth_text` if the
    /// client has not authenticated yet, and `text` otherwise. `pre_auth_text` does not mention a
    /// setting, because the pre-authentication limits are fixed.
    fn limit_error(&self, pre_auth_text: String, text: String) -> ProtocolError {
        let pre_auth_text = format!("{pre_auth_text} before AUTH");
        invalid(if self.authenticated { text } else { pre_auth_text })
    }
}

/// Maximum total length of a command or transaction. It leaves room for the keys, options and
/// headers that accompany a value of `command_bytes_max` bytes.
pub fn total_bytes_max(command_bytes_max: usize) -> usize {
    command_bytes_max.saturating_add(command_bytes_max / 16)
}

pub fn longer_than(command_bytes_max: usize) -> String {
    format!("longer than {command_bytes_max} bytes (command_bytes_max in node.toml)")
}

/// Why the parser rejected a request. The node sends the error and closes the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    #[error("{0}")]
    Invalid(Cow<'static, str>),
    /// A request from an authenticated client exceeds `command_bytes_max`.
    #[error("invalid bulk length: a command {}", longer_than(*.0))]
    TooLong(usize),
    /// The request comes from a browser or an HTTP proxy. The connection is closed without a reply.
    #[error("this is not an HTTP server")]
    Http,
}

fn invalid(text: impl Into<Cow<'static, str>>) -> ProtocolError {
    ProtocolError::Invalid(text.into())
}

impl ProtocolError {
    pub fn reply(&self) -> Vec<u8> {
        match self {
            ProtocolError::Http => Vec::new(),
            _ => format!("-ERR Protocol error: {self}\r\n").into_bytes(),
        }
    }
}

/// One complete request. An empty line or an empty array has an empty `command`, and gets no reply.
#[derive(Debug, PartialEq, Eq)]
pub struct ParsedRequest<'a> {
    /// Length of the request in the buffer. The caller must remove these bytes.
    pub consumed: usize,
    pub command: Command<'a>,
}

/// The request parser for one connection. Everything before `position` has been parsed. The bytes
/// from `position` to `scanned` are known to contain no line ending, so they are not searched
/// again.
#[derive(Debug, Default)]
pub struct RequestParser {
    /// Number of arguments that have not arrived yet. `None` before the array header.
    missing_argument_count: Option<usize>,
    position: usize,
    scanned: usize,
    /// Number of bytes still missing from the current argument, including its line ending. 0
    /// between arguments.
    missing_bytes: usize,
    /// Number of bytes of this request that the caller has already discarded after calling
    /// [`RequestParser::release`].
    released_bytes: usize,
    /// The arguments received so far.
    command: CommandBuf,
}

/// A part of a request, or `None` if more bytes are needed.
type Parsed<T> = Result<Option<T>, ProtocolError>;

impl RequestParser {
    /// Returns the memory allocated for the arguments received so far.
    pub fn memory_bytes(&self) -> usize {
        self.command.memory_bytes()
    }

    /// Returns how many bytes of an incomplete request the parser no longer needs. The caller must
    /// remove them from the start of its buffer. Without this call, a large request is held in
    /// memory twice.
    pub fn release(&mut self) -> usize {
        let count = std::mem::take(&mut self.position);
        self.scanned -= count;
        self.released_bytes += count;
        count
    }

    /// Returns how many bytes of the current argument have yet to arrive, according to its header.
    pub fn missing_bytes(&self) -> usize {
        self.missing_bytes
    }

    pub fn released_bytes(&self) -> usize {
        self.released_bytes
    }

    /// Parses the request at the start of `buffer`. Returns `None` if more bytes are needed. The
    /// caller must then append them to the same buffer, because the parser remembers its position.
    pub fn parse<'a>(
        &'a mut self,
        buffer: &[u8],
        limits: &RequestLimits,
    ) -> Parsed<ParsedRequest<'a>> {
        if self.missing_argument_count.is_none() {
            self.command.clear();
            match buffer.first() {
                None => return Ok(None),
                Some(b'*') => {}
                Some(_) => return self.parse_inline(buffer, limits),
            }
            let Some(count) = self.multibulk_header(buffer, limits)? else { return Ok(None) };
            self.missing_argument_count = Some(count);
        }
        while let Some(missing @ 1..) = self.missing_argument_count {
            let Some(()) = self.bulk(buffer, limits)? else { return Ok(None) };
            self.missing_argument_count = Some(missing - 1);
        }
        let consumed = self.position;
        self.reset();
        Ok(Some(ParsedRequest { consumed, command: self.command.as_command() }))
    }

    fn multibulk_header(&mut self, buffer: &[u8], limits: &RequestLimits) -> Parsed<usize> {
        let Some(number) = self.line(buffer, limits, "too big mbulk count string")? else {
            return Ok(None);
        };
        let count = parse_i64(&buffer[number]).ok_or(invalid("invalid multibulk length"))?;
        let count_max = limits.arguments_max;
        if count > count_max as i64 {
            return Err(limits.limit_error(
                format!("unauthenticated multibulk length: at most {count_max} arguments"),
                "invalid multibulk length".to_owned(),
            ));
        }
        Ok(Some(count.max(0) as usize))
    }

    /// Parses one argument: `$length\r\n…\r\n`.
    fn bulk(&mut self, buffer: &[u8], limits: &RequestLimits) -> Parsed<()> {
        if self.missing_bytes > 0 {
            return Ok(self.continue_argument(buffer));
        }
        let start = self.position;
        let Some(number) = self.line(buffer, limits, "too big bulk count string")? else {
            return Ok(None);
        };
        // Check the type marker only after the whole line has arrived. Otherwise the error would
        // depend on how the network splits the line.
        if buffer[start] != b'$' {
            let found = char::from(buffer[start]);
            let found = if matches!(found, '\r' | '\n') { ' ' } else { found };
            return Err(invalid(format!("expected '$', got '{found}'")));
        }
        let length = parse_i64(&buffer[number]).and_then(|length| length.try_into().ok());
        let length: usize = length.ok_or(invalid("invalid bulk length"))?;
        let argument = self.position..self.position + length;
        let (end, bytes_max) = (argument.end + 2, limits.command_bytes_max);
        if length > bytes_max || self.released_bytes + end > total_bytes_max(bytes_max) {
            return Err(match limits.authenticated {
                true => ProtocolError::TooLong(bytes_max),
                false => invalid(format!(
                    "unauthenticated bulk length: at most {bytes_max} bytes before AUTH"
                )),
            });
        }
        if buffer.len() < end {
            self.command.begin_word(length);
            self.missing_bytes = length + 2;
            return Ok(self.continue_argument(buffer));
        }
        self.command.push(&buffer[argument]);
        (self.position, self.scanned) = (end, end);
        Ok(Some(()))
    }

    /// Consumes the next bytes of an argument that arrives in pieces. Returns `None` if more are
    /// needed.
    fn continue_argument(&mut self, buffer: &[u8]) -> Option<()> {
        /// Extra capacity for the short arguments that may follow a large value, such as `SET`'s
        /// options.
        const OPTIONS_BYTES: usize = 1 << 10;
        if self.released_bytes >= RESERVES_AFTER_BYTES {
            self.command.reserve(self.missing_bytes + OPTIONS_BYTES);
        }
        let count = self.missing_bytes.min(buffer.len() - self.position);
        let value_count = count.min(self.missing_bytes.saturating_sub(2));
        self.command.continue_word(&buffer[self.position..][..value_count]);
        self.missing_bytes -= count;
        self.position += count;
        self.scanned = self.position;
        (self.missing_bytes == 0).then_some(())
    }

    /// Returns a line without its type marker, and moves `position` to the next line.
    fn line(
        &mut self,
        buffer: &[u8],
        limits: &RequestLimits,
        too_long: &'static str,
    ) -> Parsed<Range<usize>> {
        let from = self.scanned.max(self.position);
        let Some(offset) = buffer[from..].iter().position(|byte| *byte == b'\r') else {
            self.scanned = buffer.len();
            let may_wait = buffer.len() - self.position <= limits.line_bytes_max();
            return if may_wait { Ok(None) } else { Err(invalid(too_long)) };
        };
        let end = from + offset;
        if buffer.len() < end + 2 {
            self.scanned = end;
            return Ok(None);
        }
        let number = (self.position + 1).min(end)..end;
        self.position = end + 2;
        self.scanned = self.position;
        Ok(Some(number))
    }

    fn parse_inline<'a>(
        &'a mut self,
        buffer: &[u8],
        limits: &RequestLimits,
    ) -> Parsed<ParsedRequest<'a>> {
        let line_bytes_max = limits.line_bytes_max();
        let newline = buffer[self.scanned..].iter().position(|byte| *byte == b'\n');
        let end = newline.map_or(buffer.len(), |offset| self.scanned + offset);
        if end > line_bytes_max {
            let text = format!("too big inline request: at most {line_bytes_max} bytes");
            return Err(
                limits.limit_error(text.clone(), format!("{text}; send long commands as arrays"))
            );
        }
        if newline.is_none() {
            self.scanned = end;
            return Ok(None);
        }
        self.reset();
        let line = buffer[..end].strip_suffix(b"\r").unwrap_or(&buffer[..end]);
        let mut unquoted = Vec::new();
        let words = inline::split(line, &mut unquoted);
        for word in words.ok_or(invalid("unbalanced quotes in request"))? {
            self.command.push(&unquoted[word]);
        }
        let command = self.command.as_command();
        let name = command.name();
        if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
            return Err(ProtocolError::Http);
        }
        Ok(Some(ParsedRequest { consumed: end + 1, command }))
    }

    fn reset(&mut self) {
        self.missing_argument_count = None;
        self.released_bytes = 0;
        (self.position, self.scanned) = (0, 0);
    }
}

#[cfg(test)]
mod tests;
