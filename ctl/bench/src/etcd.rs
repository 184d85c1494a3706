//! Benchmarks etcd over its native protocol, gRPC (protobuf messages over HTTP/2).
//!
//! Each in-flight request is one HTTP/2 stream. Several clients share a connection, because etcd is
//! slower with one connection per client. etcd's own benchmark tool supports the same setup.

use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::net::TcpStream;
use workload::speed::{Length, Measured, Result, Stopwatch, Workload, block_on};

const STREAMS_PER_CONNECTION: usize = 16;
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the workload against etcd. A pipeline of depth n is run as n unpipelined clients. Blocks
/// the calling thread, which must not belong to an async runtime.
pub fn measure(address: &str, workload: Workload, length: Length) -> Result<Measured> {
    let workload =
        Workload { clients: workload.clients * workload.pipeline, pipeline: 1, ..workload };
    block_on(async {
        let mut senders = Vec::new();
        while senders.len() < workload.clients {
            let count = STREAMS_PER_CONNECTION.min(workload.clients - senders.len());
            senders.extend(std::iter::repeat_n(connect(address).await?, count));
        }
        let client =
            |sender, seed, watch| client(sender, address.to_owned(), seed, workload, watch);
        Stopwatch::run(workload, length, senders, client).await
    })
}

/// Queries the etcd members in order and returns the leader's index. Fails if a queried member does
/// not respond.
pub async fn find_leader(members: &[String]) -> Result<usize> {
    for (index, member) in members.iter().enumerate() {
        let metrics = monitoring::http::get(member, "/metrics", METRICS_TIMEOUT).await;
        let metrics = metrics.map_err(|error| format!("{member}: {error}"))?;
        if metrics.text.contains("\netcd_server_is_leader 1\n") {
            return Ok(index);
        }
    }
    Err("the etcd cluster has no leader".into())
}

async fn connect(address: &str) -> Result<SendRequest<Bytes>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (sender, connection) = h2::client::handshake(stream).await?;
    // The task's result can be ignored: a connection error also fails the requests, and the clients
    // report those failures.
    tokio::spawn(connection);
    Ok(sender)
}

async fn client(
    mut sender: SendRequest<Bytes>,
    address: String,
    seed: u64,
    workload: Workload,
    stopwatch: Rc<Stopwatch>,
) -> Result<()> {
    let range: http::Uri = format!("http://{address}/etcdserverpb.KV/Range").parse()?;
    let put: http::Uri = format!("http://{address}/etcdserverpb.KV/Put").parse()?;
    let mut rng = SmallRng::seed_from_u64(seed);
    let value = vec![b'v'; workload.value_bytes];
    while let Some(due) = stopwatch.next_due().await {
        // `PutRequest` has fields 1 (key) and 2 (value); `RangeRequest` has field 1 (key). A
        // `RangeRequest` is linearizable by default.
        let mut message = BytesMut::new();
        let key = format!("key:{:012}", rng.random_range(0..workload.keys));
        put_bytes(&mut message, 1, key.as_bytes());
        let method = if rng.random_range(0..100) < workload.reads_percent {
            &range
        } else {
            put_bytes(&mut message, 2, &value);
            &put
        };
        sender = sender.ready().await?;
        call(&mut sender, method, &message).await?;
        stopwatch.record_replies(due, 1);
    }
    Ok(())
}

/// Calls a gRPC method and discards the response. Fails if etcd reports an error.
async fn call(sender: &mut SendRequest<Bytes>, method: &http::Uri, message: &[u8]) -> Result<()> {
    let request = http::Request::post(method)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())?;
    let (response, mut request_body) = sender.send_request(request, false)?;
    request_body.send_data(grpc_frame(message).freeze(), true)?;
    let (head, mut body) = response.await?.into_parts();
    while let Some(data) = body.data().await {
        body.flow_control().release_capacity(data?.len())?;
    }
    // A response without a body carries its status in the headers instead of the trailers.
    let status = body.trailers().await?.unwrap_or(head.headers);
    if status.get("grpc-status").is_some_and(|code| code == "0") {
        return Ok(());
    }
    let reason = status.get("grpc-message").and_then(|reason| reason.to_str().ok());
    Err(format!("etcd rejected a request: {}", reason.unwrap_or("no reason given")).into())
}

/// Adds the gRPC message prefix: a one-byte compression flag (0) and a four-byte length.
fn grpc_frame(message: &[u8]) -> BytesMut {
    let mut framed = BytesMut::with_capacity(5 + message.len());
    framed.put_u8(0);
    framed.put_u32(message.len() as u32);
    framed.put_slice(message);
    framed
}

/// Appends a length-delimited field to a protobuf message.
fn put_bytes(message: &mut BytesMut, number: u64, bytes: &[u8]) {
    put_varint(message, number << 3 | 2);
    put_varint(message, bytes.len() as u64);
    message.put_slice(bytes);
}

fn put_varint(message: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        message.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    message.put_u8(value as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_encoded_as_protobuf() {
        let mut message = BytesMut::new();
        put_bytes(&mut message, 1, b"key");
        put_bytes(&mut message, 2, &[b'v'; 300]);
        assert_eq!(&message[..9], b"\x0a\x03key\x12\xac\x02v");
    }
}
