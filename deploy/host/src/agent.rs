//! `paxos-host watch`, the host agent: runs the node as a child process, under the node's account.
//! systemd or cron starts the agent at boot. No other code starts or stops a node.
//!
//! - After a crash or a signal, the agent restarts the confirmed deployment from `state.json`.
//! - On SIGTERM or SIGHUP, the agent restarts the node but does not exit, because cron would not
//!   start a new agent. A `Stop` request stops both the node and the agent, and so does SIGINT,
//!   which systemd uses to stop the unit.
//! - A gateway keeps serving after SIGTERM or SIGHUP until its clients have disconnected, because
//!   the host may be shutting down. A systemd unit waits in the same way before it sends SIGINT.
//! - An *unconfirmed deployment* runs only once. Unless it is confirmed, it is rolled back when its
//!   process exits or its deadline passes. Killing `paxosctl` therefore never leaves a node down or
//!   a bad release in place.
//! - The agent writes nothing but its log, so it keeps working on a full disk.
//! - The node is killed when its agent exits, so if no agent is running, neither is a node.
//! - A gateway can run an unconfirmed deployment alongside the confirmed process, which starts
//!   draining at the confirmation.

mod backup_job;
mod children;
mod shutdown;
pub(crate) mod socket;

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until, timeout};

use crate::account::current_uid;
use crate::failure::{Context, fail};
use crate::files::{Dir, last_lines};
use crate::protocol::{Boot, Deployment, FailedDeployment, Failure};
use crate::state::{Installation, State, data_dir_in, is_gateway_settings, last_data_dir};
use crate::{layout, volume};
use backup_job::BackupJobs;
use children::{Node, OldProcesses, exit_of, node_command, spawn_supervised};
use shutdown::{DeferredSignal, is_shutting_down, take_when_due};
use socket::{AgentRequest, Report, TimedDeployment};

/// Exit codes after which a restart does not help: the node is not formatted, was removed, has
/// corrupt data, or has diverged from its peers.
pub(crate) const FINAL_EXITS: [i32; 2] = [4, 74];

/// The restart delay after a crash doubles from this minimum up to the maximum.
const RESTART_DELAY_MIN: Duration = Duration::from_millis(100);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(10);
/// How long to wait for the data disk. At boot, cron and `systemd --user` may start the agent
/// before the disk is mounted.
const DISK_TIMEOUT: Duration = Duration::from_secs(600);
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a newly deployed, still unconfirmed agent waits for its first request. If none arrives,
/// it starts the last confirmed deployment.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

struct Agent {
    deploy: Dir,
    /// The last version of `state.json` that contained a deployment. Still used if the file is
    /// lost.
    state: State,
    /// The data directory that the node was last started with.
    data: Option<Dir>,
    node: Option<Node>,
    old_processes: OldProcesses,
    /// When to start the node, if it is not running.
    start_at: Instant,
    /// The unconfirmed deployment to run at the next start.
    next_unconfirmed: Option<TimedDeployment>,
    failed: Option<FailedDeployment>,
    restart_delay: Duration,
    waits_for_disk_since: Option<Instant>,
    deferred_signal: Option<DeferredSignal>,
    /// If set, the agent exits with this code as soon as no node is running.
    exit_code: Option<u8>,
}

/// Runs the agent for the node in `deploy_dir`, and returns the agent's exit code.
pub fn run(deploy_dir: &Path, is_unconfirmed: bool) -> Result<u8, Failure> {
    if current_uid() == 0 {
        return fail(
            "paxos-node must not run as root: `paxosctl start` starts it under its own account",
        );
    }
    rustix::process::umask(0o077.into());
    rustix::thread::set_no_new_privs(true).cannot("set no_new_privs")?;
    let bound =
        socket::address(deploy_dir).and_then(|it| std::os::unix::net::UnixListener::bind_addr(&it));
    let listener = match bound {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let _ = writeln!(io::stderr(), "another agent is already running");
            return Ok(0);
        }
        bound => bound.cannot("open the agent's socket")?,
    };
    let agent = Agent {
        deploy: Dir::at(deploy_dir),
        state: State::default(),
        data: None,
        node: None,
        old_processes: OldProcesses::default(),
        start_at: Instant::now()
            + if is_unconfirmed { FIRST_REQUEST_TIMEOUT } else { Duration::ZERO },
        next_unconfirmed: None,
        failed: None,
        restart_delay: RESTART_DELAY_MIN,
        waits_for_disk_since: None,
        deferred_signal: None,
        exit_code: None,
    };
    // Use a single thread, because the parent-death signal fires when the thread that spawned the
    // node exits.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .and_then(|runtime| runtime.block_on(agent.watch(listener)))
        .cannot("supervise the process")
}

impl Agent {
    /// The main loop: handles node exits, signals and requests. Returns the agent's exit code.
    async fn watch(mut self, listener: std::os::unix::net::UnixListener) -> io::Result<u8> {
        listener.set_nonblocking(true)?;
        let listener = UnixListener::from_std(listener)?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut hangup = signal(SignalKind::hangup())?;
        let mut child_exited = signal(SignalKind::child())?;
        loop {
            self.run_timers();
            if let (Some(code), None) = (self.exit_code, &self.node)
                && self.old_processes.is_empty()
            {
                return Ok(code);
            }
            let wake_at = self.wake_at();
            tokio::select! {
                // Handle a node exit first, so that a dead node is never confirmed.
                biased;
                status = exit_of(&mut self.node) => self.on_exit(status?),
                _ = child_exited.recv() => {}
                _ = terminate.recv() => self.on_signal("SIGTERM"),
                _ = hangup.recv() => self.on_signal("SIGHUP"),
                name = take_when_due(&mut self.deferred_signal) => self.restart_or_stop(name),
                _ = interrupt.recv() => self.stop(),
                accepted = listener.accept() => {
                    // A broken connection affects only its client.
                    if let Ok((stream, _)) = accepted {
                        let _ = self.reply(stream).await;
                    }
                }
                () = sleep_until(wake_at) => {}
            }
        }
    }

    fn wake_at(&self) -> Instant {
        let kill_at = self.old_processes.kill_at();
        let Some(node) = &self.node else { return kill_at.unwrap_or(self.start_at) };
        let never = Instant::now() + Duration::from_secs(3600);
        [kill_at, node.kill_at, node.deadline()].into_iter().flatten().min().unwrap_or(never)
    }

    /// Handles expired timers: kills processes, rolls back an unconfirmed deployment, or starts the
    /// node.
    fn run_timers(&mut self) {
        let now = Instant::now();
        for (pid, status) in self.old_processes.reap_exited() {
            self.log(&format!("the old process {pid} exited ({status})"));
        }
        for node in self.node.iter_mut().chain(&mut self.old_processes.leaving) {
            node.kill_if_due();
        }
        // Do not start a new process while an old one is still stopping, because the old one may
        // still hold the ports.
        let may_start = self.exit_code.is_none() && self.old_processes.kill_at().is_none();
        match &self.node {
            None if may_start && now >= self.start_at => self.start(),
            Some(node) if node.deadline().is_some_and(|at| now >= at) => {
                let seconds = node.unconfirmed.as_ref().map_or(0, |timed| timed.seconds);
                let why = format!("paxosctl did not confirm the change within {seconds} s");
                // An unconfirmed gateway may be serving clients without problems, so drain it
                // instead of terminating it.
                let has_predecessor = self.old_processes.predecessor.is_some();
                self.roll_back(&why, if has_predecessor { Node::drain } else { Node::terminate });
            }
            _ => {}
        }
        if self.exit_code.is_some() {
            self.old_processes.terminate_all();
        }
    }

    /// Reloads `state.json`. Keeps the previously loaded state if the file is missing or contains
    /// no deployment.
    fn read_state(&mut self) {
        if let Ok(state @ State { current: Some(_), .. }) = State::read(&self.deploy) {
            self.state = state;
        }
    }

    /// Starts the scheduled unconfirmed deployment, or otherwise the confirmed one. Makes the agent
    /// exit if nothing should run.
    fn start(&mut self) {
        self.read_state();
        let Some(confirmed) = self.state.current.clone() else {
            self.data = last_data_dir(&self.deploy).map(|path| Dir::at(Path::new(&path)));
            self.log(&format!(
                "cannot start the process: {} is missing or corrupt; `paxosctl up` rewrites it",
                self.deploy.join(layout::STATE).display()
            ));
            self.exit_code = Some(0);
            return;
        };
        if self.state.is_stopped && self.next_unconfirmed.is_none() {
            self.log("an operator stopped the process; `paxosctl start` starts it");
            self.exit_code = Some(0);
            return;
        }
        let unconfirmed = self.next_unconfirmed.take();
        let deployment =
            unconfirmed.as_ref().map_or(confirmed, |timed| timed.unconfirmed.deployment.clone());
        let settings = self.deploy.read(&layout::settings(&deployment.settings)).ok().flatten();
        let is_gateway = settings.as_deref().is_some_and(is_gateway_settings);
        let data_dir = settings.and_then(|text| data_dir_in(&text));
        // If the settings file is missing, fall back to the installed data directory, so that the
        // node's error still reaches its log.
        let data_dir =
            data_dir.or_else(|| Some(self.state.installation.as_ref()?.setup.data_dir.clone()));
        self.data = data_dir.map(|path| Dir::at(Path::new(&path)));
        if unconfirmed.is_none() && self.must_wait_for_disk() {
            self.start_at = Instant::now() + DISK_POLL_INTERVAL;
            return;
        }
        self.waits_for_disk_since = None;
        match self.spawn(&deployment) {
            Ok(child) => {
                if let Some(TimedDeployment { seconds, .. }) = unconfirmed {
                    self.log(&format!(
                        "release {} is unconfirmed and will be rolled back unless confirmed within \
                         {seconds} s",
                        deployment.release
                    ));
                }
                let pid = child.id().expect("the child has just started");
                let started_at = Instant::now();
                let _backups = BackupJobs::start(&self.deploy, &deployment, self.output());
                self.node = Some(Node {
                    child,
                    pid,
                    deployment,
                    is_gateway,
                    started_at,
                    unconfirmed,
                    kill_at: None,
                    _backups,
                });
            }
            Err(error) => {
                let what = format!("cannot run release {}: {error}", deployment.release);
                match unconfirmed {
                    Some(timed) => self.fail_deployment(timed, &what),
                    None => self.start_later(&what),
                }
            }
        }
    }

    /// Returns whether node startup must wait for the data disk.
    ///
    /// Startup waits as long as the data volume is unmounted, because the directory underneath the
    /// mount point may hold stale data. It also waits, for up to [`DISK_TIMEOUT`], while the
    /// identity file is missing, because the node would exit as unformatted and never be restarted.
    fn must_wait_for_disk(&mut self) -> bool {
        let Some(data) = &self.data else { return false };
        let is_unmounted = volume::is_missing(&data.path, &self.state);
        if !is_unmounted && data.has(layout::IDENTITY) {
            return false;
        }
        if self.waits_for_disk_since.is_none() {
            let (path, seconds) = (data.path.display(), DISK_TIMEOUT.as_secs());
            self.log(&match is_unmounted {
                true => format!("the volume of {path} is not mounted; waiting for it"),
                false => format!("{path} holds no data; waiting {seconds} s for its disk"),
            });
        }
        let waited = self.waits_for_disk_since.get_or_insert_with(Instant::now).elapsed();
        is_unmounted || waited < DISK_TIMEOUT
    }

    /// Starts the node with a fresh output file. The kernel kills the node when the agent exits.
    fn spawn(&self, deployment: &Deployment) -> io::Result<tokio::process::Child> {
        let mut command = node_command(&self.deploy, deployment);
        command.env(api::shutdown::AGENT_WAITS_VARIABLE, "1");
        // Do not rotate the output file while old gateway processes are still writing to it.
        if let Some(data) = &self.data
            && self.old_processes.is_empty()
        {
            let _ = fs::rename(data.join(layout::OUTPUT), data.join(layout::PREVIOUS_OUTPUT));
        }
        if let Some(output) = self.output() {
            command.stdout(output.try_clone()?).stderr(output);
        }
        let nofile = Installation::read(&self.deploy, deployment).and_then(|it| it.setup.nofile);
        spawn_supervised(command, nofile)
    }

    /// Opens the node's output file. Returns `None`, and creates nothing, if the data directory has
    /// no identity file.
    fn output(&self) -> Option<File> {
        let data = self.data.as_ref().filter(|data| data.has(layout::IDENTITY))?;
        data.create(layout::LOG_DIR, 0o700).ok()?;
        data.open_with(layout::OUTPUT, OpenOptions::new().append(true).create(true)).ok()
    }

    /// Writes a line to the systemd journal and to the file that `paxosctl logs` shows.
    fn log(&self, text: &str) {
        let line = format!("{:.6} agent: {text}\n", jiff::Timestamp::now());
        let _ = io::stderr().write_all(line.as_bytes());
        let _ = self.output().map(|mut output| output.write_all(line.as_bytes()));
    }

    /// Handles a node exit by restarting the node, rolling back, or making the agent exit.
    fn on_exit(&mut self, status: ExitStatus) {
        let node = self.node.take().expect("only a running node can exit");
        let exit_description = match (status.code(), status.signal()) {
            (Some(code), _) => format!("the process exited with code {code}"),
            (None, signal) => format!("the process was killed by signal {}", signal.unwrap_or(0)),
        };
        self.start_at = Instant::now();
        // A node that has run this long is not in a crash loop.
        if node.started_at.elapsed() > RESTART_DELAY_MAX {
            self.restart_delay = RESTART_DELAY_MIN;
        }
        match (node.unconfirmed, status.code()) {
            // The agent requested this exit.
            _ if node.kill_at.is_some() => {}
            (Some(timed), _) => self.fail_deployment(
                timed,
                &format!("{exit_description} before the deployment was confirmed"),
            ),
            (None, Some(0)) if self.data.as_ref().is_some_and(|it| it.has(layout::TOMBSTONE)) => {
                self.log("the node was removed from the cluster, so it stays down");
                self.exit_code = Some(0);
            }
            (None, Some(0)) => self.start_later("the process stopped without `paxosctl stop`"),
            (None, Some(code)) if FINAL_EXITS.contains(&code) => {
                self.log(&format!(
                    "{exit_description}; not restarting, because a restart cannot fix this error"
                ));
                self.exit_code = u8::try_from(code).ok();
            }
            (None, _) => self.start_later(&exit_description),
        }
    }

    fn start_later(&mut self, what: &str) {
        self.log(&format!("{what}; restarting it in {:.1} s", self.restart_delay.as_secs_f64()));
        self.start_at = Instant::now() + self.restart_delay;
        self.restart_delay = (2 * self.restart_delay).min(RESTART_DELAY_MAX);
    }

    /// Logs why the unconfirmed deployment failed, and stores the reason so that the agent's next
    /// [`Report`] includes it. If the confirmed gateway process is still running, switches back to
    /// it.
    fn fail_deployment(&mut self, TimedDeployment { unconfirmed, .. }: TimedDeployment, why: &str) {
        let output = self.data.as_ref().and_then(|data| data.read_tail(layout::OUTPUT, 4096).ok());
        let rolled_back_to =
            self.state.current.clone().expect("an unconfirmed deployment requires a confirmed one");
        let (from, to) = (&unconfirmed.deployment.release, &rolled_back_to.release);
        self.log(&format!("rolling back from release {from} to {to}: {why}"));
        let why = format!("{why}\n{}", last_lines(&output.unwrap_or_default(), 12));
        self.failed = Some(FailedDeployment { unconfirmed, why, rolled_back_to });
        if let Some(predecessor) = self.old_processes.predecessor.take() {
            self.old_processes.leaving.extend(self.node.replace(predecessor));
        }
    }

    /// Rolls back the running unconfirmed deployment, so that the last confirmed deployment runs
    /// next. Calls `stop_process` to drain or terminate the unconfirmed process.
    fn roll_back(&mut self, why: &str, stop_process: fn(&mut Node)) {
        if let Some(node) = &mut self.node
            && let Some(timed) = node.unconfirmed.take()
        {
            stop_process(node);
            self.fail_deployment(timed, why);
        }
    }

    /// Handles SIGTERM or SIGHUP. For a gateway, defers the signal until it is idle.
    fn on_signal(&mut self, name: &'static str) {
        if self.deferred_signal.is_some() {
            return;
        }
        let gateway =
            self.node.iter().chain(self.old_processes.all()).find(|it| it.may_serve_clients());
        self.deferred_signal =
            gateway.and_then(|it| DeferredSignal::new(name, &self.deploy, &it.deployment).ok());
        match self.deferred_signal {
            Some(_) => self.log(&format!("received {name}; waiting for the clients to disconnect")),
            None => self.restart_or_stop(name),
        }
    }

    /// Stops the node gracefully because of the signal `name`. The node is then restarted, unless
    /// the host is shutting down.
    fn restart_or_stop(&mut self, name: &str) {
        self.roll_back(&format!("the agent received {name}"), Node::terminate);
        self.stop_children();
        // If the agent runs as a systemd unit, there is no need to check for a shutdown: systemd
        // stops the unit with SIGINT instead.
        let is_unit = matches!(self.state.boot, Boot::System | Boot::User);
        if !is_unit && is_shutting_down() {
            self.stop();
        } else if self.exit_code.is_none() {
            self.log(&format!(
                "received {name}; restarting the process. `paxosctl stop` keeps it down"
            ));
        }
    }

    fn stop(&mut self) {
        self.exit_code = Some(0);
        self.stop_children();
    }

    /// Asks all child processes to exit.
    fn stop_children(&mut self) {
        self.deferred_signal = None;
        self.old_processes.terminate_all();
        if let Some(node) = &mut self.node {
            node.terminate();
        }
    }

    /// Returns whether the running process is a gateway. Only then may a second process start
    /// alongside it, because two nodes must never share a data directory.
    fn runs_gateway(&self) -> bool {
        self.node.as_ref().is_some_and(Node::may_serve_clients)
    }

    /// Handles one request from root or the agent's own account, and responds with the agent's
    /// current state.
    async fn reply(&mut self, mut stream: UnixStream) -> io::Result<()> {
        // Check the caller's uid, because any account on the host can connect to an abstract
        // socket.
        if ![0, current_uid()].contains(&stream.peer_cred()?.uid()) {
            return Ok(());
        }
        let (reader, mut writer) = stream.split();
        let mut reader = BufReader::new(reader.take(socket::MESSAGE_BYTES_MAX));
        let mut line = String::new();
        timeout(REQUEST_TIMEOUT, reader.read_line(&mut line)).await??;
        let request: AgentRequest = serde_json::from_str(&line)?;
        self.apply_request(&request);
        self.run_timers();
        let report = serde_json::to_string(&self.report())? + "\n";
        timeout(REQUEST_TIMEOUT, writer.write_all(report.as_bytes())).await??;
        if let AgentRequest::AwaitConfirmation = request {
            // The client records the deployment as confirmed in `state.json`, and then closes the
            // connection.
            let _ = timeout(CONFIRMATION_TIMEOUT, reader.read_line(&mut line)).await;
            self.read_state();
            let confirmed = self.state.current.as_ref();
            if let Some(node) = self.node.as_mut().filter(|it| Some(&it.deployment) == confirmed) {
                node.unconfirmed = None;
                self.old_processes.drain_predecessor();
            }
        }
        Ok(())
    }

    /// Applies a request. `Start` is only scheduled here; `run_timers` carries it out.
    fn apply_request(&mut self, request: &AgentRequest) {
        match request {
            AgentRequest::Report | AgentRequest::AwaitConfirmation => {}
            AgentRequest::Start { restarts: false, unconfirmed: None } if self.node.is_some() => {}
            AgentRequest::Start { unconfirmed, .. } => {
                self.next_unconfirmed.clone_from(unconfirmed);
                self.failed = None;
                self.restart_delay = RESTART_DELAY_MIN;
                self.start_at = Instant::now();
                self.stop_children();
            }
            AgentRequest::StartAlongside(timed)
                if self.runs_gateway() && self.old_processes.predecessor.is_none() =>
            {
                self.old_processes.predecessor = self.node.take();
                self.next_unconfirmed = Some(timed.clone());
                self.failed = None;
                self.start();
            }
            AgentRequest::StartAlongside(timed) => {
                self.apply_request(&AgentRequest::Start {
                    restarts: true,
                    unconfirmed: Some(timed.clone()),
                });
            }
            AgentRequest::Undo(unconfirmed) => {
                let running = self.node.as_ref().and_then(|node| node.unconfirmed.as_ref());
                if running.is_some_and(|timed| timed.unconfirmed == *unconfirmed) {
                    self.roll_back(
                        "the process was not healthy after its restart",
                        Node::terminate,
                    );
                }
            }
            AgentRequest::Stop => self.stop(),
        }
    }

    fn report(&self) -> Report {
        // If no current process is running, report an old one that is still stopping, because the
        // next start has to wait for it to exit.
        let stopping = self.old_processes.all().find(|node| node.kill_at.is_some());
        let awaited_dir = self.data.as_ref().filter(|_| self.waits_for_disk_since.is_some());
        Report {
            node: self.node.as_ref().or(stopping).map(Node::describe),
            old_processes: self.old_processes.all().map(Node::describe).collect(),
            can_start_alongside: self.runs_gateway(),
            failed: self.failed.clone(),
            waits_for: awaited_dir.map(|data| data.path.display().to_string()),
        }
    }
}
