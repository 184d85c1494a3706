//! A connection to a single node. Every wait has a timeout, and no command is ever resent.

use std::io;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv, sockopt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use crate::resp::{self, InvalidReply, Reply};
use crate::stream::{Stream, Tls};

/// Memory limit for one pipeline's replies, as a multiple of the maximum reply length.
const LONGEST_REPLIES_MAX: usize = 8;

/// Minimum transfer rate for a long reply. Without it, a malicious node could drag out one reply
/// forever.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Why a connection can no longer be used. Commands without a reply have an unknown outcome.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("cannot connect to {address}: {source}")]
    Connect { address: String, source: io::Error },
    #[error("the TLS handshake failed: {0}")]
    Handshake(io::Error),
    #[error("the node closed the connection")]
    Closed,
    #[error("no reply within {0:?}")]
    Silent(Duration),
    #[error(transparent)]
    Broken(#[from] io::Error),
    #[error(transparent)]
    Garbled(#[from] InvalidReply),
}

impl ConnectionError {
    /// Returns a one-word code for this error, for use as a counter key.
    pub fn code(&self) -> &'static str {
        match self {
            ConnectionError::Connect { .. } => "CONNECT",
            ConnectionError::Handshake(_) => "TLS",
            ConnectionError::Closed => "CLOSED",
            ConnectionError::Silent(_) => "TIMEOUT",
            ConnectionError::Broken(_) => "BROKEN",
            ConnectionError::Garbled(_) => "GARBLED",
        }
    }
}

/// A command name followed by its arguments.
pub type Command = Vec<Bytes>;

pub fn command(words: &[&[u8]]) -> Command {
    words.iter().map(|word| Bytes::copy_from_slice(word)).collect()
}

#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    input: BytesMut,
    timeout: Duration,
    reply_bytes_max: usize,
}

impl Connection {
    /// Connects to `address`. `timeout` limits the connection attempt, and later each send and each
    /// reply.
    pub async fn open(address: &str, timeout: Duration) -> Result<Connection, ConnectionError> {
        Connection::open_with(address, None, timeout).await
    }

    /// Like [`Connection::open`]. With `tls`, the connection is either encrypted or fails.
    pub async fn open_with(
        address: &str,
        tls: Option<&Tls>,
        timeout: Duration,
    ) -> Result<Connection, ConnectionError> {
        Connection::open_through(address, address, tls, timeout).await
    }

    /// Connects to `route`, an alternative address for the node at `address`. The node's
    /// certificate must still be valid for `address`.
    pub async fn open_through(
        route: &str,
        address: &str,
        tls: Option<&Tls>,
        io_timeout: Duration,
    ) -> Result<Connection, ConnectionError> {
        let connect_error = |source| ConnectionError::Connect { address: route.to_owned(), source };
        let stream = match timeout(io_timeout, TcpStream::connect(route)).await {
            Ok(connected) => connected.map_err(connect_error)?,
            Err(_) => return Err(connect_error(io::ErrorKind::TimedOut.into())),
        };
        stream.set_nodelay(true)?;
        let stream = match tls {
            Some(tls) => timeout(io_timeout, Stream::encrypt(stream, address, tls))
                .await
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
                .map_err(ConnectionError::Handshake)?,
            None => Stream::Plain(stream),
        };
        Ok(Connection::of(stream, io_timeout))
    }

    /// Like [`Connection::open`], for a Unix socket path.
    pub async fn open_unix(path: &str, timeout: Duration) -> Result<Connection, ConnectionError> {
        let connect_error = |source| ConnectionError::Connect { address: path.to_owned(), source };
        let socket = UnixStream::connect(path).await.map_err(connect_error)?;
        Ok(Connection::of(Stream::Unix(socket), timeout))
    }

    fn of(stream: Stream, timeout: Duration) -> Connection {
        let input = BytesMut::with_capacity(4096);
        Connection { stream, input, timeout, reply_bytes_max: resp::REPLY_BYTES_MAX }
    }

    /// Sets the timeout for each send and each reply.
    pub fn with_timeout(self, timeout: Duration) -> Connection {
        Connection { timeout, ..self }
    }

    /// Sets the read buffer size in bytes. A larger buffer is faster for long replies.
    pub fn with_buffer(mut self, bytes: usize) -> Connection {
        self.input.reserve(bytes);
        self
    }

    /// Sets the maximum reply length, which limits how much memory a malicious node can make the
    /// client allocate.
    pub fn with_replies_up_to(self, reply_bytes_max: usize) -> Connection {
        Connection { reply_bytes_max, ..self }
    }

    /// Enables TCP keepalive. Without it, a client that only receives, such as a subscriber, would
    /// not notice that its node exited during a partition.
    pub fn keep_alive(&self) -> io::Result<()> {
        sockopt::set_tcp_keepidle(self.stream.socket(), KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(self.stream.socket(), KEEPALIVE_INTERVAL)?;
        Ok(sockopt::set_socket_keepalive(self.stream.socket(), true)?)
    }

    /// Returns false if the node has closed this connection. Call this only while no reply is
    /// expected. It queries the kernel, because the runtime may not have noticed the close yet.
    pub fn is_open(&self) -> bool {
        let peeked = recv(self.stream.socket(), &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        peeked == Err(Errno::AGAIN)
    }

    /// Sends one or more complete, encoded commands.
    pub async fn send(&mut self, commands: &[u8]) -> Result<(), ConnectionError> {
        run_with_timeout(self.timeout, self.stream.write_all(commands)).await
    }

    /// Returns the next reply. Replies arrive in command order.
    pub async fn receive(&mut self) -> Result<Reply, ConnectionError> {
        let mut first_bytes_at: Option<Instant> = None;
        loop {
            if let Some(reply) = resp::take_at_most(&mut self.input, self.reply_bytes_max)? {
                return Ok(reply);
            }
            if !self.input.is_empty() {
                let waited = first_bytes_at.get_or_insert_with(Instant::now).elapsed();
                let time_allowance =
                    Duration::from_secs(self.input.len() as u64 / BYTES_PER_SECOND_MIN);
                if waited.saturating_sub(time_allowance) > self.timeout {
                    return Err(ConnectionError::Silent(self.timeout));
                }
            }
            if run_with_timeout(self.timeout, self.stream.read_buf(&mut self.input)).await? == 0 {
                return Err(ConnectionError::Closed);
            }
        }
    }

    /// Returns the next reply in a pipeline, and adds its size to `retained_bytes`, the total bytes
    /// of replies that the caller has retained. Fails if that total exceeds the memory limit.
    pub(crate) async fn receive_more(
        &mut self,
        retained_bytes: &mut usize,
    ) -> Result<Reply, ConnectionError> {
        let reply = self.receive().await?;
        *retained_bytes += reply.memory_bytes();
        if *retained_bytes > LONGEST_REPLIES_MAX * self.reply_bytes_max {
            return Err(resp::too_long().into());
        }
        Ok(reply)
    }

    pub async fn send_all<'a>(
        &mut self,
        commands: impl IntoIterator<Item = &'a Command>,
    ) -> Result<(), ConnectionError> {
        let mut out = BytesMut::new();
        commands.into_iter().for_each(|command| resp::encode(&mut out, command));
        self.send(&out).await
    }

    /// Sends several commands as a pipeline. Returns their replies in the same order.
    pub async fn call_all(&mut self, commands: &[Command]) -> Result<Vec<Reply>, ConnectionError> {
        self.send_all(commands).await?;
        let mut replies = Vec::with_capacity(commands.len());
        let mut retained_bytes = 0;
        for _ in commands {
            replies.push(self.receive_more(&mut retained_bytes).await?);
        }
        Ok(replies)
    }

    pub async fn call(&mut self, arguments: &[&[u8]]) -> Result<Reply, ConnectionError> {
        let mut out = BytesMut::new();
        resp::encode(&mut out, arguments);
        self.send(&out).await?;
        self.receive().await
    }
}

async fn run_with_timeout<T>(
    io_timeout: Duration,
    io: impl Future<Output = io::Result<T>>,
) -> Result<T, ConnectionError> {
    Ok(timeout(io_timeout, io).await.map_err(|_| ConnectionError::Silent(io_timeout))??)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn reply_that_trickles_in_byte_by_byte_times_out() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut connection = Connection::open(&address, Duration::from_millis(300)).await.unwrap();
        tokio::spawn(async move {
            let (mut node, _) = listener.accept().await.unwrap();
            while node.write_all(b"+").await.is_ok() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
        let reply = timeout(Duration::from_secs(10), connection.receive()).await;
        assert!(matches!(reply, Ok(Err(ConnectionError::Silent(_)))), "{reply:?}");
    }
}
