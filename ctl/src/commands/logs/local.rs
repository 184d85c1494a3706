//! `paxosctl logs` for a `paxosctl run` cluster. Each node has a single append-only log file.

use std::fs::File;
use std::time::Duration;

use deploy::protocol::LogGap;
use deploy::tail::{Selection, Tail};

use super::{Args, line_with_time, show};
use crate::error::Result;
use crate::error::file_error;
use crate::job::Context;
use crate::local::LocalNode;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

struct NodeLog {
    node: LocalNode,
    tail: Tail,
    /// The timestamp of the last line.
    time: String,
}

/// Prints the nodes' most recent lines, sorted by time. With `--follow`, keeps printing new lines.
pub(super) async fn run(args: &Args, nodes: Vec<LocalNode>, context: &Context) -> Result<()> {
    let open = |node: LocalNode| {
        let file = File::open(node.log_path()).map_err(file_error("read", &node.log_path()))?;
        Ok(NodeLog { node, tail: Tail::new(file), time: String::new() })
    };
    let mut logs = nodes.into_iter().map(open).collect::<Result<Vec<NodeLog>>>()?;
    let grep = &args.grep;
    let mut selection = Selection { count: args.line_limit(), grep, since: args.request().since };
    loop {
        let (mut lines, mut warnings) = (Vec::new(), Vec::new());
        for NodeLog { node, tail, time } in &mut logs {
            // Read one extra line to detect whether the limit dropped older lines.
            let raw_lines = tail.read(selection.with_one_more());
            let mut raw_lines = raw_lines.map_err(file_error("read", &node.log_path()))?;
            if raw_lines.len() > selection.count {
                raw_lines.pop_front();
                if args.since.is_some() {
                    warnings.push(args.gap_warning(&node.name, LogGap::OverLimit));
                }
            }
            lines.extend(raw_lines.iter().map(|text| line_with_time(&node.name, text, time)));
        }
        lines.sort_by(|one, other| one.time.cmp(&other.time));
        for line in &lines {
            show(context, line);
        }
        for warning in warnings {
            context.ui.warn(warning);
        }
        if !args.follow || context.interrupt.is_requested() {
            return Ok(());
        }
        selection = Selection { count: usize::MAX, grep, since: None };
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
