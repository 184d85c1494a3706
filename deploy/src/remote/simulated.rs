//! The seam at which the simulator in `deploy/tests/simulator` replaces ssh and `paxos-host`.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use paxos_host::protocol::{AnyRequest, Failure};

use crate::error::Result;
use crate::remote::ssh::Destination;

pub trait Network: Send + Sync {
    fn connect<'a>(&'a self, to: &'a Destination) -> BoxFuture<'a, Result<Box<dyn Connection>>>;
}

/// A connection to one host. It closes when it is dropped.
pub trait Connection: Send + Sync {
    /// An `io::Error` means that the connection was lost.
    fn exchange(
        &mut self,
        request: AnyRequest,
    ) -> BoxFuture<'_, io::Result<Result<Response, Failure>>>;
}

pub struct Response {
    /// What the host streams before it responds.
    pub data: Vec<u8>,
    pub json: String,
}

tokio::task_local! {
    static NETWORK: Arc<dyn Network>;
}

/// Runs `command` so that all its logins go to `network`.
pub async fn run_in<T>(network: Arc<dyn Network>, command: impl Future<Output = T>) -> T {
    NETWORK.scope(network, command).await
}

pub(crate) fn network() -> Option<Arc<dyn Network>> {
    NETWORK.try_with(Arc::clone).ok()
}

/// Like [`tokio::spawn`], but the task logs in through the same network as its caller.
pub(crate) fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    match network() {
        Some(network) => tokio::spawn(run_in(network, task)),
        None => tokio::spawn(task),
    }
}
