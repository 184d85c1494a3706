//! The file with the requests that `paxosctl skip` has left out. It belongs to the journal: a node
//! removes these requests from the entries that it reads there (`log/skip.rs`).

use std::path::Path;

use anyhow::{Context, Result};
use monitoring::crash::Position;

use super::small_file::SmallFile;

pub(crate) const SKIPPED: SmallFile = SmallFile { name: "skipped", version: 1 };

pub fn read(data_dir: &Path) -> Result<Vec<Position>> {
    let text = SKIPPED.read(data_dir)?.unwrap_or_default();
    let positions: Result<_, _> = text.split_whitespace().map(str::parse).collect();
    positions.with_context(|| SKIPPED.damaged(data_dir, &text))
}

pub fn add(data_dir: &Path, position: Position) -> Result<()> {
    let words = Vec::from_iter(read(data_dir)?.iter().chain([&position]).map(Position::to_string));
    let written = SKIPPED.write(data_dir, &words.join(" "));
    written.with_context(|| format!("cannot write {}", SKIPPED.path(data_dir).display()))
}
