//! A gateway's request to resume its client's subscriptions on this node.

use store::resp::gateway::{Position, Resumption};
use store::resp::{CommandBuf, Reply};
use store::{Users, commands};

use super::call::{Call, OwnedCommand};
use super::{Clients, RequestId};

/// The subscribe command for each list in [`Resumption::names`].
const COMMANDS: [&[u8]; 3] = [b"subscribe", b"psubscribe", b"ssubscribe"];

/// A [`Resumption`] whose channels and patterns are expressed as subscribe commands, so that the
/// same permissions apply.
#[derive(Clone, Debug)]
pub struct Resume {
    pub position: Position,
    pub seen_count: u32,
    /// Memory used by the subscriptions.
    pub bytes: usize,
    commands: Vec<OwnedCommand>,
}

impl Resume {
    pub fn new(Resumption { position, seen_count, names }: Resumption, bytes: usize) -> Resume {
        let mut commands = Vec::new();
        for (command, mut names) in COMMANDS.into_iter().zip(names) {
            // Remove duplicates, which would otherwise be counted twice in the replicated
            // subscriber counts.
            names.sort_unstable();
            names.dedup();
            if !names.is_empty() {
                let spec = commands::lookup(command).expect("the command is in the command table");
                let words = [command].into_iter().chain(names.iter().map(Vec::as_slice));
                commands.push(OwnedCommand::new(spec, CommandBuf::of(words)));
            }
        }
        Resume { position, seen_count, bytes, commands }
    }

    pub fn calls(&self) -> impl Iterator<Item = Call<'_>> {
        self.commands.iter().map(OwnedCommand::call)
    }

    pub fn check_permissions(
        &self,
        clients: &Clients,
        users: &Users,
        id: RequestId,
    ) -> Result<(), Reply> {
        self.calls().try_for_each(|call| clients.check_permissions(users, id, call))
    }
}
