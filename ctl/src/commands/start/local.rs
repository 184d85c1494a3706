//! `paxosctl start` for a `paxosctl run` cluster. The nodes must exit together with `run`, so this
//! command only asks `run` to start them.

use std::fs::{self, File};
use std::net::TcpStream;
use std::time::Duration;

use api::messages::{Verb, message};
use deploy::poll::Poll;
use hosts::Host;
use serde_json::json;

use crate::cluster::discovery::RunCluster;
use crate::error::file_error;
use crate::error::{Error, Kind, Result};
use crate::job::Context;
use crate::local::LocalNode;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Asks `paxosctl run` to start the selected nodes that are down, by creating one request file per
/// node.
pub(super) async fn run(
    cluster: &RunCluster,
    selected: &[&Host],
    timeout: Duration,
    context: &Context,
) -> Result<()> {
    cluster.check_running()?;
    let nodes = selected.iter().map(|host| cluster.node(host.id));
    let down: Vec<LocalNode> =
        nodes.filter(|node| TcpStream::connect(node.listen.http).is_err()).collect();
    let names: Vec<&str> = down.iter().map(|node| node.name.as_str()).collect();
    let starts_nodes = !down.is_empty() && !context.global.dry_run;
    if starts_nodes {
        for path in down.iter().map(LocalNode::start_request_path) {
            File::create(&path).map_err(file_error("write", &path))?;
        }
        let outcome = wait_until_started(&down, timeout, context).await;
        // Remove the request files here, because `run --chaos` restarts its nodes automatically and
        // never removes them.
        for node in &down {
            let _ = fs::remove_file(node.start_request_path());
        }
        outcome?;
    }
    let text = match names.join(", ") {
        _ if down.is_empty() => "No changes. All selected nodes are already running.".to_owned(),
        names if starts_nodes => format!("started {names}"),
        names => format!("would start {names}"),
    };
    if !context.print_result(json!({ "result": "ok", "changed": starts_nodes, "nodes": names })) {
        context.ui.data(text);
    }
    Ok(())
}

/// Waits until all `nodes` respond. The timeout `timeout` is measured from the start of the
/// command.
async fn wait_until_started(
    nodes: &[LocalNode],
    timeout: Duration,
    context: &Context,
) -> Result<()> {
    let poll = Poll::within(timeout.saturating_sub(context.started_at.elapsed()), POLL_INTERVAL);
    for node in nodes {
        while node.status().await.is_none() {
            if context.interrupt.is_requested() {
                return Err(Error::new(Kind::Interrupted, "stopped waiting for the node"));
            }
            if !poll.next_try().await {
                let name = &node.name;
                let summary = format!("the node did not start within {timeout:?}");
                let error = Error::new(Kind::Remote, summary).on(&**name);
                return Err(error.hint(message!(Verb::Logs.on(name), " shows why")));
            }
        }
    }
    Ok(())
}
