//! Reads and changes a cluster's users, which are stored in its replicated log.
//!
//! Each request is sent to all nodes in parallel, and completes when two of them give the same
//! response. A change therefore never waits for a dead host, and a single compromised host can
//! neither block a change nor fake one. A change takes effect at most once, because it specifies
//! the revision of the user list that it is based on. This revision check also makes the operator
//! lock unnecessary.

mod connections;
pub mod on_disk;
mod on_host;
pub mod restored;

use std::collections::BTreeMap;
use std::time::Duration;

use api::admin::Request;
use api::format::{pluralize, sanitize_text};
use api::users::{NodeUsers, UserList};
use futures_util::stream::{FuturesUnordered, StreamExt};
use paxos_host::protocol::Output;
use tokio::time::Instant;

use crate::error::{Error, Kind, Result};
use crate::manage::admin::Rejection;
pub use crate::plan::users::{Change, Connections};
pub use api::users::Edit;
pub use on_host::HostNode;

/// The number of nodes that must give the same response.
const CONFIRMATIONS: usize = 2;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A way to send requests to one node. Requests that fail with [`Kind::Unavailable`] are retried.
pub trait Node {
    fn name(&self) -> &str;

    fn cluster_uuid(&self) -> impl Future<Output = Result<String>>;

    /// Returns true if the node is definitely not running, and therefore has no connections.
    fn is_stopped(&self) -> impl Future<Output = bool>;

    /// Runs the node binary with these arguments.
    fn run(&self, arguments: Vec<String>) -> impl Future<Output = Result<Output>>;
}

#[derive(Debug)]
pub struct Nodes<N> {
    pub all: Vec<N>,
    /// How long a request is retried.
    pub retry_timeout: Duration,
}

/// The users of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    pub cluster_uuid: String,
    pub list: UserList,
}

/// The outcome of a user change, according to one node.
#[derive(PartialEq, Eq)]
enum Verdict {
    Done,
    /// Another operator changed the same user.
    Conflict,
    Rejected(String),
}

impl<N: Node> Nodes<N> {
    pub async fn read(&self) -> Result<Users> {
        let read = async |node: &N| {
            Ok(Users { cluster_uuid: node.cluster_uuid().await?, list: list(node).await? })
        };
        self.query_until_agreement("cannot read the users, so nothing was changed", read).await
    }

    /// Applies a user change that was planned against `users`. After a [`Kind::Unknown`] error, the
    /// change may have taken effect, or may still do so.
    pub async fn change(&self, users: &Users, change: &Change) -> Result<()> {
        let headline = format!("cannot {change}");
        let attempt = async |node: &N| {
            if node.cluster_uuid().await? != users.cluster_uuid {
                return Err(Error::new(Kind::Guard, "the node belongs to another cluster"));
            }
            attempt_change(node, change).await
        };
        match self.query_until_agreement(&headline, attempt).await {
            Ok(Verdict::Done) => Ok(()),
            Ok(Verdict::Rejected(message)) => Err(Error::usage(headline).because(message)),
            Ok(Verdict::Conflict) => Err(Error::new(Kind::Outdated, headline)
                .because("another operator changed this user concurrently")
                .hint("`paxosctl user list` shows the users")),
            Err(error) => Err(Error { causes: error.causes, ..change.unknown_outcome() }),
        }
    }

    fn required_confirmations(&self) -> usize {
        CONFIRMATIONS.min(self.all.len())
    }

    /// Queries all nodes repeatedly until enough of them have given the same response.
    async fn query_until_agreement<T: Eq>(
        &self,
        headline: &str,
        query: impl AsyncFn(&N) -> Result<T>,
    ) -> Result<T> {
        let began = Instant::now();
        let query_after = async |pause: Duration, index: usize| {
            tokio::time::sleep(pause).await;
            (index, query(&self.all[index]).await)
        };
        let mut pending: FuturesUnordered<_> =
            (0..self.all.len()).map(|index| query_after(Duration::ZERO, index)).collect();
        let mut responses = BTreeMap::<usize, Result<T>>::new();
        while let Some((index, response)) = pending.next().await {
            responses.remove(&index);
            let is_worth_retry = match &response {
                Ok(value) => {
                    let agreeing = responses.values().flatten().filter(|other| *other == value);
                    if agreeing.count() + 1 >= self.required_confirmations() {
                        return response;
                    }
                    true
                }
                Err(error) => error.kind == Kind::Unavailable,
            };
            responses.insert(index, response);
            let has_enough_nodes = pending.len() + 1 >= self.required_confirmations();
            if is_worth_retry && has_enough_nodes && began.elapsed() < self.retry_timeout {
                pending.push(query_after(RETRY_INTERVAL, index));
            }
        }
        Err(self.no_agreement_error(headline, responses.into_values().map(Result::err).collect()))
    }

    /// Returns the error to report when too few nodes gave the same response, with one cause per
    /// node. `errors` holds each node's last error, or `None` if the node responded.
    fn no_agreement_error(&self, headline: &str, errors: Vec<Option<Error>>) -> Error {
        let responded = errors.iter().filter(|error| error.is_none()).count();
        let is_ssh_error = |error: &&Error| error.kind == Kind::Ssh;
        let unreached = errors.iter().flatten().filter(is_ssh_error).count();
        let mut error = match responded {
            0 if unreached == errors.len() => {
                let with_hints = errors.iter().flatten().find(|error| !error.hints.is_empty());
                let hints = with_hints.map(|error| error.hints.clone()).unwrap_or_default();
                Error { hints, ..Error::new(Kind::Ssh, headline) }
            }
            0 => Error::new(Kind::Unavailable, headline)
                .because("users are stored in the replicated log, so a majority of the nodes must be \
                     available")
                .hint("`paxosctl status` shows what is wrong. A new cluster needs `paxosctl up` first"),
            _ => Error::new(if unreached > 0 { Kind::Ssh } else { Kind::Remote }, headline)
                .because(format!(
                    "{} must give the same response, because a single host could be compromised",
                    pluralize(CONFIRMATIONS, "node")
                ))
                .hint("to trust a single host, select it with `-n NODE`"),
        };
        for (node, node_error) in self.all.iter().zip(errors) {
            error = match node_error {
                Some(node_error) => {
                    error.because_on(node.name(), Error { host: None, ..node_error })
                }
                None => {
                    error.because_on(node.name(), "no other node confirms this node's response")
                }
            };
        }
        error
    }
}

/// Sends a user change to a node, unless the node's user list already shows its outcome.
async fn attempt_change(node: &impl Node, change: &Change) -> Result<Verdict> {
    let before = list(node).await?;
    if let Some(verdict) = evaluate(change, &before) {
        return Ok(verdict);
    }
    let response = request(node, change.request(before.revision)).await?;
    // Reread the user list after a rejection, because the same change may have been applied through
    // another node first.
    let after = match &response {
        Ok(after) => after.list.clone(),
        Err(_) => list(node).await?,
    };
    match (evaluate(change, &after), response) {
        (Some(verdict), _) => Ok(verdict),
        (None, Err(Rejection { message, is_final: true })) => Ok(Verdict::Rejected(message)),
        (None, Err(Rejection { message, .. })) => Err(Error::new(Kind::Unavailable, message)),
        (None, Ok(_)) => {
            Err(Error::new(Kind::Unavailable, "the node's user list does not reflect the change"))
        }
    }
}

/// Returns whether `list` reflects this change or a conflicting change to the same user. Returns
/// `None` if the user is unchanged.
fn evaluate(change: &Change, list: &UserList) -> Option<Verdict> {
    let user = list.users.iter().find(|user| user.name == change.name);
    if change.is_reflected_in(user) {
        return Some(Verdict::Done);
    }
    (user != change.before.as_ref()).then_some(Verdict::Conflict)
}

async fn list(node: &impl Node) -> Result<UserList> {
    Ok(users_at(node).await?.list)
}

async fn users_at(node: &impl Node) -> Result<NodeUsers> {
    let response = request(node, Request::ListUsers).await?;
    response.map_err(|rejection| Error::new(Kind::Unavailable, rejection.message))
}

/// Sends a user management request. Returns `Ok(Err(rejection))` if the node rejects it.
async fn request(node: &impl Node, request: Request) -> Result<Result<NodeUsers, Rejection>> {
    let output = node.run(request.arguments()).await?;
    if let Some(rejection) = Rejection::of(&output) {
        return Ok(Err(rejection));
    }
    serde_json::from_str(&output.stdout).map(Ok).map_err(|cause| {
        // Sanitize serde's error, because it quotes text from the host.
        let cause = sanitize_text(&cause.to_string());
        Error::new(Kind::Remote, format!("the response is invalid: {cause:.200}"))
    })
}
