//! Predicts, without executing it, which lists a log command will push to. A node uses this to
//! propose a blocked client's pop together with the push. The prediction does not affect the state,
//! and may be wrong.

use super::{LogCommand, LoggedChunk};
use crate::commands::{self, AwaitedKey, ConnectionEffect, Transaction};
use crate::keyspace::Kind;
use crate::resp::Command;
use crate::state::Store;

/// What a command is expected to do to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forecast {
    /// It adds this many elements to a list.
    Pushes(usize),
    /// It writes to the key in another way, and may change its type.
    OtherWrite,
}

impl Store {
    /// Calls `note` for each key that a log command for database `db` writes to. Blocking pops are
    /// left out. Each key is given as a blocked list pop awaits it.
    pub fn forecast(
        &self,
        mut db: u8,
        command: Command<'_>,
        mut note: impl FnMut(AwaitedKey, Forecast),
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
        note: &mut impl FnMut(AwaitedKey, Forecast),
    ) {
        let transaction = Transaction::read(block);
        for &command in transaction.as_ref().map_or(&[block][..], |it| &it.commands) {
            let Ok(spec) = commands::check(command) else { continue };
            if spec.connection_effect == ConnectionEffect::Selects {
                let index = spec.arguments(command).next();
                *db = index.and_then(|it| commands::database(it).ok()).unwrap_or(*db);
            } else if spec.is_write() && !spec.is_blocking_pop() {
                let forecast = match spec.name {
                    "lpush" | "rpush" => Forecast::Pushes(command.len() - 2),
                    _ => Forecast::OtherWrite,
                };
                for key in spec.keys(command) {
                    note(self.awaited_key(*db, key, Kind::List, b"", true), forecast);
                }
            }
        }
    }
}
