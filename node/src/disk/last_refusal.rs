//! The file with the reason why the last process has refused its data. `paxosctl status` and `recover` read
//! it. Each refused start writes it again. So the file is not synced, and errors are ignored.

use std::fs;
use std::path::Path;

use api::crash::DataRefusal;

const NAME: &str = "last_refusal.log";

pub fn write(data_dir: &Path, refusal: &DataRefusal) {
    let json = serde_json::to_vec(refusal).expect("a text and a flag have a JSON form");
    let _ = fs::write(data_dir.join(NAME), json);
}

pub(crate) fn read(data_dir: &Path) -> Option<DataRefusal> {
    serde_json::from_slice(&fs::read(data_dir.join(NAME)).ok()?).ok()
}

pub fn remove(data_dir: &Path) {
    let _ = fs::remove_file(data_dir.join(NAME));
}
