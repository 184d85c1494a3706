//! Encodes replies as RESP into small buffers, up to a size limit.
//!
//! A command streams its reply instead of building a tree, and never checks how much memory is
//! left. Past the limit, the writer only counts bytes. The command therefore runs to completion and
//! has the same effect on every node, whatever the limit, and the node finds out how much memory
//! the full reply would need.

use super::double::DoubleText;

/// Maximum size of a buffer. A longer string gets its own buffer.
const PIECE_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    #[default]
    Resp2 = 2,
    Resp3 = 3,
}

#[derive(Debug, Default)]
pub struct ReplyWriter {
    protocol: Protocol,
    bytes_max: usize,
    /// The length of the reply, including the bytes beyond `bytes_max`.
    len_bytes: usize,
    /// The buffers before `last`, and their total length.
    full: Vec<Vec<u8>>,
    full_bytes: usize,
    last: Vec<u8>,
}

impl ReplyWriter {
    pub fn new(protocol: Protocol, bytes_max: usize) -> ReplyWriter {
        ReplyWriter { protocol, bytes_max, ..ReplyWriter::default() }
    }

    /// Starts a new reply, reusing the previous reply's buffer.
    pub fn restart(&mut self, protocol: Protocol, bytes_max: usize) {
        self.truncate(0);
        self.protocol = protocol;
        self.bytes_max = bytes_max;
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub fn is_resp3(&self) -> bool {
        self.protocol == Protocol::Resp3
    }

    /// The length of the reply so far. The value can later be passed as `position` to
    /// [`Self::insert_array`].
    pub fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// How many more bytes fit within the limit.
    pub fn room_bytes(&self) -> usize {
        self.bytes_max.saturating_sub(self.len_bytes)
    }

    /// False if the reply exceeded the limit and was truncated.
    pub fn is_complete(&self) -> bool {
        self.len_bytes <= self.bytes_max
    }

    /// Returns the error code (first word), such as `ERR` or `OOM`, if the reply is an error.
    pub fn error_code(&self) -> Option<&str> {
        let text = self.first_buffer().strip_prefix(b"-")?;
        str::from_utf8(text.split(|byte| b" \r".contains(byte)).next()?).ok().or(Some("ERR"))
    }

    /// Whether the reply is a non-null array.
    pub fn is_array(&self) -> bool {
        matches!(self.first_buffer(), [b'*', b'0'..=b'9', ..])
    }

    pub fn is_null(&self) -> bool {
        matches!(self.first_buffer(), [b'_', ..] | [b'*' | b'$', b'-', ..])
    }

    fn first_buffer(&self) -> &[u8] {
        self.full.first().unwrap_or(&self.last)
    }

    /// Returns the reply if it fits in a single buffer.
    pub fn as_short(&self) -> Option<&[u8]> {
        self.full.is_empty().then_some(&self.last)
    }

    /// Concatenates the buffers and returns the reply.
    pub fn make_contiguous(&mut self) -> &[u8] {
        if !self.full.is_empty() {
            self.close_piece();
            self.last.reserve_exact(self.full_bytes);
            // Free each buffer before copying the next one, to limit peak memory usage.
            for piece in std::mem::take(&mut self.full) {
                self.last.extend_from_slice(&piece);
            }
            self.full_bytes = 0;
        }
        &self.last
    }

    /// Removes and returns all buffers.
    pub fn take_pieces(&mut self) -> Vec<Vec<u8>> {
        self.close_piece();
        self.len_bytes = 0;
        self.full_bytes = 0;
        std::mem::take(&mut self.full)
    }

    pub fn into_bytes(mut self) -> Vec<u8> {
        if self.full.is_empty() { self.last } else { self.take_pieces().concat() }
    }

    pub fn ok(&mut self) {
        self.put(b"+OK\r\n");
    }

    pub fn status(&mut self, text: &str) {
        self.line(b"+", text);
    }

    /// Writes an error reply. `text` must begin with an error code, as in `ERR no such key`.
    pub fn error(&mut self, text: &str) {
        self.line(b"-", text);
    }

    pub fn integer(&mut self, value: i64) {
        self.number(b':', value);
    }

    pub fn count(&mut self, count: usize) {
        self.integer(count as i64);
    }

    pub fn bulk(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        self.number(b'$', bytes.len() as i64);
        self.put(bytes);
        self.put(b"\r\n");
    }

    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// Writes a double. RESP2 has no float type, so it uses a bulk string.
    pub fn double(&mut self, value: f64) {
        let text = &DoubleText(value).to_string();
        if self.is_resp3() { self.line(b",", text) } else { self.bulk(text) }
    }

    /// Writes human-readable text, as a verbatim string in RESP3.
    pub fn verbatim(&mut self, text: &str) {
        if !self.is_resp3() {
            return self.bulk(text);
        }
        self.number(b'=', text.len() as i64 + 4);
        for part in [&b"txt:"[..], text.as_bytes(), b"\r\n"] {
            self.put(part);
        }
    }

    pub fn null(&mut self) {
        self.put(if self.is_resp3() { b"_\r\n" } else { b"$-1\r\n" });
    }

    pub fn null_array(&mut self) {
        self.put(if self.is_resp3() { b"_\r\n" } else { b"*-1\r\n" });
    }

    /// Begins an array. Its `count` items must follow.
    pub fn array(&mut self, count: usize) {
        self.number(b'*', count as i64);
    }

    /// Begins an out-of-band push message.
    pub fn push(&mut self, count: usize) {
        self.number(if self.is_resp3() { b'>' } else { b'*' }, count as i64);
    }

    pub fn set(&mut self, count: usize) {
        self.number(if self.is_resp3() { b'~' } else { b'*' }, count as i64);
    }

    /// Begins a map. A key and a value must follow for each of its `count` entries.
    pub fn map(&mut self, count: usize) {
        if self.is_resp3() { self.number(b'%', count as i64) } else { self.array(2 * count) }
    }

    /// Begins a list of `count` pairs. Call [`Self::pair`] before each of them. The list is flat in
    /// RESP2. In RESP3, each pair is an array.
    pub fn pairs(&mut self, count: usize) {
        self.array(if self.is_resp3() { count } else { 2 * count });
    }

    pub fn pair(&mut self) {
        if self.is_resp3() {
            self.array(2);
        }
    }

    /// Turns the `count` items written since `position` into an array, by inserting its header. Use
    /// this when the count is not known in advance.
    pub fn insert_array(&mut self, position: usize, count: usize) {
        let head = format!("*{count}\r\n");
        self.len_bytes += head.len();
        if !self.is_complete() {
            return;
        }
        let (mut piece, mut start) = (&mut self.last, self.full_bytes);
        if position < start {
            self.full_bytes += head.len();
        }
        for earlier in self.full.iter_mut().rev() {
            if position >= start {
                break;
            }
            start -= earlier.len();
            piece = earlier;
        }
        piece.splice(position - start..position - start, head.bytes());
    }

    /// Removes everything from `position` onward.
    pub fn truncate(&mut self, position: usize) {
        while self.full_bytes > position {
            self.last = self.full.pop().expect("`full_bytes` counts the bytes of these buffers");
            self.full_bytes -= self.last.len();
        }
        self.last.truncate(position - self.full_bytes);
        self.last.shrink_to(PIECE_BYTES);
        self.len_bytes = position;
    }

    /// Calls `write` with the reply size limit temporarily lowered to allow at most `bytes_max`
    /// more bytes. If it writes more, the caller must [truncate](Self::truncate) the excess.
    pub fn with_room<T>(&mut self, bytes_max: usize, write: impl FnOnce(&mut Self) -> T) -> T {
        let outer_max = self.bytes_max;
        self.bytes_max = outer_max.min(self.len_bytes.saturating_add(bytes_max));
        let result = write(self);
        self.bytes_max = outer_max;
        result
    }

    /// Appends another writer's reply. That writer's size limit must be at least
    /// [`Self::room_bytes`].
    pub fn append(&mut self, mut other: ReplyWriter) {
        if other.len_bytes > self.room_bytes() {
            self.len_bytes += other.len_bytes;
            return;
        }
        for piece in other.take_pieces() {
            self.put(&piece);
        }
    }

    /// Appends a reply that is already encoded in this writer's RESP version.
    pub fn append_encoded(&mut self, reply: &[u8]) {
        self.put(reply);
    }

    /// Writes a type marker such as `:`, a number, and CRLF.
    fn number(&mut self, marker: u8, value: i64) {
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(value).as_bytes();
        let (mut line, end) = ([marker; 23], 1 + digits.len());
        line[1..end].copy_from_slice(digits);
        line[end..end + 2].copy_from_slice(b"\r\n");
        self.put(&line[..end + 2]);
    }

    /// Writes a single-line reply. Line breaks in `text` are replaced with spaces, because it may
    /// contain client input.
    fn line(&mut self, marker: &[u8], text: &str) {
        self.put(marker);
        for (index, part) in text.split(['\r', '\n']).enumerate() {
            self.put(if index == 0 { b"" } else { b" " });
            self.put(part.as_bytes());
        }
        self.put(b"\r\n");
    }

    fn put(&mut self, bytes: &[u8]) {
        self.len_bytes += bytes.len();
        if !self.is_complete() {
            return;
        }
        if self.last.len() + bytes.len() > PIECE_BYTES {
            self.close_piece();
        }
        self.last.extend_from_slice(bytes);
    }

    fn close_piece(&mut self) {
        if !self.last.is_empty() {
            self.last.shrink_to_fit();
            self.full_bytes += self.last.len();
            self.full.push(std::mem::take(&mut self.last));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn array_is_inserted_and_removed_in_any_buffer() {
        let value = vec![b'v'; PIECE_BYTES / 2 + 1];
        let bulk = [format!("${}\r\n", value.len()).as_bytes(), &value, b"\r\n"].concat();
        for before in 0..=4 {
            let write = || {
                let mut reply = ReplyWriter::new(Protocol::Resp2, usize::MAX);
                (0..4).for_each(|_| reply.bulk(&value));
                reply.insert_array(before * bulk.len(), 7);
                reply
            };
            let expected = [bulk.repeat(before), b"*7\r\n".to_vec(), bulk.repeat(4 - before)];
            assert!(write().into_bytes() == expected.concat(), "{before}");
            let mut reply = write();
            reply.truncate(before * bulk.len());
            reply.ok();
            assert!(reply.into_bytes() == [&expected[0][..], b"+OK\r\n"].concat(), "{before}");
        }
    }

    #[test]
    fn bytes_beyond_the_limit_are_only_counted() {
        let mut reply = ReplyWriter::new(Protocol::Resp2, 20);
        reply.ok();
        reply.bulk([b'v'; 100]);
        reply.ok();
        assert_eq!((reply.is_complete(), reply.len_bytes()), (false, 118));
        assert!(reply.last.len() <= 20);
        reply.truncate(5);
        reply.error("ERR");
        assert_eq!(reply.into_bytes(), b"+OK\r\n-ERR\r\n");
    }
}
