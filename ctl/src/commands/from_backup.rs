//! Starts local nodes from a backup, for `paxosctl run --from` and `paxosctl import FILE`.
//!
//! A backup holds production data, so this cluster differs from other local ones. Its files are in
//! a [`PrivateDir`], its peers use TLS, and its only user has a new password that other `paxosctl`
//! commands read from that directory. The backup's own users are not loaded.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use api::backup::BackupFacts;
use api::users::{ALL_PERMISSIONS, StoredUser, StoredUsers};
use config::{ClientSecurity, PeerSecurity};
use deploy::artifacts::release;
use deploy::digest;
use hosts::Binary;
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::cluster::{self, discovery};
use crate::error::{Result, file_error, internal};
use crate::files::backup_input::{Input, Spool};
use crate::files::{self, backup_file, backup_users};
use crate::job::Context;
use crate::local::Spec;
use crate::local::private_dir::PrivateDir;

/// Journal segments are preallocated, and these ones take memory.
const SEGMENT_BYTES: u64 = 4 << 20;
/// The space that a node needs besides its snapshots.
const NODE_BYTES: u64 = 8 * SEGMENT_BYTES;

pub(super) struct OpenBackup {
    /// The timeout for the nodes to load the backup: one second per MiB.
    pub(super) load_timeout: Duration,
    pub(super) facts: BackupFacts,
    pub(super) password: String,
    _dir: PrivateDir,
}

/// Verifies the backup, prints a summary of it, and changes `spec` to serve it. The cluster's files
/// exist until the result is dropped.
pub(super) async fn open(file: &Path, spec: &mut Spec, context: &Context) -> Result<OpenBackup> {
    disable_core_dumps().map_err(internal("disable core dumps"))?;
    let input = Input::open(file, Spool::Memory).await?;
    let releases = release::find(&Binary::File(spec.binary.clone()))?;
    let found = backup_file::check_for_restore(&releases, &input).await?;
    let facts = found
        .ok_or_else(|| file_error("run", &spec.binary)("it is built for another architecture"))?
        .facts;
    context.ui.say(format!("the backup is intact: {}", backup_file::describe(&facts)));
    let bytes = input.bytes;
    // The copy of the backup exists until each node has written its first snapshot.
    let dir = PrivateDir::create(bytes + u64::from(spec.servers) * (bytes + NODE_BYTES))?;
    spec.dir = dir.path.join(spec.base_port.to_string());
    files::create_writable_dir(&spec.dir)?;
    (spec.clients, spec.peers) = (ClientSecurity::Auth, PeerSecurity::Tls);
    spec.behaviour.segment_bytes = spec.behaviour.segment_bytes.min(SEGMENT_BYTES);

    let password = cluster::random_hex(32)?;
    files::write_atomically(&spec.dir.join(discovery::PASSWORD_FILE), &password)?;
    let passwords = [(1, digest::of_bytes(password.as_bytes()))].into();
    let user = StoredUser { rules: ALL_PERMISSIONS.to_owned(), passwords };
    let users = StoredUsers { revision: 1, users: [(discovery::USER.to_owned(), user)].into() };
    let copy = dir.path.join("backup.paxos");
    let out = File::create_new(&copy).map_err(file_error("write", &copy))?;
    // `--binary` may name a release that is too old to replace the users.
    let binary = release::default_binary().unwrap_or_else(|_| spec.binary.clone());
    backup_users::replace(&binary, &input.path, &users, out).await?;
    spec.backup = Some(copy);
    Ok(OpenBackup { load_timeout: Duration::from_secs(bytes >> 20), facts, password, _dir: dir })
}

/// Keeps the data out of core dumps of this process and of the nodes that it starts.
///
/// The limit does not apply if the kernel pipes core dumps to a program, as on Ubuntu, so the filter
/// also excludes all memory. `PR_SET_DUMPABLE` would not be inherited, and would hide the open files
/// by which other commands find this cluster.
fn disable_core_dumps() -> io::Result<()> {
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    match fs::write("/proc/self/coredump_filter", "0") {
        // A kernel without core dumps has no such file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
