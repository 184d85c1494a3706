//! A batch: the commands that one node has collected from its clients, in the order in which they
//! are applied. The leader puts batches into log entries (`entry.rs`).
//!
//! Layout, with little-endian numbers: the name as node u32, start u64, nonce u64 and number u64;
//! steps u32; command count u32; length of the commands u32. Then for each command: argument count
//! u32, and for each argument its length u32 and its bytes. A command without arguments stands for
//! a command that the leader has refused, because disks are full.
//!
//! **Steps** are a unit for the work of applying a batch: about half a microsecond on a slow core.
//! Each argument counts as one step, and so do every 256 bytes. Some commands count as more,
//! because their work depends on the store: `APPEND` of one byte may copy a long value.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes};
use paxos::NodeId;

use super::arguments::{
    Arguments, LONG_BYTES, Part, copy_parts, length, payload_bytes, put_argument, take_argument,
};
use super::clients::Call;
use crate::command::Transaction;
use crate::resp::Argv;
use crate::store::{BatchName, ProcessId};

/// A batch of this size takes no more requests.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;
/// A batch takes no more requests when applying it needs this many steps.
pub(super) const BATCH_STEPS_MAX: usize = 2 * 1024;
pub(super) const STEP_BYTES: usize = 256;
const HEADER_LEN: usize = 4 + 3 * 8 + 3 * 4;

#[derive(Debug)]
pub struct BatchBuilder {
    bytes: Vec<u8>,
    /// The rest of the batch, from the first arguments that are not copied yet. Copying several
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
    /// `arguments_bytes` is the size of the arguments in the batch.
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
        // Reserve the memory for the whole batch, so that the buffer does not have to grow and
        // move again.
        self.bytes.reserve(self.len_bytes - self.bytes.len());
        self.end().put_u32_le(length(argument_count));
    }

    /// Returns the buffer that holds the end of the batch.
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

    pub fn finish(mut self, name: BatchName) -> Batch {
        self.copy_more(usize::MAX);
        let steps = u32::try_from(self.steps()).unwrap_or(u32::MAX);
        let mut header = &mut self.bytes[..HEADER_LEN];
        header.put_u32_le(name.node.0);
        header.put_u64_le(name.process.start);
        header.put_u64_le(name.process.nonce);
        header.put_u64_le(name.number);
        header.put_u32_le(steps);
        header.put_u32_le(self.command_count);
        header.put_u32_le(length(self.len_bytes - HEADER_LEN));
        Batch::take(&mut self.bytes.into()).expect("the header has the length of the commands")
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub name: BatchName,
    pub steps: usize,
    pub command_count: usize,
    /// The encoded batch, with its header.
    bytes: Bytes,
}

impl Batch {
    /// Removes the first batch from `input`. Returns `None` if there is no complete one.
    pub fn take(input: &mut Bytes) -> Option<Batch> {
        let mut header = input.get(..HEADER_LEN)?;
        let name = BatchName {
            node: NodeId(header.get_u32_le()),
            process: ProcessId { start: header.get_u64_le(), nonce: header.get_u64_le() },
            number: header.get_u64_le(),
        };
        let [steps, command_count, commands_bytes] = [(); 3].map(|()| header.get_u32_le() as usize);
        let len_bytes = HEADER_LEN + commands_bytes;
        let bytes = (len_bytes <= input.len()).then(|| input.split_to(len_bytes))?;
        Some(Batch { name, steps, command_count, bytes })
    }

    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Returns the arguments of each command. Ends at an incomplete command, so that all nodes
    /// treat even a wrong batch alike.
    pub fn commands(&self) -> impl Iterator<Item = Argv<'_>> {
        let mut rest = &self.bytes[HEADER_LEN..];
        std::iter::from_fn(move || {
            let argument_count = rest.try_get_u32_le().ok()?;
            (0..argument_count).map(|_| take_argument(&mut rest)).collect()
        })
    }

    /// Returns this batch with all commands refused that could add data.
    pub(super) fn without_growth(self) -> Batch {
        if !self.commands().any(|argv| command_may_grow(&argv)) {
            return self;
        }
        let mut builder = BatchBuilder::default();
        for argv in self.commands() {
            builder.push(if command_may_grow(&argv) { &[] } else { &argv[..] });
        }
        builder.add_steps(self.steps.saturating_sub(builder.steps()));
        builder.finish(self.name)
    }
}

/// Returns true if this command of a log entry could add data. When a disk is full, the leader and
/// the followers use this same test to refuse such commands. Otherwise the leader could propose an
/// entry that is never accepted, and each new leader would propose it again.
pub(super) fn command_may_grow(argv: &[&[u8]]) -> bool {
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
        /// Long arguments, and many arguments, are copied in several parts. The batch must be the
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
            let name = BatchName::default();
            prop_assert_eq!(in_parts.finish(name), at_once.finish(name));
        }
    }
}
