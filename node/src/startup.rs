//! Starts a node from its settings. Ports are reserved before the node reads its disk, which can be
//! slow, so startup fails immediately if a port is in use. Connections are refused until the node
//! can serve them, so that clients and load balancers use another node.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use config::{Members, NodeConfig, StoreVersions};
use journal::{Disk, Journal, Options, Owner, RealDisk};
use monitoring::metrics::LEADER_CHANGES;
use paxos::{Member, NodeId};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::client_tls::ClientTls;
use crate::clock_sync::ClockSync;
use crate::consensus_thread::cluster_stats::ClusterStats;
use crate::consensus_thread::membership::Membership;
use crate::consensus_thread::{self, ConsensusThread, Setup, admin};
use crate::data::Data;
use crate::data_thread;
use crate::disk::identity::{self, ClusterUuid, Process};
use crate::disk::log_reader::LogReader;
use crate::disk::log_writer::LogWriter;
use crate::disk::longest_lease::{LONGEST_LEASE, longest_lease_us, repaired_longest_lease_us};
use crate::disk::recent_starts::Restarts;
use crate::disk::{
    DataDirError, JOURNAL_DIR, MEMBERS_COPY, SNAPSHOT_DIR, first_members, last_error,
    leader_changes, lockout, skipped,
};
use crate::engine::Engine;
use crate::loading::{self, LoadParams, LoadedNode};
use crate::log::order::ProcessId;
use crate::mailboxes::Mailboxes;
use crate::os::memory::{self, MemoryGuard};
use crate::os::{clock, crash, descriptors, sockets, threads};
use crate::peers::{self, ConnectionSettings, PeerConnections};
use crate::scrub::Scrubber;
use crate::settings::{configuration, is_open, settings, store_versions};
use crate::snapshot::history::{self, Keeper};
use crate::snapshot::{self, Snapshots, backup};
use crate::status::http::{self, latest_status::LatestStatus};
use crate::status::metrics::Metrics;
use crate::wire::{PeerDisk, Versions};
use store::commands::split_address;

/// Creates the node's identity, its key and an empty journal. Run this only once per node. It can
/// be retried after an error, such as a disk that is too small.
pub fn format(config: &NodeConfig) -> Result<identity::Public> {
    let public = identity::format(config)?;
    let (dir, journal_dir) = (&config.data_dir, config.data_dir.join(JOURNAL_DIR));
    let owner = identity::load(config)?.owner();
    // On failure, undo the format only if no node has started yet. A node may start as soon as the
    // identity exists, and its files must then never be removed. It is safe to undo if the journal
    // directory is missing or the start count is still zero, because a node locks that directory
    // and counts its start before it makes any promise.
    let disk = RealDisk::create(&journal_dir).inspect_err(|_| {
        if !journal_dir.exists() {
            identity::undo_format(dir);
        }
    });
    let disk: Arc<dyn Disk> = Arc::new(disk?.owned_by(owner));
    let created = backup::first_checkpoint(dir).and_then(|checkpoint| {
        Ok(Journal::create(Arc::clone(&disk), journal_options(config), &checkpoint)?)
    });
    if created.is_err() && identity::next_process(dir, owner)?.starts == 1 {
        identity::undo_format(dir);
        let _ = std::fs::remove_dir_all(&journal_dir);
    }
    created.context(
        "cannot create the journal: free disk space or fix the cause, then format again",
    )?;
    Ok(public)
}

fn journal_options(config: &NodeConfig) -> Options {
    let segment_bytes = config.behaviour.segment_bytes.next_multiple_of(4096);
    let keeps_trimmed = config.behaviour.history_hours > 0;
    Options { segment_bytes, reserve_bytes: segment_bytes, keeps_trimmed, ..Options::default() }
}

/// Fails if the journal directory is missing although the node has run before. Otherwise returns
/// whether it has run before.
pub(crate) fn check_journal_exists(config: &NodeConfig, owner: Owner) -> Result<bool> {
    let path = config.data_dir.join(JOURNAL_DIR);
    let has_run_before = identity::next_process(&config.data_dir, owner)?.starts > 1;
    if has_run_before && matches!(path.try_exists(), Ok(false)) {
        bail!(DataDirError::corrupt(format!(
            "the journal directory {} is missing. If it was moved or is on another volume, put it \
             back",
            path.display()
        )));
    }
    Ok(has_run_before)
}

/// Opens and locks the journal directory. On the first start, creates it if an interrupted
/// `paxos-node format` did not.
fn journal_disk(config: &NodeConfig, owner: Owner) -> Result<Arc<dyn Disk>> {
    let path = config.data_dir.join(JOURNAL_DIR);
    let has_run_before = check_journal_exists(config, owner)?;
    let disk = if has_run_before { RealDisk::open(path) } else { RealDisk::create(path) };
    Ok(Arc::new(disk.context("cannot open the journal directory")?.owned_by(owner)))
}

/// The directories of the journal and of the snapshots.
#[derive(Clone)]
struct Disks {
    journal: Arc<dyn Disk>,
    snapshots: Arc<dyn Disk>,
}

pub async fn run(mut config: NodeConfig, config_path: &Path) -> Result<()> {
    let tls = ClientTls::of(&config)?;
    let log_bytes_max = prepare_process(&mut config, config_path)?;
    let diverged = lockout::ensure_may_start(&config.data_dir, &config.name)?;
    let identity = identity::load(&config)?;
    let owner = identity.owner();
    let initial = initial_members(&config, config_path, owner)?;
    let members = configuration(&initial.members);
    let journal_disk = journal_disk(&config, owner)?;
    let process = identity::next_process(&config.data_dir, owner)?;

    let (client, peer, http) = (config.listen.client, config.listen.peer, config.listen.http);
    let client_port = sockets::reserve(client).with_context(|| cannot_listen(client))?;
    let _blocked = [client, peer, http].map(sockets::block_other_ip_version);
    let peer_port = peers::reserve_port(peer, config.security.peers)?;
    let snapshot_disk = snapshot_disk(&config, owner, diverged.as_ref())?;
    let disks = Disks { journal: journal_disk, snapshots: snapshot_disk };
    let stored_changes = leader_changes::read(&config.data_dir, &identity.cluster.to_string());
    let latest_status = first_status(&config, stored_changes.count);
    let scrape_from = start_http(&config, members.members.get(&identity.id), &latest_status)?;
    let (admin_requests, mut admin) = mpsc::channel(16);
    admin::serve(&config.data_dir, admin_requests.clone())?;

    let metrics = &latest_status.metrics;
    let loading = start_loading(&config, owner, process, initial, &disks, metrics)?;
    let loaded = while_loading(loading, &mut admin, &latest_status).await;
    let mut loaded =
        loaded.context("the thread that loads the data from disk exited unexpectedly")??;
    if let Some(diverged) = diverged {
        diverged.remove(&config.data_dir)?;
    } else if loaded.corrupt_files.is_empty() && loaded.engine.replica.needs_trimmed_slots() {
        tracing::error!("found corruption at startup: a snapshot is missing");
        loaded.corrupt_files.push(SNAPSHOT_DIR.to_owned());
    }
    identity::persist_start_count(&config.data_dir, owner, &process)?;
    let peer_disks = std::mem::take(&mut loaded.peer_disks);
    let (storage, mut engine) =
        Storage::start(&config, loaded, &disks, metrics, log_bytes_max, members.store_version)?;

    let settings = connection_settings(&config, &engine, peer_disks);
    let membership = Membership::new(identity.id, engine.configuration(), members);
    let reachable = membership.reachable_nodes(engine.configuration());
    let (connections, connection_events) =
        PeerConnections::start(peer_port, &identity, process, &reachable, settings)?;
    connections.record_stale_peers_in(disks.snapshots);
    let clock_sync =
        wait_until_safe(&config, &mut engine, &connections, &mut admin, &latest_status).await?;
    let restarts = Restarts::note_start(&config.data_dir, clock::now().wall_ms);

    tracing::info!(name = config.name, id = config.id, %client, %peer, %http, "node started");
    let Storage { scrubber, log_writer, log_reader, snapshots, history, wake } = storage;
    let (mailboxes, control_requests) = Mailboxes::new(wake);
    let Engine { consensus, data } = engine;
    let setup = Setup { config, identity, latest_status, scrape_from, tls, mailboxes, scrubber };
    let data_setup = data_setup(data, &setup);
    let listener = client_port.listen(sockets::BACKLOG).and_then(|listener| listener.into_std());
    let listener = listener.with_context(|| cannot_listen(client))?;
    let changes_file =
        leader_changes::start_writer(&setup.config.data_dir, setup.identity.cluster.to_string())?;
    let mut thread = ConsensusThread::new(
        setup,
        consensus,
        connections,
        log_writer,
        log_reader,
        snapshots,
        membership,
    );
    (thread.memory_guard, thread.restarts) = (MemoryGuard::of_this_process(), restarts);
    (thread.clock_sync, thread.history) = (clock_sync, history);
    thread.stats = ClusterStats::new(stored_changes, changes_file);
    data_thread::start(data_setup, control_requests, listener)?;
    stop_on_signals(admin_requests)?;
    // Do not run the event loop as the runtime's main future. The runtime polls the kernel for
    // events before each poll of the main future, which would slow down every iteration.
    let event_loop =
        tokio::task::spawn_local(consensus_thread::run(thread, connection_events, admin));
    event_loop.await.context("the event loop failed")?
}

/// Sets the limits of this process, and divides its memory. Returns the log's share, in bytes.
fn prepare_process(config: &mut NodeConfig, config_path: &Path) -> Result<u64> {
    descriptors::raise_limit()?;
    crate::os::binary::find_installation(config_path, &config.data_dir);
    // The kernel can take up to 4 ms to provide a 2 MiB huge page, which would stall the event
    // loop. If the call fails, the node is merely slower.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let log_bytes_max = memory::assign_shares(&mut config.behaviour, memory::available_bytes());
    memory::start_purging()?;
    Ok(log_bytes_max)
}

fn cannot_listen(client: SocketAddr) -> String {
    format!(
        "cannot listen for clients on {client} (listen.client in node.toml, client_port in the \
         inventory)"
    )
}

fn snapshot_disk(
    config: &NodeConfig,
    owner: Owner,
    diverged: Option<&lockout::Diverged>,
) -> Result<Arc<dyn Disk>> {
    let disk = RealDisk::create_in(&config.data_dir, SNAPSHOT_DIR)?.owned_by(owner);
    if let Some(diverged) = diverged {
        snapshot::set_aside_after(&disk, diverged.confirmed)
            .context("cannot rename the snapshots written by the release that diverged")?;
    }
    Ok(Arc::new(disk))
}

fn first_status(config: &NodeConfig, leader_change_count: u64) -> Arc<LatestStatus> {
    let metrics = Arc::new(Metrics::new(crate::VERSION, &crate::BUILD));
    metrics.set_names(&config.cluster, &config.name);
    // Set the counter before the first scrape, or Prometheus would count the jump from 0 as new
    // leader changes.
    metrics.exposition.counter(&LEADER_CHANGES).inc_by(leader_change_count);
    Arc::new(LatestStatus::new(metrics))
}

fn start_http(
    config: &NodeConfig,
    own: Option<&Member>,
    latest_status: &Arc<LatestStatus>,
) -> Result<http::ScrapeFrom> {
    let scrape_from = http::ScrapeFrom::default();
    scrape_from.set(&config.security.scrape_from)?;
    let own_name = own.map(|own| split_address(&own.http_address).0.to_owned());
    let (listen, own_names) = (config.listen.http, own_name.into_iter().collect());
    let latest_status = Arc::clone(latest_status);
    http::start(listen, own_names, scrape_from.clone(), http::HEADER_TIMEOUT, latest_status)
        .with_context(|| format!("cannot serve HTTP on {listen} (listen.http in node.toml)"))?;
    Ok(scrape_from)
}

/// Loads the data on a new thread. An async runtime thread may stay alive afterwards, and the
/// allocator would then hold on to the thread's freed memory.
fn start_loading(
    config: &NodeConfig,
    owner: Owner,
    process: Process,
    initial: InitialMembers,
    disks: &Disks,
    metrics: &Arc<Metrics>,
) -> Result<oneshot::Receiver<Result<LoadedNode>>> {
    let (send, loaded) = oneshot::channel();
    let (config, disks, metrics) = (config.clone(), disks.clone(), Arc::clone(metrics));
    let work = move || {
        // Sending fails only if the node is already stopping.
        let _ = send.send(load(&config, owner, process, initial, disks, &metrics));
    };
    threads::start("loading", work).context("cannot start the loading thread")?;
    Ok(loaded)
}

/// The consensus thread's handles to the threads that read and write the disk.
struct Storage {
    scrubber: Scrubber,
    log_writer: LogWriter,
    log_reader: LogReader,
    snapshots: Snapshots,
    history: Arc<history::Shared>,
    /// Wakes the consensus thread.
    wake: Arc<Notify>,
}

impl Storage {
    /// Starts the threads, and the repair of the corrupt files that loading has found.
    fn start(
        config: &NodeConfig,
        loaded: LoadedNode,
        disks: &Disks,
        metrics: &Arc<Metrics>,
        log_bytes_max: u64,
        first_store_version: u32,
    ) -> Result<(Storage, Engine)> {
        let LoadedNode {
            journal,
            log,
            engine,
            snapshots,
            uncovered_bytes,
            took,
            corrupt_files,
            ..
        } = loaded;
        let (behaviour, snapshot_disk) = (&config.behaviour, || Arc::clone(&disks.snapshots));
        let mut scrubber = Scrubber::new(config, journal.reader(), snapshot_disk(), clock::now())?;
        let wake = Arc::new(Notify::new());
        let syncs = Arc::clone(metrics);
        let observe = move |took| syncs.observe_sync(took);
        let (log_reader, reads) = LogReader::new(log);
        reads.start_thread(Arc::clone(&wake))?;
        let journal_files = (Arc::clone(&disks.journal), journal.reader());
        let keeper = Keeper::new(journal_files, snapshot_disk(), behaviour.history_hours);
        let history = keeper.shared();
        let log_writer = LogWriter::start(journal, Arc::clone(&wake), observe)?;
        log_writer.state.limit_unsynced(4 * behaviour.window_bytes);
        let every_bytes = behaviour.snapshot_every_bytes;
        let (snapshots, tasks) =
            Snapshots::new(snapshot_disk(), every_bytes, snapshots, Arc::clone(metrics));
        tasks.start_thread(snapshot_disk(), Some(keeper), Arc::clone(&wake))?;
        let mut snapshots = snapshots
            .with_uncovered_bytes(uncovered_bytes)
            .with_load_time(took)
            .with_log_bytes_max(log_bytes_max)
            .with_first_store_version(first_store_version);
        scrubber.repair(corrupt_files, &mut snapshots, &engine.replica);
        Ok((Storage { scrubber, log_writer, log_reader, snapshots, history, wake }, engine))
    }
}

fn connection_settings(
    config: &NodeConfig,
    engine: &Engine,
    peer_disks: Vec<PeerDisk>,
) -> ConnectionSettings {
    ConnectionSettings {
        listen: config.listen.peer,
        security: config.security.peers,
        limits: peers::ConnectionLimits::for_window(config.behaviour.window_bytes as usize),
        voting_state: peers::VotingState::of(&engine.replica),
        peer_disks,
        store_version_newest: engine.replica.store_version_newest(),
        versions: Versions::OURS,
    }
}

/// Waits until the peers have checked that this node's disk is not stale. If keys can expire, also
/// waits for the host's clock.
async fn wait_until_safe(
    config: &NodeConfig,
    engine: &mut Engine,
    connections: &PeerConnections,
    admin: &mut mpsc::Receiver<admin::AdminRequest>,
    latest_status: &LatestStatus,
) -> Result<ClockSync> {
    while_loading(connections.wait_for_witnesses(), admin, latest_status).await;
    if let Some(reason) = connections.fence_reason() {
        bail!(lockout::fence(&config.data_dir, &config.name, &reason));
    }
    last_error::remove(&config.data_dir);
    let clock_sync = ClockSync::start(&config.data_dir, &mut engine.consensus)?;
    if engine.data.store.next_deadline_ms().is_some() {
        let wait = clock_sync.wait(&mut engine.consensus, connections);
        while_loading(wait, admin, latest_status).await;
    }
    Ok(clock_sync)
}

fn data_setup(mut data: Data, setup: &Setup) -> data_thread::Setup {
    let Setup { config, identity, .. } = setup;
    data.clients.table.use_ids_of(config.id, clock::now().wall_ms);
    data.profile.cluster_uuid = identity.cluster.to_string();
    data.profile.cluster_name = config.cluster.clone();
    data.profile.node = config.id;
    data_thread::Setup {
        data,
        behaviour: config.behaviour.clone(),
        is_open: is_open(config),
        queues: store::commands::QueueWatch::new(config.queues.clone()),
        tls: setup.tls.clone(),
        latest_status: Arc::clone(&setup.latest_status),
        mailboxes: Arc::clone(&setup.mailboxes),
    }
}

/// Waits for `work`, telling admin clients to try again in the meantime.
async fn while_loading<T>(
    work: impl Future<Output = T>,
    admin: &mut mpsc::Receiver<admin::AdminRequest>,
    latest_status: &LatestStatus,
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            result = &mut work => return result,
            Some(request) = admin.recv() => {
                let state = latest_status.loading_message();
                let error = admin::try_again(format!("this node is {state}: try again later"));
                let _ = request.reply.send(Err(error));
            }
        }
    }
}

pub struct InitialMembers {
    pub members: Members,
    /// Why the data directory's copy of `members.toml` was not used.
    copy_error: Option<anyhow::Error>,
}

/// Returns the initial configuration, without changing anything. It is read from the copy in the
/// data directory, so that an edited file cannot change the voters. If there is no intact copy, it
/// is read from `members.toml` next to the settings file.
pub fn initial_members(
    config: &NodeConfig,
    config_path: &Path,
    owner: Owner,
) -> Result<InitialMembers> {
    let path = config_path.with_file_name("members.toml");
    let copy_error = match first_members::read(&config.data_dir, owner) {
        Ok(members) => {
            warn_if_edited(&path, &members);
            return Ok(InitialMembers { members, copy_error: None });
        }
        Err(error) => error,
    };
    let mut members = installed_members(config, &path);
    if config.data_dir.join(MEMBERS_COPY).exists() {
        let cause = format!("cannot load the list of members in {}", config.data_dir.display());
        members = members.context(DataDirError::corrupt(cause));
    }
    Ok(InitialMembers { members: members?, copy_error: Some(copy_error) })
}

fn warn_if_edited(path: &Path, copy: &Members) {
    // Do not compare the cluster settings, because `members.toml` may omit them.
    let differs = |it: Members| it.cluster_uuid != copy.cluster_uuid || it.members != copy.members;
    if Members::load(path).is_ok_and(differs) {
        tracing::warn!(
            file = %path.display(),
            "ignoring this file: its list of members was edited after this node's first start, and \
             such edits have no effect. To change the membership, use `paxosctl member`"
        );
    }
}

/// Reads `members.toml` next to the settings file, and fills in any missing cluster settings.
fn installed_members(config: &NodeConfig, path: &Path) -> Result<Members> {
    let mut members = Members::load(path).context("cannot load the list of members")?;
    let (theirs, ours, path) = (&members.cluster_uuid, &config.cluster_uuid, path.display());
    if !theirs.eq_ignore_ascii_case(ours) {
        bail!(
            "{path} belongs to cluster {theirs}, but node.toml belongs to cluster {ours}: check \
             that both files are for this node"
        );
    }
    let file = &config.behaviour;
    members.lease_ms.get_or_insert(file.lease_ms);
    members.drift_percent.get_or_insert(file.drift_percent);
    let newest = members.store_version.unwrap_or(store_versions().newest);
    members.store_version = Some(backup::first_store_version(&config.data_dir, newest)?);
    Ok(members)
}

/// Returns the range of store versions from which the next startup may begin its replay, or `None`
/// before the first start. The journal may raise the version further. Read-only.
pub fn stored_versions(config: &NodeConfig, config_path: &Path) -> Result<Option<StoreVersions>> {
    let dir = config.data_dir.join(SNAPSHOT_DIR);
    if !dir.exists() {
        return Ok(None);
    }
    let owner = identity::load(config)?.owner();
    let mut versions =
        snapshot::store_versions_on_disk(&RealDisk::open_to_read(&dir)?.owned_by(owner))?;
    if versions.is_empty() {
        let first = configuration(&initial_members(config, config_path, owner)?.members);
        versions.push(first.store_version);
    }
    versions.sort_unstable();
    Ok(Some(StoreVersions { oldest: versions[0], newest: versions[versions.len() - 1] }))
}

fn load(
    config: &NodeConfig,
    owner: Owner,
    process: Process,
    InitialMembers { members, copy_error }: InitialMembers,
    Disks { journal, snapshots }: Disks,
    metrics: &Metrics,
) -> Result<LoadedNode> {
    let started = std::time::Instant::now();
    let now = clock::now();
    let settings = settings(&config.behaviour, NodeId(config.id), process.nonce);
    let uses_leases = settings.takes_part_in_leases;
    let configured_lease_us = if uses_leases { settings.lease_terms.lease_us } else { 0 };
    let (granted_us, was_corrupt) =
        repaired_longest_lease_us(&config.data_dir, configured_lease_us)?;
    let (initial, is_first_start) = (configuration(&members), process.starts == 1);
    if is_first_start {
        // Write the copy of `members.toml` first, because its store version may come from the
        // backup file, which the installation deletes.
        first_members::write(&config.data_dir, owner, &members)?;
        backup::install(
            &config.data_dir,
            (&journal, journal_options(config)),
            &snapshots,
            &initial,
        )?;
    } else {
        backup::ensure_absent(&config.data_dir)?;
    }
    let skipped = skipped::read(&config.data_dir, ClusterUuid(owner.cluster))?;
    crash::start(&config.data_dir, is_first_start, &skipped)?;
    let params = LoadParams {
        name: config.name.clone(),
        journal,
        options: journal_options(config),
        snapshots,
        initial,
        settings,
        granted_us,
        behaviour: config.behaviour.clone(),
        process: ProcessId { start: process.starts, nonce: process.nonce },
        skipped,
    };
    let mut start = loading::load(params, now, &mut |bytes| {
        metrics.loading_records.inc();
        metrics.loading_bytes.inc_by(bytes as u64);
    })?;
    start.corrupt_files.extend(was_corrupt.then(|| LONGEST_LEASE.name.to_owned()));
    // Loading has verified the members against the journal, so it is now safe to overwrite a copy
    // of `members.toml` that is corrupt or has no checksum.
    if let Some(error) = copy_error.filter(|_| !is_first_start) {
        tracing::error!("found corruption at startup: {error:#}");
        start.corrupt_files.push(MEMBERS_COPY.to_owned());
    }
    // Only warn, because a node must be able to start on a full disk.
    if let Err(error) = first_members::write(&config.data_dir, owner, &members) {
        tracing::warn!("{error:#}; will retry at the next startup");
    }
    start.took = started.elapsed();
    let engine = &start.engine;
    // Persist the lease duration before the node grants any lease, because it must honor its leases
    // after a restart.
    let in_effect_us = if uses_leases { engine.replica.lease_terms().lease_us } else { 0 };
    longest_lease_us(&config.data_dir, in_effect_us)?;
    tracing::info!(
        store_version = engine.data.store.version(),
        first_unchosen = %engine.replica.first_unchosen(),
        promised = %engine.replica.promised(),
        keys = engine.data.store.len(),
        ms = start.took.as_millis() as u64,
        "loaded the data from disk"
    );
    Ok(start)
}

/// Makes SIGTERM and SIGINT act like `paxos-node admin stop`.
fn stop_on_signals(requests: mpsc::Sender<admin::AdminRequest>) -> Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::task::spawn_local(async move {
        tokio::select! {
            _ = terminate.recv() => tracing::info!("SIGTERM"),
            _ = interrupt.recv() => tracing::info!("SIGINT"),
        }
        admin::submit(api::admin::Request::Stop, &requests).await
    });
    Ok(())
}
