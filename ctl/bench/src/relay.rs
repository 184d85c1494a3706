//! Simulates network latency between nodes on one machine, without root privileges.
//!
//! A relay forwards TCP connections to a node and delays the bytes sent to that node. Nodes send
//! only on connections that they opened, so the round-trip time between two nodes is the sum of
//! their relays' delays.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const READ_BYTES: usize = 64 << 10;

/// A running relay. Dropping it closes the listener and all its connections.
pub struct Relay {
    pub address: SocketAddr,
    delay: watch::Sender<Duration>,
    _task: JoinSet<()>,
}

impl Relay {
    /// Starts a relay to `to` on a free port, with an initial delay of 0.
    pub async fn start(to: SocketAddr) -> io::Result<Relay> {
        let listener = TcpListener::bind((to.ip(), 0)).await?;
        let (address, (delay, current)) = (listener.local_addr()?, watch::channel(Duration::ZERO));
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(forward(stream, to, current.clone()));
            }
        });
        Ok(Relay { address, delay, _task: task })
    }

    /// Sets the delay. The runtime's timer granularity can add as much as 1 ms.
    pub fn set_delay(&self, delay: Duration) {
        self.delay.send_replace(delay);
    }
}

async fn forward(
    mut sender: TcpStream,
    to: SocketAddr,
    delay: watch::Receiver<Duration>,
) -> io::Result<()> {
    let mut node = TcpStream::connect(to).await?;
    node.set_nodelay(true)?;
    let ((mut from_sender, mut to_sender), (mut from_node, mut to_node)) =
        (sender.split(), node.split());
    // The peer protocol's flow-control window bounds this queue.
    let (queue, mut queued) = mpsc::unbounded_channel::<(Instant, Bytes)>();
    let receive = async {
        let mut buffer = BytesMut::with_capacity(READ_BYTES);
        while from_sender.read_buf(&mut buffer).await? > 0 {
            let _ = queue.send((Instant::now() + *delay.borrow(), buffer.split().freeze()));
            buffer.reserve(READ_BYTES / 2);
        }
        Ok(())
    };
    let deliver = async {
        while let Some((due, bytes)) = queued.recv().await {
            sleep_until(due).await;
            to_node.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = receive => ended,
        ended = deliver => ended,
        ended = tokio::io::copy(&mut from_node, &mut to_sender) => ended.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bytes_arrive_in_order_after_the_delay() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Relay::start(listener.local_addr().unwrap()).await.unwrap();
        relay.set_delay(Duration::from_millis(50));
        let bytes: Vec<u8> = (0..200_000_u32).map(|number| (number % 251) as u8).collect();
        let (began, mut received) = (Instant::now(), vec![0; bytes.len()]);
        let mut sender = TcpStream::connect(relay.address).await.unwrap();
        sender.write_all(&bytes).await.unwrap();
        listener.accept().await.unwrap().0.read_exact(&mut received).await.unwrap();
        assert!(received == bytes && began.elapsed() >= Duration::from_millis(50));
    }
}
