//! Access to the host binaries that are embedded in the `paxosctl` executable. `make dist` appends
//! each binary once per architecture, followed by a trailer that is padded with spaces to 160
//! bytes:
//!
//! ```text
//! paxosctl | binary | "NAME ARCH DIGEST BYTES RELEASE COMMIT" | binary | …
//! ```
//!
//! Linux ignores the appended bytes when it runs `paxosctl`.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::digest;
use crate::error::{Error, Kind, Result};
use crate::local_file;

pub const NODE: &str = "paxos-node";
const TRAILER_BYTES: u64 = 160;
const CACHE_RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmbeddedBinary {
    arch: String,
    /// The digest of the entire binary.
    digest: String,
    bytes: u64,
    /// The name under which the binary is installed on the hosts. It is the same for all
    /// architectures.
    pub release: String,
    /// The git commit that the binaries were built from, or `unknown`.
    pub commit: String,
    /// The byte offset of the binary within the `paxosctl` executable.
    offset: u64,
}

/// Returns the builds of the binary `name` that are embedded in the running `paxosctl`, one per
/// architecture.
pub(crate) fn all(name: &str) -> Vec<EmbeddedBinary> {
    open_current_exe().map(|file| builds_in(&file, name)).unwrap_or_default()
}

pub fn find(name: &str, arch: &str) -> Option<EmbeddedBinary> {
    all(name).into_iter().find(|embedded| embedded.arch == arch)
}

impl EmbeddedBinary {
    /// Returns the binary's contents, or `None` if they are corrupt.
    pub(crate) fn read(&self) -> Option<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(self.bytes).ok()?];
        open_current_exe().ok()?.read_exact_at(&mut bytes, self.offset).ok()?;
        (digest::of_bytes(&bytes) == self.digest).then_some(bytes)
    }

    /// Extracts the node binary to the user's cache directory, unless an intact copy is already
    /// there.
    pub fn unpack(&self) -> Result<PathBuf> {
        let cache = cache_dir().ok_or_else(|| {
            Error::usage("cannot extract the node binary that is embedded in `paxosctl`")
                .because("neither HOME nor XDG_CACHE_HOME is set")
                .hint(
                    "set HOME, or specify a node binary with `--binary` or with `binary` in the \
                     inventory",
                )
        })?;
        let cache = cache.join("paxosctl");
        let path = cache.join(digest::name(&self.digest)).join("paxos-node");
        let written = open_current_exe().and_then(|executable| self.write(executable, &path));
        // Record the time of last use for `remove_unused`. Errors are ignored: at worst, the binary
        // is evicted too early and extracted again.
        let _ = File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        remove_unused(&cache);
        let is_intact = written.map_err(|error| {
            Error::usage(format!("cannot write the node binary to {}", path.display()))
                .because(error)
                .hint("set XDG_CACHE_HOME to a writable directory")
        })?;
        if is_intact {
            return Ok(path);
        }
        Err(Error::new(Kind::Internal, "cannot use the node binary that is embedded in `paxosctl`")
            .because("its digest does not match, so the `paxosctl` executable is corrupt")
            .hint("reinstall `paxosctl`"))
    }

    /// Writes the node binary to `path`, unless it is already there. Returns false and writes
    /// nothing if the digest does not match.
    fn write(&self, mut paxosctl: File, path: &Path) -> io::Result<bool> {
        if digest::of_file(path).is_ok_and(|digest| digest == self.digest) {
            return Ok(true);
        }
        fs::create_dir_all(path.parent().expect("the path has a parent directory"))?;
        let mut partial = local_file::create_temp_for(path, 0o755)?;
        paxosctl.seek(SeekFrom::Start(self.offset))?;
        io::copy(&mut paxosctl.take(self.bytes), partial.as_file_mut())?;
        let is_intact = digest::of_file(partial.path())? == self.digest;
        if is_intact {
            local_file::persist(partial, path)?;
        }
        Ok(is_intact)
    }
}

/// Removes cached binaries that have not been used for [`CACHE_RETENTION`]. Ignores errors.
fn remove_unused(cache: &Path) {
    for directory in fs::read_dir(cache).into_iter().flatten().flatten() {
        let directory = directory.path();
        let name = directory.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let is_release = digest::is_name(name);
        // An interrupted extraction leaves a directory without a binary. Use the directory's age in
        // that case.
        let metadata =
            fs::metadata(directory.join("paxos-node")).or_else(|_| fs::metadata(&directory));
        let age = metadata.and_then(|file| file.modified()).map(|time| time.elapsed());
        if is_release && matches!(age, Ok(Ok(age)) if age > CACHE_RETENTION) {
            let _ = fs::remove_dir_all(&directory);
        }
    }
}

/// Opens the running executable, even if another version has since replaced it on disk.
fn open_current_exe() -> io::Result<File> {
    File::open("/proc/self/exe")
}

/// Returns all builds of the binary `binary_name` in `file`, by walking the trailers backward from
/// the end.
fn builds_in(file: &File, binary_name: &str) -> Vec<EmbeddedBinary> {
    let mut builds = Vec::new();
    let mut end = file.metadata().map_or(0, |file| file.len());
    while let Some((name, embedded)) = read_trailer(file, end) {
        end = embedded.offset;
        if name == binary_name {
            builds.push(embedded);
        }
    }
    builds
}

/// Returns the name and metadata of the binary whose trailer ends at offset `end`.
fn read_trailer(file: &File, end: u64) -> Option<(String, EmbeddedBinary)> {
    let mut trailer = [0; TRAILER_BYTES as usize];
    let start = end.checked_sub(TRAILER_BYTES)?;
    file.read_exact_at(&mut trailer, start).ok()?;
    let words = std::str::from_utf8(&trailer).ok()?.split_ascii_whitespace().map(str::to_owned);
    let [name, arch, digest, bytes, release, commit] = Vec::from_iter(words).try_into().ok()?;
    let bytes = bytes.parse().ok()?;
    let offset = start.checked_sub(bytes)?;
    Some((name, EmbeddedBinary { arch, digest, bytes, release, commit, offset }))
}

fn cache_dir() -> Option<PathBuf> {
    let directory =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    directory("XDG_CACHE_HOME").or_else(|| Some(directory("HOME")?.join(".cache")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a directory with a fake `paxosctl` that embeds the binary `node`. Returns the
    /// directory and the parsed trailer.
    fn packed(node: &[u8], digest: &str) -> (tempfile::TempDir, EmbeddedBinary) {
        let directory = tempfile::tempdir().unwrap();
        let trailer =
            format!("paxos-node x86_64 {digest} {} 0123456789ab 169ae893f0c1", node.len());
        let bytes = [b"\x7fELF paxosctl", node, format!("{trailer:<160}").as_bytes()].concat();
        fs::write(directory.path().join("paxosctl"), bytes).unwrap();
        let embedded = builds_in(&open(&directory), NODE).pop().expect("a trailer");
        (directory, embedded)
    }

    fn open(directory: &tempfile::TempDir) -> File {
        File::open(directory.path().join("paxosctl")).unwrap()
    }

    #[test]
    fn embedded_binary_is_extracted_and_rewritten_if_corrupt() {
        let node = b"\x7fELF node\n\0\xff";
        let (directory, embedded) = packed(node, &digest::of_bytes(node));
        assert_eq!((embedded.bytes, &*embedded.commit), (12, "169ae893f0c1"));
        let path = directory.path().join("cache/paxos-node");
        for _ in 0..2 {
            assert!(embedded.write(open(&directory), &path).unwrap());
            assert_eq!(fs::read(&path).unwrap(), node);
            fs::write(&path, "changed").unwrap();
        }
        assert_eq!(fs::read_dir(directory.path().join("cache")).unwrap().count(), 1);
    }

    #[test]
    fn builds_for_all_architectures_are_found_among_other_binaries() {
        let (directory, node) = packed(b"node", &digest::of_bytes(b"node"));
        let mut file =
            File::options().append(true).open(directory.path().join("paxosctl")).unwrap();
        for name in ["paxos-host", NODE] {
            let trailer =
                format!("{name} aarch64 {} 2 0123456789ab unknown", digest::of_bytes(b"hi"));
            io::Write::write_all(&mut file, format!("hi{trailer:<160}").as_bytes()).unwrap();
        }
        let [arm, intel] = builds_in(&open(&directory), NODE).try_into().unwrap();
        assert_eq!((&*arm.arch, arm.bytes), ("aarch64", 2));
        assert_eq!(intel, node);
        assert_eq!(builds_in(&open(&directory), "other"), []);
    }

    #[test]
    fn corrupt_binary_is_not_extracted() {
        let (directory, embedded) = packed(b"damaged", &digest::of_bytes(b"intact"));
        let path = directory.path().join("cache/paxos-node");
        assert!(!embedded.write(open(&directory), &path).unwrap());
        assert_eq!(fs::read_dir(directory.path().join("cache")).unwrap().count(), 0);
    }

    #[test]
    fn unused_binaries_are_evicted_from_the_cache() {
        let cache = tempfile::tempdir().unwrap();
        for (name, days) in [("0123456789ab", 31), ("ba9876543210", 29), ("not-a-release", 31)] {
            fs::create_dir(cache.path().join(name)).unwrap();
            let binary = File::create(cache.path().join(name).join("paxos-node")).unwrap();
            let age = Duration::from_secs(days * 24 * 3600);
            binary.set_modified(SystemTime::now() - age).unwrap();
        }
        remove_unused(cache.path());
        assert!(!cache.path().join("0123456789ab").exists());
        assert_eq!(fs::read_dir(cache.path()).unwrap().count(), 2);
    }

    #[test]
    fn plain_cargo_build_embeds_no_binaries() {
        assert_eq!(all(NODE), []);
    }
}
