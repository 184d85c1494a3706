//! A command of the next store version. It exists only in builds for tests, which check that a
//! cluster refuses it until its store version is raised.

use crate::resp::Reply;
use crate::spec::{Since, Spec, key, write};
use crate::store::{ExpiresAt, STORE_VERSION_NEWEST, natural};

const NEXT: Since = Since(STORE_VERSION_NEWEST + 1);

pub(super) const COMMANDS: &[Spec] =
    &[write("setnext", 2, NEXT, "write denyoom fast @string", |argv, store| {
        store.open()?.put(natural(argv[1], b"next", ExpiresAt::NEVER));
        Ok(Reply::OK)
    })
    .keys_at(&[key(1, "OW update")])];
