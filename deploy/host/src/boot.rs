//! Registers the agent with systemd or cron so that it starts at boot, and starts it on demand.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use api::shutdown::{WAIT_COMMAND, WAIT_MAX};

use crate::agent::FINAL_EXITS;
use crate::failure::{Context, Result};
use crate::files::{Dir, Readers, read_system_file};
use crate::layout;
use crate::process;
use crate::protocol::{Boot, NODE_ACCOUNT, STOP_TIMEOUT, Setup};
use crate::site::Site;
use crate::state::{Installation, State, is_gateway_settings};

const SYSTEM_UNIT: &str = include_str!("paxos-node.service");
/// The subset of [`SYSTEM_UNIT`] that `systemd --user` supports.
const USER_UNIT: &str = include_str!("paxos-node.user.service");
/// The drop-in that makes a gateway's unit wait for its clients before it stops the agent.
const SHUTDOWN_DROP_IN: &str = include_str!("gateway-shutdown.conf");
const SHUTDOWN_DROP_IN_NAME: &str = "shutdown.conf";
/// The directories that `ProtectHome` hides.
const HOME_DIRS: &[&str] = &["/home", "/root", "/run/user"];
/// The directories that `PrivateTmp` hides.
const TEMPORARY_DIRS: &[&str] = &["/tmp", "/var/tmp"];
const NOFILE_DEFAULT: u64 = 1_000_000;
/// What `crontab` (Debian, cronie, fcron, BusyBox) prints when an account is not allowed to use it.
const CRONTAB_DENIALS: [&str; 3] = ["not allowed", "must be suid", "Permission denied"];

/// Returns the best available way to start the agent at boot.
pub(crate) fn best_available(site: &Site, allows_systemd: bool, forbids_cron: bool) -> Boot {
    if allows_systemd && process::has_systemd() {
        if site.is_root() {
            return Boot::System;
        }
        if is_lingering_enabled(site) && systemctl(site, Boot::User, &["show-environment"]).is_ok()
        {
            return Boot::User;
        }
    }
    if !forbids_cron && has_cron() && may_have_crontab(site) { Boot::Cron } else { Boot::None }
}

pub(crate) fn has_cron() -> bool {
    let is_cron = |pid| {
        matches!(read_system_file(format!("/proc/{pid}/comm")).trim(), "cron" | "crond" | "fcron")
    };
    process::is_installed("crontab") && process::all_pids().any(is_cron)
}

/// Returns whether the node's account is allowed to have a crontab. If the account exists, this
/// tests it by running `crontab`, because only root may read cron's allow and deny lists.
pub(crate) fn may_have_crontab(site: &Site) -> bool {
    let Some(node) = &site.node else {
        let read_list = |path| std::fs::read_to_string(path).ok();
        return cron_lists_allow_node(read_list("/etc/cron.allow"), read_list("/etc/cron.deny"));
    };
    // `crontab -l` uses the same exit code for a missing crontab and for denied access, so check
    // its output.
    let is_denied = |output: String| CRONTAB_DENIALS.iter().any(|words| output.contains(words));
    !node.run_tool(&["crontab", "-l"], "").is_err_and(|failure| is_denied(failure.to_string()))
}

/// Returns whether cron allows the node's account, given the contents of `cron.allow` and
/// `cron.deny` (if they exist).
fn cron_lists_allow_node(allow: Option<String>, deny: Option<String>) -> bool {
    let lists_node = |list: String| list.lines().any(|line| line.trim() == NODE_ACCOUNT);
    match allow {
        Some(allow) => lists_node(allow),
        None => !deny.is_some_and(lists_node),
    }
}

/// Returns whether lingering is enabled, so that the account's `systemd --user` runs without a
/// login.
pub(crate) fn is_lingering_enabled(site: &Site) -> bool {
    Path::new("/var/lib/systemd/linger").join(&site.owner.name).exists()
}

/// Returns whether systemd can enforce `memory_max`. This requires the `memory` cgroup controller.
pub(crate) fn can_limit_memory(site: &Site, boot: Boot) -> bool {
    let has_memory = |group: &str| {
        let controllers = read_system_file(format!("/sys/fs/cgroup/{group}/cgroup.controllers"));
        controllers.split_whitespace().any(|name| name == "memory")
    };
    let uid = site.owner.uid;
    match boot {
        Boot::System => Path::new("/sys/fs/cgroup/memory").is_dir() || has_memory(""),
        Boot::User => has_memory(&format!("user.slice/user-{uid}.slice/user@{uid}.service")),
        Boot::Cron | Boot::None => false,
    }
}

/// Returns the symlink that makes systemd start the unit at boot. `None` without systemd.
pub(crate) fn wants_symlink_path(site: &Site, setup: &Setup, boot: Boot) -> Option<PathBuf> {
    let directory = match boot {
        Boot::System => "multi-user.target.wants",
        Boot::User => "default.target.wants",
        Boot::Cron | Boot::None => return None,
    };
    Some(units_dir(site, boot).join(directory).join(&setup.unit))
}

/// Returns whether the systemd unit or crontab line is unchanged since [`enable`] wrote it.
pub(crate) fn is_intact(site: &Site, installation: &Installation, boot: Boot) -> bool {
    match wants_symlink_path(site, &installation.setup, boot) {
        Some(symlink) => symlink.is_file() && read_system_file(symlink) == installation.unit,
        None => boot == Boot::None || crontab(site).lines().any(|line| line == cron_line(site)),
    }
}

/// Writes the unit or crontab line that starts the agent at boot.
pub(crate) fn enable(site: &Site, installation: &Installation, boot: Boot) -> Result<()> {
    let Installation { setup, unit, .. } = installation;
    match boot {
        Boot::System | Boot::User => {
            let units = units_dir(site, boot);
            units.create("", 0o755)?;
            units.write(&setup.unit, Readers::All, unit)?;
            // `systemctl enable` also reloads the unit files.
            systemctl(site, boot, &["enable", &setup.unit]).map(drop)
        }
        Boot::Cron => replace_cron_line(site, Some(cron_line(site))),
        Boot::None => Ok(()),
    }
}

/// Makes the installed unit of a gateway wait for its clients when it is stopped. Does nothing for
/// other roles, or without systemd.
///
/// This is a drop-in because a running gateway keeps its agent and its unit through upgrades. It
/// works with the agent of release 0.4 too. After a rollback to that release, the command fails, and
/// systemd ignores the failure.
pub(crate) fn add_shutdown_wait(site: &Site) -> Result<()> {
    let State {
        current: Some(current),
        installation: Some(installed),
        boot: boot @ (Boot::System | Boot::User),
        ..
    } = State::read(&site.deploy)?
    else {
        return Ok(());
    };
    let settings = site.deploy.read(&layout::settings(&current.settings))?;
    if !settings.as_deref().is_some_and(is_gateway_settings) {
        return Ok(());
    }
    let agent = site.deploy.path.join(layout::BINARY);
    let text = SHUTDOWN_DROP_IN
        .replace("{{wait_command}}", &format!("{} node {WAIT_COMMAND}", agent.display()))
        .replace("{{stop_seconds}}", &(WAIT_MAX.as_secs() + 5).to_string());
    let drop_ins = drop_ins_dir(site, boot, &installed.setup.unit);
    if drop_ins.read(SHUTDOWN_DROP_IN_NAME)?.as_ref() == Some(&text) {
        return Ok(());
    }
    drop_ins.create("", 0o755)?;
    drop_ins.write(SHUTDOWN_DROP_IN_NAME, Readers::All, &text)?;
    // Without the file, the next call retries the reload.
    let remove = |_: &_| _ = drop_ins.remove(SHUTDOWN_DROP_IN_NAME);
    systemctl(site, boot, &["daemon-reload"]).map(drop).inspect_err(remove)
}

/// Removes every unit and crontab line that starts this agent, except `kept`. Searches for them
/// instead of relying on `state.json`, which may be lost. A running agent is not affected.
pub(crate) fn disable(site: &Site, kept: Option<(Boot, &str)>) -> Result<()> {
    if !matches!(kept, Some((Boot::Cron, _))) && crontab(site).contains(&agent_command(site)) {
        replace_cron_line(site, None)?;
    }
    let boot = systemd_instance(site);
    for name in own_units(site) {
        if kept != Some((boot, &name)) {
            // Ignore errors, because systemd may not be running. A leftover symlink is harmless
            // once the unit file is gone.
            let _ = systemctl(site, boot, &["disable", &name]);
            units_dir(site, boot).remove(&name)?;
            let drop_ins = drop_ins_dir(site, boot, &name);
            drop_ins.remove(SHUTDOWN_DROP_IN_NAME)?;
            // The directory stays if an administrator has added files to it.
            let _ = std::fs::remove_dir(&drop_ins.path);
            let _ = systemctl(site, boot, &["daemon-reload"]);
        }
    }
    Ok(())
}

/// Returns whether a systemd unit or crontab line starts this deploy directory's agent.
pub(crate) fn has_entry(site: &Site) -> bool {
    !own_units(site).is_empty() || crontab(site).lines().any(|line| line == cron_line(site))
}

/// Returns the names of the systemd units that start this agent.
fn own_units(site: &Site) -> Vec<String> {
    let units = units_dir(site, systemd_instance(site));
    let own_line = format!("ExecStart={}", agent_command(site));
    let is_own = |text: String| text.lines().any(|line| line == own_line);
    let mut names = units.list("").unwrap_or_default();
    names.retain(|name| {
        name.starts_with("paxos-") && units.read(name).ok().flatten().is_some_and(is_own)
    });
    names
}

/// Starts the confirmed deployment's agent. Succeeds if an agent is already running.
pub(crate) fn launch(site: &Site, setup: &Setup, boot: Boot) -> Result<()> {
    match boot {
        Boot::System | Boot::User => systemctl(site, boot, &["start", "--", &setup.unit]).map(drop),
        Boot::Cron | Boot::None => spawn_agent(site, layout::BINARY, None),
    }
}

/// Waits until systemd has noticed that the agent exited, and prevents it from starting another
/// one.
pub(crate) fn stop_unit(site: &Site, unit: &str, boot: Boot) {
    if let Boot::System | Boot::User = boot {
        // Ignore errors, because the unit file may be missing.
        let _ = systemctl(site, boot, &["stop", "--", unit]);
    }
}

/// Starts an unconfirmed deployment's agent once, using a temporary systemd unit if systemd is in
/// use. Leaves the boot configuration unchanged.
pub(crate) fn launch_unconfirmed(
    site: &Site,
    unconfirmed: &Installation,
    deployment_id: &str,
) -> Result<()> {
    let boot =
        best_available(site, unconfirmed.setup.allows_systemd, unconfirmed.setup.forbids_cron);
    if let Boot::Cron | Boot::None = boot {
        return spawn_agent(site, &unconfirmed.binary_file(), Some(deployment_id));
    }
    let deploy_dir = site.deploy.path.display();
    let command =
        format!("{deploy_dir}/{} watch {deploy_dir} {deployment_id}", unconfirmed.binary_file());
    let temporary_unit =
        unconfirmed.unit.replace(&agent_command(site), &command) + "\n[Service]\nRestart=no\n";
    let units = temporary_units_dir(site);
    units.create("", 0o755)?;
    units.write(&unconfirmed.setup.unit, Readers::All, &temporary_unit)?;
    systemctl(site, boot, &["daemon-reload"])?;
    launch(site, &unconfirmed.setup, boot)
}

/// Removes an unconfirmed deployment's temporary systemd unit, if there is one. Always runs
/// `before_reload`, and does so before systemd reloads its units: reloading earlier would apply the
/// old unit's resource limits to the running node.
pub(crate) fn remove_temporary_unit(
    site: &Site,
    unit: &str,
    before_reload: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let units = temporary_units_dir(site);
    if !units.has(unit) {
        return before_reload();
    }
    units.remove(unit)?;
    before_reload()?;
    systemctl(site, systemd_instance(site), &["daemon-reload"]).map(drop)
}

/// Returns the directory for temporary units. A unit there overrides the installed unit of the same
/// name. A reboot clears the directory.
fn temporary_units_dir(site: &Site) -> Dir {
    match site.owner.uid {
        0 => Dir::at(Path::new("/run/systemd/system.control")),
        uid => Dir::at(Path::new(&format!("/run/user/{uid}/systemd/user.control"))),
    }
}

/// Returns which systemd instance (system or user) this account would use.
pub(crate) fn systemd_instance(site: &Site) -> Boot {
    if site.is_root() { Boot::System } else { Boot::User }
}

fn spawn_agent(site: &Site, binary: &str, deployment_id: Option<&str>) -> Result<()> {
    let mut command = site.account()?.command(site.deploy.path.join(binary));
    command.arg("watch").arg(&site.deploy.path).args(deployment_id);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    process::detach(&mut command);
    site.as_node(|| command.spawn().map(drop).cannot("start the agent"))
}

fn systemctl(site: &Site, boot: Boot, arguments: &[&str]) -> Result<String> {
    let scope = if boot == Boot::User { "--user" } else { "--system" };
    site.owner.run_tool(&[&["systemctl", scope], arguments].concat(), "")
}

fn units_dir(site: &Site, boot: Boot) -> Dir {
    match boot {
        Boot::User => Dir::at(&site.owner.home.join(".config/systemd/user")),
        _ => Dir::at(Path::new("/etc/systemd/system")),
    }
}

fn drop_ins_dir(site: &Site, boot: Boot, unit: &str) -> Dir {
    Dir::at(&units_dir(site, boot).path.join(format!("{unit}.d")))
}

fn agent_command(site: &Site) -> String {
    format!("{0}/{1} watch {0}", site.deploy.path.display(), layout::BINARY)
}

fn cron_line(site: &Site) -> String {
    format!("@reboot {} >/dev/null 2>&1", agent_command(site))
}

/// Returns the node account's crontab, or an empty string if it has none (in which case
/// `crontab -l` fails).
fn crontab(site: &Site) -> String {
    site.account().and_then(|node| node.run_tool(&["crontab", "-l"], "")).unwrap_or_default()
}

/// Removes this agent's lines from the crontab and appends `new_line`.
fn replace_cron_line(site: &Site, new_line: Option<String>) -> Result<()> {
    let node = site.account()?;
    // Lock the home directory, because other clusters under the same account may be editing the
    // crontab concurrently. They take the same lock.
    let home = node.run(|| Ok(File::open(&node.home).or_else(|_| File::open("/")).ok()))?;
    let _ = home.as_ref().map(File::lock);
    let (table, own_command) = (crontab(site), format!(" {} ", agent_command(site)));
    let others = table.lines().filter(|line| !line.contains(&own_command)).map(str::to_owned);
    let lines = others.chain(new_line);
    node.run_tool(&["crontab", "-"], &lines.map(|line| line + "\n").collect::<String>()).map(drop)
}

/// Returns whether a system unit hides `roots`. It does not if the node has a directory there.
fn hides(roots: &[&str], deploy_dir: &Path, setup: &Setup) -> bool {
    let directories = [deploy_dir, Path::new(&setup.data_dir)];
    !directories.iter().any(|it| roots.iter().any(|root| it.starts_with(root)))
}

/// Returns the directories whose contents a process that is installed with `setup` cannot see.
pub(crate) fn hidden_dirs(site: &Site, setup: &Setup) -> Vec<&'static str> {
    if best_available(site, setup.allows_systemd, setup.forbids_cron) != Boot::System {
        return Vec::new();
    }
    let groups = [HOME_DIRS, TEMPORARY_DIRS].into_iter();
    groups.filter(|roots| hides(roots, &site.deploy.path, setup)).flatten().copied().collect()
}

/// Renders the systemd unit that runs the agent.
pub(crate) fn unit(deploy_dir: &Path, account: &str, setup: &Setup, boot: Boot) -> String {
    let yes_if_hidden = |roots| if hides(roots, deploy_dir, setup) { "yes" } else { "no" };
    let memory = setup.memory_max.map(|bytes| format!("MemoryMax={bytes}\n")).unwrap_or_default();
    let nofile = setup.nofile.unwrap_or(NOFILE_DEFAULT);
    let template = if boot == Boot::User { USER_UNIT } else { SYSTEM_UNIT };
    template
        .replace("{{description}}", &setup.description)
        .replace("{{user}}", account)
        .replace("{{deploy_dir}}", &deploy_dir.display().to_string())
        .replace("{{data_dir}}", &setup.data_dir)
        .replace("{{final_exits}}", &FINAL_EXITS.map(|code| code.to_string()).join(" "))
        // The agent kills the node after `STOP_TIMEOUT`, so systemd must wait longer.
        .replace("{{stop_seconds}}", &(STOP_TIMEOUT.as_secs() + 5).to_string())
        .replace("{{limits}}", &format!("{memory}LimitNOFILE={nofile}"))
        .replace("{{deny_write_execute}}", if setup.generates_code { "no" } else { "yes" })
        .replace("{{protect_home}}", yes_if_hidden(HOME_DIRS))
        .replace("{{private_tmp}}", yes_if_hidden(TEMPORARY_DIRS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_unit_that_generates_code_may_execute_writable_memory() {
        for (generates_code, value) in [(false, "yes"), (true, "no")] {
            let setup = Setup { generates_code, ..Setup::default() };
            let text = unit(Path::new("/opt/paxos"), NODE_ACCOUNT, &setup, Boot::System);
            assert!(text.contains(&format!("\nMemoryDenyWriteExecute={value}\n")), "{text}");
        }
    }

    #[test]
    fn unit_lets_the_node_write_only_to_its_data_directory() {
        let setup = Setup {
            data_dir: "/var/lib/paxos".to_owned(),
            memory_max: Some(1 << 30),
            ..Setup::default()
        };
        let system = unit(Path::new("/opt/paxos"), NODE_ACCOUNT, &setup, Boot::System);
        let wanted = [
            "ExecStart=/opt/paxos/paxos-host watch /opt/paxos",
            "User=paxos",
            "ProtectSystem=strict",
            "ReadWritePaths=-/var/lib/paxos",
            "ProtectHome=yes",
            "MemoryMax=1073741824",
        ];
        for line in wanted {
            assert!(system.lines().any(|it| it == line), "{line} is not in:\n{system}");
        }
        assert!(!system.contains("{{"), "{system}");
        assert!(
            unit(Path::new("/home/a/paxos"), NODE_ACCOUNT, &setup, Boot::System)
                .contains("ProtectHome=no")
        );
        let user = unit(Path::new("/opt/paxos"), NODE_ACCOUNT, &setup, Boot::User);
        assert!(!user.contains("User="), "{user}");
        let only_for_user = user.lines().filter(|line| !system.lines().any(|it| it == *line));
        assert_eq!(Vec::from_iter(only_for_user), ["WantedBy=default.target"]);
    }

    #[test]
    fn cron_allow_takes_precedence_over_cron_deny() {
        let list = |text: &str| Some(text.to_owned());
        assert!(cron_lists_allow_node(None, None) && cron_lists_allow_node(None, list("paxos2\n")));
        assert!(cron_lists_allow_node(list("root\npaxos\n"), list("paxos\n")));
        assert!(
            !cron_lists_allow_node(list("root\n"), None) && !cron_lists_allow_node(list(""), None)
        );
        assert!(!cron_lists_allow_node(None, list("paxos\n")));
    }

    #[test]
    fn systemd_verifies_the_unit_and_rates_it_hardened() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("paxos-demo-n1.service");
        let setup = Setup { data_dir: "/var/lib/paxos".to_owned(), ..Setup::default() };
        // `systemd-analyze verify` fails if the account or the binary does not exist on this
        // machine.
        let text = unit(Path::new("/opt/paxos"), NODE_ACCOUNT, &setup, Boot::System)
            .replace("User=paxos", "User=root")
            .replace("ExecStart=/opt/paxos/paxos-host", "ExecStart=/bin/true");
        std::fs::write(&path, text).unwrap();
        let analyze = |arguments: &[&str]| {
            std::process::Command::new("systemd-analyze").args(arguments).arg(&path).output()
        };
        let Ok(verified) = analyze(&["verify", "--man=no"]) else { return };
        let output = String::from_utf8_lossy(&verified.stderr);
        assert!(!output.contains("paxos-demo-n1"), "{output}");
        // systemd rates the exposure of a unit from 0 (fully protected) to 100 (not protected).
        // Allowing `adjtimex` costs 3 points, although the node has no capability to set the clock.
        let rated =
            analyze(&["security", "--offline=true", "--threshold=23", "--no-pager"]).unwrap();
        assert!(rated.status.success(), "{}", String::from_utf8_lossy(&rated.stdout));
    }
}
