//! The small text files in a data directory. Each has one line of content and one line with its
//! format version.

use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use api::start_error::Reason;

use super::DataDirError;

pub(crate) struct SmallFile {
    pub(crate) name: &'static str,
    /// The format version that this release writes and reads.
    pub(crate) version: u32,
}

const VERSION_LINE: &str = "version ";

impl SmallFile {
    pub(crate) fn path(&self, data_dir: &Path) -> PathBuf {
        data_dir.join(self.name)
    }

    /// Returns `None` if the file does not exist.
    pub(crate) fn read(&self, data_dir: &Path) -> Result<Option<String>> {
        let path = self.path(data_dir);
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(|error| super::read_error(&path, error))?,
        };
        let text = String::from_utf8_lossy(&bytes);
        let text = text.trim_end();
        let (content, line) = text.rsplit_once('\n').unwrap_or(("", text));
        let (path, ours) = (path.display(), self.version);
        match line.strip_prefix(VERSION_LINE).and_then(|version| version.parse::<u32>().ok()) {
            Some(found) if found == ours => Ok(Some(content.trim_end().into())),
            Some(found) => bail!(DataDirError {
                reason: Reason::UnsupportedFormat,
                cause: format!(
                    "{path} has version {found}, but this release reads only version {ours}; nothing \
                     was changed"
                ),
                advice:
                    "Start the release that wrote it. If no other release has run here, the file \
                         is corrupt: run `paxosctl member rebuild`"
                        .to_owned(),
            }),
            None => bail!(DataDirError::corrupt(format!(
                "{path} is corrupt: it ends with `{line}` instead of a version"
            ))),
        }
    }

    /// Returns the error for a file with invalid content.
    pub(crate) fn corruption_error(&self, data_dir: &Path, content: &str) -> DataDirError {
        let path = self.path(data_dir);
        DataDirError::corrupt(format!("{} is corrupt: it contains `{content}`", path.display()))
    }

    /// Removes the file durably.
    pub(crate) fn remove(&self, data_dir: &Path) -> io::Result<()> {
        std::fs::remove_file(self.path(data_dir))?;
        std::fs::File::open(data_dir)?.sync_all()
    }

    /// Writes the file durably.
    pub(crate) fn write(&self, data_dir: &Path, content: &str) -> io::Result<()> {
        write_durably(&self.path(data_dir), self.text(content))
    }

    pub(crate) fn text(&self, content: &str) -> String {
        assert!(!content.contains('\n'), "`{content}` has more than one line");
        format!("{content}\n{VERSION_LINE}{}\n", self.version)
    }
}

/// Writes a file atomically and durably. After a crash, it has either its old content or the new
/// content.
pub(crate) fn write_durably(path: &Path, content: impl AsRef<[u8]>) -> std::io::Result<()> {
    let temp_path = PathBuf::from(format!("{}.part", path.display()));
    let mut file = std::fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temp_path)?;
    file.write_all(content.as_ref())?;
    file.sync_all()?;
    std::fs::rename(&temp_path, path)?;
    std::fs::File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}
