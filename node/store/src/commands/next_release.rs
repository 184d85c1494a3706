//! A command from the next store version. It exists only in test builds, to check that a cluster
//! rejects it until its store version is raised.

use super::prelude::*;
use crate::state::STORE_VERSION_NEWEST;

pub(super) const COMMANDS: &[Spec] = &[Spec {
    since: STORE_VERSION_NEWEST + 1,
    ..write("setnext", 2, "write denyoom fast @string", setnext).keys_at(&[key(1, "OW update")])
}];

/// `SETNEXT key`
fn setnext(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    db.open()?.put(with_default_encoding(args.word()?, b"next", ExpiresAt::NEVER))?;
    reply.ok();
    Ok(())
}
