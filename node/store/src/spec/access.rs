//! One function checks the arguments of a command, executes it, and writes its reply:
//! ```text
//! /// `SCARD key`
//! fn scard(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
//!     let key = args.word()?;
//!     reply.count(view.open()?.collection(key, Kind::Set)?.len());
//!     Ok(())
//! }
//! ```
//! The node calls this function twice. When the command arrives, [`Access::open`] ends the function.
//! So the code before this call validates the command, and an invalid command never gets into the
//! log. The second call gets the store.

use crate::state::{Outcome, Stop};

/// The access of a command to the store.
pub struct Access<T>(Option<T>);

impl<T> Access<T> {
    /// For the call that only validates the arguments.
    pub(crate) const NONE: Access<T> = Access(None);

    pub(crate) fn to(store: T) -> Access<T> {
        Access(Some(store))
    }

    /// Returns the store. Check the arguments first.
    pub(crate) fn open(self) -> Outcome<T> {
        self.0.ok_or(Stop::Valid)
    }
}
