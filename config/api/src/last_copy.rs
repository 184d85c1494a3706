//! Before a node installs a snapshot, it saves its own state if that may be the last copy of
//! acknowledged writes. This module has the reasons why it cannot.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a node does not install the snapshot that it needs. It is displayed as this reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallBlocker {
    NoSpace,
    /// The node never overwrites a saved state, and writes no second one.
    EarlierFile,
    WriteFailed,
    #[serde(other)]
    Other,
}

impl fmt::Display for InstallBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            InstallBlocker::NoSpace => "its disk has no space for the file",
            InstallBlocker::EarlierFile => "an earlier saved state is still on its disk",
            InstallBlocker::WriteFailed => "writing the file failed",
            InstallBlocker::Other => "this release does not know the reason",
        })
    }
}
