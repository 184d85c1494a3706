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

use crate::state::{Outcome, Stop};

/// A command's access to the store.
pub struct Access<T>(Option<T>);

impl<T> Access<T> {
    /// No store access. Passed to a handler when it is called only to validate the arguments.
    pub(crate) const NONE: Access<T> = Access(None);

    pub(crate) fn to(store: T) -> Access<T> {
        Access(Some(store))
    }

    /// Returns the store, or an early-exit error during validation. Validate the arguments before
    /// calling this.
    pub(crate) fn open(self) -> Outcome<T> {
        self.0.ok_or(Stop::Valid)
    }
}
