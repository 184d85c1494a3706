//! The identity of this node, stored on its disk.
//!
//! The deployer runs the command `format` once per node. The command draws a random number, called
//! the incarnation, and creates an Ed25519 key. A node without an identity refuses to start.
//!
//! *A disk is formatted once*. If it was wiped and formatted again, it has a new incarnation, and
//! the peers refuse its node. The node has forgotten its promises, so it must never vote again
//! (DESIGN §3, "formatted disks only"; PITFALLS 8, 27 and 75).
//!
//! To detect copies of a data directory, and old copies that were restored (PITFALLS 9 and 10),
//! each process increments a counter on the disk when it starts, and draws a random number. Peers
//! remember the highest counter that they have seen: see `peers/disk_history.rs`.
//!
//! ```text
//! <data_dir>/identity   one line of JSON, and one line with its SHA-256. Mode 0600. Written once.
//! <data_dir>/starts     two entries of fixed size, which are overwritten in turn. Each entry has
//!                       the number of starts, the random numbers of the processes that were
//!                       started last, a checksum and the format version of the entry.
//! ```

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use config::NodeConfig;
use paxos::NodeId;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::hex;
use crate::settings::store_version_newest;
use crate::tls::{KeyError, NodeKey};

const SCHEMA: u32 = 1;
pub(super) const IDENTITY: &str = "identity";
const PARTIAL: &str = "identity.partial";
const STARTS: &str = "starts";
/// The node reads at most this much of the identity file. A valid file has about 400 bytes.
const IDENTITY_LEN_MAX: u64 = 4096;

/// Names that `format` accepts in a data directory, because they hold no data of a node.
const HARMLESS_NAMES: [&str; 2] = ["trace", super::ADMIN_SOCKET];
const HARMLESS_BEGINNINGS: [&str; 2] = [super::BACKUP_PREFIX, super::SET_ASIDE_PREFIX];
const HARMLESS_ENDINGS: [&str; 4] = [".toml", ".log", ".pid", ".out"];

/// The identity of one node, including its private key.
#[derive(Debug)]
pub struct Identity {
    pub cluster: ClusterUuid,
    pub id: NodeId,
    /// Random number drawn by `format`, so that the peers notice a disk that was formatted again.
    pub incarnation: u64,
    pub key: NodeKey,
}

/// The public part of an identity. The deployer collects it into `members.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Public {
    pub id: u32,
    pub cluster_uuid: String,
    /// The random number of the identity, as 16 hex digits.
    pub incarnation: String,
    /// The 32 raw bytes of the public key, as hex digits.
    pub public_key: String,
    /// The newest store version that the installed program supports.
    #[serde(default)]
    pub store_version_newest: u32,
}

/// One start of a node's program. Peers use these numbers to detect a copy of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// How many processes have started on this directory, including this process. The number is
    /// synced to the disk before this node sends it to a peer.
    pub starts: u64,
    /// Random number that distinguishes this process from a process on a copy of the directory.
    pub nonce: u64,
    /// The random numbers of the previous processes, newest first. Unused entries are 0.
    pub former: [u64; FORMER_COUNT],
}

pub const FORMER_COUNT: usize = 8;

impl Process {
    /// Returns the random number of the process that had this value of `starts`, or `None` if it is
    /// no longer stored.
    pub fn ancestor(&self, starts: u64) -> Option<u64> {
        let back = usize::try_from(self.starts.checked_sub(starts)?).ok()?;
        std::iter::once(&self.nonce).chain(&self.former).nth(back).copied()
    }
}

/// The id of a cluster: 16 bytes, written as 32 hex digits, with or without dashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterUuid(pub [u8; 16]);

impl ClusterUuid {
    pub fn parse(text: &str) -> Option<ClusterUuid> {
        let digits = text.chars().filter(|c| *c != '-').collect::<String>();
        Some(ClusterUuid(hex::decode(&digits)?.try_into().ok()?))
    }
}

impl fmt::Display for ClusterUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot {doing} {path}")]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error(
        "{path} has no identity: it was never formatted, or its disk is lost or not mounted. If \
         the node is new, format it with `paxosctl up` (or `paxos-node format`). If it lost its \
         disk, replace it under a new id with `paxosctl member replace`"
    )]
    Unformatted { path: PathBuf },
    #[error(
        "{path} already holds {entry}: a data directory can be formatted only once. If this node \
         lost its data, replace it under a new id; if it never ran, remove {path} by hand and \
         format the directory again"
    )]
    AlreadyFormatted { path: PathBuf, entry: String },
    #[error(
        "{path} holds `{PARTIAL}`: formatting this directory was interrupted. No node has run \
         here, so no data can be lost: remove `{PARTIAL}` by hand, then format the directory again"
    )]
    PartlyFormatted { path: PathBuf },
    #[error(
        "{path} is damaged: {what}. Nothing was changed. The content of this file never changes, \
         so you can restore an exact copy of it. If you have no copy, replace the node under a new \
         id with `paxosctl member replace`"
    )]
    Corrupt { path: PathBuf, what: String },
    #[error(
        "{path} is damaged: neither of its two entries has a valid checksum. Nothing was changed. \
         Do not use an old copy of this file, because its numbers are outdated. Replace the node \
         under a new id with `paxosctl member replace`"
    )]
    CorruptStarts { path: PathBuf },
    #[error(
        "{path} was written by a newer release ({what} {found}, this release reads up to {newest}). \
         Nothing was changed: start that release, or a newer one"
    )]
    Newer { path: PathBuf, what: &'static str, found: u32, newest: u32 },
    #[error("{path} belongs to {found}, but the settings are for {wanted}: check data_dir")]
    Foreign { path: PathBuf, found: String, wanted: String },
    #[error("{path} can be read by other users (mode {mode:04o}): run `chmod 600 {path}`")]
    Exposed { path: PathBuf, mode: u32 },
    #[error("cluster_uuid = \"{found}\" in the settings is not valid: write 32 hex digits")]
    BadClusterUuid { found: String },
    #[error("cannot create a key")]
    Key(#[from] KeyError),
}

/// Writes a new identity durably into the data directory of `config`, which must be unused.
pub fn format(config: &NodeConfig) -> Result<Public, IdentityError> {
    let dir = &config.data_dir;
    let cluster = cluster_of(config)?;
    fs::create_dir_all(dir).map_err(io_error("create", dir))?;
    let private = fs::Permissions::from_mode(0o700);
    fs::set_permissions(dir, private).map_err(io_error("set the mode 0700 of", dir))?;
    refuse_used(dir)?;
    let identity = Identity {
        cluster,
        id: NodeId(config.id),
        incarnation: u64::from_le_bytes(NodeKey::random()?),
        key: NodeKey::generate()?,
    };
    let starts = encode_starts(&Process { starts: 0, nonce: 0, former: [0; FORMER_COUNT] });
    write_new(&dir.join(STARTS), &[&starts[..], &[0; ENTRY_LEN as usize][..]].concat())?;
    let partial = dir.join(PARTIAL);
    write_new(&partial, identity.to_file().as_bytes()).inspect_err(|_| undo_format(dir))?;
    let path = dir.join(IDENTITY);
    fs::rename(&partial, &path).map_err(io_error("rename the new identity file to", &path))?;
    sync_dir(dir)?;
    if let Some(parent) = dir.parent() {
        // Without this sync, a power cut could undo the creation of the directory (PITFALLS 5).
        sync_dir(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
    }
    Ok(identity.public())
}

/// Removes the files of a [`format`] that has failed, so that it can be repeated. No process may have
/// run on this directory. If a file stays, the next `format` names it.
pub(crate) fn undo_format(dir: &Path) {
    let _ = fs::remove_file(dir.join(IDENTITY));
    let _ = fs::remove_file(dir.join(STARTS));
}

/// Reads the identity of this node, and checks that it matches the settings.
pub fn load(config: &NodeConfig) -> Result<Identity, IdentityError> {
    let wanted = cluster_of(config)?;
    let path = config.data_dir.join(IDENTITY);
    let identity = read(&config.data_dir)?;
    check_place(&path, (identity.cluster, identity.id), (wanted, NodeId(config.id)))?;
    Ok(identity)
}

pub fn check_place(
    path: &Path,
    found: (ClusterUuid, NodeId),
    wanted: (ClusterUuid, NodeId),
) -> Result<(), IdentityError> {
    if found == wanted {
        return Ok(());
    }
    let place = |(cluster, id): (ClusterUuid, NodeId)| format!("node {id} of cluster {cluster}");
    let (found, wanted) = (place(found), place(wanted));
    Err(IdentityError::Foreign { path: path.to_owned(), found, wanted })
}

/// Returns the identity of the process that starts now. [`count_process`] writes it to disk later.
/// Call this function once per process, while holding the lock of the journal.
pub fn next_process(data_dir: &Path) -> Result<Process, IdentityError> {
    let path = data_dir.join(STARTS);
    let file = File::open(&path).map_err(io_error("open", &path))?;
    let mut entries = [0; 2 * ENTRY_LEN as usize];
    file.read_exact_at(&mut entries, 0).map_err(io_error("read", &path))?;
    let (first, second) = entries.split_at(ENTRY_LEN as usize);
    // This release cannot read an entry that a newer release has written. Return an error instead
    // of using the other entry, because its count is older and must not be used again.
    let newer = |found: u8| {
        let (found, newest) = (found.into(), STARTS_VERSION.into());
        IdentityError::Newer { path: path.clone(), what: "entry version", found, newest }
    };
    let entries = [decode_starts(first).map_err(newer)?, decode_starts(second).map_err(newer)?];
    let Some(last) = entries.into_iter().flatten().max_by_key(|process| process.starts) else {
        return Err(IdentityError::CorruptStarts { path });
    };
    let mut former = [0; FORMER_COUNT];
    former[0] = last.nonce;
    former[1..].copy_from_slice(&last.former[..FORMER_COUNT - 1]);
    let nonce = u64::from_le_bytes(NodeKey::random()?);
    Ok(Process { starts: last.starts + 1, nonce, former })
}

/// Stores the new number of starts on the disk. Call this function after loading, so that a
/// failed start is not counted, and before the first connection to a peer.
pub fn count_process(data_dir: &Path, process: &Process) -> Result<(), IdentityError> {
    let path = data_dir.join(STARTS);
    let file = OpenOptions::new().write(true).open(&path).map_err(io_error("open", &path))?;
    // Overwrite the entry with the older count. If this is interrupted, the other one is valid.
    let offset = (process.starts % 2) * ENTRY_LEN;
    file.write_all_at(&encode_starts(process), offset).map_err(io_error("write", &path))?;
    file.sync_data().map_err(io_error("sync", &path))
}

impl Identity {
    pub fn public(&self) -> Public {
        Public {
            id: self.id.0,
            cluster_uuid: self.cluster.to_string(),
            incarnation: format!("{:016x}", self.incarnation),
            public_key: hex::encode(&self.key.public()),
            store_version_newest: store_version_newest(),
        }
    }

    fn to_file(&self) -> String {
        let public = self.public();
        let stored = Stored {
            schema: SCHEMA,
            cluster_uuid: public.cluster_uuid,
            id: public.id,
            incarnation: public.incarnation,
            public_key: public.public_key,
            private_key: hex::encode(self.key.pkcs8()),
        };
        let line = serde_json::to_string(&stored).expect("an identity can be written as JSON");
        format!("{line}\n{}\n", hex::encode(digest(&SHA256, line.as_bytes()).as_ref()))
    }
}

/// The content of the first line of the identity file.
#[derive(Serialize, Deserialize)]
struct Stored {
    schema: u32,
    cluster_uuid: String,
    id: u32,
    incarnation: String,
    public_key: String,
    private_key: String,
}

fn read(data_dir: &Path) -> Result<Identity, IdentityError> {
    let path = data_dir.join(IDENTITY);
    let file = File::open(&path).map_err(|source| match source.kind() {
        ErrorKind::NotFound if data_dir.join(PARTIAL).exists() => {
            IdentityError::PartlyFormatted { path: data_dir.to_owned() }
        }
        ErrorKind::NotFound => IdentityError::Unformatted { path: data_dir.to_owned() },
        _ => IdentityError::Io { doing: "open", path: path.clone(), source },
    })?;
    let metadata = file.metadata().map_err(io_error("read the mode of", &path))?;
    if metadata.mode() & 0o077 != 0 {
        return Err(IdentityError::Exposed { path, mode: metadata.mode() & 0o7777 });
    }
    let mut text = Vec::new();
    file.take(IDENTITY_LEN_MAX).read_to_end(&mut text).map_err(io_error("read", &path))?;
    decode(&path, &text)
}

fn decode(path: &Path, text: &[u8]) -> Result<Identity, IdentityError> {
    let damaged =
        |what: &str| IdentityError::Corrupt { path: path.to_owned(), what: what.to_owned() };
    let text = std::str::from_utf8(text).map_err(|_| damaged("it is not text"))?;
    let (line, rest) = text.split_once('\n').ok_or_else(|| damaged("its first line is cut off"))?;
    if rest != format!("{}\n", hex::encode(digest(&SHA256, line.as_bytes()).as_ref())) {
        return Err(damaged("its checksum does not match"));
    }
    // A newer schema may have other fields, so read the schema number first.
    let value = serde_json::from_str::<serde_json::Value>(line);
    let value = value.map_err(|error| damaged(&format!("its first line is not JSON: {error}")))?;
    let schema = value.get("schema").and_then(serde_json::Value::as_u64).unwrap_or(0);
    if schema > u64::from(SCHEMA) {
        let (path, found) = (path.to_owned(), u32::try_from(schema).unwrap_or(u32::MAX));
        return Err(IdentityError::Newer { path, what: "schema", found, newest: SCHEMA });
    }
    let stored =
        serde_json::from_value::<Stored>(value).map_err(|error| damaged(&error.to_string()))?;
    let cluster = ClusterUuid::parse(&stored.cluster_uuid);
    let key = hex::decode(&stored.private_key).and_then(|der| NodeKey::from_pkcs8(der).ok());
    let identity = Identity {
        cluster: cluster.ok_or_else(|| damaged("its cluster UUID is not valid"))?,
        id: NodeId(stored.id),
        incarnation: u64::from_str_radix(&stored.incarnation, 16)
            .map_err(|_| damaged("its incarnation is not a number"))?,
        key: key.ok_or_else(|| damaged("its private key is not an Ed25519 key"))?,
    };
    if hex::encode(&identity.key.public()) != stored.public_key {
        return Err(damaged("its private and public keys do not belong together"));
    }
    Ok(identity)
}

fn cluster_of(config: &NodeConfig) -> Result<ClusterUuid, IdentityError> {
    ClusterUuid::parse(&config.cluster_uuid)
        .ok_or_else(|| IdentityError::BadClusterUuid { found: config.cluster_uuid.clone() })
}

/// Returns an error if the directory holds any file that may be data of an earlier node.
fn refuse_used(dir: &Path) -> Result<(), IdentityError> {
    for entry in fs::read_dir(dir).map_err(io_error("list", dir))? {
        let name = entry.map_err(io_error("list", dir))?.file_name().to_string_lossy().into_owned();
        let harmless = HARMLESS_NAMES.contains(&name.as_str())
            || config::is_name_of_disk(&name)
            || HARMLESS_BEGINNINGS.iter().any(|beginning| name.starts_with(beginning))
            || HARMLESS_ENDINGS.iter().any(|ending| name.ends_with(ending));
        if name == PARTIAL {
            return Err(IdentityError::PartlyFormatted { path: dir.to_owned() });
        }
        if !harmless {
            let entry = format!("`{name}`");
            return Err(IdentityError::AlreadyFormatted { path: dir.to_owned(), entry });
        }
    }
    Ok(())
}

/// Creates a file, or leaves none behind.
fn write_new(path: &Path, bytes: &[u8]) -> Result<(), IdentityError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = file.map_err(io_error("create", path))?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(path))).map_err(io_error("write", path))
}

fn sync_dir(dir: &Path) -> Result<(), IdentityError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(io_error("sync", dir))
}

fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    move |source| IdentityError::Io { doing, path: path.to_owned(), source }
}

/// Size of an entry in the file `starts`. The two entries are in different disk sectors, so an
/// interrupted write cannot damage both.
const ENTRY_LEN: u64 = 4096;
/// Length of the numbers in an entry of the file `starts`, including their checksum. In all
/// releases, the format version follows at this position. So each release can recognize newer
/// entries.
const STARTS_LEN: usize = 8 * (2 + FORMER_COUNT) + 4;
/// Format version of an entry in the file `starts`. It is stored in two bytes: the version, and the
/// version with all bits inverted.
const STARTS_VERSION: u8 = 2;

fn encode_starts(process: &Process) -> Vec<u8> {
    let numbers = [process.starts, process.nonce].into_iter().chain(process.former);
    let mut entry: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
    entry.extend(crc32fast::hash(&entry).to_le_bytes());
    entry.extend([STARTS_VERSION, !STARTS_VERSION]);
    entry.resize(ENTRY_LEN as usize, 0);
    entry
}

/// Decodes an entry of the file `starts`. Returns `None` if it was never written, or if its last
/// write was interrupted. Returns the format version as an error if a newer release has written it.
fn decode_starts(entry: &[u8]) -> Result<Option<Process>, u8> {
    let (numbers, rest) = entry.split_at(STARTS_LEN - 4);
    match rest[4..6] {
        [version, turned] if version != !turned => return Ok(None),
        [version, _] if version > STARTS_VERSION => return Err(version),
        _ => {}
    }
    if rest[..4] != crc32fast::hash(numbers).to_le_bytes() {
        return Ok(None);
    }
    let number = |index: usize| {
        let bytes = &numbers[8 * index..8 * (index + 1)];
        u64::from_le_bytes(bytes.try_into().expect("the slice has eight bytes"))
    };
    let former = std::array::from_fn(|index| number(2 + index));
    Ok(Some(Process { starts: number(0), nonce: number(1), former }))
}

#[cfg(test)]
mod tests;
