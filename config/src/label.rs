//! Gives the builds of a binary for different architectures the same digest, so that a release has
//! one name on every host of a mixed-architecture cluster.
//!
//! `make dist` appends the same *label* to each build, padded with spaces to 256 bytes:
//!
//! ```text
//! paxos-label aarch64=DIGEST x86_64=DIGEST
//! ```
//!
//! If the label lists the digest of the bytes that precede it, the binary is identified by the
//! digest of the label. Any other file is identified by the digest of its entire contents. Either
//! way, modifying a binary changes its name.

use std::io::{self, Read, Seek, SeekFrom};

const LABEL_PREFIX: &[u8] = b"paxos-label ";
const LABEL_BYTES: usize = 256;

/// Returns the digest that identifies `file` as a binary for `arch`. `sha256` must return the hex
/// digest of everything in the reader.
pub fn binary_digest(
    mut file: impl Read + Seek,
    arch: &str,
    sha256: impl Fn(&mut dyn Read) -> io::Result<String>,
) -> io::Result<String> {
    if let Some(build_bytes) = file.seek(SeekFrom::End(0))?.checked_sub(LABEL_BYTES as u64) {
        let mut label = [0; LABEL_BYTES];
        file.seek(SeekFrom::Start(build_bytes))?;
        file.read_exact(&mut label)?;
        if let Some(builds) = label.strip_prefix(LABEL_PREFIX) {
            file.rewind()?;
            let own_entry = format!("{arch}={}", sha256(&mut (&mut file).take(build_bytes))?);
            if builds.split(|byte| *byte == b' ').any(|build| build == own_entry.as_bytes()) {
                return sha256(&mut &label[..]);
            }
        }
    }
    file.rewind()?;
    sha256(&mut file)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the identity function in place of SHA-256.
    fn digest(file: &str, arch: &str) -> String {
        binary_digest(io::Cursor::new(file), arch, |bytes| io::read_to_string(bytes)).unwrap()
    }

    #[test]
    fn only_unmodified_builds_for_the_right_architecture_share_a_digest() {
        let label = format!("{:256}", "paxos-label aarch64=arm x86_64=intel");
        assert_eq!(digest(&format!("arm{label}"), "aarch64"), label);
        assert_eq!(digest(&format!("intel{label}"), "x86_64"), label);
        for other in [
            format!("arm{label}"),
            format!("inte{label}"),
            format!("intel{label} "),
            "intel".to_owned(),
            "intel".repeat(100),
        ] {
            assert_eq!(digest(&other, "x86_64"), other);
        }
    }
}
