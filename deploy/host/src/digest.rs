//! SHA-256 digests and random ids, both in lowercase hex.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ring::digest::{Context, SHA256, digest};

const NAME_DIGITS: usize = 12;
/// Cached digests expire after this time, because a failing disk can change a file without updating
/// its metadata.
const CACHE_TTL: Duration = Duration::from_secs(30);
/// Two changes to a file within this interval may get the same timestamp.
const TIMESTAMP_GRANULARITY: Duration = Duration::from_millis(1_100);

pub fn of_bytes(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

pub fn of_file(path: &Path) -> std::io::Result<String> {
    copy(&mut File::open(path)?, &mut std::io::sink())
}

/// Returns a binary's digest as computed on a host with architecture `arch`. A release's builds for
/// all architectures share one digest (see [`config::label`]).
pub fn of_binary_for(arch: &str, file: &File) -> std::io::Result<String> {
    config::label::binary_digest(file, arch, |bytes| copy(bytes, &mut std::io::sink()))
}

/// Returns the digest of a binary on this host. Digests of unchanged files are cached briefly,
/// because one `paxosctl` command needs them several times and hashing the node binary takes 60 ms
/// on CPUs without SHA instructions.
pub(crate) fn of_binary(file: &File) -> std::io::Result<String> {
    static CACHE: Mutex<Vec<CacheEntry>> = Mutex::new(Vec::new());
    let (now, metadata) = (SystemTime::now(), file.metadata()?);
    // Use ctime, because unlike mtime it cannot be set by any account.
    let changed_at =
        UNIX_EPOCH + Duration::new(metadata.ctime().max(0) as u64, metadata.ctime_nsec() as u32);
    let version = (metadata.dev(), metadata.ino(), changed_at);
    let mut cache = CACHE.lock().expect("a panic aborts the process");
    cache.retain(|it| now.duration_since(it.read_at).is_ok_and(|age| age < CACHE_TTL));
    if let Some(found) = cache.iter().find(|it| it.version == version) {
        return Ok(found.digest.clone());
    }
    let digest = of_binary_for(std::env::consts::ARCH, file)?;
    // Do not cache a file that has just changed: it could change again without getting a new
    // timestamp.
    if now > changed_at + TIMESTAMP_GRANULARITY {
        cache.push(CacheEntry { version, read_at: now, digest: digest.clone() });
    }
    Ok(digest)
}

struct CacheEntry {
    /// The file's device, inode and ctime.
    version: (u64, u64, SystemTime),
    read_at: SystemTime,
    digest: String,
}

/// Copies all bytes and returns their digest.
pub fn copy(from: &mut dyn Read, to: &mut dyn Write) -> std::io::Result<String> {
    let mut context = begin();
    let mut buffer = vec![0; 256 << 10];
    loop {
        let count = from.read(&mut buffer)?;
        if count == 0 {
            return Ok(finish(context));
        }
        context.update(&buffer[..count]);
        to.write_all(&buffer[..count])?;
    }
}

pub fn begin() -> Context {
    Context::new(&SHA256)
}

pub fn finish(context: Context) -> String {
    hex(context.finish().as_ref())
}

/// Shortens a digest to the prefix that is used to name a release, settings file or backup.
pub fn name(digest: &str) -> &str {
    &digest[..digest.len().min(NAME_DIGITS)]
}

/// Returns whether `text` is a valid [`name`], which makes it safe to use in paths and suggested
/// commands.
pub fn is_name(text: &str) -> bool {
    text.len() == NAME_DIGITS && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

pub fn random(bytes: usize) -> std::io::Result<String> {
    let mut buffer = vec![0; bytes];
    File::open("/dev/urandom")?.read_exact(&mut buffer)?;
    Ok(hex(&buffer))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_is_rehashed_after_each_change() {
        use std::os::unix::fs::FileExt;
        let file = tempfile::tempfile().unwrap();
        for (text, is_old) in [("one", true), ("two", false), ("six", false)] {
            file.write_all_at(text.as_bytes(), 0).unwrap();
            if is_old {
                std::thread::sleep(TIMESTAMP_GRANULARITY + Duration::from_millis(100));
            }
            for _ in 0..2 {
                assert_eq!(of_binary(&file).unwrap(), of_bytes(text.as_bytes()));
            }
        }
    }
}
