//! The mailboxes shared by the consensus thread and the data thread. A thread holds a lock only
//! long enough to post or take a message, so neither ever waits for the other's work.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};

use crate::client_tls::ClientTls;
use crate::exchange::{PatchReply, ToConsensus, ToData, UsersReply};
use store::UsersRequest;

/// How long after [`ControlRequest::CloseConnections`] the node starts rejecting requests that are
/// still waiting.
pub const REJECT_AFTER_US: u64 = 900_000;

pub struct Mailboxes {
    to_data: Mutex<ToData>,
    to_consensus: Mutex<ToConsensus>,
    requests: mpsc::UnboundedSender<ControlRequest>,
    pub wake_data: Notify,
    /// Also notified by the threads that write to disk.
    pub wake_consensus: Arc<Notify>,
    /// Set when the data thread has finished [`ControlRequest::CloseConnections`].
    pub has_closed_connections: AtomicBool,
}

/// A request to the data thread that does not come from the log.
pub enum ControlRequest {
    /// Sets whether clients may skip authentication. The callback receives the number of
    /// connections closed.
    SetOpen(bool, Box<dyn FnOnce(usize) + Send>),
    /// Lists or changes the user accounts.
    Users(UsersRequest, UsersReply),
    /// Applies an encoded patch of `paxosctl undo`.
    Patch(Vec<u8>, PatchReply),
    /// Replaces the client port's TLS settings. `None` disables TLS.
    ReplaceTls(Option<ClientTls>),
    /// Replies to the requests already received, then closes all connections.
    CloseConnections,
    /// Sleeps for this duration. Used only by tests, through the `chaos` admin request.
    Sleep(Duration),
    Exit,
}

impl Mailboxes {
    pub fn new(
        wake_consensus: Arc<Notify>,
    ) -> (Arc<Mailboxes>, mpsc::UnboundedReceiver<ControlRequest>) {
        let (requests, receiver) = mpsc::unbounded_channel();
        let mailboxes = Mailboxes {
            to_data: Mutex::default(),
            to_consensus: Mutex::default(),
            requests,
            wake_data: Notify::new(),
            wake_consensus,
            has_closed_connections: AtomicBool::new(false),
        };
        (Arc::new(mailboxes), receiver)
    }

    pub fn to_data(&self) -> MutexGuard<'_, ToData> {
        self.to_data.lock().expect("lock is not poisoned")
    }

    pub fn to_consensus(&self) -> MutexGuard<'_, ToConsensus> {
        self.to_consensus.lock().expect("lock is not poisoned")
    }

    pub fn request(&self, request: ControlRequest) {
        // Sending fails only after `ControlRequest::Exit`.
        let _ = self.requests.send(request);
    }
}
