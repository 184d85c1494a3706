//! The file that stores the node's last exit error. It is removed once the node starts
//! successfully.

use std::fs;
use std::path::Path;

use api::start_error::StartError;
use serde::{Deserialize, Serialize};

use crate::os::binary::RELEASE;

/// The name ends in `.log` because `format` tolerates such files in the data directory.
const NAME: &str = "last_error.log";

#[derive(Serialize, Deserialize)]
struct Record {
    release: String,
    error: StartError,
}

pub(crate) fn write(data_dir: &Path, error: StartError) {
    let record = Record { release: RELEASE.clone(), error };
    let json = serde_json::to_vec(&record).expect("all keys are strings");
    // Remove the previous file first, because it may belong to another account and not be writable.
    remove(data_dir);
    let _ = fs::write(data_dir.join(NAME), json);
}

/// Returns the recorded error. Returns `None` if a different release wrote the file, because this
/// release may still be able to start.
pub(crate) fn read(data_dir: &Path) -> Option<StartError> {
    let record: Record = serde_json::from_slice(&fs::read(data_dir.join(NAME)).ok()?).ok()?;
    (record.release == *RELEASE).then_some(record.error)
}

pub(crate) fn remove(data_dir: &Path) {
    let _ = fs::remove_file(data_dir.join(NAME));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_keeps_its_json_format() {
        test_support::samples::assert_round_trip::<Record>("last_error");
    }
}
