//! Predicts, without executing it, which lists a log command will push to. A node uses this to
//! propose a blocked client's pop together with the push. The prediction does not affect the state,
//! and may be wrong.

use super::{LogCommand, LoggedChunk};
use crate::commands::{self, AwaitedKey, ConnectionEffect, Transaction};
use crate::keyspace::Kind;
use crate::resp::Command;
use crate::state::Store;

impl Store {
    /// Calls `note` for each `LPUSH` and `RPUSH` in a log command for database `db`, with the list
    /// as a blocked pop awaits it, and the number of elements.
    pub fn forecast(
        &self,
        mut db: u8,
        command: Command<'_>,
        mut note: impl FnMut(AwaitedKey, usize),
    ) {
        match LogCommand::decode(command) {
            LogCommand::Write(block) | LogCommand::Postponable(block, _) => {
                self.forecast_block(&mut db, block, &mut note);
            }
            LogCommand::Chunk(LoggedChunk { first, subsequent, .. }) => {
                for block in std::iter::once(first).chain(subsequent.map(Command::decode)) {
                    self.forecast_block(&mut db, block, &mut note);
                }
            }
            _ => {}
        }
    }

    fn forecast_block(
        &self,
        db: &mut u8,
        block: Command<'_>,
        note: &mut impl FnMut(AwaitedKey, usize),
    ) {
        let transaction = Transaction::read(block);
        for &command in transaction.as_ref().map_or(&[block][..], |it| &it.commands) {
            let Ok(spec) = commands::check(command) else { continue };
            if spec.connection_effect == ConnectionEffect::Selects {
                let index = spec.arguments(command).next();
                *db = index.and_then(|it| commands::database(it).ok()).unwrap_or(*db);
            } else if matches!(spec.name, "lpush" | "rpush") {
                for key in spec.keys(command) {
                    note(self.awaited_key(*db, key, Kind::List, b"", true), command.len() - 2);
                }
            }
        }
    }
}
