//! A session with one host: sends requests over its ssh connection, one at a time.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::format::sanitize_text;
use api::messages::{Verb, message};
use hosts::HostKeys;
use paxos_host::protocol::{
    AnyRequest, Directory, Download, Downloaded, Failure, Holder, LockStatus, Put, PutTarget,
    Request, SILENCE_MAX,
};
use ring::digest::{Context, SHA256};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Mutex, MutexGuard};

use super::channel::{Channel, LONG_BYTES_MAX, Payload, Receiver};
use super::configuration::Options;
use super::destination::Destination;
use super::login::{Connection, is_listening};
use super::pool::Pool;
use super::text::excerpt;
use super::{hops, known_hosts, uploads};
use crate::digest;
use crate::error::{Error, Kind, LoginFailure, Result};
use crate::remote::{diagnosis, simulated};

/// Extra time added to a request's timeout, to allow for the round trip.
const GRACE: Duration = Duration::from_secs(5);

pub(super) static SHARED: Pool<Session> = Pool::new();

/// Called during a transfer with the number of bytes transferred so far and the total.
pub type OnProgress<'a> = &'a (dyn Fn(u64, u64) + Send + Sync);

/// One authenticated connection to a host. It closes when the last clone is dropped.
#[derive(Clone)]
pub struct Session(Arc<Shared>);

struct Shared {
    transport: Mutex<Transport>,
    destination: Destination,
}

enum Transport {
    Ssh(Box<SshTransport>),
    Simulated(Box<dyn simulated::Connection>),
}

struct SshTransport {
    /// The channel to `paxos-host`, or `None` after an interrupted request. In that case the next
    /// request starts a new `paxos-host`, which does not hold the operator lock.
    channel: Option<Channel>,
    connection: Connection,
}

/// Exclusive access to a session while its host reboots. All other requests wait, so they do not
/// notice the lost connection.
pub(crate) struct SuspendedSession<'a> {
    session: &'a Session,
    transport: MutexGuard<'a, Transport>,
}

impl SuspendedSession<'_> {
    pub(crate) async fn call<R: Request>(
        &mut self,
        action: &str,
        request: R,
    ) -> Result<R::Response> {
        self.session
            .exchange_on(
                &mut self.transport,
                action,
                request.into(),
                None,
                &mut Collector::expecting_no_data(),
            )
            .await
    }

    /// Opens a new session with the same host.
    pub(crate) async fn connect(&self) -> Result<Session> {
        Session::connect(&self.session.0.destination).await
    }

    /// Resumes this session, taking over the `new` session's connection.
    pub(crate) async fn resume(mut self, new: Session) {
        std::mem::swap(&mut *self.transport, &mut *new.0.transport.lock().await);
    }
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Session").field(&self.name()).finish()
    }
}

impl Session {
    /// Logs in, and starts `paxos-host`.
    pub async fn connect(destination: &Destination) -> Result<Session> {
        let transport = match simulated::network() {
            Some(network) => Transport::Simulated(network.connect(destination).await?),
            None => Transport::Ssh(Box::new(Session::log_in(destination).await?)),
        };
        let (transport, destination) = (Mutex::new(transport), destination.clone());
        Ok(Session(Arc::new(Shared { transport, destination })))
    }

    async fn log_in(destination: &Destination) -> Result<SshTransport> {
        let options = Options::of(destination).await?;
        let log_in = || hops::log_in(destination, &options);
        let accepts_new = destination.ssh.host_keys == HostKeys::AcceptNew;
        let connection = match log_in().await {
            Err(error) if accepts_new && error.login == Some(LoginFailure::UnknownKey) => {
                known_hosts::record_new(destination).await?;
                log_in().await?
            }
            outcome => outcome?,
        };
        let channel = Channel::open(&connection, destination).await?;
        Ok(SshTransport { channel: Some(channel), connection })
    }

    /// Like [`Session::connect`], but reuses the session from an earlier call while it works.
    pub async fn shared(destination: &Destination) -> Result<Session> {
        if simulated::network().is_some() {
            return Session::connect(destination).await;
        }
        let mut key = destination.clone();
        key.ssh.connect_timeout = Duration::ZERO;
        SHARED.get(key, Session::is_alive, Box::pin(Session::connect(destination))).await
    }

    /// Returns whether [`Session::shared`] has been called for this host.
    pub fn is_shared(name: &str) -> bool {
        simulated::network().is_some() || SHARED.has(|destination| destination.name == name)
    }

    fn is_alive(&self) -> bool {
        match self.0.transport.try_lock().as_deref() {
            Ok(Transport::Ssh(ssh)) => is_listening(ssh.connection.socket()),
            _ => true,
        }
    }

    pub(crate) async fn suspend(&self) -> SuspendedSession<'_> {
        SuspendedSession { session: self, transport: self.0.transport.lock().await }
    }

    pub fn name(&self) -> &str {
        &self.0.destination.name
    }

    pub(crate) fn destination(&self) -> &Destination {
        &self.0.destination
    }

    /// Returns whether a request is in progress.
    pub(crate) fn is_busy(&self) -> bool {
        self.0.transport.try_lock().is_err()
    }

    /// Sends a request and returns its response. `action` describes the action in errors.
    pub async fn call<R: Request>(&self, action: &str, request: R) -> Result<R::Response> {
        self.exchange(action, request, None, &mut Collector::expecting_no_data()).await
    }

    /// Sends a request, and returns all data that the host streams back as one string.
    pub async fn collect(&self, action: &str, request: impl Request) -> Result<String> {
        let mut collector = Collector::new(LONG_BYTES_MAX);
        self.exchange(action, request, None, &mut collector).await?;
        Ok(String::from_utf8_lossy(&collector.bytes).into_owned())
    }

    /// Sends a request, and passes the data that the host streams back to `on_line`, line by line.
    pub async fn follow(
        &self,
        action: &str,
        request: impl Request,
        on_line: impl FnMut(&str) + Send,
    ) -> Result<()> {
        self.exchange(action, request, None, &mut Lines { unfinished: Vec::new(), on_line })
            .await
            .map(drop)
    }

    /// Copies a local file to the host, which verifies its SHA-256 `digest`.
    pub async fn upload(
        &self,
        action: &str,
        local: &Path,
        place: PutTarget,
        digest: &str,
        progress: OnProgress<'_>,
    ) -> Result<()> {
        let unreadable = |error: io::Error| self.error(Kind::Usage, action).because(error);
        let is_distant = match &*self.0.transport.lock().await {
            Transport::Ssh(ssh) => ssh.channel.as_ref().is_none_or(|it| it.is_distant),
            Transport::Simulated(_) => false,
        };
        let is_compressed = is_distant && matches!(place, PutTarget::Release);
        let (bytes, mut source): (u64, Box<dyn AsyncRead + Send + Unpin>) = if is_compressed {
            let (name, path) = (local.display().to_string(), local.to_owned());
            let packed = uploads::compressed(&name, || std::fs::read(path)).await;
            let packed = packed.map_err(unreadable)?;
            (packed.len() as u64, Box::new(io::Cursor::new(packed)))
        } else {
            let file = std::fs::File::open(local).map_err(unreadable)?;
            let bytes = file.metadata().map_err(unreadable)?.len();
            (bytes, Box::new(tokio::fs::File::from_std(file).take(bytes)))
        };
        let put = Put { place, bytes, is_compressed, digest: digest.to_owned() };
        let payload: Payload<'_> = (&mut source, &|arrived| progress(arrived, bytes));
        let _permit = uploads::permit().await;
        self.exchange(action, put, Some(payload), &mut Collector::expecting_no_data()).await
    }

    /// Runs the node binary with these arguments, and writes the file that it outputs to `out`.
    pub async fn download(
        &self,
        action: &str,
        arguments: Vec<String>,
        out: &mut (dyn AsyncWrite + Unpin + Send),
        progress: OnProgress<'_>,
    ) -> Result<Downloaded> {
        let mut saver =
            Saver { out, progress, digest: Context::new(&SHA256), bytes: 0, failure: None };
        let downloaded = self.exchange(action, Download { arguments }, None, &mut saver).await;
        if let Some(error) = saver.failure.or(saver.out.flush().await.err()) {
            return Err(
                Error::usage(format!("cannot write the received data ({action})")).because(error)
            );
        }
        let downloaded = downloaded?;
        if downloaded.digest != digest::finish(saver.digest) {
            return Err(self
                .error(Kind::Ssh, action)
                .because(
                    "the received data is corrupt: its digest does not match the one on the host",
                )
                .hint("run the command again"));
        }
        Ok(downloaded)
    }

    /// Waits until no other request is in progress, then sends this one and returns its response.
    async fn exchange<R: Request>(
        &self,
        action: &str,
        request: R,
        payload: Option<Payload<'_>>,
        receiver: &mut impl Receiver,
    ) -> Result<R::Response> {
        let transport = &mut *self.0.transport.lock().await;
        self.exchange_on(transport, action, request.into(), payload, receiver).await
    }

    /// Sends a request and waits for its response. Opens a new channel if the previous request was
    /// interrupted.
    async fn exchange_on<T: DeserializeOwned>(
        &self,
        transport: &mut Transport,
        action: &str,
        request: AnyRequest,
        payload: Option<Payload<'_>>,
        receiver: &mut impl Receiver,
    ) -> Result<T> {
        tracing::info!(host = self.name(), "{action}");
        let lost_error = |cause: io::Error| {
            let error = self.error(Kind::Ssh, action).because(cause);
            error.hint("check the host and the network, then run the command again")
        };
        let transport = match transport {
            Transport::Ssh(ssh) => ssh,
            Transport::Simulated(connection) => {
                let response = connection.exchange(request).await.map_err(lost_error)?;
                let simulated::Response { data, json } =
                    response.map_err(|it| self.explain(action, it))?;
                if !data.is_empty() {
                    receiver.receive(&data, data.len() as u64).await.map_err(lost_error)?;
                }
                return serde_json::from_str(&json).map_err(|cause| lost_error(cause.into()));
            }
        };
        // Take the channel, so that dropping this future also discards the channel and the unread
        // rest of its response.
        let mut channel = match transport.channel.take() {
            Some(channel) => channel,
            None => Box::pin(Channel::open(&transport.connection, &self.0.destination)).await?,
        };
        let time_limit = request.timeout();
        // The channel enforces the timeouts of an upload, which has no fixed deadline.
        let with_grace = if payload.is_some() { Duration::MAX } else { time_limit + GRACE };
        let exchanged =
            tokio::time::timeout(with_grace, channel.exchange(&request, payload, receiver)).await;
        let timeout_error =
            || io::Error::other(format!("the host did not respond within {time_limit:?}"));
        let response = exchanged.unwrap_or_else(|_| Err(timeout_error())).map_err(lost_error)?;
        transport.channel = Some(channel);
        response.map_err(|failure| self.explain(action, failure))
    }

    /// Converts a failure reported by the host into an error for the operator.
    fn explain(&self, action: &str, failure: Failure) -> Error {
        let Destination { name, role, deploy_dir, data_dir, .. } = &self.0.destination;
        let error = |kind| self.error(kind, action);
        match failure {
            Failure::DirectoryProblem(problem) => {
                let directory =
                    if problem.directory == Directory::Deploy { deploy_dir } else { data_dir };
                let diagnosis = diagnosis::explain(name, *role, directory, &problem);
                error(Kind::Remote).because(diagnosis.cause).hint(diagnosis.remedy)
            }
            Failure::Locked(held) => with_lock_holder(error(Kind::Lock), held),
            Failure::LockLost => error(Kind::Lock).because(
                "the lock that this command held has expired or was removed by another \
                     operator",
            ),
            Failure::Disk(text) => error(Kind::Remote)
                .because(excerpt(&text, 8))
                .hint(message!(Verb::Check.on(name), " shows what is wrong with the directories")),
            Failure::BadBackup(text) => error(Kind::Usage).because(excerpt(&text, 8)).hint(
                "the file is corrupt, is not a backup, or was written by a newer release: use \
                 another backup",
            ),
            Failure::Other(text) => error(Kind::Remote).because(excerpt(&text, 12)),
        }
    }

    pub(crate) fn error(&self, kind: Kind, action: &str) -> Error {
        Error::new(kind, format!("cannot {action}")).on(self.name())
    }
}

/// Extends `error` with who holds the operator lock and what the operator can do about it.
fn with_lock_holder(
    error: Error,
    LockStatus { holder: Holder { who, what, since, .. }, is_ending }: LockStatus,
) -> Error {
    let [who, what, since] = [who, what, since].map(|text| sanitize_text(&format!("{text:.200}")));
    let error = error.because(match who.is_empty() {
        true => "another operator holds the lock".to_owned(),
        false => format!("{who} has held the lock for {what:?} since {since}"),
    });
    if is_ending {
        return error.because("that command has exited, but the host is still processing its last request").hint(
            "run the command again later. If the request hangs, for example because of a broken disk, \
             `paxosctl debug lock release` removes the lock",
        );
    }
    error
        .because(format!(
            "the lock is released when that command finishes, or {} s after it loses its \
             connection",
            SILENCE_MAX.as_secs()
        ))
        .hint(
            "try again later, or wait for the lock with `--lock-wait 15m`. If you are sure that \
             the other command has exited, `paxosctl debug lock release` removes the lock",
        )
}

struct Collector {
    bytes: Vec<u8>,
    bytes_max: u64,
}

impl Collector {
    /// Returns a collector for a request whose response must not contain data frames.
    fn expecting_no_data() -> Collector {
        Collector::new(0)
    }

    fn new(bytes_max: u64) -> Collector {
        Collector { bytes: Vec::new(), bytes_max }
    }
}

impl Receiver for Collector {
    async fn receive(&mut self, bytes: &[u8], _: u64) -> io::Result<()> {
        self.bytes.extend(bytes);
        if self.bytes.len() as u64 > self.bytes_max {
            return Err(io::Error::other(format!(
                "the host's response exceeds {} KiB",
                self.bytes_max >> 10
            )));
        }
        Ok(())
    }
}

struct Lines<F> {
    unfinished: Vec<u8>,
    on_line: F,
}

impl<F: FnMut(&str) + Send> Receiver for Lines<F> {
    async fn receive(&mut self, bytes: &[u8], _: u64) -> io::Result<()> {
        const LINE_BYTES_MAX: usize = 64 << 10;
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.unfinished.extend(part);
            if part.ends_with(b"\n") || self.unfinished.len() > LINE_BYTES_MAX {
                (self.on_line)(String::from_utf8_lossy(&self.unfinished).trim_end_matches('\n'));
                self.unfinished.clear();
            }
        }
        Ok(())
    }
}

struct Saver<'a> {
    out: &'a mut (dyn AsyncWrite + Unpin + Send),
    progress: OnProgress<'a>,
    digest: Context,
    bytes: u64,
    /// The error from writing to `out`, kept separately so that it is not blamed on the host.
    failure: Option<io::Error>,
}

impl Receiver for Saver<'_> {
    async fn receive(&mut self, bytes: &[u8], total_bytes: u64) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        if self.bytes > total_bytes {
            return Err(io::Error::other("the host sent more data than it announced"));
        }
        self.digest.update(bytes);
        if let Err(error) = self.out.write_all(bytes).await {
            return Err(self.failure.insert(error).kind().into());
        }
        (self.progress)(self.bytes, total_bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn host_cannot_send_more_data_than_a_request_expects() {
        Collector::new(0).receive(b"x", 0).await.unwrap_err();
        let mut collector = Collector::new(3);
        collector.receive(b"ab", 0).await.unwrap();
        collector.receive(b"cd", 0).await.unwrap_err();

        let (mut out, digest) = (Vec::new(), Context::new(&SHA256));
        let mut saver =
            Saver { out: &mut out, progress: &|_, _| (), digest, bytes: 0, failure: None };
        saver.receive(b"ab", 3).await.unwrap();
        saver.receive(b"cd", 3).await.unwrap_err();
        assert_eq!(out, b"ab");
    }

    #[tokio::test]
    async fn endless_log_line_is_delivered_in_parts() {
        let mut lengths = Vec::new();
        let mut lines =
            Lines { unfinished: Vec::new(), on_line: |line: &str| lengths.push(line.len()) };
        for part in [&b"a"[..], b"b\nc\n", &[b'x'; 40_000], &[b'x'; 40_000], b"x"] {
            lines.receive(part, 0).await.unwrap();
        }
        assert_eq!(lengths, [2, 1, 80_000]);
    }
}
