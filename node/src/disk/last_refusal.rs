//! The file with the reason why the last process has refused its data. Only `paxosctl status` needs it, so
//! that it does not advise another start. So the file is not synced, and errors are ignored.

use std::fs;
use std::path::Path;

const NAME: &str = "last_refusal.log";

pub fn write(data_dir: &Path, reason: &str) {
    let _ = fs::write(data_dir.join(NAME), reason);
}

pub(crate) fn read(data_dir: &Path) -> Option<String> {
    fs::read_to_string(data_dir.join(NAME)).ok().filter(|reason| !reason.is_empty())
}

pub fn remove(data_dir: &Path) {
    let _ = fs::remove_file(data_dir.join(NAME));
}
