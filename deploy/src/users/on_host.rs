//! Reaches a node through ssh. The login and each request are tasks of their own. So the connection
//! to a slow host stays usable when the command stops waiting for its answer.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, Shared};
use futures_util::stream::{FuturesUnordered, StreamExt};
use hosts::{Host, Inventory};
use monitoring::status::NodeStatus;
use paxos_host::protocol::{AskNode, Output};
use tokio::sync::{OnceCell, Semaphore};

use super::{Node, Nodes, Users};
use crate::admin::ANSWER_WITHIN;
use crate::audit;
use crate::cluster_state::{self, NodeReport};
use crate::error::{Error, Kind, Result};
use crate::fleet::Member;
use crate::ssh::{Destination, Session};

/// Time for the other hosts to write an entry of the audit log, after the first hosts have done so.
const AUDIT_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct HostNode {
    name: String,
    /// The name of the cluster in the inventory.
    cluster: String,
    login: Shared<BoxFuture<'static, Result<Member>>>,
    status: OnceCell<Box<NodeStatus>>,
}

impl HostNode {
    /// Begins to log in to the hosts, at most `parallel` at once.
    pub fn connect(inventory: &Inventory, hosts: &[&Host], parallel: usize) -> Vec<HostNode> {
        let permits = Arc::new(Semaphore::new(parallel.max(1)));
        let mut nodes = Vec::new();
        for &host in hosts {
            let destination = Destination::of(inventory, host);
            let (name, cluster) = (host.name.clone(), inventory.cluster.name.clone());
            let (host, permits) = (Arc::new(host.clone()), permits.clone());
            let login = in_task(async move {
                let _permit = permits.acquire().await.expect("the semaphore is never closed");
                Ok(Member { host, session: Session::connect(&destination).await? })
            });
            nodes.push(HostNode { name, cluster, login: login.shared(), status: OnceCell::new() });
        }
        nodes
    }

    async fn read_status(&self) -> Result<Box<NodeStatus>> {
        match in_task(cluster_state::read_one(self.login.clone().await?)).await? {
            NodeReport::Running(status) if status.cluster == self.cluster => Ok(status),
            NodeReport::Running(_) => {
                Err(Error::new(Kind::Guard, "the node belongs to another cluster"))
            }
            NodeReport::Stopped => Err(Error::new(Kind::Remote, "no node runs on this host")),
            NodeReport::Silent => Err(Error::new(Kind::Unavailable, "the node does not answer")),
        }
    }

    /// Returns the status of the node, if it was read and the node belongs to the cluster of `users`.
    fn status_in(&self, users: &Users) -> Option<&NodeStatus> {
        self.status.get().map(Box::as_ref).filter(|it| it.cluster_uuid == users.cluster_uuid)
    }
}

impl Node for HostNode {
    fn name(&self) -> &str {
        &self.name
    }

    async fn cluster_uuid(&self) -> Result<String> {
        Ok(self.status.get_or_try_init(|| self.read_status()).await?.cluster_uuid.clone())
    }

    async fn run(&self, arguments: Vec<String>) -> Result<Output> {
        let member = self.login.clone().await?;
        let request = AskNode { arguments, seconds: ANSWER_WITHIN.as_secs() };
        in_task(async move { member.ask("ask the node", request).await }).await
    }
}

impl Nodes<HostNode> {
    /// Whether one of the nodes that have answered serves clients without a login.
    pub fn is_open(&self, users: &Users) -> bool {
        self.all.iter().filter_map(|node| node.status_in(users)).any(NodeStatus::is_open)
    }

    /// Writes an entry to the audit logs of the hosts that have answered. Returns false if no host
    /// has written it.
    pub async fn audit(&self, users: &Users, entry: &audit::Entry) -> bool {
        let write =
            async |node: &HostNode| audit::append_on(&node.login.clone().await?, entry).await;
        let answered = self.all.iter().filter(|node| node.status_in(users).is_some());
        let mut writing: FuturesUnordered<_> = answered.map(&write).collect();
        let mut written = 0;
        while written < self.witnesses()
            && let Some(outcome) = writing.next().await
        {
            written += usize::from(outcome.is_ok());
        }
        let _ = tokio::time::timeout(AUDIT_GRACE, writing.count()).await;
        written > 0
    }
}

fn in_task<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> BoxFuture<'static, T> {
    tokio::spawn(work).map(|ended| ended.expect("no request to a host panics")).boxed()
}
