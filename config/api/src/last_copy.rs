//! Before a node installs a snapshot, it saves its current data to a file if that data may be the
//! last copy of acknowledged writes. This module lists the reasons why saving can fail.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a node cannot save its current data to a file, and therefore does not install the snapshot
/// that would overwrite that data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallBlocker {
    NoSpace,
    /// A file with previously saved data already exists. The node neither overwrites it nor writes
    /// a second one.
    EarlierFile,
    WriteFailed,
    #[serde(other)]
    Other,
}

impl fmt::Display for InstallBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            InstallBlocker::NoSpace => "its disk has no space for the file",
            InstallBlocker::EarlierFile => "the copy that it saved earlier is still on its disk",
            InstallBlocker::WriteFailed => "writing the file failed",
            InstallBlocker::Other => "it reported a reason that this release does not recognize",
        })
    }
}
