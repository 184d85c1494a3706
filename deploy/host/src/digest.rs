//! SHA-256 digests and random ids, both in lower-case hex.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

use ring::digest::{Context, SHA256, digest};

const NAME_DIGITS: usize = 12;

pub fn of_bytes(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

pub fn of_file(path: &Path) -> std::io::Result<String> {
    copy(&mut File::open(path)?, &mut std::io::sink())
}

/// Returns the digest of a program on a host with the architecture `arch`. It is the same for all
/// builds of a release ([`config::label`]).
pub fn of_program_for(arch: &str, file: &File) -> std::io::Result<String> {
    config::label::program_digest(file, arch, |bytes| copy(bytes, &mut std::io::sink()))
}

/// Returns the digest of a program on this host.
pub(crate) fn of_program(file: &File) -> std::io::Result<String> {
    of_program_for(std::env::consts::ARCH, file)
}

/// Copies all bytes, and returns their digest.
pub fn copy(from: &mut dyn Read, to: &mut dyn Write) -> std::io::Result<String> {
    let mut context = Context::new(&SHA256);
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

pub fn finish(context: Context) -> String {
    hex(context.finish().as_ref())
}

/// Returns the name of a release, a settings file or a backup: the beginning of its digest.
pub fn name(digest: &str) -> &str {
    &digest[..digest.len().min(NAME_DIGITS)]
}

/// Returns whether `text` can be a [`name`]. Such a text is safe in paths and in suggested commands.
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
