//! The ssh connections that `paxosctl status` uses when HTTP is not enough.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hosts::{Host, Inventory};
use monitoring::sample::{Failure, Target};
use monitoring::scrape::Fallback;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::discovery::cluster_state;
use crate::remote::fleet::{Fleet, Member};
use crate::remote::simulated;
use crate::remote::ssh::{Destination, Session, direct_address};

/// Timeout for sshd to accept a connection, which a running host does immediately.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between ssh attempts, because sshd blocks clients that connect too often.
pub const SSH_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The result of an ssh login. A failure carries the time at which it occurred.
type Login = Result<Member, (Instant, Failure)>;

/// The ssh connections to the hosts. Each one is opened on first use.
pub(super) struct Logins {
    inventory: Inventory,
    /// Keyed by host name.
    members: Mutex<BTreeMap<String, Login>>,
}

/// Returns a function that reads a node's status over ssh. If a session stops responding, the next
/// call logs in again.
pub(super) fn ssh_fallback(logins: Arc<Logins>) -> Fallback {
    Arc::new(move |target: Target| {
        let logins = logins.clone();
        Box::pin(async move {
            let read = cluster_state::status_over_ssh(&logins.member(&target.node).await?).await;
            if matches!(read, Err(Failure::NoResponse(_))) {
                logins.members.lock().await.remove(&target.node);
            }
            read
        })
    })
}

/// Opens an ssh session to a host. Errors are converted to the form that the status displays.
pub(super) async fn log_in(inventory: &Inventory, host: &Host) -> Result<Member, Failure> {
    let mut destination = Destination::of(inventory, host);
    // A jump host or a proxy may take longer than a host.
    if !Session::is_shared(&host.name) && direct_address(&destination).await.is_some() {
        destination.ssh.connect_timeout = destination.ssh.connect_timeout.min(CONNECT_TIMEOUT);
    }
    let is_node = host.is_node();
    let log_in = async move {
        match is_node {
            true => Session::connect(&destination).await,
            false => Session::shared(&destination).await,
        }
    };
    // Log in from a separate task, so that a poll timeout does not cancel the login while the user
    // is typing a password.
    simulated::spawn(log_in)
        .await
        .map_err(|ended| Failure::NoResponse(ended.to_string()))?
        .map(|session| Member { host: Arc::new(host.clone()), session })
        .map_err(|error| cluster_state::classify_login_failure(&error))
}

impl Logins {
    /// Starts with the connections that `fleet` already has.
    pub(super) fn new(inventory: &Inventory, fleet: &Fleet) -> Logins {
        let members =
            fleet.members.iter().map(|member| (member.host.name.clone(), Ok(member.clone())));
        Logins { inventory: inventory.clone(), members: Mutex::new(members.collect()) }
    }

    /// Returns the connection to a host, logging in if necessary. A recent failure is not retried.
    pub(super) async fn member(&self, name: &str) -> Result<Member, Failure> {
        match self.members.lock().await.get(name) {
            Some(Ok(member)) => return Ok(member.clone()),
            Some(Err((failed_at, failure))) if failed_at.elapsed() < SSH_RETRY_DELAY => {
                return Err(failure.clone());
            }
            _ => {}
        }
        let host = self.inventory.host(name).expect("each target is a host in the inventory");
        let connected =
            log_in(&self.inventory, host).await.map_err(|failure| (Instant::now(), failure));
        self.members.lock().await.insert(name.to_owned(), connected.clone());
        connected.map_err(|(_, failure)| failure)
    }
}
