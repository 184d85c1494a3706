//! Creates a node's account and directories, and writes the files in the deploy directory.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown};
use std::path::Path;
use std::time::Duration;

use config::owners::{Exposure, find_exposure, is_controlled_by_root, is_writable_by_others};
use rustix::process::Resource;

use crate::account::Account;
use crate::agent::socket::AgentRequest;
use crate::failure::{Context, Result, fail};
use crate::files::{Dir, Readers, real_path};
use crate::protocol::{Boot, Bootstrap, Cause, Deployment, Directory, Setup, TextFile};
use crate::protocol::{Secret, SecretsChange, WriteBackupJob};
use crate::site::{Site, directory_failure};
use crate::state::State;
use crate::{boot, diagnosis, digest, installation, layout, node, process, supervisor, volume};

/// How many old releases, agents and settings files to keep, in addition to those in use.
const OLD_FILES_KEPT: usize = 2;
const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Creates one of the node's directories if it does not exist. In a shared directory such as /tmp,
/// another account could create it first, so ownership is checked both before and after.
fn create(site: &Site, directory: Directory) -> Result<()> {
    diagnosis::ensure_usable(site, directory)?;
    Dir::at(site.path_of(directory)).create("", 0o755)?;
    diagnosis::ensure_usable(site, directory)
}

pub(crate) fn create_deploy_dir(site: &mut Site) -> Result<()> {
    if site.deploy.is_missing() {
        create(site, Directory::Deploy)?;
    }
    site.reopen_deploy_dir()
}

/// Ensures that the data directory exists and that only the node's account can enter it.
pub(crate) fn create_data_dir(site: &Site) -> Result<()> {
    create(site, Directory::Data)?;
    let path = &site.data.path;
    if site.is_root() {
        chown_directory(Directory::Data, path, site.account()?)?;
    }
    let private = Permissions::from_mode(0o700);
    site.as_node(|| {
        fs::set_permissions(path, private)
            .cannot(site.data.describe_action("restrict access to", ""))
    })
}

/// Makes `account` the owner of a root-owned directory and its files. A data directory must be
/// empty. Does nothing unless only root can replace the directory and its parents.
fn chown_directory(directory: Directory, path: &Path, account: &Account) -> Result<()> {
    let action = format!("change the owner of {} to {}", path.display(), account.name);
    if !is_controlled_by_root(path) {
        // Usually the account already owns the directory. If not, the account's next operation on
        // the directory fails.
        return Ok(());
    }
    let opened = OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(path);
    let opened = opened.cannot(&action)?;
    // Restrict the permissions first, because any account can create files in a new tmpfs.
    opened.set_permissions(Permissions::from_mode(0o755)).cannot(&action)?;
    let dir = Dir::at(path);
    for name in dir.list("")?.iter().filter(|name| !config::is_file_system_entry(name)) {
        if directory == Directory::Data {
            return Err(directory_failure(directory, path, Cause::DataOwnedByOtherAccount));
        }
        lchown(dir.join(name), Some(account.uid), Some(account.gid)).cannot(&action)?;
    }
    fchown(opened, Some(account.uid), Some(account.gid)).cannot(&action)
}

/// Creates an account for ssh logins and makes it the owner of the deploy and data directories.
/// Checks both before changing anything.
pub(crate) fn bootstrap(site: &Site, Bootstrap { account: name, keys }: &Bootstrap) -> Result<()> {
    if !site.is_root() {
        return fail(format!("{} is not root and cannot prepare the host", site.owner.name));
    }
    let directories = [(Directory::Deploy, 0o755), (Directory::Data, 0o700)];
    let check_dirs = |uid| {
        directories
            .iter()
            .try_for_each(|(directory, _)| check_can_chown(site, *directory, name, uid))
    };
    check_dirs(Account::find(name).map(|account| account.uid))?;
    let allows_login = true;
    let account = Account::create(name, allows_login)?;
    for (directory, mode) in directories {
        let path = site.path_of(directory);
        if find_exposure(path).is_none() {
            Dir::at(path).create("", 0o755)?;
            check_dirs(Some(account.uid))?;
            chown_directory(directory, path, &account)?;
        }
        account.run(|| {
            let dir = Dir::at(path);
            dir.create("", mode)?;
            // Other accounts must still be able to reach a running gateway's socket.
            let mode = if dir.has(config::GATEWAY_SOCKET) { mode | 0o011 } else { mode };
            fs::set_permissions(path, Permissions::from_mode(mode))
                .cannot(dir.describe_action("use", ""))
        })?;
    }
    account.run(|| add_ssh_keys(&account, keys))?;
    if process::has_systemd() {
        // This fails without logind. In that case cron starts the node, and `paxosctl check`
        // reports it.
        let _ = site.owner.run_tool(&["loginctl", "enable-linger", name], "");
    }
    Ok(())
}

/// Fails unless the directory is safe to give to `uid`: either `uid` already owns it, or it is
/// unused and only root can replace it.
fn check_can_chown(site: &Site, directory: Directory, name: &str, uid: Option<u32>) -> Result<()> {
    let path = site.path_of(directory);
    let reject_foreign = |location: &Path| {
        fail(format!(
            "{} belongs to an account other than {name}: correct ssh.user in the inventory, or \
             choose another directory",
            location.display()
        ))
    };
    match find_exposure(path) {
        Some((location, Exposure::WritableByOthers)) => {
            return Err(directory_failure(directory, &location, Cause::WritableByOthers));
        }
        Some((location, _)) if location.symlink_metadata().ok().map(|it| it.uid()) == uid => {
            return Ok(());
        }
        Some((location, _)) => return reject_foreign(&location),
        None => {}
    }
    // A directory with only the lock file and the audit log still counts as unused, because any
    // `paxosctl` command run with a root login leaves those files on every inventory host.
    let is_restricted = path.metadata().is_ok_and(|found| !is_writable_by_others(&found));
    let is_unused = |name: &String| {
        config::is_file_system_entry(name)
            || directory == Directory::Deploy
                && is_restricted
                && [layout::LOCK, layout::AUDIT].contains(&&**name)
    };
    match Dir::at(path).list("")?.iter().all(is_unused) {
        true => Ok(()),
        false => reject_foreign(&real_path(path)),
    }
}

/// Appends the missing `keys` to the account's `authorized_keys`.
fn add_ssh_keys(account: &Account, keys: &[String]) -> Result<()> {
    const FILE: &str = ".ssh/authorized_keys";
    let home = Dir::at(&account.home);
    let old_text = fs::read_to_string(home.join(FILE)).unwrap_or_default();
    for key in keys.iter().filter(|key| !old_text.lines().any(|line| line == key.trim())) {
        home.create(".ssh", 0o700)?;
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(home.join(FILE));
        // The file may not end with a newline.
        let line_break = if old_text.is_empty() || old_text.ends_with('\n') { "" } else { "\n" };
        file.and_then(|mut file| writeln!(file, "{line_break}{}", key.trim()))
            .cannot(home.describe_action("write", FILE))?;
    }
    Ok(())
}

/// Creates the node's account if needed, so that the node binary can be run. Fails if the deploy
/// directory is unsafe.
fn ensure_node_account(site: &mut Site) -> Result<()> {
    diagnosis::ensure_usable(site, Directory::Deploy)?;
    if site.node.is_none() {
        let allows_login = false;
        site.node = Some(Account::create(site.account_name, allows_login)?);
    }
    Ok(())
}

/// Stores a copy of this binary as a host agent, and configures an agent to start at boot. Returns
/// the boot mechanism that was chosen.
pub(crate) fn set_up(site: &mut Site, setup: Setup) -> Result<Boot> {
    ensure_node_account(site)?;
    if !site.is_root()
        && setup.allows_systemd
        && process::has_systemd()
        && !boot::is_lingering_enabled(site)
    {
        // polkit may allow an unprivileged account to enable lingering. If that succeeds,
        // `systemd --user` needs a moment to start.
        if site.owner.run_tool(&["loginctl", "enable-linger"], "").is_ok() {
            std::thread::sleep(Duration::from_secs(1));
        }
    }
    let boot = boot::best_available(site, setup.allows_systemd, setup.forbids_cron);
    let nofile_max = rustix::process::getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    if let Some(nofile) = setup.nofile.filter(|nofile| boot != Boot::System && *nofile > nofile_max)
    {
        return fail(format!(
            "{} may open at most {nofile_max} files, but the inventory sets nofile = {nofile}: \
             raise the limit in /etc/security/limits.conf, or remove nofile",
            site.account()?.name
        ));
    }
    let names = site.deploy.list(layout::AGENTS)?.into_iter().filter(|it| digest::is_name(it));
    let directory = |name: &str| format!("{}/{name}", layout::AGENTS);
    remove_old_files(site, names.collect(), directory, |deployment| &deployment.agent)?;
    let own_agent = installation::store_own_binary(site, setup)?;
    // Keep the confirmed agent installed, because this binary must first be tested as part of an
    // unconfirmed deployment. Install this binary directly only if the host has no agent to roll
    // back to.
    let current = State::read(&site.deploy)?.current;
    let confirmed = current.and_then(|current| installation::load_stored(site, &current).ok());
    installation::install(site, &confirmed.unwrap_or(own_agent))?;
    // An interrupted `stop` can leave a running node marked as stopped.
    let is_running = node::running_process(site)?.is_some();
    State::change(&site.deploy, |state| state.is_stopped &= !is_running)?;
    if is_running && !volume::is_missing(&site.data.path, &State::read(&site.deploy)?) {
        volume::record(site)?;
    }
    Ok(boot)
}

/// Removes a stopped node's agent and boot entry, so that nothing restarts it. Also removes its
/// backup and alert settings, and the CA.
pub(crate) fn uninstall(site: &Site) -> Result<()> {
    supervisor::keep_stopped(site)?;
    boot::disable(site, None)?;
    site.deploy.remove(layout::CA)?;
    site.deploy.remove(layout::BACKUP_JOB)?;
    site.deploy.remove(layout::BACKUP_ENVIRONMENT)?;
    site.deploy.remove(layout::ALERT_SECRETS)?;
    site.deploy.remove(layout::CUSTOM_FILES)?;
    State::change(&site.deploy, |state| {
        state.installation = None;
        state.previous = None;
    })?;
    site.deploy.remove(layout::AGENTS)?;
    site.deploy.remove(layout::BINARY)
}

/// Removes the node's settings, so that a new node can be installed on this host.
pub(crate) fn forget_node(site: &Site) -> Result<()> {
    State::change(&site.deploy, |state| {
        state.current = None;
        state.data_volume = None;
        state.previous = None;
    })?;
    for name in settings_names(site)? {
        site.deploy.remove(&layout::settings(&name))?;
    }
    site.deploy.remove(layout::ACCESS)?;
    site.deploy.remove(layout::MEMBERS)
}

/// Stores a release binary and checks that it runs on this host. Removes old releases first.
pub(crate) fn put_release(site: &mut Site, source: &mut dyn Read, digest: &str) -> Result<()> {
    ensure_node_account(site)?;
    let name = digest::name(digest);
    let directory = |name: &str| format!("{}/{name}", layout::RELEASES);
    let names = site.deploy.list(layout::RELEASES)?.into_iter().filter(|it| digest::is_name(it));
    remove_old_files(site, names.collect(), directory, |deployment| &deployment.release)?;
    site.deploy.create(&directory(name), 0o755)?;
    site.deploy.receive(&layout::release(name), Readers::AllExecutable, source, digest)?;
    site.deploy.sync(layout::RELEASES)?;
    let version_check = run_version_check(site, name);
    if version_check.is_err() {
        // Remove the broken release. Otherwise the next `up` would find it already stored, skip
        // this check, and stop a node to deploy it.
        site.deploy.remove(&directory(name))?;
    }
    version_check.map(drop)
}

/// Returns what the release `name` prints for `--version`.
pub(crate) fn run_version_check(site: &Site, name: &str) -> Result<String> {
    let mut command = site.account()?.command(site.deploy.path.join(layout::release(name)));
    site.as_node(|| process::run_tool(command.arg("--version"), ""))
}

pub(crate) fn write_settings(site: &mut Site, text: &str) -> Result<()> {
    ensure_node_account(site)?;
    remove_old_files(site, settings_names(site)?, layout::settings, |deployment| {
        &deployment.settings
    })?;
    let file = layout::settings(digest::name(&digest::of_bytes(text.as_bytes())));
    site.deploy.write(&file, Readers::All, text)
}

fn settings_names(site: &Site) -> Result<Vec<String>> {
    let files = site.deploy.list("")?;
    Ok(files.iter().filter_map(|file| layout::name_of_settings(file)).map(str::to_owned).collect())
}

/// Removes the oldest of the files or directories in `names`, except those that a deployment uses.
fn remove_old_files(
    site: &Site,
    mut names: Vec<String>,
    path_of: impl Fn(&str) -> String,
    name_in: impl Fn(&Deployment) -> &String,
) -> Result<()> {
    let State { current, previous, .. } = State::read(&site.deploy)?;
    let report =
        node::request(site, &AgentRequest::Report)?.map(|it| it.report).unwrap_or_default();
    let running = report.old_processes.into_iter().chain(report.node).map(|node| node.deployment);
    let used = Vec::from_iter(running.chain(current).chain(previous));
    names.sort_by_key(|name| site.deploy.modified_time(&path_of(name)));
    for name in names.iter().rev().skip(OLD_FILES_KEPT) {
        if !used.iter().any(|deployment| name_in(deployment) == name) {
            site.deploy.remove(&path_of(name))?;
        }
    }
    Ok(())
}

/// Replaces `access.toml`, and restores the old file if the running node rejects the reload. The
/// file is written first, so that a node that crashes at this point restarts with the new settings.
pub(crate) fn write_access(site: &mut Site, text: &str, should_reload: bool) -> Result<()> {
    ensure_node_account(site)?;
    // The file may contain a private key.
    let readers = node_only_readers(site)?;
    let old_text = site.deploy.read(layout::ACCESS)?;
    site.deploy.write(layout::ACCESS, readers, text)?;
    let Some(running) = node::running_process(site)?.filter(|_| should_reload) else {
        return Ok(());
    };
    let reload = api::admin::Request::Reload { file: None }.arguments();
    let reload = Vec::from_iter(reload.iter().map(String::as_str));
    let reload_result = node::run_binary_checked(site, &reload, RELOAD_TIMEOUT);
    // If the node has exited in the meantime, it reads the new file at startup.
    if reload_result.is_ok()
        || node::running_process(site)?.is_none_or(|now| now.pid != running.pid)
    {
        return Ok(());
    }
    // Restore the old file, so that it matches the settings the node is still using. Otherwise the
    // next `up` would see no changes.
    match old_text {
        Some(old_text) => site.deploy.write(layout::ACCESS, readers, &old_text)?,
        None => site.deploy.remove(layout::ACCESS)?,
    }
    reload_result.map(drop)
}

fn node_only_readers(site: &Site) -> Result<Readers> {
    Ok(if site.is_root() { Readers::Group(site.account()?.gid) } else { Readers::OwnerOnly })
}

/// Replaces or removes the backup job's settings and secret environment variables. Writes the
/// environment file first, because the agent starts a job as soon as the settings change.
pub(crate) fn write_backup_job(site: &Site, request: WriteBackupJob) -> Result<()> {
    let (deploy, readers) = (&site.deploy, node_only_readers(site)?);
    match request.environment {
        SecretsChange::Keep => {}
        SecretsChange::Remove => deploy.remove(layout::BACKUP_ENVIRONMENT)?,
        SecretsChange::Replace(secret) => {
            deploy.write(layout::BACKUP_ENVIRONMENT, readers, &secret.0)?
        }
    }
    match request.settings {
        Some(text) => deploy.write(layout::BACKUP_JOB, readers, &text),
        None => deploy.remove(layout::BACKUP_JOB),
    }
}

/// Replaces or removes a file that only the service's account may read.
pub(crate) fn write_secret(site: &Site, name: &str, secret: Option<Secret>) -> Result<()> {
    match secret {
        Some(Secret(text)) => site.deploy.write(name, node_only_readers(site)?, &text),
        None => site.deploy.remove(name),
    }
}

pub(crate) fn write_file(site: &Site, file: TextFile, text: Option<&str>) -> Result<()> {
    let readers = match file {
        TextFile::Members | TextFile::Services => Readers::All,
        _ => Readers::OwnerOnly,
    };
    match text {
        Some(text) => site.deploy.write(file.name(), readers, text),
        None => site.deploy.remove(file.name()),
    }
}

pub(crate) fn append_audit(site: &Site, line: &str) -> Result<()> {
    let mut options = OpenOptions::new();
    let file = site.deploy.open_with(layout::AUDIT, options.append(true).create(true).mode(0o600));
    let write_result = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
    write_result.cannot(site.deploy.describe_action("write", layout::AUDIT))
}
