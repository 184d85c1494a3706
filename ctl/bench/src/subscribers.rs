//! Measures how much subscribers that never read delay a normal client and a healthy subscriber.

use std::io::{BufRead, BufReader, Error, Read, Result, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use redis_client::resp;
use workload::latencies::Latencies;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The publisher sends a pipeline at this interval.
const INTERVAL: Duration = Duration::from_millis(50);
const SUBSCRIBED: &str = "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";

#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub stalled_count: usize,
    pub payload_bytes: usize,
    pub pipeline_len: usize,
    pub pipeline_count: usize,
}

#[derive(Debug)]
pub struct Delays {
    pub reads: Latencies,
    /// The time from sending a `PUBLISH` until the healthy subscriber has its message.
    pub messages: Latencies,
}

/// Publishes to the stalled subscribers and a healthy one, while a normal client reads a key. Fails
/// if the healthy subscriber misses a message.
pub fn measure(address: &str, load: Load) -> Result<Delays> {
    let _stalled =
        (0..load.stalled_count).map(|_| subscribe(address)).collect::<Result<Vec<_>>>()?;
    let (healthy, publisher, mut normal) =
        (subscribe(address)?, connect(address)?, connect(address)?);
    let began = Instant::now();
    thread::scope(|scope| {
        let publishing = scope.spawn(|| publish(publisher, load, began));
        let receiving = scope.spawn(|| receive(healthy, load, began));
        let mut reads = Latencies::default();
        while !receiving.is_finished() {
            let sent_at = Instant::now();
            normal.get_mut().write_all(b"EXISTS innocent\r\n")?;
            read_line(&mut normal)?;
            reads.record(sent_at.elapsed(), 1);
            thread::sleep(Duration::from_millis(1));
        }
        publishing.join().expect("the publisher does not panic")?;
        Ok(Delays { reads, messages: receiving.join().expect("the subscriber does not panic")? })
    })
}

fn connect(address: &str) -> Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(BufReader::new(stream))
}

fn subscribe(address: &str) -> Result<BufReader<TcpStream>> {
    let (mut subscriber, mut reply) = (connect(address)?, [0; SUBSCRIBED.len()]);
    subscriber.get_mut().write_all(b"SUBSCRIBE news\r\n")?;
    subscriber.read_exact(&mut reply)?;
    match reply == SUBSCRIBED.as_bytes() {
        true => Ok(subscriber),
        false => Err(Error::other(format!("cannot subscribe: {}", reply.escape_ascii()))),
    }
}

fn read_line(stream: &mut BufReader<TcpStream>) -> Result<String> {
    let mut line = String::new();
    match stream.read_line(&mut line)? {
        0 => Err(Error::other("the server closed a normal client")),
        _ if line.starts_with('-') => Err(Error::other(line)),
        _ => Ok(line),
    }
}

/// Each payload has the message's number and the microseconds since `began`, and then padding.
fn publish(mut publisher: BufReader<TcpStream>, load: Load, began: Instant) -> Result<()> {
    for round in 0..load.pipeline_count {
        let (sent_at, us) = (Instant::now(), began.elapsed().as_micros());
        let mut pipeline = BytesMut::new();
        for number in round * load.pipeline_len..(round + 1) * load.pipeline_len {
            let payload = format!("{number},{us},{}", "x".repeat(load.payload_bytes));
            resp::encode(&mut pipeline, &["PUBLISH", "news", &payload]);
        }
        publisher.get_mut().write_all(&pipeline)?;
        for _ in 0..load.pipeline_len {
            read_line(&mut publisher)?;
        }
        thread::sleep(INTERVAL.saturating_sub(sent_at.elapsed()));
    }
    Ok(())
}

fn receive(mut subscriber: BufReader<TcpStream>, load: Load, began: Instant) -> Result<Latencies> {
    const LINES_BEFORE_PAYLOAD: usize = 6;
    let mut lags = Latencies::default();
    for number in 0..(load.pipeline_count * load.pipeline_len) as u64 {
        for _ in 0..LINES_BEFORE_PAYLOAD {
            read_line(&mut subscriber)?;
        }
        let payload = read_line(&mut subscriber)?;
        let mut fields = payload.split(',').map(|field| field.parse::<u64>().ok());
        let Some(us) = fields.next().filter(|it| *it == Some(number)).and(fields.next()).flatten()
        else {
            return Err(Error::other(format!("message {number} is missing")));
        };
        lags.record(began.elapsed().saturating_sub(Duration::from_micros(us)), 1);
    }
    Ok(lags)
}
