//! A client's pending commands: those that have been received but have no reply yet.

use std::collections::VecDeque;

use resp::gateway::NAME;
use resp::{Command, CommandBuf, ProtocolError, RequestLimits, RequestParser};

/// Maximum memory retained by an idle client's parser.
const PARSER_BYTES_KEPT: usize = 1 << 10;
/// Queue capacity, in commands, that an idle client retains.
const CAPACITY_KEPT: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Requests {
    parser: RequestParser,
    pending: VecDeque<Pending>,
    pending_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) command: CommandBuf,
    /// When the command arrived. `None` if it has waited for data, as `BLPOP` does, or behind such a
    /// command. Its duration then says nothing about the cluster's speed.
    pub(crate) received_us: Option<u64>,
}

/// Returns a buffered command's memory usage.
pub(crate) fn command_bytes(command: &CommandBuf) -> usize {
    command.memory_bytes() + 2 * size_of::<CommandBuf>()
}

impl Requests {
    /// Queues the complete commands in `input`. Returns the number of bytes consumed.
    pub(crate) fn parse(
        &mut self,
        input: &[u8],
        bytes_max: usize,
        now_us: u64,
    ) -> Result<usize, ProtocolError> {
        let limits = RequestLimits::authenticated(bytes_max);
        let mut used = 0;
        while let Some(request) = self.parser.parse(&input[used..], &limits)? {
            used += request.consumed;
            if request.command.is_empty() {
                continue;
            }
            // Only the gateway may send `GATEWAY` requests. If a client sends one, strip its
            // arguments so that the node replies with an error.
            let command = match request.command.name().eq_ignore_ascii_case(NAME) {
                true => CommandBuf::of([NAME]),
                false => request.command.to_buf(),
            };
            self.pending_bytes += command_bytes(&command);
            let is_timed = self.pending.back().is_none_or(|last| last.received_us.is_some());
            self.pending.push_back(Pending { command, received_us: is_timed.then_some(now_us) });
            if self.parser.memory_bytes() > PARSER_BYTES_KEPT {
                self.parser = RequestParser::default();
            }
        }
        Ok(used + self.parser.release())
    }

    pub(crate) fn get(&self, index: usize) -> Option<Command<'_>> {
        self.pending.get(index).map(|it| it.command.as_command())
    }

    /// Returns the commands, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Command<'_>> {
        self.pending.iter().map(|it| it.command.as_command())
    }

    pub(crate) fn count(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn remove_first(&mut self) -> Option<Pending> {
        let first = self.pending.pop_front()?;
        self.pending_bytes -= command_bytes(&first.command);
        if self.pending.is_empty() {
            self.pending.shrink_to(CAPACITY_KEPT);
        }
        Some(first)
    }

    pub(crate) fn replace_first(&mut self, command: CommandBuf) {
        self.remove_first();
        self.pending_bytes += command_bytes(&command);
        self.pending.push_front(Pending { command, received_us: None });
    }

    /// Returns how long each command has waited, except for those that blocked.
    pub(crate) fn ages_us(&self, now_us: u64) -> impl Iterator<Item = u64> {
        self.pending.iter().filter_map(move |it| Some(now_us.saturating_sub(it.received_us?)))
    }

    /// Call this when the oldest command starts to wait for data.
    pub(crate) fn note_blocked(&mut self) {
        for pending in &mut self.pending {
            pending.received_us = None;
        }
    }

    pub(crate) fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        // An incomplete command counts twice, because it is copied as soon as it is complete.
        let incomplete_bytes = match self.parser.memory_bytes() {
            ..=PARSER_BYTES_KEPT => self.parser.released_bytes(),
            bytes => bytes.max(2 * self.parser.released_bytes()),
        };
        let extra_capacity = self.pending.capacity().saturating_sub(CAPACITY_KEPT);
        self.pending_bytes + incomplete_bytes + extra_capacity * size_of::<Pending>()
    }
}
