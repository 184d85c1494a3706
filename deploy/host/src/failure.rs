//! Converts OS errors into the [`Failure`] that is sent to `paxosctl`.

use std::fmt::Display;
use std::io::{self, ErrorKind};

use crate::protocol::Failure;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

pub(crate) fn fail<T>(text: impl Into<String>) -> Result<T> {
    Err(Failure::Other(text.into()))
}

pub(crate) trait Context<T> {
    /// Converts the error into a [`Failure`] with the message "cannot {action}: {error}".
    fn cannot(self, action: impl Display) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for std::result::Result<T, E> {
    fn cannot(self, action: impl Display) -> Result<T> {
        self.map_err(|error| {
            let error = error.into();
            let text = format!("cannot {action}: {error}");
            match error.kind() {
                ErrorKind::PermissionDenied
                | ErrorKind::StorageFull
                | ErrorKind::QuotaExceeded
                | ErrorKind::ReadOnlyFilesystem => Failure::Disk(text),
                _ => Failure::Other(text),
            }
        })
    }
}
