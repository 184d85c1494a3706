//! Inspects, creates, replaces and removes a node's data. Everything inside the data directory is
//! accessed as the node's account.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use crate::failure::{Context, Result, fail};
use crate::files::{Dir, Readers};
use crate::layout::{self, IDENTITY, RECOVERY, SET_ASIDE_PREFIX, TOMBSTONE, UNFINISHED_BACKUP};
use crate::protocol::{Data, DataDirectory, Failure, Identity, Output, ReadUsers, Retire, Wipe};
use crate::site::Site;
use crate::state::data_dir_in;
use crate::{diagnosis, install, node, process, supervisor, volume};

const IDENTITY_TIMEOUT: Duration = Duration::from_secs(5);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(25);
/// Exit code of `paxos-node identity` for a data directory that was never formatted.
const UNFORMATTED: i32 = 4;
/// Exit statuses from this value up mean that a signal killed the process.
const KILLED_MIN: i32 = 128;

/// The node binaries and settings that can be used to read a data directory's identity.
#[derive(Debug, Default)]
pub(crate) struct IdentityReaders<'a> {
    /// The intact releases, in order of preference.
    pub(crate) releases: Vec<&'a str>,
    /// The node's complete settings. `None` if one of the files is missing.
    pub(crate) settings: Option<String>,
}

/// Determines what the data directory contains, and whether data was left behind in a previous data
/// directory.
pub(crate) fn inspect(site: &Site, readers: &IdentityReaders<'_>) -> Result<DataDirectory> {
    let is_blank = site.data.path.symlink_metadata().is_err() || diagnosis::is_new_disk(site);
    let mut directory =
        DataDirectory { is_missing: !site.data.path.exists(), ..DataDirectory::default() };
    if site.node.is_none() {
        if !is_blank {
            directory.content =
                Data::Unavailable { why: "the account for paxos-node does not exist".to_owned() };
        }
        return Ok(directory);
    }
    site.as_node(|| {
        let configured_data_dir = readers.settings.as_deref().and_then(data_dir_in);
        let has_data = |path: &String| Dir::at(Path::new(path)).has(IDENTITY);
        directory.previous_data_dir =
            configured_data_dir.filter(|path| Path::new(path) != site.data.path).filter(has_data);
        match site.data.list("") {
            Ok(names) => describe_contents(site, readers, &names, &mut directory),
            // The node's account may be unable to enter a parent of the data directory. Root has
            // already checked that the directory is blank, so this is not an error.
            Err(_) if is_blank && site.is_root() => {}
            Err(_) => {
                let why = format!(
                    "the user {} is not allowed to read the data directory",
                    site.account()?.name
                );
                directory.content = Data::Unavailable { why };
            }
        }
        Ok(directory)
    })
}

/// Fills in `directory` with the backups, old data and node identity found among the data
/// directory's entries (`names`).
fn describe_contents(
    site: &Site,
    readers: &IdentityReaders<'_>,
    names: &[String],
    directory: &mut DataDirectory,
) {
    let data = &site.data;
    let first_line = |name: &str| Some(data.read(name).ok()??.lines().next()?.to_owned());
    // Prefer backup files written by `restore` to any that the operator put there. If `restore`
    // wrote several, `UNFINISHED_BACKUP` wins because it sorts last.
    let backups = names.iter().filter(|name| name.starts_with(layout::BACKUP_PREFIX));
    directory.backup = backups.max_by_key(|name| layout::is_restore_file(name)).cloned();
    directory.missing_backup = first_line(UNFINISHED_BACKUP);
    directory.has_tombstone = data.has(TOMBSTONE);
    for name in old_data_dirs(data, names) {
        directory.old_data.push(data.path.join(name).display().to_string());
        directory.replaced_by.extend(first_line(&format!("{name}/{}", layout::REPLACED_BY)));
    }
    let holds_node =
        |name: &&String| layout::is_data(name) && data.has(&format!("{name}/{IDENTITY}"));
    directory.nested_node = names.iter().find(holds_node).cloned();
    let files = names.iter().filter(|name| layout::is_data(name)).count() as u64;
    if files == 0 {
        return;
    }
    directory.content = query_identity(site, readers).unwrap_or_else(|| {
        let belongs_to_cluster = |identity: &Identity| {
            readers.settings.as_ref().is_none_or(|text| text.contains(&identity.cluster_uuid))
        };
        match read_identity(data).filter(belongs_to_cluster) {
            Some(identity) => Data::Identity(identity),
            None if !data.has(IDENTITY) => Data::Unidentified { files },
            None => Data::Unavailable {
                why:
                    "the data directory contains a node's data, but the node's binary or settings \
                      are missing"
                        .to_owned(),
            },
        }
    });
}

/// Returns the subdirectories that hold previous nodes' data. A `replaced-XXXXXX` directory counts
/// only if it contains a node identity, because `paxosctl up` also suggests such names to operators
/// for moving unrelated files out of the way.
fn old_data_dirs<'a>(data: &Dir, names: &'a [String]) -> Vec<&'a String> {
    let is_old = |name: &&String| {
        let Some(suffix) = name.strip_prefix(SET_ASIDE_PREFIX) else { return false };
        let has_timestamp_name = suffix.len() == "20260102T030405Z".len()
            && suffix.chars().all(|c| c.is_ascii_digit() || "TZ".contains(c));
        let is_made_by_operator =
            suffix.len() == "XXXXXX".len() && data.has(&format!("{name}/{IDENTITY}"));
        data.join(name).symlink_metadata().is_ok_and(|found| found.is_dir())
            && (has_timestamp_name || is_made_by_operator || *name == RECOVERY)
    };
    names.iter().filter(is_old).collect()
}

/// Runs each release's binary in turn until one can read the data directory's identity. Returns
/// `None` if there is no binary to run.
fn query_identity(site: &Site, readers: &IdentityReaders<'_>) -> Option<Data> {
    // Override `data_dir` in the settings with the path from the inventory, because the data may
    // have been moved.
    let data_dir_line = format!("data_dir = \"{}\"", site.data.path.display());
    let lines = readers.settings.as_ref()?.lines();
    let lines =
        lines.map(|line| if line.starts_with("data_dir = ") { &data_dir_line } else { line });
    let settings = lines.collect::<Vec<_>>().join("\n");
    let mut first_failure = None;
    for release in &readers.releases {
        let mut command =
            site.node.as_ref()?.command(site.deploy.path.join(layout::release(release)));
        command.args(["identity", "-c", "/dev/stdin"]);
        let failure = match process::run(&mut command, &settings, IDENTITY_TIMEOUT) {
            Ok(Output { status: 0, stdout, .. }) => match serde_json::from_str(&stdout) {
                Ok(identity) => return Some(Data::Identity(identity)),
                Err(error) => Data::Broken { output: format!("{}: {error}", stdout.trim()) },
            },
            Ok(Output { status: UNFORMATTED, .. }) => return Some(Data::Blank),
            Ok(Output { status: ..KILLED_MIN, stdout, stderr }) => {
                Data::Broken { output: format!("{stdout}{stderr}").trim().to_owned() }
            }
            // The binary was killed or did not start, so the data may still be intact.
            _ => Data::Unavailable {
                why: "the process that reads the data directory was killed or failed to start"
                    .to_owned(),
            },
        };
        first_failure.get_or_insert(failure);
    }
    first_failure
}

/// Reads the public part of the identity file directly, without running the node binary.
fn read_identity(data: &Dir) -> Option<Identity> {
    serde_json::from_str(data.read(IDENTITY).ok()??.lines().next()?).ok()
}

pub(crate) fn format(site: &Site) -> Result<()> {
    // Stop the agent first. If it is still waiting for a previous node's disk, it would start the
    // new node as soon as the directory is formatted, which is too early.
    supervisor::keep_stopped(site)?;
    install::create_data_dir(site)?;
    node::run_binary_checked(site, &["format"], CHANGE_TIMEOUT)?;
    volume::record(site)
}

pub(crate) fn diagnose(site: &Site) -> Option<String> {
    node::run_binary_checked(site, &["diagnose"], IDENTITY_TIMEOUT).ok()
}

pub(crate) fn crash_report(site: &Site) -> Result<Output> {
    node::run_binary(site, &["crashes"], IDENTITY_TIMEOUT)
}

pub(crate) fn stored_versions(site: &Site) -> Option<config::StoreVersions> {
    serde_json::from_str(
        &node::run_binary_checked(site, &["stored-versions"], IDENTITY_TIMEOUT).ok()?,
    )
    .ok()
}

pub(crate) fn read_users(site: &Site, request: &ReadUsers, timeout: Duration) -> Result<Output> {
    let binary = site.deploy.path.join(layout::release(&request.release));
    let mut command = site.account()?.command(binary);
    command.args(["backup", "users", "--", &request.directory]);
    site.as_node(|| process::run(&mut command, "", timeout))
}

pub(crate) fn skip_request(site: &Site, position: &str) -> Result<()> {
    supervisor::keep_stopped(site)?;
    node::run_binary_checked(site, &["skip", position], CHANGE_TIMEOUT).map(drop)
}

/// Writes a tombstone file, which prevents the node from ever starting again, and uninstalls the
/// node. Returns false if the data does not belong to node `id`.
pub(crate) fn retire(site: &Site, &Retire { id, configuration }: &Retire) -> Result<bool> {
    supervisor::keep_stopped(site)?;
    let is_retired = site.as_node(|| {
        if !site.data.has(TOMBSTONE) {
            if read_identity(&site.data).is_none_or(|identity| identity.id != id) {
                return Ok(false);
            }
            let text = format!("removed by configuration {configuration}\nversion 2\n");
            site.data.write(TOMBSTONE, Readers::OwnerOnly, &text)?;
        }
        Ok(true)
    })?;
    if is_retired {
        install::uninstall(site)?;
    }
    Ok(is_retired)
}

/// Moves the data into a new `replaced-TIME` directory and returns its path.
///
/// If `backup` is given, a marker file in the data directory holds its name until the backup has
/// been copied to this host. While the marker exists, `up` refuses to start the node, because the
/// new cluster would be empty.
pub(crate) fn set_aside(site: &Site, backup: Option<&str>) -> Result<String> {
    supervisor::keep_stopped(site)?;
    install::create_data_dir(site)?;
    let data = &site.data;
    let aside_dir =
        format!("{SET_ASIDE_PREFIX}{}", jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ"));
    let move_aside = |name: &str| {
        fs::rename(data.join(name), data.join(&aside_dir).join(name))
            .cannot(data.describe_action("move", name))
    };
    site.as_node(|| {
        data.create(&aside_dir, 0o700)?;
        if let Some(line) = backup.map(|name| format!("{name}\n")) {
            data.write(&format!("{aside_dir}/{}", layout::REPLACED_BY), Readers::OwnerOnly, &line)?;
            data.write(UNFINISHED_BACKUP, Readers::OwnerOnly, &line)?;
        }
        for name in &data.list("")? {
            if [IDENTITY, UNFINISHED_BACKUP].contains(&name.as_str()) {
                continue;
            }
            if layout::is_restore_file(name) || [RECOVERY, "admin.sock"].contains(&name.as_str()) {
                data.remove(name)?;
            } else if layout::is_data(name) || name.starts_with(layout::BACKUP_PREFIX) {
                move_aside(name)?;
            }
        }
        // Move the identity last, so that an interrupted run can be resumed.
        if data.has(IDENTITY) {
            move_aside(IDENTITY)?;
        }
        data.sync(&aside_dir)?;
        data.sync("")
    })?;
    install::forget_node(site)?;
    site.deploy.remove(layout::WIPING)?;
    Ok(data.path.join(aside_dir).display().to_string())
}

/// Stores the backup that a new node will load, and verifies it with the node binary.
pub(crate) fn put_backup(
    site: &Site,
    source: &mut (dyn Read + Send),
    digest: &str,
    timeout: Duration,
) -> Result<()> {
    install::create_data_dir(site)?;
    let (data, name) = (&site.data, layout::backup(digest));
    site.as_node(|| {
        data.write(UNFINISHED_BACKUP, Readers::OwnerOnly, &format!("{name}\n"))?;
        for other in data.list("")? {
            if other == UNFINISHED_BACKUP || !other.starts_with(layout::BACKUP_PREFIX) {
                continue;
            }
            if !layout::is_restore_file(&other) {
                let path = data.path.join(other).display().to_string();
                return fail(format!(
                    "move {path} to another directory: the node would load it as its backup"
                ));
            }
            data.remove(&other)?;
        }
        data.receive(&name, Readers::OwnerOnly, source, digest)
    })?;
    let path = data.path.join(&name).display().to_string();
    let check_output = node::run_binary(site, &["backup", "check", &path], timeout)?;
    if check_output.status != 0 {
        site.as_node(|| data.remove(&name))?;
        return Err(Failure::BadBackup(check_output.stderr));
    }
    site.as_node(|| data.remove(UNFINISHED_BACKUP).and_then(|()| data.sync("")))
}

/// Stores node `id`'s log in the working directory for `paxosctl recover`.
pub(crate) fn put_log(
    site: &Site,
    id: u32,
    source: &mut (dyn Read + Send),
    digest: &str,
) -> Result<()> {
    site.as_node(|| {
        site.data.receive(&layout::recovered_log(id), Readers::OwnerOnly, source, digest)
    })
}

pub(crate) fn clear_recovery(site: &Site, keeps_dir: bool) -> Result<()> {
    site.as_node(|| {
        site.data.remove(RECOVERY)?;
        if keeps_dir { site.data.create(RECOVERY, 0o700) } else { Ok(()) }
    })
}

/// Deletes a stopped node's data and settings, and uninstalls it.
pub(crate) fn wipe(site: &Site, Wipe { incarnation: expected }: &Wipe) -> Result<()> {
    supervisor::keep_stopped(site)?;
    let data = &site.data;
    if site.node.is_some() && !diagnosis::is_new_disk(site) {
        site.as_node(|| remove_data(data, expected.as_deref()))?;
    }
    // Ignore errors: the directory is left in place if it is a mount point, or if only root could
    // recreate it.
    let _ = fs::remove_dir(&data.path);
    install::uninstall(site)?;
    install::forget_node(site)?;
    // For a gateway or monitor, remove the binaries too.
    if site.deploy.has(layout::COMPANION) {
        site.deploy.remove(layout::RELEASES)?;
    }
    for name in [
        layout::STATE,
        layout::INVENTORY,
        layout::PRESET,
        layout::SERVICES,
        layout::USERS,
        layout::WIPING,
        layout::COMPANION,
    ] {
        site.deploy.remove(name)?;
    }
    Ok(())
}

/// Removes the node's data and backups, and any previous nodes' data. Fails if the directory's
/// incarnation (the random id assigned when it was formatted) is not `expected`.
fn remove_data(data: &Dir, expected: Option<&str>) -> Result<()> {
    if let Some(found) = read_identity(data).filter(|it| Some(&*it.incarnation) != expected) {
        return fail(format!(
            "{} does not contain the data that the plan expects: found incarnation {} instead of \
             {}. Nothing was removed on this host; run the command again",
            data.path.display(),
            found.incarnation,
            expected.unwrap_or("none")
        ));
    }
    let names = data.list("")?;
    let is_data_or_backup =
        |name: &&String| layout::is_data(name) || name.starts_with(layout::BACKUP_PREFIX);
    let mut to_remove: Vec<&String> =
        names.iter().filter(is_data_or_backup).chain(old_data_dirs(data, &names)).collect();
    // Remove the identity last, so that the next run can still tell which node the remaining data
    // belongs to.
    to_remove.sort_by_key(|name| *name == IDENTITY);
    to_remove.into_iter().try_for_each(|name| data.remove(name))
}
