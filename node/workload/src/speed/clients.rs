//! Clients for servers that speak the Redis protocol: our nodes, and Redis.

use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::BytesMut;
use redis_client::resp::Reply;
use redis_client::{Connection, Target};

use super::requests::{DIGITS, Requests};
use super::{Length, Measured, Result, Stopwatch, Workload, block_on};

/// [`Server::fill`] sends pipelines of about this many bytes.
const FILL_BYTES: usize = 256 << 10;

#[derive(Clone, Debug)]
pub struct Server {
    /// The nodes to spread the clients over. A redirect is treated as an error. An address that is
    /// an absolute path denotes a Unix socket.
    pub target: Target,
    /// `SET` and `GET` keys consist of this prefix and twelve digits. The prefix must not contain
    /// `#`, which request templates use as a placeholder.
    pub key_prefix: &'static str,
}

impl Server {
    /// Runs a measurement. Blocks the calling thread, which must not belong to a Tokio runtime.
    pub fn measure(&self, workload: Workload, length: Length) -> Result<Measured> {
        block_on(async {
            let mut clients = Vec::new();
            for number in 0..workload.clients {
                let requests = Requests::new(workload, self.key_prefix, number as u64);
                clients.push((self.connect(number).await?, requests));
            }
            let client = |(connection, requests), _, stopwatch| {
                run(connection, requests, workload.pipeline, stopwatch)
            };
            Stopwatch::run(workload, length, clients, client).await
        })
    }

    /// Populates the keys whose numbers are in `numbers`, stopping early if `ends_early` is set.
    /// Blocks like [`Server::measure`].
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
                let (mut out, batch) = (BytesMut::new(), (first..numbers.end).take(pipeline));
                batch.clone().for_each(|number| requests.append_set(&mut out, number));
                exchange(&mut connection, &out, batch.count()).await?;
            }
            Ok(())
        })
    }

    /// Returns the name of key `number` in the `SET` and `GET` workloads.
    pub fn key(&self, number: u32) -> String {
        format!("{}{number:0DIGITS$}", self.key_prefix)
    }

    /// Opens and authenticates the connection for client `number`.
    pub async fn connect(&self, number: usize) -> Result<Connection> {
        let Target { nodes, credentials, timeout, .. } = &self.target;
        let address = &nodes[number % nodes.len()];
        let mut connection = match address.starts_with('/') {
            true => Connection::open_unix(address, *timeout).await?,
            false => self.target.connect(address, *timeout).await?,
        };
        if let Some((user, password)) = credentials {
            ensure_success(
                connection.call(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await?,
            )?;
        }
        Ok(connection)
    }
}

pub fn ensure_success(reply: Reply) -> Result<()> {
    check(&reply)
}

/// Fails on an error reply, including one nested in the reply to `EXEC`.
fn check(reply: &Reply) -> Result<()> {
    match reply {
        Reply::Error(text) => Err(text.as_str().into()),
        Reply::Array(items) => items.iter().try_for_each(check),
        _ => Ok(()),
    }
}

async fn run(
    mut connection: Connection,
    mut requests: Requests,
    pipeline: usize,
    stopwatch: Rc<Stopwatch>,
) -> Result<()> {
    let mut out = BytesMut::new();
    while let Some(due) = stopwatch.next_due().await {
        out.clear();
        for _ in 0..pipeline {
            requests.append_next(&mut out);
        }
        exchange(&mut connection, &out, pipeline).await?;
        stopwatch.record_replies(due, pipeline);
    }
    Ok(())
}

/// Sends the `count` requests in `out` and waits for their replies. Returns the last reply, or the
/// first error.
pub async fn exchange(connection: &mut Connection, out: &[u8], count: usize) -> Result<Reply> {
    connection.send(out).await?;
    let mut outcome: Result<Reply> = Ok(Reply::Nil);
    for _ in 0..count {
        let reply = connection.receive().await?;
        outcome = outcome.and(check(&reply)).and(Ok(reply));
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_inside_a_transaction_is_a_failure() {
        assert!(ensure_success(Reply::Array(vec![Reply::Integer(1)])).is_ok());
        assert!(
            ensure_success(Reply::Array(vec![Reply::Nil, Reply::Error("OOM".into())])).is_err()
        );
    }
}
