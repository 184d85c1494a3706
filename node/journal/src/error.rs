use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Durable data is corrupt. The journal's files were not modified. `offset` is 0 if the file's
    /// header or length is wrong.
    #[error("cannot read {file}: {what}")]
    Corrupt { file: PathBuf, offset: u64, what: String },
    #[error("cannot read {file}: the file is missing, but the journal file {by} depends on it")]
    Missing { file: PathBuf, by: String },
    /// The journal was never created, or all of its segments are missing.
    #[error("cannot open the journal in {directory}: the directory contains no journal files")]
    NotCreated { directory: PathBuf },
    /// `Journal::create` found an existing journal that holds records.
    #[error(
        "cannot create a journal in {directory}: the directory already contains {file}, which \
         holds records"
    )]
    AlreadyCreated { directory: PathBuf, file: String },
    #[error(
        "cannot read {file}: it has format version {found}, but this release reads only version \
         {known}; nothing was changed. Start the release that wrote it"
    )]
    Version { file: PathBuf, found: u32, known: u32 },
    /// The journal's caller rejected a record during replay. The journal's files were not modified.
    #[error("cannot read {file}: a record in the group at byte {offset} is not valid")]
    Rejected { file: PathBuf, offset: u64, source: Box<dyn std::error::Error + Send + Sync> },
    /// The disk is full. No records were lost, and the caller can retry once space is available.
    #[error("cannot {doing}: no space left ({free_bytes} bytes free, {needed_bytes} needed)")]
    Full { doing: String, needed_bytes: u64, free_bytes: u64 },
    /// The group of records exceeds the size limit. Nothing was written.
    #[error(
        "cannot append {bytes} bytes to the journal at once: at most {limit} bytes are allowed"
    )]
    TooLarge { bytes: u64, limit: u64 },
    /// An earlier disk operation failed, so the contents of the disk are unknown until a restart.
    #[error(
        "the journal accepts no more records until the process is restarted, because an earlier \
         disk operation failed ({cause})"
    )]
    Poisoned { cause: String },
    #[error(
        "cannot open the journal: it is in use by process {owner}, which holds the lock {file}; \
         this is process {own}"
    )]
    Locked { file: PathBuf, owner: String, own: u32 },
    #[error("cannot {doing} {path}")]
    Io { doing: String, path: PathBuf, source: io::Error },
}

impl Error {
    pub(crate) fn io(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { doing: action.to_owned(), path: path.to_owned(), source }
    }

    /// True if durable data was altered, is missing, or is on an unreadable sector.
    pub fn is_corruption(&self) -> bool {
        self.corrupt_file().is_some()
    }

    /// Returns the affected file if [`Error::is_corruption`] is true for this error.
    pub fn corrupt_file(&self) -> Option<&Path> {
        match self {
            Error::Corrupt { file, .. } | Error::Missing { file, .. } => Some(file),
            Error::Io { path, source, .. } if is_unreadable(source) => Some(path),
            _ => None,
        }
    }

    pub fn is_not_found(&self) -> bool {
        matches!(self, Error::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// True if the disk is full. The same call may succeed later, without a restart.
    pub fn is_full(&self) -> bool {
        matches!(self, Error::Full { .. })
    }
}

/// Treats a disk-full error as success. Use this only for work that is retried later, or for
/// writing a bookkeeping record that replay does not depend on.
pub fn ignore_disk_full<T: Default>(result: Result<T>) -> Result<T> {
    match result {
        Err(Error::Full { .. }) => Ok(T::default()),
        result => result,
    }
}

/// True if the error indicates a bad sector or a file system checksum mismatch.
pub fn is_unreadable(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN))
}
