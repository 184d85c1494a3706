//! Lists and modifies the files in a real data directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The purpose of a file in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Identity,
    Starts,
    Members,
    Skipped,
    LongestLease,
    OpenSegment,
    ClosedSegment,
    SpareSegment,
    JournalLock,
    NewestSnapshot,
    PreviousSnapshot,
    SpareSnapshot,
    SnapshotLock,
    Applying,
    LeaderChanges,
    RecentStarts,
    Clock,
    Trace,
    AdminSocket,
}

/// Returns one file of each kind present in the directory. Panics on a file of unknown kind.
pub(super) fn list(data_dir: &Path) -> BTreeMap<Kind, PathBuf> {
    let mut paths = files_below(data_dir);
    paths.sort();
    let mut found = BTreeMap::new();
    // Iterate in reverse, so that the newest (highest-numbered) segment and snapshot come first.
    for path in paths.into_iter().rev() {
        let name = path.strip_prefix(data_dir).unwrap().to_str().unwrap();
        let kind = match name.replace(|letter: char| letter.is_ascii_digit(), "").as_str() {
            "identity" => Kind::Identity,
            "starts" => Kind::Starts,
            "members.toml" => Kind::Members,
            "skipped" => Kind::Skipped,
            "longest_lease_us" => Kind::LongestLease,
            "journal/segment-" if found.contains_key(&Kind::OpenSegment) => Kind::ClosedSegment,
            "journal/segment-" => Kind::OpenSegment,
            "journal/spare-" => Kind::SpareSegment,
            "journal/lock" => Kind::JournalLock,
            "snapshots/snapshot-" if found.contains_key(&Kind::NewestSnapshot) => {
                Kind::PreviousSnapshot
            }
            "snapshots/snapshot-" => Kind::NewestSnapshot,
            "snapshots/spare.part" => Kind::SpareSnapshot,
            "snapshots/lock" => Kind::SnapshotLock,
            "applying" => Kind::Applying,
            "leader_changes" => Kind::LeaderChanges,
            "recent_starts" => Kind::RecentStarts,
            "clock" => Kind::Clock,
            "trace/node..log" => Kind::Trace,
            "admin.sock" => Kind::AdminSocket,
            // These names exist only while the node is writing the file.
            "journal/filling-" | "snapshots/snapshot-.part" | "clock.part" => continue,
            // The node never reads these. `scenarios/history` tests what their corruption does.
            "snapshots/history-.part" | "snapshots/history-gap-.part" => continue,
            _ => {
                panic!("the file `{name}` is new: give it a kind, and a row in corruption/table.rs")
            }
        };
        found.entry(kind).or_insert(path);
    }
    found
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { files.extend(files_below(&path)) } else { files.push(path) }
    }
    files
}

/// Returns the offsets in `file` whose bytes definitely hold data. Excludes zeros, which may be
/// padding, and the leftover bytes after the content of a reused segment, which are never read at
/// startup.
pub(crate) fn used_offsets(file: &[u8]) -> Vec<usize> {
    (0..content_len(file)).filter(|offset| file[*offset] != 0).collect()
}

/// Returns the length of the file's content. In a journal segment, the content ends with the last
/// record group that is tagged with the segment's number (see `journal/src/frame.rs`).
fn content_len(file: &[u8]) -> usize {
    if !file.starts_with(b"JOURNAL") {
        return file.len();
    }
    let mut end = 4096;
    while file.get(end + 16..end + 24) == Some(&file[16..24]) {
        let body_bytes = u32::from_le_bytes(file[end + 8..end + 12].try_into().unwrap());
        end += 48 + (body_bytes as usize).next_multiple_of(8);
    }
    end
}

/// Returns the offset of a byte in the middle of the content.
pub(super) fn middle_of(path: &Path) -> usize {
    let bytes = fs::read(path).unwrap();
    let used = used_offsets(&bytes);
    used.get(used.len() / 2).copied().unwrap_or(bytes.len() / 2)
}

/// Returns the offset of the last occurrence of `text` in the file's content.
pub(super) fn offset_of(path: &Path, text: &str) -> Option<usize> {
    let bytes = fs::read(path).unwrap();
    bytes[..content_len(&bytes)].windows(text.len()).rposition(|found| found == text.as_bytes())
}

pub(super) fn flip_bit(path: &Path, offset: usize) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset as u64).unwrap();
}
