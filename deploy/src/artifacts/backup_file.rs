//! A backup file on the operator's machine, which `restore` uploads to the hosts.

use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::error::{Error, Result};
use crate::{digest, layout};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct BackupFile {
    pub path: PathBuf,
    pub bytes: u64,
    pub digest: String,
}

impl BackupFile {
    pub fn open(path: &Path) -> Result<BackupFile> {
        let error = |cause| Error::usage(format!("cannot read {}", path.display())).because(cause);
        let bytes = path.metadata().map_err(error)?.len();
        let digest = digest::of_file(path).map_err(error)?;
        Ok(BackupFile { path: path.to_owned(), bytes, digest })
    }

    /// Returns the file name under which the backup is stored in a new node's data directory.
    pub fn name(&self) -> String {
        layout::backup(&self.digest)
    }
}
