//! `paxosctl logs` for a cluster of `paxosctl run`. Each node has one file, which only grows.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::time::Duration;

use super::{Args, Line, show, time_line};
use crate::common::{Context, file_error};
use crate::error::Result;
use crate::local::LocalNode;

const READ_EVERY: Duration = Duration::from_millis(200);

struct Trace {
    node: LocalNode,
    file: BufReader<File>,
    /// The beginning of a line that the node has not finished yet.
    unfinished: Vec<u8>,
    /// The time of the last line.
    time: String,
}

pub(super) async fn run(args: &Args, nodes: Vec<LocalNode>, context: &Context) -> Result<()> {
    let open = |node: LocalNode| {
        let file = File::open(node.log_path()).map_err(file_error("read", &node.log_path()))?;
        Ok(Trace { node, file: BufReader::new(file), unfinished: Vec::new(), time: String::new() })
    };
    let mut traces = nodes.into_iter().map(open).collect::<Result<Vec<Trace>>>()?;
    let mut count = args.lines;
    loop {
        let mut lines = Vec::new();
        for trace in &mut traces {
            let read = trace.newest(count, args.grep.as_deref().unwrap_or_default());
            lines.extend(read.map_err(file_error("read", &trace.node.log_path()))?);
        }
        lines.sort_by(|one, other| one.time.cmp(&other.time));
        lines.iter().for_each(|line| show(context, line));
        if !args.follow || context.interrupt.is_requested() {
            return Ok(());
        }
        count = usize::MAX;
        tokio::time::sleep(READ_EVERY).await;
    }
}

impl Trace {
    /// Reads to the end of the file. Returns the last `count` new lines that contain `wanted`.
    fn newest(&mut self, count: usize, wanted: &str) -> io::Result<VecDeque<Line>> {
        let mut lines = VecDeque::new();
        loop {
            self.file.read_until(b'\n', &mut self.unfinished)?;
            let Some(text) = self.unfinished.strip_suffix(b"\n") else { return Ok(lines) };
            let line = time_line(&self.node.name, &String::from_utf8_lossy(text), &mut self.time);
            self.unfinished.clear();
            if !line.text.is_empty() && line.text.contains(wanted) {
                lines.push_back(line);
            }
            if lines.len() > count {
                lines.pop_front();
            }
        }
    }
}
