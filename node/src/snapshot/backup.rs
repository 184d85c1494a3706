//! Backups, which are snapshot files kept outside the data directory.
//!
//! `paxosctl backup` asks a node for a snapshot that covers certain slots ([`Snapshots::cover`])
//! and copies the file ([`open_checked`], [`stream`]). `paxosctl restore` copies a backup into the
//! data directories of new nodes, and each node turns it into its first snapshot ([`install`]).

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use api::backup::{BackupFacts, CheckedBackup, SurveyedMember};
use bytes::Bytes;
use journal::{Disk, Journal, Options, Owner, RealDisk};
use paxos::{Configuration, NodeId, Record, Role, Slot};
use ring::digest::{Context as Digest, SHA256};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use store::SnapshotHead;

use super::Snapshots;
use super::file::{self, Writer, name_of};
use crate::consensus::RestoredState;
use crate::disk::BACKUP_PREFIX;
use crate::engine::Engine;
use crate::log::order::Order;
use crate::settings::store_versions;
use crate::wire;

const COPY_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Coverage {
    /// The first slot that the newest snapshot does not cover.
    pub below: u64,
    /// Progress of the snapshot that is being written.
    pub percent: u8,
}

impl Snapshots {
    /// Requests a snapshot that covers all slots below `below`, which this node must have applied.
    /// The caller polls this until the snapshot is complete.
    pub fn cover(&mut self, below: Slot) -> Coverage {
        let newest = self.newest_below();
        if newest < below && self.writing.is_none() {
            self.schedule.retry_us.get_or_insert(0);
        }
        let written = self.writing.as_ref().map_or(0.0, super::Writing::fraction_written);
        Coverage { below: newest.0, percent: (written * 100.0).min(99.0) as u8 }
    }
}

/// Reads an entire backup and verifies it just as a node starting from it would.
pub fn check(path: &Path) -> Result<CheckedBackup> {
    let (disk, name) = locate(path)?;
    let store_version_newest = store_versions().newest;
    let facts = read_backup_facts(&disk, name)?;
    let (_, _, configuration, _) = file::open(&disk, name)?;
    Ok(CheckedBackup { facts, store_version_newest, members: members(&configuration) })
}

/// Returns the directory that holds a backup, and the backup's name in it.
pub(super) fn locate(path: &Path) -> Result<(RealDisk, &str)> {
    let name = path.file_name().and_then(|name| name.to_str());
    let name = name.ok_or_else(|| anyhow!("cannot read {}: it is not a file", path.display()))?;
    let dir = path.parent().filter(|dir| *dir != Path::new(""));
    Ok((RealDisk::open_to_read(dir.unwrap_or(Path::new(".")))?, name))
}

pub(crate) fn members(configuration: &Configuration) -> Vec<SurveyedMember> {
    let member = |(id, member): (&NodeId, &paxos::Member)| SurveyedMember {
        id: id.0,
        name: member.name.clone(),
        votes: member.role == Role::Voter,
        peer: member.peer_address.clone(),
        client: member.client_address.clone(),
        http: member.http_address.clone(),
    };
    configuration.members.iter().map(member).collect()
}

fn read_backup_facts(disk: &dyn Disk, name: &str) -> Result<BackupFacts> {
    let (file, state) = file::read(disk, name, store::Loader::for_verification)?;
    let (.., (head, _)) = file::open(disk, name)?;
    Ok(BackupFacts { bytes: file.bytes, ..facts(&state, &head) })
}

/// Describes a backup of `state`, except for its size.
pub(crate) fn facts(state: &RestoredState, head: &SnapshotHead) -> BackupFacts {
    BackupFacts {
        cluster_uuid: hex::encode(state.configuration.cluster_uuid),
        bytes: 0,
        below: state.below.0,
        keys: head.records,
        state_hash: format!("{:032x}", head.state_hash),
        store_version: state.configuration.store_version,
        time_ms: head.time_ms.saturating_add_signed(head.wall_offset_ms),
        users: state.store.users().iter().map(|user| user.name.clone()).collect(),
    }
}

/// Opens and verifies a snapshot. Locks the file, because the running node may reuse it at any
/// time.
pub fn open_checked(snapshot_dir: &Path, owner: Owner, below: Slot) -> Result<(File, BackupFacts)> {
    let path = snapshot_dir.join(name_of(below));
    let file = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
    flock(&file, FlockOperation::LockShared).context("cannot lock the snapshot")?;
    // The node may have replaced the file before it was locked. The path then refers to a different
    // inode.
    if fs::metadata(&path).map(|metadata| metadata.ino()).ok() != Some(file.metadata()?.ino()) {
        bail!("cannot copy {}: the node just replaced it; try again", path.display());
    }
    let disk = RealDisk::open_to_read(snapshot_dir)?.owned_by(owner);
    let facts = read_backup_facts(&disk, &name_of(below))?;
    file::check_name(&disk, &name_of(below), Slot(facts.below))?;
    Ok((file, facts))
}

/// Writes one line of JSON, the data, and a line with the data's SHA-256 digest. `paxosctl` reads
/// this format. The JSON must contain the field `bytes`, the length of the data.
pub fn stream(
    head: &impl Serialize,
    bytes: u64,
    mut data: impl Read,
    out: &mut impl Write,
) -> Result<()> {
    stream_pieces(head, out, |write| {
        let mut buffer = vec![0; COPY_BYTES];
        let mut left = bytes as usize;
        while left > 0 {
            let piece = &mut buffer[..left.min(COPY_BYTES)];
            data.read_exact(piece).context("cannot read the whole snapshot")?;
            write(piece)?;
            left -= piece.len();
        }
        Ok(())
    })
}

pub(crate) type WritePiece<'a> = dyn FnMut(&[u8]) -> Result<()> + 'a;

/// Like [`stream`], but `produce` supplies the data piece by piece through a callback.
pub(crate) fn stream_pieces(
    head: &impl Serialize,
    out: &mut impl Write,
    produce: impl FnOnce(&mut WritePiece<'_>) -> Result<()>,
) -> Result<()> {
    writeln!(out, "{}", serde_json::to_string(head)?)?;
    let mut digest = Digest::new(&SHA256);
    produce(&mut |piece| {
        digest.update(piece);
        Ok(out.write_all(piece)?)
    })?;
    writeln!(out, "{}", hex::encode(digest.finish().as_ref()))?;
    Ok(out.flush()?)
}

/// Writes a snapshot of everything that `engine` has applied. Returns the first slot that the
/// snapshot does not cover.
pub fn write(engine: &mut Engine, disk: &Arc<dyn Disk>) -> io::Result<Slot> {
    let state = engine.snapshot();
    let below = state.below;
    write_state(state, disk)?;
    Ok(below)
}

/// Writes `state` as a snapshot file, and returns the file's length.
fn write_state(state: RestoredState, disk: &Arc<dyn Disk>) -> io::Result<u64> {
    let mut writer = Writer::create(disk, state.below, &state.head(), &state.configuration, None)?;
    state.store.snapshot_chunks(|chunk| writer.chunk(chunk))?;
    writer.finish()
}

/// Returns the backup file's name, if a new node's data directory contains one.
fn find_backup_name(data_dir: &Path) -> Result<Option<String>> {
    let names = RealDisk::open_to_read(data_dir)?.list();
    let names = names.with_context(|| format!("cannot list {}", data_dir.display()))?;
    // Ignore `.part` files, which are left behind by an interrupted copy.
    Ok(names.into_iter().find(|name| name.starts_with(BACKUP_PREFIX) && !name.ends_with(".part")))
}

/// Returns the initial store version of a new cluster. A restored cluster keeps its backup's version
/// if that is the one before `newest`, because raising it would finish an upgrade as a side effect.
/// The previous release must compute the same value, and may not support an older version.
pub(crate) fn first_store_version(data_dir: &Path, newest: u32) -> Result<u32> {
    let Some(name) = find_backup_name(data_dir)? else { return Ok(newest) };
    let (_, _, configuration, _) = file::open(&RealDisk::open_to_read(data_dir)?, &name)?;
    Ok(configuration.store_version.max(newest - 1))
}

/// Returns the checkpoint that starts a new node's journal. It marks the backup's slots as trimmed.
/// No node has voted on those slots, so if a majority lost its snapshots, it would otherwise fill
/// them with no-ops.
pub(crate) fn first_checkpoint(data_dir: &Path) -> Result<Bytes> {
    let Some(name) = rules::rule!(RestoredSlotsAreTrimmed, find_backup_name(data_dir)?) else {
        return Ok(Bytes::new());
    };
    let (_, below, ..) = file::open(&RealDisk::open_to_read(data_dir)?, &name)?;
    Ok(wire::encode_records(&[Record::TrimmedBelow(below)], &[]))
}

/// If a new node's data directory contains a backup, turns it into the node's first snapshot. The
/// members are taken from `initial`, because the backup describes the old cluster. The store
/// version is raised to that of `initial`.
///
/// All nodes of the new cluster start from the same backup, so they continue the log at the same
/// slot. If the installation is interrupted, the next startup repeats the work. Call this only on a
/// node's first start.
pub fn install(
    data_dir: &Path,
    (journal, options): (&Arc<dyn Disk>, Options),
    disk: &Arc<dyn Disk>,
    initial: &Configuration,
) -> Result<()> {
    let source = RealDisk::open_to_read(data_dir)?;
    let Some(name) = &find_backup_name(data_dir)? else { return Ok(()) };
    // The backup may have been copied in after `paxos-node format`. This call fails if the journal
    // has records.
    Journal::create(Arc::clone(journal), options, &first_checkpoint(data_dir)?)
        .context("cannot initialize the journal for the restored backup")?;
    let (_, RestoredState { below, order: _order, mut store, .. }) =
        file::read(&source, name, store::Loader::new)?;
    // Raise the store version, because this release may no longer support an old backup's version.
    store.set_version(store.version().max(initial.store_version));
    let configuration = Configuration { store_version: store.version(), ..initial.clone() };
    // Remove the gateway sessions. The backup lacks the writes that those sessions made later, so
    // the store would wrongly tell a gateway that they were never executed.
    store.clear_sessions();
    // Reset the batch ordering state, because ballots and node start counts restart from zero in
    // the new cluster.
    let order = rules::rule!(RestoreClearsOrder, Order::default(), instead_of = _order);
    let keys = store.len();
    let bytes = write_state(RestoredState { below, configuration, order, store }, disk)
        .context("cannot write the first snapshot from the backup")?;
    fs::remove_file(data_dir.join(name)).with_context(|| format!("cannot remove {name}"))?;
    // Fsync the removal. If the backup reappeared after a power failure, the node would refuse to
    // start.
    source.sync_dir().with_context(|| format!("cannot fsync {}", data_dir.display()))?;
    tracing::info!(%below, bytes, keys, "starting from a restored backup");
    Ok(())
}

/// Returns an error if the data directory contains a backup. Call this for a node that has run
/// before.
pub(crate) fn ensure_absent(data_dir: &Path) -> Result<()> {
    let Some(name) = find_backup_name(data_dir)? else { return Ok(()) };
    bail!(
        "this node already has data of its own, so it cannot start from a backup: move {name} out \
         of {}",
        data_dir.display()
    )
}

#[cfg(test)]
mod tests {
    use faulty_disk::FaultyDisk;
    use paxos::Member;

    use super::*;
    use crate::snapshot::{SnapshotError, load_newest};
    use store::resp::gateway::{ChunkId, SessionId};
    use store::{Applying, Settled, Store};

    const CHUNK: ChunkId = ChunkId { session: SessionId(7), number: 1 };

    /// Writes a snapshot with `keys` keys that covers the slots below 40, and returns its path.
    fn backup(dir: &Path, keys: u64) -> std::path::PathBuf {
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
        let mut store = Store::new();
        let applying = Applying { slot: 39, time_ms: 1_000, seed: 0 };
        for key in 0..keys {
            store.apply(applying, &[b"SET", key.to_string().as_bytes(), b"value", b"PX", b"5000"]);
        }
        store.open_session(CHUNK.session, store::UserId::OPEN).expect("the first session");
        let head = (store.snapshot_head(), Order::default());
        let previous =
            Configuration { number: 7, store_version: store.version(), ..Configuration::default() };
        let mut writer = Writer::create(&disk, Slot(40), &head, &previous, None).expect("create");
        store.snapshot_chunks(|chunk| writer.chunk(chunk)).expect("write");
        writer.finish().expect("finish");
        let (path, name) = (dir.join("backup-1"), name_of(Slot(40)));
        let file = disk.open(&name).expect("open");
        let mut bytes = vec![0; file.len().expect("its length") as usize];
        file.read_at(0, &mut bytes).expect("read");
        fs::write(&path, bytes).expect("write");
        path
    }

    /// A new node starts with the backup's state, at the same slot, but with the new cluster's
    /// members and without sessions.
    #[test]
    fn new_node_starts_from_the_backup_with_its_own_members() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = backup(dir.path(), 300);
        let facts = check(&path).expect("a valid backup").facts;
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(2));
        let members = [(NodeId(5), Member::default())].into();
        let initial = Configuration { members, ..Configuration::default() };
        let journal: Arc<dyn Disk> = Arc::new(FaultyDisk::new(3));
        let journal =
            (&journal, Options { segment_bytes: 16 << 10, reserve_bytes: 0, ..Options::default() });
        install(dir.path(), journal, &disk, &initial).expect("install");
        assert!(!path.exists(), "the backup is removed once it is installed");
        let mut loaded = load_newest(&*disk).expect("readable").newest.expect("a snapshot");
        assert_eq!((loaded.below, loaded.store.len() as u64), (Slot(40), facts.keys));
        assert_eq!(loaded.store.settle_chunk(CHUNK), Settled::Unknown);
        loaded.store.open_session(CHUNK.session, store::UserId::OPEN).expect("the first session");
        assert_eq!(format!("{:032x}", loaded.store.state_hash()), facts.state_hash);
        assert_eq!(
            (loaded.configuration.number, &loaded.configuration.members),
            (0, &initial.members)
        );
        install(dir.path(), journal, &disk, &initial).expect("nothing is left to do");

        // The process may exit after writing the first snapshot but before removing the backup. The
        // next startup must then reinstall the backup and remove it.
        backup(dir.path(), 300);
        install(dir.path(), journal, &disk, &initial).expect("reinstall");
        assert!(!path.exists());

        backup(dir.path(), 300);
        let error = ensure_absent(dir.path()).expect_err("the node has run before");
        assert!(error.to_string().contains("data of its own"), "{error}");
    }

    #[test]
    fn truncated_and_corrupt_backups_are_rejected() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = backup(dir.path(), 300);
        let good = fs::read(&path).expect("read");
        let error_for = |bytes: &[u8]| {
            fs::write(&path, bytes).expect("write");
            let error = check(&path).expect_err("the backup must be rejected");
            assert!(matches!(error.downcast_ref(), Some(SnapshotError::Corrupt { .. })), "{error}");
            error.to_string()
        };
        for length in [0, 5, good.len() / 2, good.len() - 1] {
            let text = error_for(&good[..length]);
            assert!(
                text.contains("unexpected end of file") || text.contains("frame length"),
                "{text}"
            );
        }
        let mut corrupt = good.clone();
        corrupt[good.len() / 2] ^= 1;
        assert!(error_for(&corrupt).contains("bad checksum"));
        error_for(b"#!/bin/sh\necho this is something else\n");
        error_for(&[&good[..], b"x"].concat());
    }

    /// While a backup command is reading an old snapshot, the node must not reuse that file's disk
    /// space.
    #[test]
    fn snapshot_that_is_read_for_a_backup_is_not_reused() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let disk = RealDisk::create(dir.path()).expect("a disk");
        for below in [Slot(1), Slot(2)] {
            fs::write(dir.path().join(name_of(below)), "content").expect("write");
        }
        let reader = File::open(dir.path().join(name_of(Slot(1)))).expect("open");
        flock(&reader, FlockOperation::LockShared).expect("lock");
        for below in [Slot(1), Slot(2)] {
            file::recycle(&disk, &name_of(below), 3).expect("recycle");
        }
        let mut text = String::new();
        (&reader).read_to_string(&mut text).expect("read");
        assert_eq!(text, "content");
        let spare = fs::read(dir.path().join("spare.part")).expect("the file of slot 2");
        assert_eq!(spare, b"con");
    }

    #[test]
    fn stream_ends_with_the_digest_of_the_data() {
        let mut out = Vec::new();
        stream(&serde_json::json!({"bytes": 3}), 3, &b"abcd"[..], &mut out).expect("written");
        let expected =
            "{\"bytes\":3}\nabcba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad\n";
        assert_eq!(String::from_utf8_lossy(&out), expected);
        assert!(stream(&serde_json::json!({}), 9, &b"abcd"[..], &mut out).is_err());
    }
}
