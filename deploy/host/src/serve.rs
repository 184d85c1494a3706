//! `paxos-host serve`: handles the requests of one `paxosctl` command, one at a time.
//!
//! When the connection closes, the process finishes the current request and exits. A kernel timer
//! kills it if a request takes too long, or if the holder of the operator lock goes silent.

use std::io::{self, BufRead, BufReader, Read, Stdin, Write};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use flate2::read::GzDecoder;
use serde::Serialize;

use crate::failure::{Context, Result};
use crate::files::{is_missing, last_lines};
use crate::lock::{self, Lock};
use crate::protocol::{
    AnyRequest, Directory, Exec, Failure, Frame, GREETING, Output, PIECE_BYTES, Put, PutTarget,
    Reachability, Request, SILENCE_MAX, VERSION,
};
use crate::site::{Privileges, Site};
use crate::{
    alerting, bundle, data, diagnosis, install, layout, logs, network, node, probe, process,
};
use crate::{reboot, supervisor, survey};

/// Extra time beyond a request's timeout before the process is killed, so that `paxosctl` reports
/// the timeout first.
const GRACE: Duration = Duration::from_secs(10);
/// How often the progress of an upload is reported.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
const AUDIT_BYTES_MAX: u64 = 4 << 20;

/// The operator lock, if this process holds it.
static LOCK: Mutex<Option<Lock>> = Mutex::new(None);
/// True if `paxosctl` has closed the connection.
static IS_DISCONNECTED: AtomicBool = AtomicBool::new(false);

/// Handles requests from stdin until the connection closes. Returns the exit code.
pub fn run(
    privileges: Privileges,
    deploy_dir: PathBuf,
    data_dir: PathBuf,
) -> std::result::Result<u8, Failure> {
    process::reset_inherited_state();
    let mut site = Site::enter(privileges, deploy_dir, data_dir);
    std::thread::spawn(watch_for_disconnect);
    write_all(&[format!("\n{GREETING} {VERSION}\n").as_bytes()])?;
    let mut input = BufReader::with_capacity(PIECE_BYTES, io::stdin());
    loop {
        // The idle timeout applies only to the lock holder. Zero means no timeout.
        set_kill_timer(if held_lock().is_some() { SILENCE_MAX } else { Duration::ZERO });
        let mut line = String::new();
        input.read_line(&mut line).cannot("read a request")?;
        if !line.ends_with('\n') {
            return Ok(0);
        }
        let request: AnyRequest = serde_json::from_str(&line).cannot("read a request")?;
        let timeout = request.timeout() + GRACE;
        set_kill_timer(timeout);
        let payload_bytes = if let AnyRequest::Put(put) = &request { put.bytes } else { 0 };
        let mut payload = Payload::new(&mut input, payload_bytes, timeout);
        let response = match &mut site {
            Ok(site) => reply(site, request, &mut payload),
            Err(failure) => Err(failure.clone()),
        };
        // Discard the rest of the payload, even if it was rejected, because the next request
        // follows it.
        io::copy(&mut payload, &mut io::sink()).cannot("read a file")?;
        let frame = response.unwrap_or_else(|failure| to_line(&Frame::<()>::Failed(failure)));
        write_all(&[frame.as_bytes()])?;
    }
}

/// Makes the kernel kill this process after `limit`, or never if it is zero. This works even if a
/// system call hangs.
fn set_kill_timer(limit: Duration) {
    // SAFETY: the call takes no pointers.
    unsafe { libc::alarm(u32::try_from(limit.as_secs()).unwrap_or(u32::MAX)) };
}

/// Waits for the connection to close, even while a request is running. Then records in the lock
/// file that the holder is about to exit, so that the next `paxosctl` command waits for the lock
/// instead of failing.
fn watch_for_disconnect() {
    let mut stdin = libc::pollfd { fd: 0, events: libc::POLLRDHUP, revents: 0 };
    // SAFETY: the pointer is valid for one element.
    while unsafe { libc::poll(&mut stdin, 1, -1) } < 0 {}
    IS_DISCONNECTED.store(true, Ordering::Relaxed);
    if let Some(lock) = &*held_lock() {
        let is_releasing = true;
        lock.write_holder(is_releasing);
    }
}

fn held_lock() -> MutexGuard<'static, Option<Lock>> {
    LOCK.lock().expect("no holder of this mutex panics")
}

/// The bytes that follow a request. A stalled transfer is subject to the idle timeout.
struct Payload<'a> {
    input: io::Take<&'a mut BufReader<Stdin>>,
    total_bytes: u64,
    reported_at: Instant,
    /// The timeout for processing the request after the payload's last byte has arrived.
    timeout: Duration,
}

impl Payload<'_> {
    fn new(input: &mut BufReader<Stdin>, total_bytes: u64, timeout: Duration) -> Payload<'_> {
        Payload {
            input: input.take(total_bytes),
            total_bytes,
            reported_at: Instant::now(),
            timeout,
        }
    }
}

impl Read for Payload<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        set_kill_timer(SILENCE_MAX);
        let count = self.input.read(buffer);
        set_kill_timer(self.timeout);
        let (count, missing_bytes) = (count?, self.input.limit());
        if count > 0 && (missing_bytes == 0 || self.reported_at.elapsed() >= REPORT_INTERVAL) {
            self.reported_at = Instant::now();
            let frame = to_line(&Frame::<()>::Received(self.total_bytes - missing_bytes));
            write_all(&[frame.as_bytes()])
                .map_err(|failure| io::Error::other(failure.to_string()))?;
        }
        Ok(count)
    }
}

/// Executes one request. Returns the final frame of the response, as a line.
fn reply(site: &mut Site, request: AnyRequest, payload: &mut (dyn Read + Send)) -> Result<String> {
    // Open and check the deploy directory first, except for `Bootstrap` and a plain `Exec`. Those
    // two may run with the login account's privileges, and access none of the node's files.
    if !matches!(request, AnyRequest::Exec(Exec { as_node: false, .. }) | AnyRequest::Bootstrap(_))
    {
        site.reopen_deploy_dir()?;
    }
    if request.needs_lock() && !held_lock().as_ref().is_some_and(|lock| lock.is_valid(&site.deploy))
    {
        return Err(Failure::LockLost);
    }
    let timeout = request.timeout();
    let send = &mut send_data;
    match request {
        AnyRequest::ReadSurvey(it) => respond_with(it, |it| survey::read(site, &it)),
        AnyRequest::ReadStatus(it) => {
            respond_with(it, |_| node::status(site, node::running_process(site)?.as_ref()))
        }
        AnyRequest::ReadFile(it) => respond_with(it, |it| site.deploy.read(it.0.name())),
        AnyRequest::ReadAudit(it) => respond_with(it, |it| send_audit(site, it.lines)),
        AnyRequest::ReadLogs(it) => respond_with(it, |it| match site.node {
            Some(_) if site.data.path.exists() => site.as_node(|| {
                logs::send(&site.data, &it, send, || IS_DISCONNECTED.load(Ordering::Relaxed))
            }),
            _ => send(b"nothing is installed here\n", 0),
        }),
        AnyRequest::ReadItem(it) => respond_with(it, |it| bundle::read(site, &it.0)),
        AnyRequest::ReadClock(it) => {
            respond_with(it, |_| Ok(jiff::Timestamp::now().as_millisecond()))
        }
        AnyRequest::RunProbe(it) => respond_with(it, |it| probe::run(site, &it)),
        AnyRequest::FindProgram(it) => respond_with(it, |it| probe::can_run_program(site, &it.0)),
        AnyRequest::CheckAlertmanagerConfig(it) => {
            respond_with(it, |it| alerting::check_config(site, &it))
        }
        AnyRequest::RunPromtool(it) => respond_with(it, |it| alerting::run_promtool(site, &it)),
        AnyRequest::Connect(it) => respond_with(it, |it| {
            let listeners = network::listeners().into_iter().map(|(address, _)| address).collect();
            Ok(Reachability { connections: network::connect_all(&it.0), listeners })
        }),
        AnyRequest::Exec(it) => respond_with(it, |it| exec(site, &it)),
        AnyRequest::AskNode(it) => respond_with(it, |it| {
            node::run_binary(site, &it.arguments, Duration::from_secs(it.seconds))
        }),
        AnyRequest::SendPatches(it) => respond_with(it, |it| node::patch(site, &it.0.0, timeout)),
        AnyRequest::ReadUsers(it) => respond_with(it, |it| data::read_users(site, &it, timeout)),
        AnyRequest::Download(it) => {
            respond_with(it, |it| node::download(site, &it.arguments, send))
        }
        AnyRequest::Bootstrap(it) => respond_with(it, |it| install::bootstrap(site, &it)),
        AnyRequest::TestReboot(it) => respond_with(it, |_| reboot::ensure_can_reboot(site)),
        AnyRequest::AppendAudit(it) => respond_with(it, |it| install::append_audit(site, &it.0)),

        AnyRequest::ShowLock(it) => respond_with(it, |_| lock::current_holder(&site.deploy)),
        AnyRequest::TestLock(it) => respond_with(it, |_| test_lock(site)),
        AnyRequest::TakeLock(it) => respond_with(it, |it| {
            install::create_deploy_dir(site)?;
            held_lock().take();
            let lock = Lock::take(&site.deploy, it.0)?;
            *held_lock() = Some(lock);
            Ok(())
        }),
        AnyRequest::RenewLock(it) => respond_with(it, |_| Ok(())),
        AnyRequest::ReleaseLock(it) => respond_with(it, |_| {
            held_lock().take();
            Ok(())
        }),
        AnyRequest::BreakLock(it) => respond_with(it, |_| site.deploy.remove(layout::LOCK)),

        AnyRequest::Put(it) => respond_with(it, |Put { place, digest, is_compressed, .. }| {
            let file: &mut (dyn Read + Send) =
                if is_compressed { &mut GzDecoder::new(payload) } else { payload };
            match place {
                PutTarget::Release => install::put_release(site, file, &digest),
                PutTarget::Backup => data::put_backup(site, file, &digest, timeout),
                PutTarget::RecoveredLog { id } => data::put_log(site, id, file, &digest),
            }
        }),
        AnyRequest::WriteFile(it) => {
            respond_with(it, |it| install::write_file(site, it.file, it.text.as_deref()))
        }
        AnyRequest::WriteSettings(it) => {
            respond_with(it, |it| install::write_settings(site, &it.0))
        }
        AnyRequest::WriteAccess(it) => {
            respond_with(it, |it| install::write_access(site, &it.text, it.reloads))
        }
        AnyRequest::WriteBackupJob(it) => {
            respond_with(it, |it| install::write_backup_job(site, it))
        }
        AnyRequest::ChangeReceivers(it) => {
            respond_with(it, |it| alerting::change_receivers(site, it))
        }
        AnyRequest::WriteAlertSecrets(it) => {
            respond_with(it, |it| install::write_secret(site, layout::ALERT_SECRETS, it.0))
        }
        AnyRequest::WriteCustomFiles(it) => {
            respond_with(it, |it| install::write_secret(site, layout::CUSTOM_FILES, it.0))
        }
        AnyRequest::SetUp(it) => respond_with(it, |it| install::set_up(site, it.0)),
        AnyRequest::Select(it) => respond_with(it, |it| supervisor::select(site, it.0)),
        AnyRequest::Start(it) => respond_with(it, |it| supervisor::start(site, it)),
        AnyRequest::Confirm(it) => respond_with(it, |it| supervisor::confirm(site, &it.0)),
        AnyRequest::Undo(it) => respond_with(it, |it| supervisor::undo(site, &it.0)),
        AnyRequest::Stop(it) => respond_with(it, |_| supervisor::stop(site)),
        AnyRequest::Hold(it) => respond_with(it, |_| supervisor::hold(site)),
        AnyRequest::KeepStopped(it) => respond_with(it, |_| supervisor::keep_stopped(site)),
        AnyRequest::Reboot(it) => {
            respond_with(it, |it| reboot::run(site, Duration::from_secs(it.seconds)))
        }
        AnyRequest::Format(it) => respond_with(it, |_| data::format(site)),
        AnyRequest::SkipRequest(it) => {
            respond_with(it, |it| data::skip_request(site, &it.position))
        }
        AnyRequest::Retire(it) => respond_with(it, |it| data::retire(site, &it)),
        AnyRequest::SetAside(it) => {
            respond_with(it, |it| data::set_aside(site, it.backup.as_deref()))
        }
        AnyRequest::ClearRecovery(it) => {
            respond_with(it, |it| data::clear_recovery(site, it.keeps_dir))
        }
        AnyRequest::Wipe(it) => respond_with(it, |it| data::wipe(site, &it)),
    }
}

/// Runs a request's handler and encodes its result as the final response frame. The signature
/// ensures that the result has the type that `paxosctl` expects.
fn respond_with<R: Request>(
    request: R,
    work: impl FnOnce(R) -> Result<R::Response>,
) -> Result<String> {
    Ok(to_line(&Frame::Done(work(request)?)))
}

fn to_line(frame: &Frame<impl Serialize>) -> String {
    serde_json::to_string(frame).expect("all keys are strings") + "\n"
}

fn send_data(bytes: &[u8], total_bytes: u64) -> Result<()> {
    write_all(&[to_line(&Frame::<()>::Data { bytes: bytes.len(), total_bytes }).as_bytes(), bytes])
}

fn write_all(parts: &[&[u8]]) -> Result<()> {
    let mut stdout = io::stdout().lock();
    let write_result = parts.iter().try_for_each(|part| stdout.write_all(part));
    write_result.and_then(|()| stdout.flush()).cannot("respond to paxosctl")
}

/// Sends the last `lines` lines of the audit log to `paxosctl`.
fn send_audit(site: &Site, lines: usize) -> Result<()> {
    let text = match site.deploy.read_tail(layout::AUDIT, AUDIT_BYTES_MAX) {
        Err(error) if is_missing(&error) => return Ok(()),
        text => text.cannot(site.deploy.describe_action("read", layout::AUDIT))?,
    };
    last_lines(&text, lines)
        .as_bytes()
        .chunks(PIECE_BYTES)
        .try_for_each(|piece| send_data(piece, 0))
}

/// Fails if the lock file cannot be written. Creates nothing. If the lock file already exists, the
/// check passes even on a full disk, so that the node can still be stopped.
fn test_lock(site: &Site) -> Result<()> {
    let should_create = false;
    match lock::open(&site.deploy, should_create) {
        Ok(_) => Ok(()),
        Err(error) if is_missing(&error) && !site.deploy.is_missing() => {
            diagnosis::try_to_write(site, Directory::Deploy, |_| Ok(()))
        }
        Err(error) => {
            diagnosis::ensure_usable(site, Directory::Deploy)?;
            if !is_missing(&error) {
                return Err(error).cannot(site.deploy.describe_action("write", layout::LOCK));
            }
            diagnosis::try_to_write(site, Directory::Deploy, |_| Ok(()))
        }
    }
}

/// Runs a shell command, either as the node's account or as this process's account.
fn exec(site: &Site, Exec { line, as_node, seconds }: &Exec) -> Result<Output> {
    let run = |command: &mut Command| {
        process::run(command.args(["-c", line]), "", Duration::from_secs(*seconds))
    };
    if !as_node {
        return run(Command::new("/bin/sh").env("PATH", process::search_path()).env("LC_ALL", "C"));
    }
    let mut command = site.account()?.command("/bin/sh");
    if !site.deploy.is_missing() {
        command.current_dir(&site.deploy.path);
    }
    site.as_node(|| run(&mut command))
}
