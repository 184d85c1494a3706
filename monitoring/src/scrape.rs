//! Reads the page `/status` of all nodes at the same time. So dead nodes take no extra time, and
//! all answers are from nearly the same moment (PITFALLS 51). `health` tolerates small differences.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::http::{self, Answer};
use crate::sample::{Failure, Reading, Sample, Target, Via};

/// Maximum length of a status page. Nodes read the pages of their peers, and forged JSON can take a
/// hundred times its length in memory.
const STATUS_BYTES_MAX: usize = 128 << 10;

/// Reads the page `/status` of a node through ssh, after HTTP has failed. This function needs no
/// time limit, because [`scrape_all`] stops it after [`Deadlines::total`].
pub type Fallback = Arc<
    dyn Fn(Target) -> Pin<Box<dyn Future<Output = Result<String, Failure>> + Send>> + Send + Sync,
>;

/// Time limits for reading the nodes, measured from the call of [`scrape_all`].
#[derive(Clone, Copy, Debug)]
pub struct Deadlines {
    /// Limit for HTTP, if there is a [`Fallback`] to try afterwards.
    pub http: Duration,
    /// Limit for HTTP, if there is no [`Fallback`].
    pub http_only: Duration,
    /// Limit for HTTP and ssh together. An ssh login can take seconds.
    pub total: Duration,
}

impl Deadlines {
    /// Returns time limits for a reading that takes at most `limit`.
    pub fn within(limit: Duration) -> Deadlines {
        let at_most = |ms| Duration::from_millis(ms).min(limit);
        Deadlines { http: at_most(1_000), http_only: at_most(2_500), total: limit }
    }
}

/// Returns one sample for each target, in the same order.
pub async fn scrape_all(
    targets: &[Target],
    deadlines: Deadlines,
    fallback: Option<Fallback>,
) -> Vec<Sample> {
    let start = Instant::now();
    let spawn =
        |target: &Target| tokio::spawn(scrape(target.clone(), start, deadlines, fallback.clone()));
    let tasks: Vec<_> = targets.iter().map(spawn).collect();
    let mut samples = Vec::with_capacity(tasks.len());
    for task in tasks {
        samples.push(task.await.expect("the task neither panics nor is it aborted"));
    }
    samples
}

/// Reads the status of one node over HTTP, and through ssh if that fails.
async fn scrape(
    target: Target,
    start: Instant,
    deadlines: Deadlines,
    fallback: Option<Fallback>,
) -> Sample {
    let address = &target.http;
    let http_timeout = if fallback.is_some() { deadlines.http } else { deadlines.http_only };
    let answer = http::get(address, "/status", http_timeout).await;
    let by_http = answer
        .map_err(|error| failure(address, &error))
        .and_then(|answer| status_page(address, answer));
    let outcome = match (by_http, fallback) {
        (Ok(page), _) => Reading::from_page(&target, &page, Via::Http),
        (Err(failure @ Failure::Loading(_)), _) | (Err(failure), None) => Err(failure),
        (Err(failure), Some(fallback)) => {
            let by_ssh = timeout_at(start + deadlines.total, fallback(target.clone())).await;
            let no_answer = format!("no answer within {} ms", deadlines.total.as_millis());
            match by_ssh.unwrap_or(Err(Failure::Silent(no_answer))) {
                Ok(page) => Reading::from_page(&target, &page, Via::Ssh),
                Err(by_ssh) => Err(failure.and_by_ssh(by_ssh)),
            }
        }
    };
    Sample { target, outcome }
}

/// Classifies the error of an HTTP request to the node at `address`.
fn failure(address: &str, error: &io::Error) -> Failure {
    let text = error.to_string().to_lowercase();
    // Leave out the error number of the operating system.
    let reason = text.split(" (os error").next().unwrap_or_default();
    let variant = match error.kind() {
        io::ErrorKind::ConnectionRefused => Failure::Refused,
        io::ErrorKind::InvalidData => Failure::Unexpected,
        // The connection was lost, for example because the node has just stopped.
        _ => Failure::Silent,
    };
    variant(format!("{address}: {reason}"))
}

/// Returns the text of the page `/status`, or the reason why the node did not return it.
fn status_page(address: &str, answer: Answer) -> Result<String, Failure> {
    let first_line = answer.text.lines().next().unwrap_or_default();
    match answer.code {
        200 if answer.text.len() > STATUS_BYTES_MAX => Err(Failure::Unexpected(format!(
            "{address}: the answer is longer than any status page"
        ))),
        200 => Ok(answer.text),
        403 => {
            // Leave out the node's explanation of `scrape_from`, because `paxosctl` explains this
            // setting in a hint.
            let why = first_line.split(": ").next().unwrap_or_default();
            Err(Failure::Forbidden(format!("{address}/status: 403: {why}")))
        }
        503 => Err(Failure::Loading(format!("{address}: {first_line}"))),
        code => Err(Failure::Unexpected(format!("{address}/status: {code}: {first_line}"))),
    }
}
