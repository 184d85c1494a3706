//! The snapshot file format. The name `snapshot-<slot>` gives the first slot that the file does not
//! cover.
//!
//! A file is a sequence of frames. Each frame has a kind (u8), a length (u32) and a crc32 (u32),
//! followed by its payload. The checksum also covers the frame's sequence number: 0, 1, 2, and so
//! on.
//!
//! The first frame is the header: format version, slot, configuration, batch order, and the store's
//! state hash. The following frames contain the records, and the last frame marks the end. A file
//! is invalid if the end frame is missing, or if its records do not match the state hash. In a
//! node's snapshot directory, it is also invalid if its configuration belongs to another cluster.

use std::io::{self, ErrorKind, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use journal::Disk;
use paxos::{Configuration, Slot};
use xxhash_rust::xxh3::Xxh3;

use super::durable::{DiskPacing, SequentialFile, sync_directory};
use crate::consensus::RestoredState;
use crate::disk::identity::ClusterUuid;
use crate::log::order::Order;
use crate::wire::{FileId, Versions, WireError};
use store::{Loader, SnapshotHead};

/// The version of the entire format, including the header and the chunks defined in the store's
/// `snapshot.rs`. Backups use this format, so once a version has been released, all later releases
/// must be able to read it.
const VERSION: u8 = 8;
pub(super) const HEAD: u8 = b'H';
pub(super) const CHUNK: u8 = b'C';
pub(super) const END: u8 = b'E';
const PREFIX: &str = "snapshot-";
/// Prefix of files that are being received. They survive a restart, so that the transfer can
/// resume.
pub(super) const INCOMING: &str = "incoming-";
/// Prefix of the files that are kept as history (`history.rs`). Their names end in [`UNFINISHED`],
/// so a release without history deletes them at startup.
pub(super) const HISTORY: &str = "history-";
pub(super) const UNFINISHED: &str = ".part";
/// An old snapshot file whose disk space the next snapshot reuses. Freeing and allocating that much
/// space would delay journal fsyncs by tens of milliseconds.
pub(super) const SPARE: &str = "spare.part";

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("cannot {doing} {path}")]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("snapshot {path} is corrupt: {what}")]
    Corrupt { path: PathBuf, what: String },
    #[error("snapshot {path} belongs to cluster {cluster}, not to this node's cluster")]
    Foreign { path: PathBuf, cluster: ClusterUuid },
    #[error("snapshot {path}: {version}; nothing was changed. Start the release that wrote it")]
    OtherVersion { path: PathBuf, version: WireError },
}

pub struct Found {
    /// The state from the newest readable snapshot. `None` if there is none.
    pub newest: Option<RestoredState>,
    /// `(first slot after the snapshot, size in bytes)` for the newest readable file and all older
    /// ones.
    pub files: Vec<(Slot, u64)>,
    /// The files newer than the loaded snapshot, newest first, each with the reason why it cannot
    /// be read.
    pub unreadable: Vec<(Slot, SnapshotError)>,
}

impl Found {
    pub(crate) fn unreadable_names(&self) -> Vec<String> {
        self.unreadable.iter().map(|(below, _)| name_of(*below)).collect()
    }
}

pub(super) fn name_of(below: Slot) -> String {
    format!("{PREFIX}{:020}", below.0)
}

/// Parses the slot from a complete snapshot's file name. Returns `None` for all other files.
pub(super) fn slot_of(name: &str) -> Option<Slot> {
    name.strip_prefix(PREFIX)?.parse().ok().map(Slot)
}

/// Returns the first slot that no snapshot file covers. Only lists file names, and changes nothing.
pub fn newest_slot_on_disk(disk: &dyn Disk) -> io::Result<Slot> {
    Ok(disk.list()?.iter().filter_map(|name| slot_of(name)).max().unwrap_or(Slot::FIRST))
}

/// Renames the snapshots that cover a slot after `slot`, so that no node loads them.
pub fn set_aside_after(disk: &dyn Disk, slot: Slot) -> io::Result<()> {
    for name in disk.list()? {
        let is_later = slot_of(&name).is_some_and(|below| below > slot.next());
        if rules::rule!(UnconfirmedSnapshotIsSetAside, is_later) {
            let new_name = format!("outvoted-{name}");
            disk.rename(&name, &new_name)?;
            tracing::warn!(
                file = %disk.path(&new_name).display(),
                "this snapshot may contain incorrect data, so the node will not use it; delete it \
                 once the node is healthy again"
            );
        }
    }
    sync_directory(disk)
}

/// Renames snapshots that belong to other clusters, and returns their original names. A repair
/// would otherwise delete them, and they may be the only copy of that data.
pub(crate) fn set_aside_foreign(disk: &dyn Disk) -> io::Result<Vec<String>> {
    let mut foreign = Vec::new();
    for name in disk.list()?.into_iter().filter(|name| slot_of(name).is_some()) {
        if let Err(error @ SnapshotError::Foreign { .. }) = open(disk, &name) {
            let new_name = format!("foreign-{name}");
            tracing::error!(
                "{error}; renaming it to {new_name}. Only `paxosctl restore` uses such a file"
            );
            disk.rename(&name, &new_name)?;
            foreign.push(name);
        }
    }
    Ok(foreign)
}

/// Returns the store versions of the two newest snapshots. Changes nothing.
pub fn store_versions_on_disk(disk: &dyn Disk) -> io::Result<Vec<u32>> {
    let mut slots = Vec::from_iter(disk.list()?.iter().filter_map(|name| slot_of(name)));
    slots.sort_unstable();
    Ok(slots.iter().rev().take(2).filter_map(|below| store_version_of(disk, *below)).collect())
}

/// Returns the store version in a snapshot's header, or `None` if the header cannot be read.
pub(super) fn store_version_of(disk: &dyn Disk, below: Slot) -> Option<u32> {
    let (_, _, configuration, _) = open(disk, &name_of(below)).ok()?;
    Some(configuration.store_version)
}

/// Lists the complete snapshot files, oldest first, as `(first slot after the snapshot, size in
/// bytes)`. Removes unfinished files.
fn list(disk: &dyn Disk) -> Result<Vec<(Slot, u64)>, SnapshotError> {
    let fail = |doing, name: &str| {
        let path = disk.path(name);
        move |source| SnapshotError::Io { doing, path, source }
    };
    let mut found = Vec::new();
    for name in disk.list().map_err(fail("list", ""))? {
        if name.starts_with(INCOMING) || name.starts_with(HISTORY) {
            continue;
        }
        if name.ends_with(UNFINISHED) {
            disk.remove(&name).map_err(fail("remove", &name))?;
        } else if let Some(slot) = slot_of(&name) {
            let length = disk.open(&name).and_then(|file| file.len());
            found.push((slot, length.map_err(fail("open", &name))?));
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Loads the newest readable snapshot. The journal records which slots are trimmed, so a node with
/// no readable snapshot knows that it must fetch those slots from a peer.
pub fn load_newest(disk: &dyn Disk) -> Result<Found, SnapshotError> {
    let mut found = Found { newest: None, files: list(disk)?, unreadable: Vec::new() };
    while let (None, Some(&(below, _))) = (&found.newest, found.files.last()) {
        match load(disk, below) {
            Ok(loaded) => found.newest = Some(loaded),
            // Only a different release can read this file. Do not fall back to an older snapshot.
            Err(error @ SnapshotError::OtherVersion { .. }) => return Err(error),
            // Do not treat a permission error as corruption: the file may be intact, and may be the
            // only copy of its slots.
            Err(SnapshotError::Io { doing, path, source })
                if source.kind() == io::ErrorKind::PermissionDenied =>
            {
                return Err(SnapshotError::Io { doing, path, source });
            }
            Err(error) => {
                tracing::error!(%error, "found a corrupt snapshot at startup; trying the previous one");
                found.unreadable.push((below, error));
                found.files.pop();
            }
        }
    }
    Ok(found)
}

/// Loads the snapshot file named after slot `below`.
pub(super) fn load(disk: &dyn Disk, below: Slot) -> Result<RestoredState, SnapshotError> {
    let name = name_of(below);
    let (_, state) = read(disk, &name, Loader::new)?;
    check_name(disk, &name, state.below)?;
    Ok(state)
}

/// Returns an error if `name` denotes a complete snapshot for a slot other than `below`.
pub(super) fn check_name(disk: &dyn Disk, name: &str, below: Slot) -> Result<(), SnapshotError> {
    let Some(slot_in_name) = slot_of(name).filter(|slot_in_name| *slot_in_name != below) else {
        return Ok(());
    };
    let what = format!("it covers the slots below {below}, but its name says {slot_in_name}");
    Err(SnapshotError::Corrupt { path: disk.path(name), what })
}

/// Verifies an entire snapshot file as a restart would, but without building a store. Returns the
/// file's [`FileId`], and the configuration in effect after the snapshot.
///
/// A new file is verified before it gets its final name, because the log is trimmed afterwards
/// (PITFALLS 7). A file is also verified before it is sent to a peer.
pub(super) fn verify(
    disk: &dyn Disk,
    name: &str,
) -> Result<(FileId, Configuration), SnapshotError> {
    let (file, state) = read(disk, name, Loader::for_verification)?;
    check_name(disk, name, file.below)?;
    Ok((file, state.configuration))
}

/// Checks only the checksums of a file that has already passed [`verify`]. Calls `on_read` with the
/// size of each frame.
pub fn verify_checksums(
    disk: &dyn Disk,
    name: &str,
    on_read: &mut dyn FnMut(u64),
) -> Result<(), SnapshotError> {
    let (mut frames, below, ..) = open(disk, name)?;
    check_name(disk, name, below)?;
    while let Some(chunk) = frames.next_chunk()? {
        on_read(chunk.len() as u64);
    }
    frames.finish().map(drop)
}

pub(super) fn read(
    disk: &dyn Disk,
    name: &str,
    loader: fn(SnapshotHead, u32) -> Loader,
) -> Result<(FileId, RestoredState), SnapshotError> {
    let mut opened = open(disk, name)?;
    let state = read_state(&mut opened, loader)?;
    let (frames, below, ..) = opened;
    Ok((FileId { below, bytes: frames.length, sum: frames.finish()? }, state))
}

/// Loads a snapshot from the start of `input`, and leaves the bytes after it unread. `name` is for
/// error messages.
pub fn read_stream(name: &str, input: &mut impl Read) -> Result<RestoredState, SnapshotError> {
    let source = Box::new(|_, bytes: &mut [u8]| input.read_exact(bytes));
    read_state(&mut read_header(Frames::new(name.into(), source, u64::MAX))?, Loader::new)
}

fn read_state(
    (frames, below, configuration, (head, order)): &mut Opened<'_>,
    loader: fn(SnapshotHead, u32) -> Loader,
) -> Result<RestoredState, SnapshotError> {
    let mut loader = loader(head.clone(), configuration.store_version);
    while let Some(chunk) = frames.next_chunk()? {
        loader.add(&chunk).map_err(|error| frames.corruption_error(&error.to_string()))?;
    }
    let store = loader.finish().map_err(|error| frames.corruption_error(&error.to_string()))?;
    Ok(RestoredState {
        below: *below,
        configuration: configuration.clone(),
        order: order.clone(),
        store,
    })
}

/// Writes `state` to `out` in the format of a snapshot file.
pub fn write_stream(state: RestoredState, out: &mut impl Write) -> io::Result<()> {
    let mut write_frame = frame_writer(out);
    write_frame(HEAD, &encode_head(state.below, &state.configuration, &state.head())?)?;
    state.store.snapshot_chunks(|chunk| write_frame(CHUNK, chunk))?;
    write_frame(END, &[])
}

/// Returns a function that writes a file's frames to `out`, given each one's kind and payload.
pub(super) fn frame_writer(out: &mut impl Write) -> impl FnMut(u8, &[u8]) -> io::Result<()> {
    let mut number = 0;
    move |kind, payload| {
        out.write_all(&frame_header(number, kind, payload)?)?;
        number += 1;
        out.write_all(payload)
    }
}

/// Returns the length of an unfinished file's valid prefix. After a power failure, data that was
/// not fsynced may be missing.
pub(super) fn valid_prefix_len(disk: &dyn Disk, name: &str) -> io::Result<u64> {
    let mut frames = Frames::open(disk, name)?;
    loop {
        match frames.next() {
            Ok(_) => {}
            Err(SnapshotError::Io { source, .. }) => return Err(source),
            Err(_) => return Ok(frames.offset),
        }
    }
}

/// Lists the corrupt snapshot files that [`load_newest`] skipped. They are newer than `newest`, the
/// file that it loaded.
pub(super) fn list_skipped(disk: &dyn Disk, newest: Slot) -> Vec<Slot> {
    // Ignore a listing error: the corrupt files then stay on disk, and the next startup finds them
    // again.
    let names = disk.list().unwrap_or_default();
    names.iter().filter_map(|name| slot_of(name)).filter(|below| *below > newest).collect()
}

/// Renames an old snapshot file so that the next snapshot can reuse its disk space, and truncates
/// it to `newest_bytes`, the expected size of that snapshot. If another process is reading the file
/// for a backup, removes it instead, because its content must not change.
///
/// After a power failure, the truncated file may reappear under its old name. That is safe: the
/// oldest snapshot is read only if all others are corrupt.
pub(super) fn recycle(disk: &dyn Disk, name: &str, newest_bytes: u64) -> io::Result<()> {
    disk.rename(name, SPARE)?;
    let file = disk.open(SPARE)?;
    if file.is_locked_by_reader()? {
        return remove_if_exists(disk, SPARE);
    }
    if file.len()? > newest_bytes { file.truncate(newest_bytes) } else { Ok(()) }
}

pub(super) fn remove_if_exists(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// A file whose header has been read, and the contents of that header.
type Opened<'a> = (Frames<'a>, Slot, Configuration, (SnapshotHead, Order));

pub(super) fn open(disk: &dyn Disk, name: &str) -> Result<Opened<'static>, SnapshotError> {
    let frames = Frames::open(disk, name).map_err(|source| {
        let path = disk.path(name);
        SnapshotError::Io { doing: "open", path, source }
    })?;
    let opened @ (_, _, Configuration { cluster_uuid, .. }, _) = read_header(frames)?;
    let is_foreign = disk.owner().is_some_and(|owner| owner.cluster != cluster_uuid);
    if rules::rule!(SnapshotBelongsToItsCluster, is_foreign) {
        return Err(SnapshotError::Foreign {
            path: disk.path(name),
            cluster: ClusterUuid(cluster_uuid),
        });
    }
    Ok(opened)
}

fn read_header(mut frames: Frames<'_>) -> Result<Opened<'_>, SnapshotError> {
    let (kind, bytes) = frames.next()?;
    let Some((version, fields)) = bytes.split_first().filter(|_| kind == HEAD) else {
        return Err(frames.corruption_error("the header is missing"));
    };
    Versions::only(VERSION)
        .check("file", *version)
        .map_err(|version| SnapshotError::OtherVersion { path: frames.path.clone(), version })?;
    let (below, configuration, head) =
        borsh::from_slice(fields).map_err(|error| frames.corruption_error(&error.to_string()))?;
    Ok((frames, below, configuration, head))
}

/// Fills a buffer with the bytes at an offset. The offsets of successive calls leave no gaps.
type Source<'a> = Box<dyn FnMut(u64, &mut [u8]) -> io::Result<()> + 'a>;

pub(super) struct Frames<'a> {
    path: PathBuf,
    source: Source<'a>,
    /// The file's length. It bounds the allocation for a frame, because a corrupt frame can claim
    /// any length.
    pub(super) length: u64,
    /// Offset and number of the next frame.
    offset: u64,
    number: u64,
    hash: Xxh3,
}

impl<'a> Frames<'a> {
    fn new(path: PathBuf, source: Source<'a>, length: u64) -> Frames<'a> {
        Frames { path, source, length, offset: 0, number: 0, hash: Xxh3::new() }
    }

    fn open(disk: &dyn Disk, name: &str) -> io::Result<Frames<'a>> {
        let file = disk.open(name)?;
        let length = file.len()?;
        let source = Box::new(move |offset, bytes: &mut [u8]| file.read_at(offset, bytes));
        Ok(Frames::new(disk.path(name), source, length))
    }

    /// Checks that nothing follows the end frame. Returns the checksum of the whole file.
    fn finish(self) -> Result<u128, SnapshotError> {
        if self.offset < self.length {
            return Err(self.corruption_error("trailing bytes after the end frame"));
        }
        Ok(self.hash.digest128())
    }

    fn next(&mut self) -> Result<(u8, Bytes), SnapshotError> {
        let mut header = [0; 9];
        self.read(self.offset, &mut header)?;
        let (kind, length, crc): (u8, u32, u32) = borsh::from_slice(&header).expect("9 bytes");
        let length = length as usize;
        if length as u64 > self.length.saturating_sub(self.offset) {
            return Err(self.corruption_error(&format!("invalid frame length of {length} bytes")));
        }
        let mut bytes = vec![0; length];
        self.read(self.offset + header.len() as u64, &mut bytes)?;
        if crc != checksum(self.number, kind, &bytes) {
            return Err(self.corruption_error("bad checksum"));
        }
        self.number += 1;
        self.offset += (header.len() + length) as u64;
        Ok((kind, bytes.into()))
    }

    /// Returns the next snapshot chunk; `None` at the end of the file.
    pub(super) fn next_chunk(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        match self.next()? {
            (CHUNK, bytes) => Ok(Some(bytes)),
            (END, _) => Ok(None),
            (other, _) => Err(self.corruption_error(&format!("unknown frame kind {other}"))),
        }
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> Result<(), SnapshotError> {
        (self.source)(offset, bytes).map_err(|source| match source.kind() {
            ErrorKind::UnexpectedEof => self.corruption_error("unexpected end of file"),
            _ => SnapshotError::Io { doing: "read", path: self.path.clone(), source },
        })?;
        self.hash.update(bytes);
        Ok(())
    }

    fn corruption_error(&self, what: &str) -> SnapshotError {
        let what = format!("{what} (at byte {})", self.offset);
        SnapshotError::Corrupt { path: self.path.clone(), what }
    }
}

/// Returns the payload of a file's first frame.
pub(super) fn encode_head(
    below: Slot,
    configuration: &Configuration,
    head: &(SnapshotHead, Order),
) -> io::Result<Vec<u8>> {
    borsh::to_vec(&(VERSION, below, configuration, head))
}

/// Returns the bytes that precede the payload of frame `number`.
fn frame_header(number: u64, kind: u8, payload: &[u8]) -> io::Result<Vec<u8>> {
    let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
    borsh::to_vec(&(kind, length, checksum(number, kind, payload)))
}

fn checksum(number: u64, kind: u8, bytes: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&number.to_le_bytes());
    crc.update(&[kind]);
    crc.update(&(bytes.len() as u32).to_le_bytes());
    crc.update(bytes);
    crc.finalize()
}

/// A snapshot file that is being written. If it is dropped before [`Writer::finish`] succeeds, the
/// file is removed, because the disk may be full (PITFALLS 11, 59).
pub(super) struct Writer {
    final_name: String,
    file: SequentialFile,
    number: u64,
    is_finished: bool,
}

impl Writer {
    /// Creates a new file, or overwrites the spare file (an old snapshot) to reuse its disk space.
    pub(super) fn create(
        disk: &Arc<dyn Disk>,
        below: Slot,
        head: &(SnapshotHead, Order),
        configuration: &Configuration,
        pace: Option<DiskPacing>,
    ) -> io::Result<Writer> {
        Writer::create_as(disk, &name_of(below), below, head, configuration, pace)
    }

    /// Like [`Writer::create`], but for a file that is not named like a snapshot.
    pub(super) fn create_as(
        disk: &Arc<dyn Disk>,
        final_name: &str,
        below: Slot,
        head: &(SnapshotHead, Order),
        configuration: &Configuration,
        pace: Option<DiskPacing>,
    ) -> io::Result<Writer> {
        let (name, final_name) = (format!("{final_name}{UNFINISHED}"), final_name.to_owned());
        remove_if_exists(&**disk, &name)?;
        let file = match disk.open(SPARE) {
            Err(error) if error.kind() == ErrorKind::NotFound => disk.create(&name)?,
            spare => {
                let spare = spare?;
                disk.rename(SPARE, &name)?;
                spare
            }
        };
        let file = SequentialFile::new(disk, name, file, 0, pace);
        let mut writer = Writer { final_name, file, number: 0, is_finished: false };
        // Make the new name durable before overwriting the old content. Otherwise a power failure
        // could leave the new data in a file with the old name.
        sync_directory(&**disk)?;
        writer.frame(HEAD, &encode_head(below, configuration, head)?)?;
        Ok(writer)
    }

    /// Adds a snapshot chunk as one frame. A chunk contains only whole records.
    pub(super) fn chunk(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.frame(CHUNK, bytes)
    }

    /// Completes, fsyncs and verifies the file, then gives it its final name. Returns its length.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        self.frame(END, &[])?;
        self.file.end()?;
        verify(&*self.file.disk, &self.file.name).map_err(io::Error::other)?;
        self.file.publish(&self.final_name)?;
        self.is_finished = true;
        Ok(self.file.length)
    }

    fn frame(&mut self, kind: u8, bytes: &[u8]) -> io::Result<()> {
        let header = frame_header(self.number, kind, bytes)?;
        self.number += 1;
        self.file.append(&header)?;
        self.file.append(bytes)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if !self.is_finished
            && let Err(error) = remove_if_exists(&*self.file.disk, &self.file.name)
        {
            tracing::warn!(%error, name = %self.file.name, "cannot remove an unfinished snapshot");
        }
    }
}
