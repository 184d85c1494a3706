//! The file that stores the longest lease duration this node may ever have granted. After a
//! restart, a node must honor the leases that it granted before.

use std::path::Path;

use anyhow::{Context, Result};

use super::DataDirError;
use super::small_file::SmallFile;

pub(crate) const LONGEST_LEASE: SmallFile = SmallFile { name: "longest_lease_us", version: 2 };

/// Persists and returns the longest lease duration this node may have granted in an earlier run, or
/// may grant now. `lease_us` is the current lease duration.
///
/// The disk does not record when a lease was granted, so after startup the node acts as if it had
/// just granted a lease of the returned duration.
pub fn longest_lease_us(data_dir: &Path, lease_us: u64) -> Result<u64> {
    let path = LONGEST_LEASE.path(data_dir);
    let previous_us = match LONGEST_LEASE.read(data_dir)? {
        Some(text) => text.parse().map_err(|_| LONGEST_LEASE.corruption_error(data_dir, &text))?,
        None => 0,
    };
    if lease_us > previous_us {
        LONGEST_LEASE
            .write(data_dir, &lease_us.to_string())
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(lease_us.max(previous_us))
}

/// Like [`longest_lease_us`], but replaces a corrupt file and also returns whether it was corrupt.
/// If the file was corrupt, the node must assume that it granted the longest possible lease.
pub(crate) fn repaired_longest_lease_us(data_dir: &Path, lease_us: u64) -> Result<(u64, bool)> {
    match longest_lease_us(data_dir, lease_us) {
        Err(error) if error.is::<DataDirError>() => {
            tracing::error!(
                "found corruption at startup in {}",
                LONGEST_LEASE.path(data_dir).display()
            );
            LONGEST_LEASE.write(data_dir, &lease_us.to_string()).context(error.to_string())?;
            Ok((config::LEASE_MS_MAX * 1_000, true))
        }
        found => Ok((found?, false)),
    }
}

#[cfg(test)]
mod tests {
    use super::longest_lease_us;

    /// After the lease duration is reduced, a node must still honor a longer lease that it may have
    /// granted earlier.
    #[test]
    fn a_shorter_lease_does_not_shorten_those_that_were_granted() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let longest = |lease_us| longest_lease_us(dir.path(), lease_us).expect("a number");
        assert_eq!(longest(100_000), 100_000);
        assert_eq!(longest(600_000), 600_000);
        assert_eq!(longest(100_000), 600_000);
        assert_eq!(longest(0), 600_000, "a node that no longer grants leases");
        std::fs::write(super::LONGEST_LEASE.path(dir.path()), "long\nversion 2\n").expect("a file");
        let error = longest_lease_us(dir.path(), 0).expect_err("not a number").to_string();
        assert!(error.contains("contains `long`"), "{error}");
        let repaired = || super::repaired_longest_lease_us(dir.path(), 100_000).expect("a number");
        assert_eq!([repaired(), repaired()], [(10_000_000, true), (100_000, false)]);
    }
}
