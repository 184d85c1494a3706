//! The payload of a slot. It contains:
//! - a time stamp, and how many milliseconds the time stamps in the log are behind wall time
//!   (`clock.rs`),
//! - a seed for commands that need random numbers,
//! - the limits for the data, which the commands must not exceed (`store/limits.rs`),
//! - the commands of clients, in the order in which they are applied.
//!
//! The crate `paxos` treats the payload as plain bytes.
//!
//! Layout of the payload, with little-endian numbers: version u8, stamp_ms u64, behind_ms u64, seed
//! u64, data_bytes_max u64, value_bytes_max u64, steps u32, command count u32. Then for each
//! command: argument count u32, and for each argument its length u32 and its bytes.
//!
//! **Steps** are a unit for the work of applying a batch: about half a microsecond on a slow core.
//! Each argument counts as one step, and so do every 256 bytes. Some commands count as more,
//! because their work depends on the store: `APPEND` of one byte may copy a long value. The leader
//! writes the number of steps into the batch, so that all nodes use the same number.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes};
use paxos::Value;

use super::arguments::{
    Arguments, LONG_BYTES, Part, copy_parts, length, payload_bytes, put_argument, take_argument,
};
use super::clients::Call;
use crate::command::Transaction;
use crate::store::Limits;

const VERSION: u8 = 2;
/// A payload of up to this size is copied, to free the larger buffer in which it was built.
const SMALL_BYTES_MAX: usize = 16 << 10;
const HEADER_LEN: usize = 1 + 5 * 8 + 2 * 4;

#[derive(Debug)]
pub struct BatchBuilder {
    /// How many milliseconds the leader's time stamps are behind wall time.
    pub behind_ms: u64,
    pub limits: Limits,
    bytes: Vec<u8>,
    /// The rest of the payload, from the first arguments that are not copied yet. Copying several
    /// MB takes milliseconds, so [`BatchBuilder::copy_more`] copies them into `bytes` in several
    /// parts.
    uncopied: VecDeque<Part>,
    /// The bytes after the last element of `uncopied`.
    after_uncopied: Vec<u8>,
    /// Size of `bytes` after everything is copied.
    len_bytes: usize,
    command_count: u32,
    argument_count: usize,
    /// Additional work of commands that take longer than the size of their arguments suggests, in
    /// steps of about half a microsecond.
    more_steps: usize,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        let mut bytes = Vec::with_capacity(1024);
        bytes.resize(HEADER_LEN, 0);
        BatchBuilder {
            behind_ms: 0,
            limits: Limits::default(),
            bytes,
            uncopied: VecDeque::new(),
            after_uncopied: Vec::new(),
            len_bytes: HEADER_LEN,
            command_count: 0,
            argument_count: 0,
            more_steps: 0,
        }
    }
}

impl BatchBuilder {
    pub fn push(&mut self, argv: &[impl AsRef<[u8]>]) {
        self.push_from(argv, &Arguments::default());
    }

    /// Adds a command. If `received` holds its arguments and they are long, they are not copied
    /// now, but later by [`BatchBuilder::copy_more`].
    pub fn push_from(&mut self, argv: &[impl AsRef<[u8]>], received: &Arguments) {
        self.begin_command(argv.len(), payload_bytes(argv));
        match received.part(argv) {
            Some(arguments) => self.push_uncopied(arguments.into()),
            None => argv.iter().for_each(|argument| put_argument(self.end(), argument.as_ref())),
        }
    }

    /// Adds a command whose arguments are in `parts`. Long parts are not copied now, but later.
    /// `arguments_bytes` is the size of the arguments in the payload.
    pub fn push_parts(
        &mut self,
        parts: Vec<Arguments>,
        argument_count: usize,
        arguments_bytes: usize,
    ) {
        self.begin_command(argument_count, arguments_bytes);
        for part in parts {
            if part.buffer().len() > LONG_BYTES {
                self.push_uncopied(part.into());
            } else {
                part.iter().for_each(|argument| put_argument(self.end(), argument));
            }
        }
    }

    fn begin_command(&mut self, argument_count: usize, arguments_bytes: usize) {
        self.command_count += 1;
        self.argument_count += argument_count;
        self.len_bytes += size_of::<u32>() + arguments_bytes;
        // Reserve the memory for the whole payload, so that the buffer does not have to grow and
        // move again.
        self.bytes.reserve(self.len_bytes - self.bytes.len());
        self.end().put_u32_le(length(argument_count));
    }

    /// Returns the buffer that holds the end of the payload.
    fn end(&mut self) -> &mut Vec<u8> {
        if self.uncopied.is_empty() { &mut self.bytes } else { &mut self.after_uncopied }
    }

    fn push_uncopied(&mut self, part: Part) {
        self.end_uncopied();
        self.uncopied.push_back(part);
    }

    fn end_uncopied(&mut self) {
        if !self.after_uncopied.is_empty() {
            let bytes = std::mem::take(&mut self.after_uncopied).into();
            self.uncopied.push_back(Part::Bytes(bytes));
        }
    }

    /// Copies about `bytes_max` more bytes. Returns true if the batch is complete.
    pub fn copy_more(&mut self, bytes_max: usize) -> bool {
        self.end_uncopied();
        copy_parts(&mut self.uncopied, &mut self.bytes, bytes_max);
        self.uncopied.is_empty()
    }

    pub fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// Returns the work for applying this batch, in steps of about half a microsecond.
    pub fn steps(&self) -> usize {
        self.argument_count + self.len_bytes / STEP_BYTES + self.more_steps
    }

    /// Adds steps of about half a microsecond, for a command that takes longer than the size of its
    /// arguments suggests.
    pub fn add_steps(&mut self, steps: usize) {
        self.more_steps += steps;
    }

    /// Returns the payload. Commands that need random numbers derive them from `seed`.
    pub fn finish(mut self, stamp_ms: u64, seed: u64) -> Bytes {
        self.copy_more(usize::MAX);
        let steps = u32::try_from(self.steps()).unwrap_or(u32::MAX);
        let mut header = &mut self.bytes[..HEADER_LEN];
        header.put_u8(VERSION);
        header.put_u64_le(stamp_ms);
        header.put_u64_le(self.behind_ms);
        header.put_u64_le(seed);
        header.put_u64_le(self.limits.data_bytes_max);
        header.put_u64_le(self.limits.value_bytes_max);
        header.put_u32_le(steps);
        header.put_u32_le(self.command_count);
        // The log keeps the payload for a long time. So copy a small one, because its buffer may be
        // much larger.
        match self.bytes.len() {
            ..=SMALL_BYTES_MAX => Bytes::copy_from_slice(&self.bytes),
            _ => self.bytes.into(),
        }
    }
}

#[derive(Debug)]
pub struct Batch<'a> {
    pub stamp_ms: u64,
    pub behind_ms: u64,
    pub limits: Limits,
    pub seed: u64,
    pub steps: u32,
    pub command_count: u32,
    rest: &'a [u8],
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum BatchError {
    #[error(
        "the log entry has format version {0}, but this release reads only version {VERSION}: \
         upgrade this node"
    )]
    Version(u8),
    #[error("the log entry ends in the middle of a command")]
    Truncated,
}

impl<'a> Batch<'a> {
    pub fn read(payload: &'a [u8]) -> Result<Batch<'a>, BatchError> {
        let (mut header, rest) =
            payload.split_at_checked(HEADER_LEN).ok_or(BatchError::Truncated)?;
        match header.get_u8() {
            VERSION => Ok(Batch {
                stamp_ms: header.get_u64_le(),
                behind_ms: header.get_u64_le(),
                seed: header.get_u64_le(),
                limits: Limits {
                    data_bytes_max: header.get_u64_le(),
                    value_bytes_max: header.get_u64_le(),
                },
                steps: header.get_u32_le(),
                command_count: header.get_u32_le(),
                rest,
            }),
            version => Err(BatchError::Version(version)),
        }
    }

    /// Puts the arguments of the next command into `argv`. Returns false if there is none.
    pub fn next_command(&mut self, argv: &mut Vec<&'a [u8]>) -> Result<bool, BatchError> {
        argv.clear();
        if self.command_count == 0 {
            return Ok(false);
        }
        self.command_count -= 1;
        let argument_count = self.rest.try_get_u32_le().map_err(|_| BatchError::Truncated)?;
        for _ in 0..argument_count {
            argv.push(take_argument(&mut self.rest).ok_or(BatchError::Truncated)?);
        }
        Ok(true)
    }
}

pub const STEP_BYTES: usize = 256;

/// Whether applying this value could add data. Also true for an invalid payload.
pub fn may_grow(value: &Value) -> bool {
    let Value::Batch { payload, .. } = value else { return false };
    let Ok(mut batch) = Batch::read(payload) else { return true };
    let mut argv = Vec::new();
    loop {
        match batch.next_command(&mut argv) {
            Ok(false) => return false,
            Ok(true) if !command_may_grow(&argv) => {}
            Ok(true) | Err(_) => return true,
        }
    }
}

/// Returns true if this command of a log entry could add data. When a disk is full, the leader and
/// the followers use this same test to refuse such commands. Otherwise the leader could propose an
/// entry that is never accepted, and each new leader would propose it again.
fn command_may_grow(argv: &[&[u8]]) -> bool {
    // An unknown command only gets an error reply.
    let may_grow = |argv: &[&[u8]]| Call::of(argv).is_ok_and(Call::may_grow);
    match Transaction::read(argv) {
        Some(transaction) => transaction.commands.iter().any(|argv| may_grow(argv)),
        None => argv.first() == Some(&Transaction::NAME) || may_grow(argv),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{RequestLimits, RequestParser};
    use proptest::prelude::*;

    fn long_argument() -> std::ops::Range<usize> {
        2 * LONG_BYTES..3 * LONG_BYTES
    }

    /// Returns a request with arguments of these lengths, in RESP.
    fn request(lengths: &[usize]) -> Vec<u8> {
        let mut request = format!("*{}\r\n", lengths.len()).into_bytes();
        for (number, length) in lengths.iter().enumerate() {
            request.extend(format!("${length}\r\n").bytes());
            request.extend(std::iter::repeat_n(number as u8, *length));
            request.extend(b"\r\n");
        }
        request
    }

    proptest! {
        #[test]
        fn a_batch_reads_back_as_it_was_written(
            commands in prop::collection::vec(
                prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 1..5), 0..8),
            stamp_ms: u64, behind_ms: u64, seed: u64, data_bytes_max: u64, value_bytes_max: u64,
        ) {
            let limits = Limits { data_bytes_max, value_bytes_max };
            let mut builder = BatchBuilder { behind_ms, limits, ..BatchBuilder::default() };
            for argv in &commands {
                builder.push(argv);
            }
            let payload = builder.finish(stamp_ms, seed);
            let mut batch = Batch::read(&payload).expect("our own bytes");
            prop_assert_eq!((batch.stamp_ms, batch.behind_ms), (stamp_ms, behind_ms));
            prop_assert_eq!((batch.seed, batch.limits), (seed, limits));
            let mut argv = Vec::new();
            for expected in &commands {
                prop_assert!(batch.next_command(&mut argv).expect("our own bytes"));
                prop_assert_eq!(&argv, expected);
            }
            prop_assert!(!batch.next_command(&mut argv).expect("our own bytes"));
        }

        /// Long arguments, and many arguments, are copied in several parts. The payload must be the
        /// same as with one copy.
        #[test]
        fn a_batch_is_the_same_if_it_is_copied_in_parts(
            commands in prop::collection::vec(
                prop_oneof![
                    prop::collection::vec(prop_oneof![0..100_usize, long_argument()], 1..6),
                    prop::collection::vec(prop_oneof![2000 => 0..100_usize, 1 => long_argument()], 2_000),
                ],
                1..4),
            part_bytes in 1_000..2 * LONG_BYTES,
        ) {
            let (mut at_once, mut in_parts) = (BatchBuilder::default(), BatchBuilder::default());
            let mut parts = 0;
            for lengths in &commands {
                let received = Bytes::from(request(lengths));
                let mut parser = RequestParser::new();
                let limits = RequestLimits::authenticated(usize::MAX);
                let parsed = parser.parse(&received, &limits).expect("valid").expect("complete");
                at_once.push(&parsed.arguments);
                in_parts.push_from(&parsed.arguments, &Arguments::Resp(received.clone()));
                in_parts.copy_more(part_bytes);
                parts += 1;
            }
            prop_assert_eq!(in_parts.len_bytes(), at_once.bytes.len());
            while !in_parts.copy_more(part_bytes) {
                parts += 1;
            }
            let sums = commands.iter().map(|lengths| lengths.iter().sum::<usize>());
            let later_bytes: usize = sums.filter(|bytes| *bytes > LONG_BYTES).sum();
            prop_assert!((parts + 1) * (part_bytes + LONG_BYTES) >= later_bytes);
            prop_assert_eq!(in_parts.finish(1, 2), at_once.finish(1, 2));
        }

        #[test]
        fn arbitrary_bytes_never_panic(payload in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut argv = Vec::new();
            if let Ok(mut batch) = Batch::read(&payload) {
                while let Ok(true) = batch.next_command(&mut argv) {}
            }
        }
    }
}
