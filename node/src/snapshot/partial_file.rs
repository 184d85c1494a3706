//! A partially received snapshot file.
//!
//! Its name contains the checksum of the complete file, so that the node can resume the transfer
//! after a lost connection, a change of sender or a restart.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use journal::Disk;
use paxos::{Configuration, Slot};
use rules::rule;

use super::durable::{SequentialFile, sync_directory};
use super::file::{self, INCOMING, UNFINISHED, name_of};
use crate::log::order::Order;
use crate::wire::FileId;

pub(super) struct PartialFile {
    pub(super) file: FileId,
    writer: SequentialFile,
}

impl PartialFile {
    /// Opens or creates the partial file for this snapshot. Removes all other partial files,
    /// because the disk may have space for only one.
    pub(super) fn open(disk: &Arc<dyn Disk>, file: FileId) -> io::Result<PartialFile> {
        let name = name_of_incoming(&file);
        file::remove_if_exists(&**disk, file::SPARE)?;
        for other in partial_file_names(&**disk)?.iter().filter(|other| **other != name) {
            disk.remove(other)?;
        }
        let handle = match disk.open(&name) {
            Err(error) if error.kind() == ErrorKind::NotFound => disk.create(&name)?,
            opened => opened?,
        };
        sync_directory(&**disk)?;
        let received_bytes = file::valid_prefix_len(&**disk, &name)?.min(file.bytes);
        Ok(PartialFile {
            file,
            writer: SequentialFile::new(disk, name, handle, received_bytes, None),
        })
    }

    /// Appends a received piece of the file if it starts exactly where the received data ends, and
    /// ignores it otherwise. Returns how many bytes of the file are now on disk.
    pub(super) fn append_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<u64> {
        if offset == self.writer.length && bytes.len() as u64 <= self.file.bytes - offset {
            self.writer.append(bytes)?;
        }
        Ok(self.writer.length)
    }

    /// Verifies the complete file and gives it its final name. Returns the configuration in effect
    /// after the snapshot. If the content is invalid, deletes the file and returns the reason.
    /// Verification builds no store, because the old store still occupies the memory.
    pub(super) fn finish(mut self) -> io::Result<Result<Box<Configuration>, String>> {
        assert!(
            self.writer.length == self.file.bytes,
            "the file must be complete before it is verified"
        );
        self.writer.end()?;
        let disk = &*self.writer.disk;
        let reason = match file::verify(disk, &self.writer.name) {
            Err(error) => error.to_string(),
            Ok((found, _)) if rule!(OfferedChecksumIsVerified, found != self.file) => {
                "the content differs from the file that the sender offered".to_owned()
            }
            Ok((_, configuration)) => {
                self.writer.publish(&name_of(self.file.below))?;
                return Ok(Ok(Box::new(configuration)));
            }
        };
        disk.remove(&self.writer.name)?;
        Ok(Err(reason))
    }
}

/// Reads the batch ordering state from a received file's header. `None` if the header is invalid.
pub(super) fn read_order(disk: &dyn Disk, file: FileId) -> Option<Order> {
    let (_, below, _, (_, order)) = file::open(disk, &name_of_incoming(&file)).ok()?;
    (below == file.below).then_some(order)
}

fn name_of_incoming(file: &FileId) -> String {
    let FileId { below, bytes, sum } = file;
    format!("{INCOMING}{:020}-{bytes}-{sum:032x}{UNFINISHED}", below.0)
}

fn partial_file_names(disk: &dyn Disk) -> io::Result<Vec<String>> {
    let mut names = disk.list()?;
    names.retain(|name| name.starts_with(INCOMING));
    Ok(names)
}

/// Removes partially received files that cover only slots below `below`. If `below` is `None`,
/// removes all partially received files.
pub(super) fn forget(disk: &dyn Disk, below: Option<Slot>) -> io::Result<()> {
    for name in partial_file_names(disk)? {
        let slot = name.strip_prefix(INCOMING).and_then(|rest| rest.get(..20)?.parse().ok());
        if below.is_none_or(|below| slot.is_none_or(|slot: u64| slot <= below.0)) {
            file::remove_if_exists(disk, &name)?;
        }
    }
    Ok(())
}
