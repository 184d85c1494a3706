//! The file that lists the requests skipped with `paxosctl skip`. A node removes these requests
//! from the entries that it reads from its journal (`log/skip.rs`).
//!
//! The first item is `0.COUNT.CRC.0.0`, a checksum over the cluster id and the next COUNT requests.
//! Release 0.2 reads it as a request in slot 0, which does not exist. That release preserves the
//! item, and may append requests.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use api::crash::Position;

use super::identity::ClusterUuid;
use super::small_file::SmallFile;

pub(crate) const SKIPPED: SmallFile = SmallFile { name: "skipped", version: 1 };

pub fn read(data_dir: &Path, cluster: ClusterUuid) -> Result<Vec<Position>> {
    let text = SKIPPED.read(data_dir)?.unwrap_or_default();
    let positions: Result<Vec<Position>, _> = text.split_whitespace().map(str::parse).collect();
    let mut positions = positions.with_context(|| SKIPPED.corruption_error(data_dir, &text))?;
    if positions.first().is_some_and(|first| first.slot == 0) {
        let stored_checksum = positions.remove(0);
        let is_intact = (0..=positions.len())
            .any(|count| checksum(cluster, &positions[..count]) == stored_checksum);
        ensure!(
            rules::required!(SkippedRequestsHaveChecksum, is_intact),
            SKIPPED.corruption_error(data_dir, &text)
        );
    }
    Ok(positions)
}

pub fn add(data_dir: &Path, cluster: ClusterUuid, position: Position) -> Result<()> {
    let mut positions = read(data_dir, cluster)?;
    positions.push(position);
    positions.insert(0, checksum(cluster, &positions));
    let written = SKIPPED.write(data_dir, &encode(&positions));
    written.with_context(|| format!("cannot write {}", SKIPPED.path(data_dir).display()))
}

fn checksum(cluster: ClusterUuid, positions: &[Position]) -> Position {
    let crc = crc32fast::hash(format!("{cluster} {}", encode(positions)).as_bytes());
    Position { node: positions.len() as u64, start: crc.into(), ..Position::default() }
}

fn encode(positions: &[Position]) -> String {
    Vec::from_iter(positions.iter().map(Position::to_string)).join(" ")
}
