//! Fetches `/status` from all nodes concurrently, so that dead nodes add no extra time and all
//! responses come from nearly the same moment (PITFALLS 51). The `health` module tolerates the
//! small skew that remains.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use api::service;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::http::{self, Response};
use crate::sample::{Failure, Reading, Sample, Target, Via};

/// Maximum size of a `/status` response. The limit also protects nodes, which fetch their peers'
/// statuses: maliciously crafted JSON can take a hundred times its size in memory once parsed.
const STATUS_BYTES_MAX: usize = 128 << 10;

/// Fetches a node's `/status` over ssh, after HTTP has failed. It needs no timeout of its own,
/// because [`scrape_all`] cancels it after [`Deadlines::total`].
pub type Fallback = Arc<
    dyn Fn(Target) -> Pin<Box<dyn Future<Output = Result<String, Failure>> + Send>> + Send + Sync,
>;

/// Timeouts for reading the nodes, measured from the call to [`scrape_all`].
#[derive(Clone, Copy, Debug)]
pub struct Deadlines {
    /// Timeout for HTTP, if there is a [`Fallback`] to try afterward. Zero skips HTTP.
    pub http: Duration,
    /// Timeout for HTTP, if there is no [`Fallback`].
    pub http_only: Duration,
    /// Timeout for HTTP and ssh combined. An ssh login can take seconds.
    pub total: Duration,
}

impl Deadlines {
    /// Returns timeouts for a scrape that takes at most `limit` in total.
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
    join_all(targets.iter().map(|it| scrape(it.clone(), start, deadlines, fallback.clone()))).await
}

/// Reads one node's status over HTTP, falling back to ssh.
async fn scrape(
    target: Target,
    start: Instant,
    deadlines: Deadlines,
    fallback: Option<Fallback>,
) -> Sample {
    let address = &target.http;
    let http_timeout = if fallback.is_some() { deadlines.http } else { deadlines.http_only };
    let response = match http_timeout.is_zero() {
        true => Err(io::ErrorKind::TimedOut.into()),
        false => http::get(address, "/status", http_timeout).await,
    };
    let http_result = response
        .map_err(|error| classify_error(address, &error))
        .and_then(|response| status_body(address, response));
    let outcome = match (http_result, fallback) {
        (Ok(body), _) => Reading::from_json(&target, &body, Via::Http),
        (Err(failure @ Failure::Loading(_)), _) | (Err(failure), None) => Err(failure),
        (Err(failure), Some(fallback)) => {
            let ssh_result = timeout_at(start + deadlines.total, fallback(target.clone())).await;
            let no_response = format!("no response within {} ms", deadlines.total.as_millis());
            match ssh_result.unwrap_or(Err(Failure::NoResponse(no_response))) {
                Ok(body) => Reading::from_json(&target, &body, Via::Ssh),
                Err(ssh_result) => Err(failure.combine_with_ssh(ssh_result)),
            }
        }
    };
    Sample { target, outcome }
}

/// Reads the status of the gateway or monitor `name` of `cluster` over HTTP. A refused connection
/// means that the service is down. Any other failure is [`Failure::NotChecked`], because a firewall
/// may block this port.
pub async fn scrape_service(
    cluster: &str,
    name: &str,
    address: &str,
    timeout: Duration,
) -> Result<service::Status, Failure> {
    let response = http::get(address, "/status", timeout).await;
    let response = response.map_err(|error| classify_error(address, &error));
    let body = match response.and_then(|response| status_body(address, response)) {
        Ok(body) => body,
        Err(refused @ Failure::ConnectionRefused(_)) => return Err(refused),
        Err(other) => return Err(Failure::NotChecked(other.to_string())),
    };
    let status =
        service::Status::parse(&body).filter(|it| it.cluster == cluster && it.name == name);
    status.ok_or_else(|| Failure::NotChecked(format!("{address}: another process responds")))
}

/// Classifies the error of an HTTP request to the process at `address`.
fn classify_error(address: &str, error: &io::Error) -> Failure {
    let text = error.to_string().to_lowercase();
    // Omit the OS error number.
    let reason = text.split(" (os error").next().unwrap_or_default();
    let variant = match error.kind() {
        io::ErrorKind::ConnectionRefused => Failure::ConnectionRefused,
        io::ErrorKind::InvalidData => Failure::Unexpected,
        // The connection was lost, for example because the node has just stopped.
        _ => Failure::NoResponse,
    };
    variant(format!("{address}: {reason}"))
}

/// Returns the body of a `/status` response, or the reason why the node did not return its status.
fn status_body(address: &str, response: Response) -> Result<String, Failure> {
    let first_line = response.text.lines().next().unwrap_or_default();
    match response.code {
        200 if response.text.len() > STATUS_BYTES_MAX => Err(Failure::Unexpected(format!(
            "{address}: the response is too large to be a node status"
        ))),
        200 => Ok(response.text),
        403 => {
            // Omit the node's explanation of `scrape_from`, because `paxosctl` explains this
            // setting in a hint.
            let why = first_line.split(": ").next().unwrap_or_default();
            Err(Failure::Forbidden(format!("{address}/status: 403: {why}")))
        }
        503 => Err(Failure::Loading(format!("{address}: {first_line}"))),
        code => Err(Failure::Unexpected(format!("{address}/status: {code}: {first_line}"))),
    }
}
