//! Starts and stops the gateway's threads.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};

use monitoring::http::server::HttpResponse;

use crate::endpoints::{self, Endpoints};
use crate::event_loop::{ControlRequest, EventLoop};
use crate::listener::Listener;
use crate::metrics::{Health, Metrics};
use crate::misconfiguration::Misconfiguration;
use crate::options::{Options, Update};
use crate::os;
use crate::report::Report;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot listen for clients at {0}: {1}")]
    Listen(SocketAddr, io::Error),
    #[error("cannot listen for clients at {0}: {1}")]
    Socket(PathBuf, io::Error),
    #[error("cannot listen for HTTP at {0}: {1}")]
    Http(SocketAddr, io::Error),
    #[error("cannot start the gateway: {0}")]
    System(#[from] io::Error),
}

/// A gateway running on its own thread. Dropping it has the same effect as [`Running::stop`].
pub struct Running {
    address: SocketAddr,
    metrics: Arc<Metrics>,
    must_stop: Arc<AtomicBool>,
    requests: Sender<ControlRequest>,
    thread: Option<JoinHandle<Result<(), Vec<Misconfiguration>>>>,
    _endpoints: Option<Endpoints>,
}

/// Opens the ports, raises the open file limit, and starts the gateway. Clients can connect
/// immediately, even if no node is running yet.
pub fn start(options: Options) -> Result<Running, StartError> {
    let listener =
        os::listen(options.listen).map_err(|error| StartError::Listen(options.listen, error))?;
    let running = start_at(options, listener, None)?;
    running.accept_clients();
    Ok(running)
}

/// Like [`start`], but with a listener from [`os::listen`] and a socket from
/// [`crate::listen_at_path`], which another process may share. The gateway accepts no clients until
/// [`Running::accept_clients`] is called.
pub fn start_at(
    options: Options,
    listener: TcpListener,
    socket: Option<UnixListener>,
) -> Result<Running, StartError> {
    let address = listener.local_addr()?;
    let mut listeners = vec![Listener::Tcp(mio::net::TcpListener::from_std(listener))];
    listeners.extend(socket.map(|it| Listener::Unix(mio::net::UnixListener::from_std(it), None)));
    if let Some(path) = &options.socket {
        listeners.push(Listener::at_path(path).map_err(|it| StartError::Socket(path.clone(), it))?);
    }
    let metrics = Arc::new(Metrics::new(options.memory_bytes_max, options.cluster_name.as_deref()));
    let mut endpoints = None;
    if let Some(http) = options.http {
        let metrics = Arc::clone(&metrics);
        // These endpoints expose only numbers, so they are open to whoever can reach the address.
        let served = os::listen(http).and_then(|port| {
            Endpoints::serve(port, None, move |path| endpoints::respond(path, &metrics))
        });
        endpoints = Some(served.map_err(|error| StartError::Http(http, error))?);
    }
    if !address.ip().to_canonical().is_loopback() {
        tracing::warn!(
            "other machines can connect to {address}, and their passwords and data are sent \
             unencrypted; prefer running a gateway on each machine, listening on 127.0.0.1"
        );
    }
    let event_loop =
        EventLoop::new(options, listeners, address, Report::new(Arc::clone(&metrics)))?;
    let must_stop = Arc::new(AtomicBool::new(false));
    let signal = Arc::clone(&must_stop);
    let (requests, receiver) = mpsc::channel();
    let thread = thread::Builder::new()
        .name("gateway".to_owned())
        .spawn(move || event_loop.run(&signal, &receiver))?;
    Ok(Running {
        address,
        metrics,
        must_stop,
        requests,
        thread: Some(thread),
        _endpoints: endpoints,
    })
}

impl Running {
    /// The address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether a new client would be served.
    pub fn is_ready(&self) -> bool {
        !self.has_exited() && self.metrics.health().readiness.is_ok()
    }

    /// Returns the body of the `/metrics` endpoint.
    pub fn metrics(&self) -> String {
        self.metrics.render()
    }

    pub fn health(&self) -> Health {
        self.metrics.health()
    }

    /// Returns the handler for the gateway's HTTP endpoints, for a caller that serves them from its
    /// own HTTP server.
    pub fn endpoints(&self) -> impl Fn(&str) -> HttpResponse + use<> {
        let metrics = Arc::clone(&self.metrics);
        move |path| endpoints::respond(path, &metrics)
    }

    pub fn update(&self, update: Update) {
        self.request(ControlRequest::Update(update));
    }

    pub fn accept_clients(&self) {
        self.request(ControlRequest::Accept);
    }

    /// Closes the listeners. The gateway serves its existing clients until they disconnect, and
    /// then exits.
    pub fn drain(&self) {
        self.request(ControlRequest::Drain);
    }

    fn request(&self, request: ControlRequest) {
        // This fails only if the event loop has exited.
        let _ = self.requests.send(request);
    }

    /// Whether the gateway has exited, because it finished draining or its startup failed.
    /// [`Running::stop`] returns the reasons for a failed startup.
    pub fn has_exited(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Replies to the commands already received, and closes all clients. Blocks for at most five
    /// seconds.
    pub fn stop(mut self) -> Result<(), Vec<Misconfiguration>> {
        self.join()
    }

    fn join(&mut self) -> Result<(), Vec<Misconfiguration>> {
        self.must_stop.store(true, Relaxed);
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(result)) => result,
            Some(Err(panic)) if !thread::panicking() => std::panic::resume_unwind(panic),
            _ => Ok(()),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.join();
    }
}
