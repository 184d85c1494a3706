//! Accesses a node over ssh. Each request runs in its own task, so that the connection to a slow
//! host stays usable if `paxosctl` stops waiting for the response.

use std::sync::Arc;
use std::time::Duration;

use api::format::sanitize_word;
use api::status::NodeStatus;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hosts::{Host, Inventory};
use paxos_host::protocol::{AskNode, Output};
use tokio::sync::{OnceCell, Semaphore};

use super::{Node, Nodes, Users};
use crate::discovery::cluster_state::{self, NodeReport};
use crate::error::{Error, Kind, Result};
use crate::manage::admin::RESPONSE_TIMEOUT;
use crate::remote::audit;
use crate::remote::fleet::{Fleet, Member};
use crate::remote::ssh::{Destination, Session};

/// How long the remaining hosts get to write an audit log entry after the first hosts have done so.
const AUDIT_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct HostNode {
    /// The cluster name from the inventory. `None` if a plan has already checked the hosts.
    cluster: Option<String>,
    login: Arc<Login>,
    status: OnceCell<Box<NodeStatus>>,
}

#[derive(Debug)]
struct Login {
    host: Arc<Host>,
    destination: Destination,
    /// Limits the number of concurrent ssh logins. Shared by all hosts.
    permits: Arc<Semaphore>,
    outcome: OnceCell<Result<Session>>,
}

impl Login {
    /// Logs in on the first call, and reuses the outcome afterward.
    async fn member(&self) -> Result<Member> {
        let connect = || async {
            let _permit = self.permits.acquire().await.expect("the semaphore is never closed");
            Session::connect(&self.destination).await
        };
        let session = self.outcome.get_or_init(connect).await.clone()?;
        Ok(Member { host: self.host.clone(), session })
    }
}

impl HostNode {
    /// Returns a `HostNode` for each of `hosts`. At most `parallel` ssh logins run concurrently.
    pub fn all(inventory: &Inventory, hosts: &[&Host], parallel: usize) -> Vec<HostNode> {
        let permits = Arc::new(Semaphore::new(parallel.max(1)));
        let node = |&host: &&Host| HostNode {
            cluster: Some(inventory.cluster.name.clone()),
            login: Arc::new(Login {
                host: Arc::new(host.clone()),
                destination: Destination::of(inventory, host),
                permits: permits.clone(),
                outcome: OnceCell::new(),
            }),
            status: OnceCell::new(),
        };
        hosts.iter().map(node).collect()
    }

    async fn report(&self) -> Result<NodeReport> {
        let login = self.login.clone();
        in_task(async move { cluster_state::read_one(login.member().await?).await }).await
    }

    /// Returns the node's status. Fails unless the node responds and belongs to the inventory's
    /// cluster.
    async fn read_status(&self) -> Result<Box<NodeStatus>> {
        match self.report().await? {
            NodeReport::Running(status) => match &self.cluster {
                Some(wanted) if *wanted != status.cluster => {
                    let found = sanitize_word(&status.cluster);
                    let problem = format!("the node belongs to cluster {found}, not to {wanted}");
                    Err(Error::new(Kind::Guard, problem))
                }
                _ => Ok(status),
            },
            NodeReport::Stopped => Err(Error::new(Kind::Remote, "no node is running on this host")),
            NodeReport::Unresponsive => {
                Err(Error::new(Kind::Unavailable, "the node is not responding"))
            }
        }
    }

    /// Returns the node's status, if it has been read and the node belongs to the same cluster as
    /// `users`.
    fn status_in(&self, users: &Users) -> Option<&NodeStatus> {
        self.status.get().map(Box::as_ref).filter(|it| it.cluster_uuid == users.cluster_uuid)
    }
}

impl Node for HostNode {
    fn name(&self) -> &str {
        &self.login.host.name
    }

    async fn cluster_uuid(&self) -> Result<String> {
        Ok(self.status.get_or_try_init(|| self.read_status()).await?.cluster_uuid.clone())
    }

    async fn is_stopped(&self) -> bool {
        matches!(self.report().await, Ok(NodeReport::Stopped))
    }

    async fn run(&self, arguments: Vec<String>) -> Result<Output> {
        let login = self.login.clone();
        let request = AskNode { arguments, seconds: RESPONSE_TIMEOUT.as_secs() };
        in_task(async move { login.member().await?.call("query the node", request).await }).await
    }
}

impl Nodes<HostNode> {
    /// Returns the nodes of `fleet` whose id `is_wanted`.
    pub(crate) fn of(fleet: &Fleet, is_wanted: impl Fn(u32) -> bool) -> Nodes<HostNode> {
        let node = |member: &Member| HostNode {
            cluster: None,
            login: Arc::new(Login {
                host: member.host.clone(),
                destination: member.session.destination().clone(),
                permits: Arc::new(Semaphore::new(1)),
                outcome: OnceCell::from(Ok(member.session.clone())),
            }),
            status: OnceCell::new(),
        };
        let all = fleet.members.iter().filter(|it| is_wanted(it.host.id)).map(node).collect();
        Nodes { all, retry_timeout: RESPONSE_TIMEOUT }
    }

    /// Returns whether any of the nodes that responded serves clients without authentication.
    pub fn is_open(&self, users: &Users) -> bool {
        self.all.iter().filter_map(|node| node.status_in(users)).any(NodeStatus::is_open)
    }

    /// Returns the names of all members known to the nodes that responded. Some may be missing from
    /// the inventory.
    pub fn members(&self, users: &Users) -> Vec<String> {
        let statuses = self.all.iter().filter_map(|node| node.status_in(users));
        let members = statuses.flat_map(|status| &status.configuration.members);
        members.map(|member| member.name.clone()).collect()
    }

    /// Writes an entry to each responding host's audit log. Returns false if no host wrote it. Once
    /// the required number of hosts has written it, waits at most `AUDIT_GRACE` for the others.
    pub async fn audit(&self, users: &Users, entry: &audit::Entry) -> bool {
        let write =
            async |node: &HostNode| audit::append_on(&node.login.member().await?, entry).await;
        let responded = self.all.iter().filter(|node| node.status_in(users).is_some());
        let mut writing: FuturesUnordered<_> = responded.map(&write).collect();
        let mut written = 0;
        while written < self.required_confirmations()
            && let Some(outcome) = writing.next().await
        {
            written += usize::from(outcome.is_ok());
        }
        let _ = tokio::time::timeout(AUDIT_GRACE, writing.count()).await;
        written > 0
    }
}

async fn in_task<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    tokio::spawn(work).await.expect("no request to a host panics")
}
