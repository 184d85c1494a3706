//! Exit codes, and conversions into the `deploy` error type.

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

pub use deploy::{Error, Kind, Result};

/// Returns the exit code and name of an error kind. Scripts rely on both, so they must never
/// change.
pub(crate) fn code_and_name(kind: Kind) -> (u8, &'static str) {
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
    code_and_name(kind).0.into()
}

/// Returns an error kind's name in JSON output, such as `usage`.
pub fn kind_name(kind: Kind) -> String {
    code_and_name(kind).1.to_lowercase()
}

pub fn exit(kind: Kind) -> ! {
    std::process::exit(code_and_name(kind).0.into())
}

/// Returns a closure for `map_err` that wraps a cause in an internal error. Use it for failures not
/// caused by the user's input.
pub fn internal<Cause: Display>(action: &str) -> impl Fn(Cause) -> Error + '_ {
    move |cause| Error::new(Kind::Internal, format!("cannot {action}")).because(cause)
}

/// Returns a closure for `map_err` that wraps a file error, such as a missing permission, in a
/// usage error, because the user can fix it.
pub fn file_error<Cause: Display>(action: &str, path: &Path) -> impl Fn(Cause) -> Error {
    move |cause| Error::usage(format!("cannot {action} {}", path.display())).because(cause)
}
