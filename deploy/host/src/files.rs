//! Reads and writes the files in one directory. Files are replaced atomically by rename, so after a
//! power failure each has either its old or its new contents.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::process::geteuid;

use crate::digest;
use crate::failure::{Context, Result, fail};

/// Size limit for text files. No settings file is larger, and `paxosctl` would not accept one.
const TEXT_BYTES_MAX: u64 = 1 << 20;
/// File name prefix for files that are still being written. The node ignores files with this
/// prefix.
const PARTIAL_PREFIX: &str = "replaced-part.";

/// Who may access a new file, in addition to its owner.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Readers {
    All,
    /// Readable and executable by all accounts.
    AllExecutable,
    Group(u32),
    OwnerOnly,
}

/// A directory, which may not exist.
#[derive(Debug)]
pub(crate) struct Dir {
    /// The path to show in messages.
    pub(crate) path: PathBuf,
    base: Base,
}

#[derive(Debug)]
enum Base {
    ByPath,
    /// An open descriptor for the directory. All files are accessed through it, so another account
    /// gains nothing by replacing the directory after its owner was checked. Only files owned by
    /// root or by this process's account can be opened.
    Pinned(File),
    Missing,
}

impl Dir {
    pub(crate) fn at(path: &Path) -> Dir {
        Dir { path: path.to_owned(), base: Base::ByPath }
    }

    /// Opens the directory and returns it with its metadata, which is `None` if the directory does
    /// not exist.
    pub(crate) fn pin(path: &Path) -> Result<(Dir, Option<fs::Metadata>)> {
        let dir = |base| Dir { path: path.to_owned(), base };
        let flags = libc::O_DIRECTORY | libc::O_PATH;
        match OpenOptions::new().read(true).custom_flags(flags).open(path) {
            Err(error) if is_missing(&error) => Ok((dir(Base::Missing), None)),
            opened => {
                let file = opened.cannot(format_args!("open {}", path.display()))?;
                let metadata = file.metadata().cannot(format_args!("stat {}", path.display()))?;
                Ok((dir(Base::Pinned(file)), Some(metadata)))
            }
        }
    }

    pub(crate) fn is_missing(&self) -> bool {
        matches!(self.base, Base::Missing)
    }

    /// Returns the directory's current canonical path, or `None` unless it is held open by
    /// [`Dir::pin`].
    pub(crate) fn opened_path(&self) -> Option<PathBuf> {
        let Base::Pinned(file) = &self.base else { return None };
        Some(fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap_or_default())
    }

    /// Returns the path to pass to system calls in order to access the entry `name`.
    pub(crate) fn join(&self, name: &str) -> PathBuf {
        match &self.base {
            Base::ByPath => self.path.join(name),
            Base::Pinned(file) => format!("/proc/self/fd/{}/{name}", file.as_raw_fd()).into(),
            // A path at which no file exists and none can be created.
            Base::Missing => format!("/proc/self/missing/{name}").into(),
        }
    }

    /// Formats an action on a file, such as "read /path/to/file", for use in [`Context::cannot`]
    /// error messages.
    pub(crate) fn describe_action(&self, verb: &str, name: &str) -> String {
        format!("{verb} {}", self.path.join(name).display())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.join(name).symlink_metadata().is_ok()
    }

    /// Opens a regular file. Rejects symlinks, as well as pipes and devices, where a read might
    /// never finish.
    pub(crate) fn open_with(&self, name: &str, options: &mut OpenOptions) -> io::Result<File> {
        let file =
            options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(self.join(name))?;
        let found = file.metadata()?;
        if !found.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        if matches!(self.base, Base::Pinned(_)) && ![0, geteuid().as_raw()].contains(&found.uid()) {
            return Err(io::Error::other("it belongs to another account"));
        }
        Ok(file)
    }

    pub(crate) fn open(&self, name: &str) -> io::Result<File> {
        self.open_with(name, OpenOptions::new().read(true))
    }

    /// Reads a text file. Returns `None` if it does not exist.
    pub(crate) fn read(&self, name: &str) -> Result<Option<String>> {
        let mut bytes = Vec::new();
        match self.open(name).and_then(|file| file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)) {
            Err(error) if is_missing(&error) => Ok(None),
            read => {
                read.cannot(self.describe_action("read", name))?;
                Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
            }
        }
    }

    /// Returns at most the last `bytes` of a file.
    pub(crate) fn read_tail(&self, name: &str, bytes: u64) -> io::Result<String> {
        let mut file = self.open(name)?;
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(bytes)))?;
        let mut end = Vec::new();
        file.take(bytes).read_to_end(&mut end)?;
        Ok(String::from_utf8_lossy(&end).into_owned())
    }

    /// Returns the file's SHA-256 digest, or `None` if the file cannot be read.
    pub(crate) fn digest(&self, name: &str) -> Option<String> {
        digest::copy(&mut self.open(name).ok()?, &mut io::sink()).ok()
    }

    /// Returns the binary's architecture-independent digest, or `None` if the binary cannot be
    /// read.
    pub(crate) fn binary_digest(&self, name: &str) -> Option<String> {
        digest::of_binary(&self.open(name).ok()?).ok()
    }

    pub(crate) fn modified_time(&self, name: &str) -> Option<SystemTime> {
        self.join(name).metadata().ok()?.modified().ok()
    }

    /// Returns the sorted entries of a subdirectory, or of this directory for `""`. A missing
    /// directory counts as empty.
    pub(crate) fn list(&self, directory: &str) -> Result<Vec<String>> {
        let entries = match fs::read_dir(self.join(directory)) {
            Err(error) if is_missing(&error) => return Ok(Vec::new()),
            entries => entries.cannot(self.describe_action("read", directory))?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let name = entry.cannot(self.describe_action("read", directory))?.file_name();
            names.push(name.to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    pub(crate) fn write(&self, name: &str, readers: Readers, text: &str) -> Result<()> {
        self.receive(name, readers, &mut text.as_bytes(), &digest::of_bytes(text.as_bytes()))
    }

    /// Atomically replaces a file with the contents of `source`, provided they have the `expected`
    /// digest.
    pub(crate) fn receive(
        &self,
        name: &str,
        readers: Readers,
        source: &mut dyn Read,
        expected: &str,
    ) -> Result<()> {
        let action = self.describe_action("write", name);
        let directory = name.rsplit_once('/').map_or("", |(directory, _)| directory);
        self.remove_partial_files(directory)?;
        let random = digest::random(6).cannot(&action)?;
        let partial = self.join(directory).join(format!("{PARTIAL_PREFIX}{random}"));
        let mut file = create_private(&partial).cannot(&action)?;
        let write_result = match copy_and_digest(source, &mut file, readers).cannot(&action) {
            Ok(found) if found == expected => {
                move_into_place(file, readers, &partial, &self.join(name)).cannot(&action)
            }
            Ok(found) => {
                fail(format!("cannot {action}: its digest is {found}, expected {expected}"))
            }
            Err(failure) => Err(failure),
        };
        if let Err(failure) = write_result {
            let _ = fs::remove_file(&partial);
            return Err(failure);
        }
        self.sync(directory)
    }

    /// Removes partially written files left over from a power failure. None of them can still be in
    /// use, because only the operator lock's holder writes files.
    fn remove_partial_files(&self, directory: &str) -> Result<()> {
        for partial in self.list(directory)?.iter().filter(|it| it.starts_with(PARTIAL_PREFIX)) {
            let _ = fs::remove_file(self.join(directory).join(partial));
        }
        Ok(())
    }

    /// Removes a file, or a directory recursively. Succeeds if it does not exist.
    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        let path = self.join(name);
        let removed = path.symlink_metadata().and_then(|found| match found.is_dir() {
            true => fs::remove_dir_all(&path),
            false => fs::remove_file(&path),
        });
        match removed {
            Err(error) if is_missing(&error) => Ok(()),
            removed => removed.cannot(self.describe_action("remove", name)),
        }
    }

    /// Creates a subdirectory and any missing parents.
    pub(crate) fn create(&self, directory: &str, mode: u32) -> Result<()> {
        let created = fs::DirBuilder::new().recursive(true).mode(mode).create(self.join(directory));
        created.cannot(self.describe_action("create", directory))
    }

    pub(crate) fn sync(&self, directory: &str) -> Result<()> {
        let opened = File::open(self.join(directory));
        opened
            .and_then(|directory| directory.sync_all())
            .cannot(self.describe_action("sync", directory))
    }
}

fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
}

/// Copies `source` into `file` and returns its digest. For a binary, this is the
/// architecture-independent digest described in [`config::label`].
fn copy_and_digest(source: &mut dyn Read, file: &mut File, readers: Readers) -> io::Result<String> {
    if matches!(readers, Readers::AllExecutable) {
        io::copy(source, file)?;
        return digest::of_binary(file);
    }
    digest::copy(source, file)
}

/// Sets a fully written file's permissions, fsyncs it and renames it to `path`. Closes the file so
/// that it can be executed.
fn move_into_place(file: File, readers: Readers, partial: &Path, path: &Path) -> io::Result<()> {
    let mode = match readers {
        Readers::All => 0o644,
        Readers::AllExecutable => 0o755,
        Readers::Group(gid) => {
            fchown(&file, None, Some(gid))?;
            0o640
        }
        Readers::OwnerOnly => 0o600,
    };
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()?;
    fs::rename(partial, path)
}

pub(crate) fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Returns whether both paths refer to the same inode. Returns false if either file is missing.
pub(crate) fn is_same_file(one: &Path, other: &Path) -> bool {
    let id = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    id(one).is_some_and(|one| Some(one) == id(other))
}

/// Returns `path` or its nearest existing ancestor. A dangling symlink counts as existing.
pub(crate) fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|ancestor| ancestor.symlink_metadata().is_ok()).unwrap_or(Path::new("/"))
}

/// Resolves the symlinks in `path`, even if its last components do not exist.
pub(crate) fn real_path(path: &Path) -> PathBuf {
    let ancestor = nearest_existing(path);
    let real = ancestor.canonicalize().unwrap_or_else(|_| ancestor.to_owned());
    let rest = path.strip_prefix(ancestor).unwrap_or(path);
    real.components().chain(rest.components()).collect()
}

/// Reads a system file, such as one in `/proc`. Returns an empty string on any error.
pub(crate) fn read_system_file(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

pub(crate) fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}
