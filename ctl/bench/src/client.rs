//! A benchmark client, which waits for a replica after each write if the server needs that.

use bytes::{Bytes, BytesMut};
use redis_client::Connection;
use redis_client::resp::{self, Reply};
use workload::speed::{Result, Server, exchange};

const WAIT: [&str; 3] = ["WAIT", "1", "20000"];

#[derive(Clone, Debug)]
pub struct Subject {
    /// Connects with permission to send any command.
    pub server: Server,
    /// Whether a write is complete only after `WAIT 1`, as in Redis.
    pub needs_wait: bool,
}

pub(crate) struct Client {
    pub(crate) number: usize,
    pub(crate) connection: Connection,
    needs_wait: bool,
    pub(crate) out: BytesMut,
}

impl Client {
    pub(crate) async fn connect(subject: &Subject, number: usize) -> Result<Client> {
        let connection = subject.server.connect(number).await?;
        Ok(Client { number, connection, needs_wait: subject.needs_wait, out: BytesMut::new() })
    }

    /// Sends one write, whose words are `first` followed by `rest`.
    pub(crate) async fn write(&mut self, first: &[Bytes], rest: &[&[u8]]) -> Result<Reply> {
        let words = Vec::from_iter(first.iter().map(|word| &word[..]).chain(rest.iter().copied()));
        resp::encode(&mut self.out, &words);
        self.send(1, true).await
    }

    /// Sends the `count` commands in `out`, and returns the last reply.
    pub(crate) async fn send(&mut self, count: usize, writes: bool) -> Result<Reply> {
        let waits = writes && self.needs_wait;
        if waits {
            resp::encode(&mut self.out, &WAIT);
        }
        let reply = exchange(&mut self.connection, &self.out, count).await?;
        self.out.clear();
        if waits && !matches!(self.connection.receive().await?, Reply::Integer(1..)) {
            return Err("a write did not reach a replica in time".into());
        }
        Ok(reply)
    }
}
