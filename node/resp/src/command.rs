//! A command stored as one contiguous byte string, and a cursor over its arguments.
//!
//! Each *word* (the name or an argument) is encoded as a little-endian u32 length followed by its
//! bytes. The log stores the same encoding. Even a command with a million arguments therefore needs
//! no per-argument list.

use bytes::{Buf, BufMut};
use smallvec::SmallVec;

use super::Reply;
use super::number::integer;

/// A command name and its arguments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Command<'a> {
    encoded: &'a [u8],
    word_count: usize,
}

/// A [`Command`] that owns its bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandBuf {
    encoded: Vec<u8>,
    word_count: usize,
}

/// A cursor over a command's arguments. As an iterator, it yields the remaining ones. Its error
/// replies match those of Redis.
#[derive(Clone, Debug)]
pub struct Args<'a> {
    name: &'a [u8],
    rest: Command<'a>,
}

#[inline]
pub fn put_word(out: &mut Vec<u8>, word: &[u8]) {
    out.put_u32_le(word.len().try_into().expect("the parser rejects arguments of 4 GiB or more"));
    out.extend_from_slice(word);
}

#[inline]
fn take_word<'a>(encoded: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = encoded.try_get_u32_le().ok()? as usize;
    encoded.split_off(..length)
}

impl<'a> Command<'a> {
    /// Decodes words written by [`put_word`]. A trailing incomplete word is ignored.
    pub fn decode(encoded: &'a [u8]) -> Command<'a> {
        let mut rest = encoded;
        Command { encoded, word_count: std::iter::from_fn(|| take_word(&mut rest)).count() }
    }

    pub fn encoded(self) -> &'a [u8] {
        self.encoded
    }

    /// The number of words, including the name.
    pub fn len(self) -> usize {
        self.word_count
    }

    pub fn is_empty(self) -> bool {
        self.word_count == 0
    }

    /// Returns the first word. It is empty if the command has no words.
    #[inline]
    pub fn name(self) -> &'a [u8] {
        take_word(&mut { self.encoded }).unwrap_or_default()
    }

    /// Returns a cursor positioned at the command name.
    #[inline]
    pub fn words(self) -> Args<'a> {
        Args { name: self.name(), rest: self }
    }

    /// Returns a cursor positioned after the first `count` words.
    pub fn words_after(self, count: usize) -> Args<'a> {
        let mut args = self.words();
        args.take_command(count.min(self.word_count));
        args
    }

    pub fn to_buf(self) -> CommandBuf {
        CommandBuf { encoded: self.encoded.to_vec(), word_count: self.word_count }
    }
}

impl CommandBuf {
    pub fn of(words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> CommandBuf {
        let mut command = CommandBuf::default();
        for word in words {
            command.push(word.as_ref());
        }
        command
    }

    pub fn push(&mut self, word: &[u8]) {
        self.encoded.reserve(size_of::<u32>() + word.len());
        put_word(&mut self.encoded, word);
        self.word_count += 1;
    }

    /// Starts a word of `length` bytes, which are then appended with [`CommandBuf::continue_word`].
    pub(super) fn begin_word(&mut self, length: usize) {
        self.encoded
            .put_u32_le(length.try_into().expect("the parser rejects arguments of 4 GiB or more"));
        self.word_count += 1;
    }

    pub(super) fn continue_word(&mut self, bytes: &[u8]) {
        self.encoded.extend_from_slice(bytes);
    }

    /// Reserves capacity for this many more encoded bytes.
    pub fn reserve(&mut self, bytes: usize) {
        self.encoded.reserve(bytes);
    }

    pub fn clear(&mut self) {
        self.encoded.clear();
        self.word_count = 0;
    }

    pub fn as_command(&self) -> Command<'_> {
        Command { encoded: &self.encoded, word_count: self.word_count }
    }

    pub fn memory_bytes(&self) -> usize {
        self.encoded.capacity()
    }
}

impl<'a> Args<'a> {
    /// The command name, as the client sent it.
    pub fn command_name(&self) -> &'a [u8] {
        self.name
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub fn peek(&self) -> Option<&'a [u8]> {
        self.clone().next()
    }

    /// Returns the next argument, or a syntax error.
    #[inline]
    pub fn word(&mut self) -> Result<&'a [u8], Reply> {
        self.next().ok_or(Reply::SYNTAX_ERROR)
    }

    /// Returns the next `N` arguments, or a syntax error.
    pub fn words<const N: usize>(&mut self) -> Result<[&'a [u8]; N], Reply> {
        let mut words = [&[][..]; N];
        for word in &mut words {
            *word = self.word()?;
        }
        Ok(words)
    }

    pub fn integer(&mut self) -> Result<i64, Reply> {
        integer(self.word()?)
    }

    /// Returns the next argument in lowercase, for matching against option names. The result is
    /// truncated to 16 bytes, so all option names must be shorter than that.
    pub fn keyword(&mut self) -> Option<SmallVec<[u8; 16]>> {
        let word = self.next()?;
        let mut keyword = SmallVec::from_slice(&word[..word.len().min(16)]);
        keyword.make_ascii_lowercase();
        Some(keyword)
    }

    /// Consumes the next argument and returns true if it is the option `name`.
    pub fn flag(&mut self, name: &str) -> bool {
        let is_next = self.peek().is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        if is_next {
            self.next();
        }
        is_next
    }

    /// Returns a syntax error if any arguments remain.
    pub fn end(&self) -> Result<(), Reply> {
        if self.is_empty() { Ok(()) } else { Err(Reply::SYNTAX_ERROR) }
    }

    /// Returns the remaining arguments in groups of `N`. `None` if the last group is incomplete.
    pub fn groups<const N: usize>(
        mut self,
    ) -> Option<impl Iterator<Item = [&'a [u8]; N]> + Clone + use<'a, N>> {
        self.len().is_multiple_of(N).then(|| std::iter::from_fn(move || self.words().ok()))
    }

    /// Returns the remaining arguments as a separate command.
    pub fn rest(&self) -> Command<'a> {
        self.rest
    }

    /// Removes the next `count` arguments, and returns them as a command. `None` if there are fewer.
    pub fn take_command(&mut self, count: usize) -> Option<Command<'a>> {
        let before = self.rest;
        if count > before.word_count {
            return None;
        }
        for _ in 0..count {
            self.next();
        }
        let encoded = &before.encoded[..before.encoded.len() - self.rest.encoded.len()];
        Some(Command { encoded, word_count: count })
    }
}

impl<'a> Iterator for Args<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.rest.word_count = self.rest.word_count.checked_sub(1)?;
        take_word(&mut self.rest.encoded)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.rest.word_count, Some(self.rest.word_count))
    }
}

impl ExactSizeIterator for Args<'_> {}
