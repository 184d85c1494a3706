//! A single function validates a command's arguments, executes the command and writes its reply:
//! ```text
//! /// `SCARD key`
//! fn scard(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
//!     let key = args.word()?;
//!     reply.count(view.open()?.collection(key, Kind::Set)?.len());
//!     Ok(())
//! }
//! ```
//! The node calls this function twice. The first call happens when the command arrives, and returns
//! early at [`Access::open`]. The code before that point thus validates the command, and an invalid
//! command never reaches the log. The second call gets the store.

use crate::state::{Outcome, STORE_VERSION_NEWEST, Stop};

/// A command's access to the store.
pub struct Access<T> {
    store: Option<T>,
    version: u32,
}

impl<T> Access<T> {
    /// No store access. Passed to a handler when it is called only to validate the arguments.
    pub(crate) const NONE: Access<T> = Access { store: None, version: STORE_VERSION_NEWEST };

    pub(crate) fn to(store: T, version: u32) -> Access<T> {
        Access { store: Some(store), version }
    }

    /// The store version whose options the command accepts. Validation accepts those of the newest.
    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    /// Returns the store, or an early-exit error during validation. Validate the arguments before
    /// calling this.
    pub(crate) fn open(self) -> Outcome<T> {
        self.store.ok_or(Stop::Valid)
    }
}
