//! Opens the backup that a command is to read. A backup is read several times, so one that arrives
//! through a pipe is first copied to a file without a name.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{MemfdFlags, memfd_create};

use super::redis_files;
use crate::error::{Error, Result, file_error};

pub(super) const DESCRIPTORS: &str = "/proc/self/fd/";
/// A backup starts with the kind of its header frame.
const FIRST_BYTE: u8 = b'H';
const UNPACK_REDIS: &str = "for data from Redis, unpack all its files into a new directory, and \
                            pass that directory";

/// Where the copy of a piped backup is kept.
#[derive(Clone, Copy)]
pub enum Spool {
    /// In `TMPDIR`.
    Disk,
    Memory,
}

pub struct Input {
    /// What the user typed.
    pub name: PathBuf,
    /// A path under which this process can open the backup any number of times.
    pub path: PathBuf,
    pub bytes: u64,
    _file: File,
}

impl Input {
    /// Opens the file `name`, or stdin if that is `-`. Fails if it is clearly not a backup.
    pub async fn open(name: &Path, spool: Spool) -> Result<Input> {
        let name = name.to_owned();
        // Opening a named pipe blocks, and Ctrl-C must work meanwhile.
        let opened = tokio::task::spawn_blocking(move || Input::open_blocking(name, spool));
        opened.await.expect("opening a file does not panic")
    }

    fn open_blocking(name: PathBuf, spool: Spool) -> Result<Input> {
        let unreadable = file_error::<io::Error>("read the backup", &name);
        let mut file = match name == Path::new("-") {
            true => {
                rustix::io::fcntl_dupfd_cloexec(io::stdin(), 0).map(File::from).map_err(Into::into)
            }
            false => File::open(&name),
        }
        .map_err(&unreadable)?;
        let kind = file.metadata().map_err(&unreadable)?.file_type();
        if kind.is_dir() {
            return Err(not_a_backup(&[], &name, true));
        }
        if !kind.is_file() {
            file = copy(file, spool).map_err(|cause| {
                file_error("make a temporary copy of the backup", &name)(cause)
                    .hint("save it to a file first, and pass that file")
            })?;
        }
        let is_named = kind.is_file() && name != Path::new("-");
        let head = redis_files::head(&file).map_err(&unreadable)?;
        if head.first() != Some(&FIRST_BYTE) {
            return Err(not_a_backup(&head, &name, is_named));
        }
        let path = if is_named { name.clone() } else { path_of(&file) };
        let bytes = file.metadata().map_err(&unreadable)?.len();
        drop(unreadable);
        Ok(Input { name, path, bytes, _file: file })
    }

    /// Returns the argument with which a later command reads the same backup.
    pub fn argument(&self) -> &Path {
        if self.path == self.name { &self.name } else { Path::new("-") }
    }
}

/// Returns a path for an open file, which is valid in this process.
pub fn path_of(file: &File) -> PathBuf {
    format!("{DESCRIPTORS}{}", file.as_raw_fd()).into()
}

fn copy(mut pipe: File, spool: Spool) -> io::Result<File> {
    let mut copy = match spool {
        Spool::Disk => tempfile::tempfile()?,
        Spool::Memory => memfd_create("backup", MemfdFlags::CLOEXEC)?.into(),
    };
    io::copy(&mut pipe, &mut copy)?;
    Ok(copy)
}

/// Explains why a file that starts with `head` is not a backup. `is_named` is false for a pipe.
fn not_a_backup(head: &[u8], name: &Path, is_named: bool) -> Error {
    let error = Error::usage(format!("{} is not a cluster backup", name.display()));
    let advice =
        if is_named { redis_files::advice_for(name) } else { redis_files::advice_for_pipe(head) };
    match advice {
        Some(hints) => {
            hints.into_iter().fold(error.because("it is Redis or Valkey data"), Error::and_hint)
        }
        None if name.is_dir() => {
            error.because("it is a directory").hint("name one backup in it").and_hint(UNPACK_REDIS)
        }
        None if head.is_empty() => error.because("it is empty"),
        None => error
            .because("it does not start like one")
            .hint(
                "if it is a compressed, encrypted or archived backup, unpack it first. `-` reads \
                 the result from a pipe",
            )
            .and_hint(UNPACK_REDIS),
    }
}
