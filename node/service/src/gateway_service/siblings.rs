//! Communication between the processes of one gateway. Each process listens on the Unix socket
//! `process-PID` in the data directory, which only the gateway's Unix user can connect to. A
//! connection carries a single one-byte request and one response.
//!
//! The processes may belong to different releases, so the protocol may only gain new requests, and
//! new fields that have a default.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::service::{Client, Status};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::timeout;

const SOCKET_PREFIX: &str = "process-";
/// The response is a [`Report`] as JSON.
const REQUEST_REPORT: u8 = b'r';
/// The response is one byte that carries the [`Ports`] file descriptors. A draining process sends
/// nothing.
const REQUEST_PORTS: u8 = b'p';
const PORTS_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);

pub(super) struct Ports {
    pub(super) clients: TcpListener,
    pub(super) http: TcpListener,
    /// The Unix socket for clients.
    pub(super) socket: Option<net::UnixListener>,
}

/// What this process makes available to the other processes of the same gateway.
pub(super) struct Offer {
    pub(super) status: Status,
    pub(super) clients: Vec<Client>,
    /// `None` once this process is draining.
    pub(super) ports: Option<Ports>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) status: Status,
    /// A few of the clients.
    pub(super) clients: Vec<Client>,
    #[serde(rename = "is_retired")]
    pub(super) is_draining: bool,
    /// Whether the latest request to this process failed, so that the status and metrics are from
    /// an earlier one. Set by the requesting process.
    #[serde(skip)]
    pub(super) is_stale: bool,
    /// The `/metrics` output of this process alone.
    pub(super) metrics: String,
}

/// An open handle to the data directory.
pub(crate) struct DataDir(File);

impl DataDir {
    pub(crate) fn open(data_dir: &Path) -> io::Result<DataDir> {
        File::open(data_dir).map(DataDir)
    }

    /// Returns a short alias for the directory, because its real path may be too long for a socket
    /// address.
    fn short_path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    fn socket(&self, pid: u32) -> PathBuf {
        self.short_path().join(format!("{SOCKET_PREFIX}{pid}"))
    }

    pub(super) fn has_own_socket(&self) -> bool {
        self.socket(std::process::id()).exists()
    }

    /// Returns how long ago a process started. It creates its socket at startup, in every release.
    pub(super) fn age_of(&self, pid: u32) -> Option<Duration> {
        fs::metadata(self.socket(pid)).ok()?.modified().ok()?.elapsed().ok()
    }

    pub(super) fn remove_socket(&self, pid: u32) {
        let _ = fs::remove_file(self.socket(pid));
    }

    /// Returns the pids of the gateway processes that have a socket in this directory. Some of them
    /// may have crashed.
    pub(super) fn pids(&self) -> Vec<u32> {
        let Ok(files) = fs::read_dir(self.short_path()) else { return Vec::new() };
        let pid_of = |file: fs::DirEntry| -> Option<u32> {
            file.file_name().to_str()?.strip_prefix(SOCKET_PREFIX)?.parse().ok()
        };
        files.flatten().filter_map(pid_of).collect()
    }

    pub(super) fn other_pids(&self) -> Vec<u32> {
        self.pids().into_iter().filter(|pid| *pid != std::process::id()).collect()
    }

    /// Starts the task that serves requests from the gateway's other processes.
    pub(super) async fn serve(
        &self,
        offer: watch::Receiver<Offer>,
        metrics: impl Fn() -> String + Send + Sync + 'static,
    ) -> io::Result<()> {
        self.remove_socket(std::process::id());
        let path = self.socket(std::process::id());
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600))?;
        tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => {
                        _ = timeout(REQUEST_TIMEOUT, handle_request(stream, &offer, &metrics)).await
                    }
                    Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
                }
            }
        });
        Ok(())
    }

    async fn send_request(&self, pid: u32, request: u8) -> io::Result<UnixStream> {
        let mut stream = UnixStream::connect(self.socket(pid)).await?;
        stream.write_u8(request).await?;
        Ok(stream)
    }

    pub(crate) async fn read(&self, pid: u32) -> io::Result<Report> {
        let mut json = Vec::new();
        self.send_request(pid, REQUEST_REPORT).await?.read_to_end(&mut json).await?;
        Ok(serde_json::from_slice(&json)?)
    }

    /// Gets the listening sockets for these addresses from another process of this gateway. Returns
    /// them with that process's pid.
    pub(super) async fn copy_ports(
        &self,
        clients: SocketAddr,
        http: SocketAddr,
    ) -> Option<(Ports, u32)> {
        for pid in self.other_pids() {
            let Ok(stream) = self.send_request(pid, REQUEST_PORTS).await else { continue };
            let received = stream.async_io(Interest::READABLE, || receive_ports(&stream));
            if let Ok(Ok(Some(ports))) = timeout(PORTS_TIMEOUT, received).await
                && ports.clients.local_addr().ok() == Some(clients)
                && ports.http.local_addr().ok() == Some(http)
            {
                return Some((ports, pid));
            }
        }
        None
    }
}

/// Returns whether a request's error means that the sibling process is gone.
pub(super) fn has_exited(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound)
}

async fn handle_request(
    mut stream: UnixStream,
    offer: &watch::Receiver<Offer>,
    metrics: &impl Fn() -> String,
) -> io::Result<()> {
    let request = stream.read_u8().await?;
    let report = match (request, &*offer.borrow()) {
        (REQUEST_REPORT, Offer { status, clients, ports }) => Report {
            clients: clients.clone(),
            status: status.clone(),
            is_draining: ports.is_none(),
            is_stale: false,
            metrics: metrics(),
        },
        (REQUEST_PORTS, Offer { ports: Some(ports), .. }) => return send_ports(&stream, ports),
        _ => return Ok(()),
    };
    stream.write_all(&serde_json::to_vec(&report)?).await
}

fn send_ports(stream: &UnixStream, ports: &Ports) -> io::Result<()> {
    let mut descriptors = vec![ports.clients.as_fd(), ports.http.as_fd()];
    descriptors.extend(ports.socket.as_ref().map(AsFd::as_fd));
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

fn receive_ports(stream: &UnixStream) -> io::Result<Option<Ports>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let Some(RecvAncillaryMessage::ScmRights(mut descriptors)) = control.drain().next() else {
        return Ok(None);
    };
    let both = descriptors.next().zip(descriptors.next());
    let socket = descriptors.next().map(net::UnixListener::from);
    Ok(both.map(|(clients, http)| Ports { clients: clients.into(), http: http.into(), socket }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_keeps_its_json_format() {
        test_support::samples::assert_round_trip::<Report>("sibling_report");
    }
}
