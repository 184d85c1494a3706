//! Exit codes, and conversions into the error type of `deploy`.

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

pub use deploy::{Error, Kind, Result};

/// Returns the exit code and the word for a kind of error. Scripts rely on both, so they must never
/// change.
pub(crate) fn code_and_word(kind: Kind) -> (u8, &'static str) {
    match kind {
        Kind::Internal => (1, "INTERNAL"),
        Kind::Usage => (2, "USAGE"),
        Kind::Ssh => (3, "SSH"),
        Kind::Remote => (4, "REMOTE"),
        Kind::Unavailable => (5, "UNAVAILABLE"),
        Kind::Safety => (6, "SAFETY"),
        Kind::Guard | Kind::Outdated => (7, "GUARD"),
        Kind::Lock => (8, "LOCK"),
        Kind::Partly | Kind::Stopped => (9, "PARTLY"),
        Kind::Unknown => (11, "UNKNOWN"),
        Kind::Degraded => (12, "DEGRADED"),
        Kind::Interrupted => (130, "INTERRUPTED"),
    }
}

pub fn exit_code(kind: Kind) -> ExitCode {
    code_and_word(kind).0.into()
}

/// Returns the name of a kind of error in JSON output, such as `usage`.
pub fn word(kind: Kind) -> String {
    code_and_word(kind).1.to_lowercase()
}

pub fn exit(kind: Kind) -> ! {
    std::process::exit(code_and_word(kind).0.into())
}

/// Converts any error into an internal error, because the user's input has not caused it.
pub fn internal<Cause: Display>(doing: &str) -> impl Fn(Cause) -> Error + '_ {
    move |cause| Error::new(Kind::Internal, format!("cannot {doing}")).because(cause)
}

/// Converts an error about a file into an error that the user can correct, for example a missing
/// permission.
pub fn file_error<Cause: Display>(doing: &str, path: &Path) -> impl Fn(Cause) -> Error {
    move |cause| Error::usage(format!("cannot {doing} {}", path.display())).because(cause)
}
