//! The set of hosts that one `paxosctl` command works on. If one host fails, work on the others
//! continues.

use std::sync::Arc;

use api::format::{parse_sanitized, sanitize_text};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, StreamExt};
use paxos_host::protocol::{AskNode, Output, Request, TextFile, WriteFile};
use serde::de::DeserializeOwned;

use crate::error::{Error, Kind, Result};
use crate::remote::ssh::{Destination, Session, excerpt};

/// A connected host in a [`Fleet`]. It may be a gateway or a monitor, so it is not necessarily a
/// cluster member.
#[derive(Clone, Debug)]
pub struct Member {
    pub host: Arc<hosts::Host>,
    pub session: Session,
}

impl Member {
    /// Sends a request to the host. `action` describes the action for error messages.
    pub async fn call<R: Request>(&self, action: &str, request: R) -> Result<R::Response> {
        self.session.call(action, request).await
    }

    /// Runs the node binary with these arguments, and parses its JSON output.
    pub(crate) async fn run_node_command<T: DeserializeOwned>(
        &self,
        action: &str,
        arguments: Vec<String>,
        seconds: u64,
    ) -> Result<T> {
        let Output { status, stdout, stderr } =
            self.call(action, AskNode { arguments, seconds }).await?;
        if status != 0 {
            let error = self.session.error(Kind::Remote, action).because(excerpt(&stderr, 8));
            return Err(error.because(format!("exit status {status}")));
        }
        self.parse(action, &stdout)
    }

    /// Replaces a file in the deploy directory, or removes it if `text` is `None`.
    pub(crate) async fn write_file(&self, file: TextFile, text: Option<String>) -> Result<()> {
        self.call(&format!("write {}", file.name()), WriteFile { file, text }).await
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, action: &str, json: &str) -> Result<T> {
        // Sanitize serde's error, because it quotes text from the host in backticks.
        let cause = |error: serde_json::Error| sanitize_text(&error.to_string());
        parse_sanitized(json)
            .map_err(|it| self.session.error(Kind::Remote, action).because(cause(it)))
    }
}

#[derive(Clone, Debug, Default)]
pub struct Fleet {
    /// The connected hosts.
    pub members: Vec<Member>,
    /// One error for each host that could not be reached. The node on such a host may be healthy,
    /// so these errors are included whenever the cluster state is read.
    pub unreachable: Vec<Error>,
    parallel: usize,
}

/// Logs in to the hosts, at most `parallel` at a time. Errors from failed logins are kept in the
/// fleet. `destination` determines how to connect to a host, and is usually [`Destination::of`].
pub async fn connect(
    hosts: &[&hosts::Host],
    parallel: usize,
    destination: impl Fn(&hosts::Host) -> Destination,
) -> Fleet {
    let connect = async |host: &hosts::Host| {
        let session = Session::connect(&destination(host)).await?;
        Ok(Member { host: Arc::new(host.clone()), session })
    };
    let (members, unreachable) = split_errors(in_parallel(hosts.to_vec(), parallel, connect).await);
    Fleet { members, unreachable, parallel }
}

impl Fleet {
    pub(crate) fn of_one(member: Member) -> Fleet {
        Fleet { members: vec![member], unreachable: Vec::new(), parallel: 1 }
    }

    /// Returns the fleet's only host if it is a gateway or a monitor, or `None` for a fleet of
    /// nodes.
    pub fn service(&self) -> Option<&Member> {
        self.members.first().filter(|member| !member.host.is_node())
    }

    pub(crate) fn take_ids_of(&mut self, inventory: &hosts::Inventory) {
        for member in &mut self.members {
            if let Some(host) = inventory.host(&member.host.name) {
                member.host = Arc::new(host.clone());
            }
        }
    }

    pub fn member(&self, id: u32) -> Option<&Member> {
        self.members.iter().find(|member| member.host.id == id)
    }

    /// Runs `work` in parallel on the hosts that match `filter`. Returns the results in host order.
    pub async fn each<T>(
        &self,
        filter: impl Fn(&hosts::Host) -> bool,
        work: impl AsyncFn(Member) -> Result<T>,
    ) -> Vec<(Member, Result<T>)> {
        let selected = self.members.iter().filter(|member| filter(&member.host));
        let selected: Vec<Member> = selected.cloned().collect();
        let outcomes = in_parallel(selected.clone(), self.parallel, work).await;
        selected.into_iter().zip(outcomes).collect()
    }

    /// Like [`Fleet::each`], but returns an error if any host failed. Waits for all hosts to finish
    /// first.
    pub async fn all<T>(
        &self,
        filter: impl Fn(&hosts::Host) -> bool,
        work: impl AsyncFn(Member) -> Result<T>,
    ) -> Result<Vec<(Member, T)>> {
        let (results, errors) = self.gather_from(filter, work).await;
        Error::merge(errors)?;
        Ok(results)
    }

    /// Runs `work` in parallel on all hosts. Returns the successful hosts' results and the failed
    /// hosts' errors.
    pub async fn gather<T>(
        &self,
        work: impl AsyncFn(Member) -> Result<T>,
    ) -> (Vec<(Member, T)>, Vec<Error>) {
        self.gather_from(|_| true, work).await
    }

    pub(crate) async fn gather_from<T>(
        &self,
        filter: impl Fn(&hosts::Host) -> bool,
        work: impl AsyncFn(Member) -> Result<T>,
    ) -> (Vec<(Member, T)>, Vec<Error>) {
        let outcomes = self.each(filter, work).await.into_iter();
        split_errors(outcomes.map(|(member, outcome)| Ok((member, outcome?))))
    }
}

fn split_errors<T>(outcomes: impl IntoIterator<Item = Result<T>>) -> (Vec<T>, Vec<Error>) {
    let (mut results, mut errors) = (Vec::new(), Vec::new());
    for outcome in outcomes {
        match outcome {
            Ok(value) => results.push(value),
            Err(error) => errors.push(error),
        }
    }
    (results, errors)
}

/// Runs `work` on at most `parallel` inputs at a time. Returns the results in input order.
pub async fn in_parallel<A, T>(
    inputs: Vec<A>,
    parallel: usize,
    work: impl AsyncFn(A) -> T,
) -> Vec<T> {
    let mut results = Vec::from_iter(inputs.iter().map(|_| None));
    let mut tasks: Vec<LocalBoxFuture<'_, ()>> = Vec::new();
    for (input, result) in inputs.into_iter().zip(&mut results) {
        tasks.push(Box::pin(async { *result = Some(work(input).await) }));
    }
    run_all(tasks, parallel).await;
    results.into_iter().flatten().collect()
}

/// The tasks are trait objects, so that the scheduling code is not compiled again for each caller.
async fn run_all(tasks: Vec<LocalBoxFuture<'_, ()>>, parallel: usize) {
    stream::iter(tasks).for_each_concurrent(parallel.max(1), |task| task).await;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_first_input_delays_no_other_and_results_keep_their_order() {
        let began = Instant::now();
        let work = async |seconds| {
            sleep(Duration::from_secs(seconds)).await;
            began.elapsed().as_secs()
        };
        assert_eq!(in_parallel(vec![60, 1, 1, 1], 2, work).await, [60, 1, 2, 3]);
    }
}
