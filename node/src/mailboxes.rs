//! What the consensus thread and the data thread share. A thread holds a lock only to move a
//! message, so neither thread ever waits for the work of the other.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};

use crate::client_tls::ClientTls;
use crate::exchange::{ToConsensus, ToData, UsersAnswer};
use store::UsersRequest;

/// This long after [`Order::CloseConnections`], the node refuses the requests that still have to wait.
pub const REFUSES_AFTER_US: u64 = 900_000;

pub struct Mailboxes {
    to_data: Mutex<ToData>,
    to_consensus: Mutex<ToConsensus>,
    orders: mpsc::UnboundedSender<Order>,
    pub wake_data: Notify,
    /// The threads that write to the disk use this too.
    pub wake_consensus: Arc<Notify>,
    /// Set when the data thread has finished [`Order::CloseConnections`].
    pub has_closed_connections: AtomicBool,
}

/// An order for the data thread that does not come from the log.
pub enum Order {
    /// Sets whether clients need no login. The function gets the number of closed connections.
    SetOpen(bool, Box<dyn FnOnce(usize) + Send>),
    /// Lists or changes the users.
    Users(UsersRequest, UsersAnswer),
    /// Replaces the TLS settings of the client port. `None` turns TLS off.
    ReplaceTls(Option<ClientTls>),
    /// Answers the requests that have arrived, and closes all connections.
    CloseConnections,
    /// Does nothing for this time. Only for tests, which use the admin request `chaos`.
    Sleep(Duration),
    End,
}

impl Mailboxes {
    pub fn new(wake_consensus: Arc<Notify>) -> (Arc<Mailboxes>, mpsc::UnboundedReceiver<Order>) {
        let (orders, received) = mpsc::unbounded_channel();
        let mailboxes = Mailboxes {
            to_data: Mutex::default(),
            to_consensus: Mutex::default(),
            orders,
            wake_data: Notify::new(),
            wake_consensus,
            has_closed_connections: AtomicBool::new(false),
        };
        (Arc::new(mailboxes), received)
    }

    pub fn to_data(&self) -> MutexGuard<'_, ToData> {
        self.to_data.lock().expect("no holder of this lock panics")
    }

    pub fn to_consensus(&self) -> MutexGuard<'_, ToConsensus> {
        self.to_consensus.lock().expect("no holder of this lock panics")
    }

    pub fn order(&self, order: Order) {
        // Sending fails only after `Order::End`.
        let _ = self.orders.send(order);
    }
}
