//! The file `members.toml` in the data directory: the configuration that this node first started
//! with.
//!
//! Its first line holds the owner and a checksum, written as a comment so that release 0.2 can
//! still read the file.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use config::Members;
use journal::Owner;

use super::MEMBERS_COPY;
use super::small_file::write_durably;

const STAMP: &str = "# Do not edit. This file belongs to ";

/// Returns an error if the file is missing, corrupt or has a different owner. A file written by
/// release 0.2 has no checksum, so the caller must still verify the members against the journal.
pub fn read(data_dir: &Path, owner: Owner) -> Result<Members> {
    let path = data_dir.join(MEMBERS_COPY);
    let name = path.display().to_string();
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {name}"))?;
    if rules::rule!(FirstMembersHaveChecksum, text.starts_with(STAMP)) {
        let (_, content) = text.split_once('\n').unwrap_or_default();
        ensure!(
            text == with_checksum_header(content, owner),
            "{name} was modified, or belongs to another node"
        );
    }
    let members = Members::parse(&text, &name)?;
    let cluster = members.cluster_uuid.replace('-', "");
    ensure!(
        cluster.eq_ignore_ascii_case(&hex::encode(owner.cluster)),
        "{name} belongs to cluster {cluster}"
    );
    Ok(members)
}

/// Writes the file, unless it already has this content.
pub fn write(data_dir: &Path, owner: Owner, members: &Members) -> Result<()> {
    let (path, text) =
        (data_dir.join(MEMBERS_COPY), with_checksum_header(&members.to_toml(), owner));
    if fs::read_to_string(&path).is_ok_and(|found| found == text) {
        return Ok(());
    }
    write_durably(&path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn with_checksum_header(content: &str, owner: Owner) -> String {
    format!("{STAMP}{owner}, crc32 {:08x}\n{content}", crc32fast::hash(content.as_bytes()))
}
