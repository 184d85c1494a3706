//! Stores each deployment's agent binary, and installs the confirmed agent to run at boot. Also
//! starts and stops that agent.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use crate::agent::socket::AgentRequest;
use crate::failure::{Context, Result, fail};
use crate::files::{Readers, last_lines};
use crate::node::{POLL_INTERVAL, request_report};
use crate::poll::Poll;
use crate::protocol::{Deployment, STOP_TIMEOUT, Setup};
use crate::site::Site;
use crate::state::{Installation, State};
use crate::{boot, digest, layout};

pub(crate) const OWN_BINARY: &str = "/proc/self/exe";
/// Timeout for an agent to respond after it is launched, and for the agent to start the node.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The launch is retried at this interval, because systemd ignores a start request while the
/// previous agent is still stopping.
const LAUNCH_RETRY_INTERVAL: Duration = Duration::from_millis(500);
const READ_BITS: u32 = 0o444;
const EXECUTE_BITS: u32 = 0o111;

pub(crate) fn own_binary_digest() -> Result<String> {
    File::open(OWN_BINARY)
        .and_then(|file| digest::of_binary(&file))
        .cannot("read the paxos-host binary")
}

/// Stores this `paxos-host` binary and the systemd unit generated from `setup`, without activating
/// them.
pub(crate) fn store_own_binary(site: &Site, setup: Setup) -> Result<Installation> {
    let unit =
        boot::unit(&site.deploy.path, site.account_name, &setup, boot::systemd_instance(site));
    let installation = Installation { binary: own_binary_digest()?, setup, unit };
    let (name, file) = (digest::name(&installation.binary), installation.binary_file());
    if !has_binary(site, &file, &installation) {
        site.deploy.create(&format!("{}/{name}", layout::AGENTS), 0o755)?;
        let mut source = File::open(OWN_BINARY).cannot("read the paxos-host binary")?;
        site.deploy.receive(&file, Readers::AllExecutable, &mut source, &installation.binary)?;
        site.deploy.sync(layout::AGENTS)?;
    }
    let json = serde_json::to_string(&installation).expect("all keys are strings");
    site.deploy.write(&layout::setup(name, &installation.setup.name()), Readers::All, &json)?;
    Ok(installation)
}

/// Returns a deployment's stored agent. Fails if it is missing or corrupt.
pub(crate) fn load_stored(site: &Site, deployment: &Deployment) -> Result<Installation> {
    let file = layout::agent(&deployment.agent);
    match Installation::read(&site.deploy, deployment) {
        Some(found) if has_binary(site, &file, &found) => Ok(found),
        _ => fail(format!(
            "{} or its setup is missing or was changed",
            site.deploy.path.join(file).display()
        )),
    }
}

/// Returns whether the node's account can run the installed agent and read its state file.
pub(crate) fn can_run(site: &Site, installed: &Installation) -> bool {
    has_binary(site, layout::BINARY, installed)
        && node_has_permission(site, layout::STATE, READ_BITS)
}

fn has_binary(site: &Site, file: &str, installation: &Installation) -> bool {
    node_has_permission(site, file, EXECUTE_BITS)
        && site.deploy.binary_digest(file).as_ref() == Some(&installation.binary)
}

/// Returns whether the node's account has `permission` on the file. `permission` is a mode mask
/// with the same bit set for owner, group and others, such as `0o444`.
fn node_has_permission(site: &Site, file: &str, permission: u32) -> bool {
    // If root owns the files, the "others" bits apply to the node. Otherwise the node's account is
    // the owner.
    let node_mask = if site.is_root() { 0o007 } else { 0o700 };
    site.deploy.join(file).metadata().is_ok_and(|found| found.mode() & permission & node_mask != 0)
}

/// Makes `desired` the agent that starts at boot. A running agent is not affected.
pub(crate) fn install(site: &Site, desired: &Installation) -> Result<()> {
    let mut state = State::read(&site.deploy)?;
    let boot = boot::best_available(site, desired.setup.allows_systemd, desired.setup.forbids_cron);
    let is_recorded = state.installation.as_ref() == Some(desired) && state.boot == boot;
    if is_recorded && can_run(site, desired) && boot::is_intact(site, desired, boot) {
        return boot::add_shutdown_wait(site);
    }
    let file = desired.binary_file();
    let mut source = site.deploy.open(&file).cannot(site.deploy.describe_action("read", &file))?;
    site.deploy.receive(layout::BINARY, Readers::AllExecutable, &mut source, &desired.binary)?;
    boot::enable(site, desired, boot)?;
    boot::disable(site, Some((boot, &desired.setup.unit)))?;
    let name_of = |digest: &str| digest::name(digest).to_owned();
    state.boot_files =
        BTreeMap::from([(site.deploy.path.join(layout::BINARY), name_of(&desired.binary))]);
    if let Some(symlink) = boot::wants_symlink_path(site, &desired.setup, boot) {
        state.boot_files.insert(symlink, name_of(&digest::of_bytes(desired.unit.as_bytes())));
    }
    state.installation = Some(desired.clone());
    state.boot = boot;
    state.write(&site.deploy)?;
    boot::add_shutdown_wait(site)
}

/// Starts the installed agent and waits until it responds.
pub(crate) fn launch(site: &Site) -> Result<()> {
    let State { installation: Some(installed), boot, .. } = State::read(&site.deploy)? else {
        return fail("the host agent is not installed: run `paxosctl up`");
    };
    let started_at = Instant::now();
    while started_at.elapsed() < START_TIMEOUT {
        boot::launch(site, &installed.setup, boot)?;
        let poll = Poll::within(LAUNCH_RETRY_INTERVAL, POLL_INTERVAL);
        while poll.next_try_blocking() {
            if request_report(site, &AgentRequest::Report)?.is_some() {
                return Ok(());
            }
        }
    }
    early_exit_error(site)
}

/// Stops the node and its agent until the next launch or boot. Returns whether the node was
/// running.
pub(crate) fn stop_agent(site: &Site) -> Result<bool> {
    let poll = Poll::within(STOP_TIMEOUT + START_TIMEOUT, POLL_INTERVAL);
    let mut was_running = false;
    while let Some(report) = request_report(site, &AgentRequest::Stop)? {
        was_running |= report.node.is_some();
        if !poll.next_try_blocking() {
            return fail("the process did not exit, even after SIGKILL: its disk may be hung");
        }
    }
    Ok(was_running)
}

/// Returns the error for a node that exits right after startup, including its last output.
pub(crate) fn early_exit_error<T>(site: &Site) -> Result<T> {
    let output =
        site.as_node(|| Ok(site.data.read_tail(layout::OUTPUT, 4096).unwrap_or_default()))?;
    fail(format!(
        "the process exits right after startup; its last output:\n{}",
        last_lines(&output, 6)
    ))
}
