//! Counts the connections that use each password.
//!
//! Each node knows only its own connections, so all nodes are queried. A compromised host can
//! trigger an unnecessary confirmation prompt, but cannot hide the connections of other nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::{Connections, Node, Nodes, RETRY_INTERVAL, Users, users_at};
use crate::error::{Error, Kind, Result};
use crate::poll::Poll;

/// Maximum time to wait for an unresponsive host.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);

impl<N: Node> Nodes<N> {
    /// Sums the connections for each password across the nodes, and records which nodes were not
    /// counted. `members` names all nodes in the cluster, including those that are not selected.
    pub async fn count_connections(&self, users: &Users, members: &[String]) -> Connections {
        let mut total = Connections::default();
        for name in members {
            if self.all.iter().all(|node| node.name() != name) {
                total.uncounted.insert(name.clone(), "the node was not queried".to_owned());
            }
        }
        let count = async |node: &N| {
            let counting = count_at(node, users, self.retry_timeout.min(COUNT_TIMEOUT / 2));
            let response = tokio::time::timeout(COUNT_TIMEOUT, counting).await;
            response.unwrap_or_else(|_| {
                Err(Error::new(Kind::Unavailable, "the host is not responding"))
            })
        };
        let responses = join_all(self.all.iter().map(&count)).await;
        for (node, response) in self.all.iter().zip(responses) {
            match response {
                Ok(counts) => {
                    for (fingerprint, count) in counts {
                        *total.counts.entry(fingerprint).or_default() += u64::from(count);
                    }
                }
                Err(error) => {
                    let why = Error { host: None, ..error }.to_string();
                    total.uncounted.insert(node.name().to_owned(), why);
                }
            }
        }
        total
    }
}

/// Returns one node's connection counts by password fingerprint. A stopped node has no connections.
/// Retries while the node has no leader, for example during an election.
async fn count_at(
    node: &impl Node,
    users: &Users,
    retry_timeout: Duration,
) -> Result<BTreeMap<String, u32>> {
    let poll = Poll::within(retry_timeout, RETRY_INTERVAL);
    loop {
        match count_once(node, users).await {
            Err(_) if node.is_stopped().await => return Ok(BTreeMap::new()),
            Err(error) if error.kind == Kind::Unavailable && poll.next_try().await => {}
            response => return response,
        }
    }
}

async fn count_once(node: &impl Node, users: &Users) -> Result<BTreeMap<String, u32>> {
    if node.cluster_uuid().await? != users.cluster_uuid {
        return Err(Error::new(Kind::Guard, "the node belongs to another cluster"));
    }
    Ok(users_at(node).await?.connections)
}
