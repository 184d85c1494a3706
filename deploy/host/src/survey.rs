//! Collects the host state that `paxosctl` bases its plans on, without changing anything.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use api::custom_files::{CustomFiles, Manifest};
use config::StoreVersions;

use crate::agent::socket::{AgentRequest, Report, Running};
use crate::data::{self, IdentityReaders};
use crate::failure::Result;
use crate::files::{is_missing, is_same_file, read_system_file};
use crate::protocol::{
    BackupDigests, Boot, Data, Deployment, Machine, Output, Process, ReadSurvey, StatusResponse,
    SupervisorState, Survey,
};
use crate::site::Site;
use crate::state::{State, data_dir_in};
use crate::{boot, diagnosis, digest, install, installation, layout, node, storage, volume};

/// Placeholder release name for a running binary that cannot be read. No real release has this
/// name.
const NO_RELEASE: &str = "000000000000";
/// The exit code of `paxos-node` when it cannot load its settings.
const BAD_SETTINGS: i32 = 78;

/// Collects what is installed, what is running, and what the data directory contains.
pub(crate) fn read(site: &Site, request: &ReadSurvey) -> Result<Survey> {
    let deploy = &site.deploy;
    let mut report = node::request_report(site, &AgentRequest::Report)?;
    // Read `state.json` after querying the agent, so that a concurrent confirmation is not missed:
    // confirming writes the file before the agent stops reporting the deployment as unconfirmed.
    let state = State::read(deploy)?;
    if let Some(node) = report.as_mut().and_then(|report| report.node.as_mut()) {
        // Ignore an unconfirmed deployment that no operator started, or that has been confirmed
        // since.
        node.unconfirmed
            .take_if(|unconfirmed| state.allowed_unconfirmed.as_ref() != Some(unconfirmed));
    }
    let running = report.as_ref().and_then(|report| report.node.as_ref());
    // While an unconfirmed deployment is running, report it as `current` and the confirmed
    // deployment as `previous`.
    let (current, previous) = match running.and_then(|node| node.unconfirmed.as_ref()) {
        Some(unconfirmed) if state.current.is_some() => {
            (Some(&unconfirmed.deployment), &state.current)
        }
        _ => (state.current.as_ref(), &state.previous),
    };
    let own_digest = installation::own_binary_digest()?;
    let mut survey = Survey {
        arch: std::env::consts::ARCH.to_owned(),
        machine: Machine::current(),
        offered_agent: digest::name(&own_digest).to_owned(),
        user: site.owner.name.clone(),
        init: read_system_file("/proc/1/comm").trim().to_owned(),
        releases: intact_releases(site)?,
        current: current.cloned(),
        access: deploy.read(layout::ACCESS)?,
        ca: deploy.read(layout::CA)?,
        history: deploy.read(layout::HISTORY)?,
        declared_users: deploy.read(layout::USERS)?,
        backup_job: BackupDigests {
            settings: deploy.digest(layout::BACKUP_JOB),
            environment: deploy.digest(layout::BACKUP_ENVIRONMENT),
        },
        alert_secrets_digest: deploy.digest(layout::ALERT_SECRETS),
        custom_files: read_manifest(site),
        supervisor: describe_supervisor(site, &state, report.as_ref(), request),
        data_volume: volume::compare(site, &state),
        data_disk: diagnosis::disk_space(&site.data.path),
        problems: diagnosis::find_problems(site),
        volatile_deploy_dir: storage::volatility(&deploy.path),
        volatile_data_dir: storage::volatility(&site.data.path),
        has_orphaned_boot_entry: !deploy.has(layout::BINARY) && boot::has_entry(site),
        ..Survey::default()
    };
    describe_agent(site, &state, current, &own_digest, &mut survey.supervisor);
    describe_deployments(site, current, previous.as_ref(), &mut survey)?;
    for name in
        [layout::INVENTORY, layout::PRESET, layout::SERVICES, layout::WIPING, layout::COMPANION]
    {
        survey.digests.extend(deploy.digest(name).map(|digest| (name.to_owned(), digest)));
    }
    if let Some(members) = read_members(site)? {
        survey.digests.insert(layout::MEMBERS.to_owned(), digest::of_bytes(members.as_bytes()));
        let id_in_line = |line: &str| line.strip_prefix("id = ")?.trim().parse::<u32>().ok();
        survey.member_ids = members.lines().filter_map(id_in_line).collect();
    }
    survey.process = running.and_then(|node| describe_process(site, node, &survey.releases));
    if let StatusResponse::Text(json) = node::status(site, running)? {
        survey.status = Some(json);
    }
    if survey.process.is_none() {
        survey.inventory = deploy.read(layout::INVENTORY)?;
    }
    survey.data = data::inspect(site, &identity_readers(&survey))?;
    run_node_checks(site, &mut survey);
    Ok(survey)
}

/// Adds the settings and versions of the current and the previous deployment.
fn describe_deployments(
    site: &Site,
    current: Option<&Deployment>,
    previous: Option<&Deployment>,
    survey: &mut Survey,
) -> Result<()> {
    let read_settings = |name: &str| site.deploy.read(&layout::settings(name));
    if let Some(current) = current {
        survey.settings = read_settings(&current.settings)?;
    }
    if let Some(previous) = previous {
        survey.previous = read_settings(&previous.settings)?.map(|text| (previous.clone(), text));
        if survey.releases.contains(&previous.release) {
            let binary = fs::read(site.deploy.join(&layout::release(&previous.release)));
            survey.previous_store_versions =
                StoreVersions::from_binary(&binary.unwrap_or_default());
        }
    }
    for Deployment { release, .. } in current.into_iter().chain(previous) {
        if survey.releases.contains(release) && !survey.versions.contains_key(release) {
            let version = install::run_version_check(site, release).ok();
            survey.versions.extend(version.map(|version| (release.clone(), version)));
        }
    }
    Ok(())
}

/// Adds what the installed node binary reports about its settings and its data directory.
fn run_node_checks(site: &Site, survey: &mut Survey) {
    let is_release_intact =
        survey.current.as_ref().is_some_and(|current| survey.releases.contains(&current.release));
    // If data_dir was changed in the inventory, the installed settings refer to a different
    // directory.
    let installed_dir = survey.settings.as_deref().and_then(data_dir_in);
    let has_same_dir = installed_dir.is_some_and(|dir| Path::new(&dir) == site.data.path);
    if is_release_intact && has_same_dir && !site.deploy.has(layout::COMPANION) {
        survey.diagnosis = data::diagnose(site);
    }
    if is_release_intact && matches!(survey.data.content, Data::Identity(_)) {
        // `paxos-node crashes` loads the settings first, just like a normal start, so it also
        // reveals invalid settings.
        match data::crash_report(site) {
            Ok(Output { status: 0, stdout, .. }) => survey.crashes = Some(stdout),
            Ok(Output { status: BAD_SETTINGS, .. }) => survey.rejects_settings = true,
            _ => {}
        }
        if survey.status.is_none() {
            survey.stored_versions = data::stored_versions(site);
        }
    }
}

/// A corrupt file gets a revision that no inventory has, so that `up` replaces it.
fn read_manifest(site: &Site) -> Manifest {
    let Ok(file) = site.deploy.open(layout::CUSTOM_FILES) else { return Manifest::default() };
    match serde_json::from_reader::<_, CustomFiles>(std::io::BufReader::new(file)) {
        Ok(files) => files.manifest,
        Err(_) => Manifest { revision: "corrupt".to_owned(), names: Vec::new() },
    }
}

impl Machine {
    /// Identifies the machine that this process runs on.
    pub fn current() -> Machine {
        let namespace = |kind| {
            fs::read_link(format!("/proc/self/ns/{kind}")).unwrap_or_default().display().to_string()
        };
        // The start time is the 20th field after the command name.
        let init = read_system_file("/proc/1/stat");
        let started = init.rsplit(')').next().and_then(|fields| fields.split_whitespace().nth(19));
        Machine {
            boot_id: read_system_file("/proc/sys/kernel/random/boot_id").trim().to_owned(),
            network: namespace("net"),
            mounts: namespace("mnt"),
            processes: namespace("pid"),
            init_started: started.unwrap_or_default().to_owned(),
        }
    }
}

/// Returns the releases whose binaries match the digest in their name, oldest first.
fn intact_releases(site: &Site) -> Result<Vec<String>> {
    let mut names = site.deploy.list(layout::RELEASES)?;
    names.retain(|name| {
        let file = layout::release(name);
        let is_executable = |found: fs::Metadata| found.mode() & libc::S_IXUSR != 0;
        digest::is_name(name)
            && site.deploy.join(&file).metadata().is_ok_and(is_executable)
            && site.deploy.binary_digest(&file).is_some_and(|digest| digest.starts_with(name))
    });
    names.sort_by_key(|name| site.deploy.modified_time(&layout::release(name)));
    Ok(names)
}

/// Returns `members.toml` from the deploy directory, falling back to the node's copy in the data
/// directory.
fn read_members(site: &Site) -> Result<Option<String>> {
    let own_copy = || site.as_node(|| site.data.read(layout::MEMBERS)).ok().flatten();
    Ok(site.deploy.read(layout::MEMBERS)?.or_else(own_copy))
}

/// Describes the running node. The release name is derived from the digest of the binary that is
/// actually running. Returns `None` if the process has exited since the agent reported it.
fn describe_process(site: &Site, node: &Running, intact_releases: &[String]) -> Option<Process> {
    let Running { pid, deployment, uptime_seconds, .. } = node.clone();
    let installed = site.deploy.path.join(layout::release(&deployment.release));
    let binary = format!("/proc/{pid}/exe");
    let binary_name = || {
        if intact_releases.contains(&deployment.release)
            && is_same_file(&installed, Path::new(&binary))
        {
            return Ok(Some(deployment.release.clone()));
        }
        Ok(match fs::File::open(&binary).and_then(|file| digest::of_binary(&file)) {
            Ok(digest) => Some(digest::name(&digest).to_owned()),
            Err(error) if is_missing(&error) => None,
            Err(_) => Some(NO_RELEASE.to_owned()),
        })
    };
    let release = site.as_node(binary_name).ok()??;
    Some(Process { pid, uptime_seconds, release, deployment })
}

/// Describes how the node is currently supervised. [`describe_agent`] fills in the remaining
/// fields.
fn describe_supervisor(
    site: &Site,
    state: &State,
    report: Option<&Report>,
    request: &ReadSurvey,
) -> SupervisorState {
    let available_boot = boot::best_available(site, request.allows_systemd, request.forbids_cron);
    let running = report.and_then(|report| report.node.as_ref());
    SupervisorState {
        available_boot,
        can_limit_memory: boot::can_limit_memory(site, available_boot),
        is_agent_running: report.is_some(),
        is_stopped: state.is_stopped,
        is_held_stopped: state.is_held_stopped,
        can_start_alongside: report.is_some_and(|report| report.can_start_alongside),
        draining_count: report
            .map_or(0, |it| it.old_processes.iter().filter(|it| !it.is_stopping).count()),
        unconfirmed: running.and_then(|node| node.unconfirmed.clone()),
        ..SupervisorState::default()
    }
}

/// Records in `supervisor` whether the installed agent is up to date, intact, and set to start at
/// boot. `current` is the unconfirmed deployment if there is one, otherwise the confirmed one.
fn describe_agent(
    site: &Site,
    state: &State,
    current: Option<&Deployment>,
    own_digest: &str,
    supervisor: &mut SupervisorState,
) {
    let Some(installed) = &state.installation else { return };
    let stored = current.and_then(|current| installation::load_stored(site, current).ok());
    supervisor.setup = Some(stored.as_ref().unwrap_or(installed).setup.clone());
    // The confirmed agent may not be installed yet, if a power failure occurred between the
    // confirmation and the installation.
    let is_installed = supervisor.unconfirmed.is_some() || stored.as_ref() == Some(installed);
    supervisor.can_start_alongside &= stored.as_ref() == Some(installed);
    supervisor.is_outdated = !is_installed || stored.is_none_or(|it| it.binary != own_digest);
    supervisor.is_changed = !installation::can_run(site, installed);
    supervisor.has_lost_boot_entry = !boot::is_intact(site, installed, state.boot);
    supervisor.boot = if supervisor.has_lost_boot_entry { Boot::None } else { state.boot };
}

/// Returns the releases and settings that can be used to read the data directory. The running
/// release comes first, because it can certainly read its own data.
fn identity_readers(survey: &Survey) -> IdentityReaders<'_> {
    let running = survey.process.as_ref().map(|process| &process.release);
    let current = survey.current.as_ref().map(|deployment| &deployment.release);
    let mut releases: Vec<&String> = survey.releases.iter().collect();
    releases.sort_by_key(|name| (Some(*name) != running, Some(*name) != current));
    // Use the settings only if they match their digest. Modified settings may be invalid, and the
    // resulting error would look like data corruption.
    let is_intact = |text: &&String| {
        survey
            .current
            .as_ref()
            .is_some_and(|it| digest::of_bytes(text.as_bytes()).starts_with(&it.settings))
    };
    let settings = survey.settings.as_ref().filter(is_intact);
    IdentityReaders {
        releases: releases.into_iter().map(String::as_str).collect(),
        // The settings in `access.toml` do not affect the identity and may be missing, so
        // substitute minimal ones.
        settings: settings.map(|text| format!("{text}clients = \"open\"\n")),
    }
}
