//! Selects and encodes the commands in a chunk (a numbered group that runs at most once), for both
//! per-client and shared upstream connections. The node may still end the chunk early.

use bytes::BytesMut;
use resp::Command;
use resp::gateway::{Chunk, Request};

use crate::sockets::put_command;
use crate::state::Effect;

/// The request type used to send a chunk of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// [`Request::Chunk`]: the first command follows the request as an ordinary command, which the
    /// node may delay or reject.
    Command,
    /// [`Request::Blocks`]: all commands are inside the request, and the node may decline the whole
    /// chunk.
    Blocks,
}

/// Returns a command's encoded length in [`Chunk::further`].
pub(crate) fn further_bytes(command: Command<'_>) -> usize {
    size_of::<u32>() + command.encoded().len()
}

/// Returns how many of the `unsent` commands fit into [`Chunk::further`], a chunk's list of
/// pipelined commands. A transaction is included entirely or not at all. Of the other commands that
/// change connection state, only `SELECT` is allowed.
pub(crate) fn further_count<'a>(
    unsent: impl Iterator<Item = Command<'a>>,
    bytes_max: usize,
) -> usize {
    let mut is_in_transaction = false;
    let (mut complete_count, mut bytes) = (0, 0);
    for (index, command) in unsent.enumerate() {
        bytes += further_bytes(command);
        if bytes > bytes_max {
            break;
        }
        match (Effect::of(command), is_in_transaction) {
            (Effect::None, _) | (Effect::Select, false) => {}
            (Effect::Multi, false) => is_in_transaction = true,
            (Effect::Exec, true) => is_in_transaction = false,
            _ => break,
        }
        if !is_in_transaction {
            complete_count = index + 1;
        }
    }
    complete_count
}

/// Fills the empty `chunk` with `commands` and writes it to `out`.
pub(crate) fn put<'a>(
    out: &mut BytesMut,
    form: Form,
    mut chunk: Chunk,
    mut commands: impl Iterator<Item = Command<'a>>,
) {
    let first = if form == Form::Command { commands.next() } else { None };
    for command in commands {
        chunk.push(command);
    }
    let Some(first) = first else { return Request::Blocks(chunk).put(out) };
    Request::Chunk(chunk).put(out);
    put_command(out, first);
}
