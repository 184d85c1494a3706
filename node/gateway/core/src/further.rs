//! Chooses the commands that join a chunk behind its first one. The node may still end the chunk earlier.

use resp::Command;
use resp::gateway::Chunk;

use crate::state::Effect;

/// Adds the first of the `unsent` commands to `chunk`, and returns their number. A transaction joins as a
/// whole or not at all. Of the other commands that change the connection, only `SELECT` joins.
pub(crate) fn fill<'a>(
    chunk: &mut Chunk,
    unsent: impl Iterator<Item = Command<'a>>,
    bytes_max: usize,
) -> usize {
    let mut is_in_transaction = false;
    let (mut whole_count, mut whole_bytes) = (0, 0);
    for (index, command) in unsent.enumerate() {
        if chunk.further.len() + command.encoded().len() > bytes_max {
            break;
        }
        match (Effect::of(command), is_in_transaction) {
            (Effect::None, _) | (Effect::Select, false) => {}
            (Effect::Multi, false) => is_in_transaction = true,
            (Effect::Exec, true) => is_in_transaction = false,
            _ => break,
        }
        chunk.push(command);
        if !is_in_transaction {
            whole_count = index + 1;
            whole_bytes = chunk.further.len();
        }
    }
    chunk.further.truncate(whole_bytes);
    whole_count
}
