//! Groups the pipelined commands in a gateway's chunk (a numbered batch of commands) into *blocks*
//! before they enter the log. A block is a single command or a whole transaction, and a chunk can
//! end only at a block boundary.

use std::iter::Take;

use rules::rule;

use super::access::authorize;
use super::acl::check_permissions;
use super::transaction::Transaction;
use super::{check, check_version, validate};
use crate::resp::gateway::FURTHER_COUNT_MAX;
use crate::resp::{Args, Command, CommandBuf};
use crate::spec::{ConnectionEffect, ConnectionState, Handler, Spec, TransactionStep, database};
use crate::state::{UserId, Users};

pub enum Block<'a> {
    /// A read or a write with valid arguments.
    Data(&'static Spec, Command<'a>),
    /// A `SELECT` of this database.
    Select(u8, Command<'a>),
    /// Everything from `MULTI` to `EXEC` as one [`Transaction`], with the command table entry of
    /// each queued command.
    Transaction(Vec<&'static Spec>, CommandBuf),
}

impl Block<'_> {
    /// Returns the command that represents this block in the log.
    pub fn log_command(&self) -> Command<'_> {
        match self {
            Block::Data(_, command) | Block::Select(_, command) => *command,
            Block::Transaction(_, folded) => folded.as_command(),
        }
    }
}

/// The connection and cluster state needed to decide which of a gateway's pipelined commands may be
/// executed as part of the same chunk.
pub struct BlockReader<'a> {
    pub connection: &'a ConnectionState,
    pub user_id: UserId,
    /// Whether a `WATCH` can abort the connection's next transaction.
    pub is_watching: bool,
    pub users: &'a Users,
    pub store_version: u32,
}

impl BlockReader<'_> {
    /// Parses [`Chunk::further`](crate::resp::gateway::Chunk::further). Stops before the first
    /// block that is incomplete, would be rejected, or cannot be executed by the store alone.
    pub fn read<'c>(&self, further: &'c [u8]) -> impl Iterator<Item = Block<'c>> {
        let mut rest = Command::decode(further).words().take(FURTHER_COUNT_MAX);
        std::iter::from_fn(move || self.next_block(&mut rest))
    }

    fn next_block<'c>(&self, rest: &mut Take<Args<'c>>) -> Option<Block<'c>> {
        let (spec, command) = self.accept(rest.next()?)?;
        if spec.is_data() {
            validate(spec, command).ok()?;
            return Some(Block::Data(spec, command));
        }
        if self.store_version < 3 || self.connection.wants_no_replies {
            return None;
        }
        if spec.connection_effect == ConnectionEffect::Selects {
            let db = database(spec.arguments(command).next()?).ok()?;
            return Some(Block::Select(db, command));
        }
        let is_multi = matches!(spec.handler, Handler::Transaction(TransactionStep::Multi));
        if !is_multi || rule!(ChunkEndsBeforeWatchedTransaction, self.is_watching) {
            return None;
        }
        self.fold(rest)
    }

    /// Reads the commands after a `MULTI`, up to and including the `EXEC`.
    fn fold<'c>(&self, rest: &mut Take<Args<'c>>) -> Option<Block<'c>> {
        let mut specs = Vec::new();
        let mut transaction = Transaction::unwatched_head();
        loop {
            let (spec, command) = self.accept(rest.next()?)?;
            if matches!(spec.handler, Handler::Transaction(TransactionStep::Exec)) {
                return Some(Block::Transaction(specs, transaction));
            }
            if !spec.is_data() {
                return None;
            }
            specs.push(spec);
            Transaction::append(&mut transaction, command);
        }
    }

    /// Runs the same checks that the node runs when a command arrives.
    fn accept<'c>(&self, encoded: &'c [u8]) -> Option<(&'static Spec, Command<'c>)> {
        let command = Command::decode(encoded);
        // The RESP parser has not validated these bytes, so the last argument may be truncated.
        let is_complete = command.words_after(command.len()).rest().encoded().is_empty();
        let spec = check(command).ok().filter(|_| is_complete)?;
        authorize(self.connection, spec, self.users).ok()?;
        check_permissions(self.users, self.user_id, spec, command).ok()?;
        check_version(spec, self.store_version).ok()?;
        Some((spec, command))
    }
}
