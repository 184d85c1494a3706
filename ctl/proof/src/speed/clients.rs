//! Clients for servers that speak the Redis protocol: our nodes, and Redis.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::BytesMut;

use super::requests::Requests;
use super::{Length, Measured, Result, Stopwatch, Workload, block_on};
use crate::client::Target;
use crate::connection::Connection;
use crate::resp::{self, Reply};

/// [`Server::fill`] sends pipelines of about this many bytes.
const FILL_BYTES: usize = 256 << 10;

#[derive(Clone, Debug)]
pub struct Server {
    /// The clients are spread over its nodes. A redirect is an error.
    pub target: Target,
    /// A key of `SET` and `GET` is this text and twelve digits. It must not contain `#`.
    pub key_prefix: &'static str,
    /// For Redis: a write counts as answered when this many replicas have received it.
    pub replicas: u16,
}

impl Server {
    /// Blocks this thread, which must not belong to a runtime.
    pub fn measure(&self, workload: Workload, length: Length) -> Result<Measured> {
        block_on(async {
            if workload.shares_connection {
                let client = |connection, number, stopwatch| {
                    run_shared(
                        connection,
                        Requests::new(workload, self.key_prefix, number),
                        workload.clients,
                        stopwatch,
                    )
                };
                return Stopwatch::run(workload, length, vec![self.connect(0).await?], client)
                    .await;
            }
            let mut clients = Vec::new();
            for number in 0..workload.clients {
                let requests = Requests::new(workload, self.key_prefix, number as u64);
                clients.push((self.connect(number).await?, requests));
            }
            let client = |(connection, requests), _, stopwatch| {
                run(connection, requests, workload.pipeline, self.replicas, stopwatch)
            };
            Stopwatch::run(workload, length, clients, client).await
        })
    }

    /// Writes the keys with these numbers, until `ends_early` is set. Blocks like [`Server::measure`].
    pub fn fill(
        &self,
        workload: Workload,
        numbers: Range<u32>,
        ends_early: &AtomicBool,
    ) -> Result<()> {
        block_on(async {
            let mut connection = self.connect(0).await?;
            let requests = Requests::new(workload, self.key_prefix, 0);
            let pipeline = FILL_BYTES.div_ceil(self.key(0).len() + workload.value_bytes);
            for first in numbers.clone().step_by(pipeline).take_while(|_| !ends_early.load(Relaxed))
            {
                let (mut out, part) = (BytesMut::new(), (first..numbers.end).take(pipeline));
                part.clone().for_each(|number| requests.append_set(&mut out, number));
                exchange(&mut connection, &mut out, part.count(), self.replicas).await?;
            }
            Ok(())
        })
    }

    /// Returns the key of `SET` and `GET` with this number.
    pub fn key(&self, number: u32) -> String {
        format!("{}{number:012}", self.key_prefix)
    }

    /// Opens the connection of the client with this number, and logs in.
    pub async fn connect(&self, number: usize) -> Result<Connection> {
        let Target { nodes, credentials, patience, .. } = &self.target;
        let address = &nodes[number % nodes.len()];
        let mut connection = self.target.connect(address, *patience).await?;
        if let Some((user, password)) = credentials {
            succeeded(connection.call(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await?)?;
        }
        Ok(connection)
    }
}

pub fn succeeded(reply: Reply) -> Result<()> {
    if let Reply::Error(text) = reply { Err(text.into()) } else { Ok(()) }
}

async fn run(
    mut connection: Connection,
    mut requests: Requests,
    pipeline: usize,
    replicas: u16,
    stopwatch: Rc<Stopwatch>,
) -> Result<()> {
    let mut out = BytesMut::new();
    while let Some(due) = stopwatch.next_due().await {
        out.clear();
        let mut has_written = false;
        for _ in 0..pipeline {
            has_written |= requests.append_next(&mut out);
        }
        exchange(&mut connection, &mut out, pipeline, if has_written { replicas } else { 0 })
            .await?;
        stopwatch.answered(due, pipeline);
    }
    Ok(())
}

/// Each of the callers sends its next request as soon as it has its own reply.
async fn run_shared(
    mut connection: Connection,
    mut requests: Requests,
    caller_count: usize,
    stopwatch: Rc<Stopwatch>,
) -> Result<()> {
    let (mut out, mut unanswered) = (BytesMut::new(), VecDeque::new());
    loop {
        while unanswered.len() < caller_count
            && let Some(due) = stopwatch.next_due().await
        {
            out.clear();
            requests.append_next(&mut out);
            connection.send(&out).await?;
            unanswered.push_back(due);
        }
        let Some(due) = unanswered.pop_front() else { return Ok(()) };
        succeeded(connection.receive().await?)?;
        stopwatch.answered(due, 1);
    }
}

/// Sends the `count` requests in `out`. Waits for their replies, and until `replicas` replicas have them.
async fn exchange(
    connection: &mut Connection,
    out: &mut BytesMut,
    count: usize,
    replicas: u16,
) -> Result<()> {
    if replicas > 0 {
        resp::encode(out, &["WAIT", &replicas.to_string(), "5000"]);
    }
    connection.send(out).await?;
    let mut outcome = Ok(());
    for _ in 0..count {
        outcome = outcome.and(succeeded(connection.receive().await?));
    }
    if replicas > 0 && connection.receive().await? != Reply::Integer(replicas.into()) {
        return Err(format!("a write did not reach {replicas} replicas in time").into());
    }
    outcome
}
