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
//! <data_dir>/starts     two equal entries of fixed size. Each has the number of starts, the random
//!                       numbers of the processes that were started last, a checksum, the format
//!                       version of the entry, and the owner.
//! ```

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use api::start_error::{Reason, StartError};
use borsh::{BorshDeserialize, BorshSerialize};
use config::NodeConfig;
use journal::Owner;
use paxos::NodeId;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::{Damaged, read_error};
use crate::settings::store_versions;
use crate::tls::NodeKey;

const SCHEMA: u32 = 1;
pub(crate) const IDENTITY: &str = "identity";
const PARTIAL: &str = "identity.partial";
pub(crate) const STARTS: &str = "starts";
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
    pub store_version_newest: u32,
}

/// One start of a node's program. Peers use these numbers to detect a copy of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[derive(BorshSerialize, BorshDeserialize)]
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
#[derive(Serialize, Deserialize)]
pub struct ClusterUuid(#[serde(with = "hex")] pub [u8; 16]);

impl fmt::Display for ClusterUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{0} has no identity: it was never formatted, or its disk is lost or not mounted. If the node is \
     new, format it with `paxosctl up` (or `paxos-node format`). If it lost its disk, replace it \
     under a new id with `paxosctl member rebuild`"
)]
pub struct Unformatted(PathBuf);

/// Writes a new identity durably into the data directory of `config`, which must be unused.
pub fn format(config: &NodeConfig) -> Result<Public> {
    let dir = &config.data_dir;
    let cluster = cluster_of(config)?;
    super::create_private(dir)?;
    let private = fs::Permissions::from_mode(0o700);
    fs::set_permissions(dir, private).with_context(cannot("set the mode 0700 of", dir))?;
    refuse_used(dir)?;
    let identity = Identity {
        cluster,
        id: NodeId(config.id),
        incarnation: NodeKey::random_u64()?,
        key: NodeKey::generate()?,
    };
    let starts = encode_starts(
        &Process { starts: 0, nonce: 0, former: [0; FORMER_COUNT] },
        identity.owner(),
    );
    write_new(&dir.join(STARTS), &starts.repeat(2))?;
    let partial = dir.join(PARTIAL);
    write_new(&partial, identity.to_file().as_bytes()).inspect_err(|_| undo_format(dir))?;
    let path = dir.join(IDENTITY);
    fs::rename(&partial, &path).with_context(cannot("rename the new identity file to", &path))?;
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
pub fn load(config: &NodeConfig) -> Result<Identity> {
    let wanted = cluster_of(config)?;
    let (dir, path) = (&config.data_dir, config.data_dir.join(IDENTITY));
    let file = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            refuse_partly_formatted(dir)?;
            bail!(Unformatted(dir.clone()));
        }
        file => file.with_context(cannot("open", &path))?,
    };
    let mode = file.metadata().with_context(cannot("read the mode of", &path))?.mode() & 0o7777;
    if mode & 0o077 != 0 {
        let path = path.display();
        let message =
            format!("{path} can be read by other users (mode {mode:04o}): run `chmod 600 {path}`");
        bail!(StartError::new(Reason::Permissions, message));
    }
    let mut text = Vec::new();
    file.take(IDENTITY_LEN_MAX).read_to_end(&mut text).map_err(|error| read_error(&path, error))?;
    let identity = decode(&path, &text)?;
    check_place(&path, (identity.cluster, identity.id), (wanted, NodeId(config.id)))?;
    Ok(identity)
}

pub fn check_place(
    path: &Path,
    found: (ClusterUuid, NodeId),
    wanted: (ClusterUuid, NodeId),
) -> Result<()> {
    let place = |(cluster, id): (ClusterUuid, NodeId)| format!("node {id} of cluster {cluster}");
    let (path, found, wanted) = (path.display(), place(found), place(wanted));
    ensure!(
        found == wanted,
        Damaged {
            reason: Reason::Foreign,
            cause: format!("{path} belongs to {found}, but the settings are for {wanted}"),
            advice:
                "Check data_dir. If it is right, move this file away, and run `paxosctl member \
                     rebuild`"
                    .to_owned(),
        }
    );
    Ok(())
}

/// Returns the identity of the process that starts now. [`count_process`] writes it to disk later.
/// Call this function once per process, while holding the lock of the journal.
pub fn next_process(data_dir: &Path, owner: Owner) -> Result<Process> {
    let path = data_dir.join(STARTS);
    let damaged = |what: &str| {
        Damaged::corrupt(format!(
            "{} is damaged: {what}. Do not use an old copy of this file, because its numbers are \
             outdated",
            path.display()
        ))
    };
    let file = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => bail!(damaged("it is missing")),
        file => file.map_err(|error| read_error(&path, error))?,
    };
    let mut entries = Vec::new();
    for offset in [0, ENTRY_LEN] {
        let mut entry = [0; ENTRY_LEN as usize];
        match file.read_exact_at(&mut entry, offset) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                bail!(damaged("it is too short"))
            }
            Err(error) if journal::is_unreadable(&error) => continue,
            read => read.with_context(cannot("read", &path))?,
        }
        let is_ours = Owner::decode(&entry[OWNER_OFFSET..]).is_none_or(|found| found == owner);
        entries.extend(decode_starts(&path, &entry)?.filter(|_| is_ours));
    }
    let Some(last) = entries.into_iter().max_by_key(|process| process.starts) else {
        bail!(damaged("neither of its two entries has a valid checksum and belongs to this node"));
    };
    let mut former = [0; FORMER_COUNT];
    former[0] = last.nonce;
    former[1..].copy_from_slice(&last.former[..FORMER_COUNT - 1]);
    let nonce = NodeKey::random_u64()?;
    Ok(Process { starts: last.starts + 1, nonce, former })
}

/// Stores the new number of starts on the disk. Call this function after loading, so that a
/// failed start is not counted, and before the first connection to a peer.
pub fn count_process(data_dir: &Path, owner: Owner, process: &Process) -> Result<()> {
    let path = data_dir.join(STARTS);
    let file = OpenOptions::new().write(true).open(&path).with_context(cannot("open", &path))?;
    // Write both entries, because an older count would fence this node after damage to the newer one.
    // If a write is interrupted, the other entry is valid. Release 0.2 has left the older count in the
    // entry that comes first here.
    let places = [process.starts % 2, (process.starts + 1) % 2];
    for place in rules::rule!(StartIsCountedTwice, &places[..], instead_of = &places[..1]) {
        let entry = encode_starts(process, owner);
        file.write_all_at(&entry, place * ENTRY_LEN).with_context(cannot("write", &path))?;
        file.sync_data().with_context(cannot("sync", &path))?;
    }
    Ok(())
}

impl Identity {
    pub fn owner(&self) -> Owner {
        Owner { cluster: self.cluster.0, node: self.id.0, incarnation: self.incarnation }
    }

    pub fn public(&self) -> Public {
        Public {
            id: self.id.0,
            cluster_uuid: self.cluster.to_string(),
            incarnation: format!("{:016x}", self.incarnation),
            public_key: hex::encode(self.key.public()),
            store_version_newest: store_versions().newest,
        }
    }

    fn to_file(&self) -> String {
        let stored = Stored {
            schema: SCHEMA,
            cluster_uuid: self.cluster,
            id: self.id.0,
            incarnation: self.incarnation.to_be_bytes(),
            public_key: self.key.public(),
            private_key: self.key.pkcs8.clone(),
        };
        let line = serde_json::to_string(&stored).expect("an identity can be written as JSON");
        with_checksum(&line)
    }
}

/// The content of the first line of the identity file.
#[derive(Serialize, Deserialize)]
struct Stored {
    schema: u32,
    cluster_uuid: ClusterUuid,
    id: u32,
    #[serde(with = "hex")]
    incarnation: [u8; 8],
    #[serde(with = "hex")]
    public_key: [u8; 32],
    #[serde(with = "hex")]
    private_key: Vec<u8>,
}

fn with_checksum(line: &str) -> String {
    format!("{line}\n{}\n", hex::encode(digest(&SHA256, line.as_bytes())))
}

fn decode(path: &Path, text: &[u8]) -> Result<Identity> {
    let damaged = |what: &dyn fmt::Display| {
        Damaged::corrupt(format!(
            "{} is damaged: {what}. The content of this file never changes, so you can restore an \
             exact copy of it if you have one",
            path.display()
        ))
    };
    let text = String::from_utf8_lossy(text);
    let line = text.lines().next().unwrap_or_default();
    ensure!(text == with_checksum(line), damaged(&"its checksum does not match"));
    // A newer schema may have other fields, so read the schema number first.
    let value: serde_json::Value = serde_json::from_str(line).map_err(|error| damaged(&error))?;
    refuse_newer(path, "schema", value["schema"].as_u64().unwrap_or(0), SCHEMA.into())?;
    let stored = serde_json::from_value::<Stored>(value).map_err(|error| damaged(&error))?;
    let key = NodeKey::from_pkcs8(stored.private_key).map_err(|error| damaged(&error))?;
    ensure!(key.public() == stored.public_key, damaged(&"its two keys do not belong together"));
    let incarnation = u64::from_be_bytes(stored.incarnation);
    Ok(Identity { cluster: stored.cluster_uuid, id: NodeId(stored.id), incarnation, key })
}

fn refuse_newer(path: &Path, what: &str, found: u64, newest: u64) -> Result<()> {
    if found > newest {
        let message = format!(
            "{} was written by a newer release ({what} {found}, this release reads up to {newest}). \
             Nothing was changed: start that release, or a newer one",
            path.display()
        );
        bail!(StartError::new(Reason::UnsupportedFormat, message));
    }
    Ok(())
}

fn cluster_of(config: &NodeConfig) -> Result<ClusterUuid> {
    let found = &config.cluster_uuid;
    hex::FromHex::from_hex(found.replace('-', "")).map(ClusterUuid).map_err(|_| {
        anyhow!("cluster_uuid = \"{found}\" in the settings is not valid: write 32 hex digits")
    })
}

fn refuse_partly_formatted(dir: &Path) -> Result<()> {
    ensure!(
        !dir.join(PARTIAL).exists(),
        "{} holds `{PARTIAL}`: formatting this directory was interrupted. No node has run here, so \
         no data can be lost: remove `{PARTIAL}` by hand, then format the directory again",
        dir.display()
    );
    Ok(())
}

/// Returns an error if the directory holds any file that may be data of an earlier node.
fn refuse_used(dir: &Path) -> Result<()> {
    refuse_partly_formatted(dir)?;
    for entry in fs::read_dir(dir).with_context(cannot("list", dir))? {
        let name =
            entry.with_context(cannot("list", dir))?.file_name().to_string_lossy().into_owned();
        let harmless = HARMLESS_NAMES.contains(&name.as_str())
            || config::is_name_of_disk(&name)
            || HARMLESS_BEGINNINGS.iter().any(|beginning| name.starts_with(beginning))
            || HARMLESS_ENDINGS.iter().any(|ending| name.ends_with(ending));
        ensure!(
            harmless,
            "{dir} already holds `{name}`: a data directory can be formatted only once. If this \
             node lost its data, replace it under a new id; if it never ran, remove {dir} by hand \
             and format the directory again",
            dir = dir.display()
        );
    }
    Ok(())
}

/// Creates a file, or leaves none behind.
fn write_new(path: &Path, bytes: &[u8]) -> Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = file.with_context(cannot("create", path))?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(path))).with_context(cannot("write", path))
}

fn sync_dir(dir: &Path) -> Result<()> {
    File::open(dir).and_then(|dir| dir.sync_all()).with_context(cannot("sync", dir))
}

fn cannot(doing: &str, path: &Path) -> impl FnOnce() -> String {
    move || format!("cannot {doing} {}", path.display())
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
/// The owner follows the version. Release 0.2 writes zeroes there, and ignores them.
const OWNER_OFFSET: usize = STARTS_LEN + 2;

fn encode_starts(process: &Process, owner: Owner) -> Vec<u8> {
    let mut entry = borsh::to_vec(process).expect("numbers can be encoded");
    entry.extend(crc32fast::hash(&entry).to_le_bytes());
    entry.extend([STARTS_VERSION, !STARTS_VERSION]);
    entry.extend(owner.encode());
    entry.resize(ENTRY_LEN as usize, 0);
    entry
}

/// Decodes an entry of the file `starts`. Returns `None` if it was never written, or if its last
/// write was interrupted. An entry of a newer release is an error. The caller must not use the other
/// entry then, because its count is older and must not be used again.
fn decode_starts(path: &Path, mut entry: &[u8]) -> Result<Option<Process>> {
    let computed = crc32fast::hash(&entry[..STARTS_LEN - 4]);
    let (process, stated, version, inverted) =
        <(Process, u32, u8, u8)>::deserialize_reader(&mut entry)?;
    if version != !inverted {
        return Ok(None);
    }
    refuse_newer(path, "entry version", version.into(), STARTS_VERSION.into())?;
    Ok((stated == computed).then_some(process))
}

#[cfg(test)]
mod tests;
