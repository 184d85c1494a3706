//! Measures fsync latency and round-trip time, which are lower bounds on the latency of
//! any server. Both vary from hour to hour, so every benchmark run measures them.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use workload::latencies::Latencies;

use crate::cloud::Route;

/// The data written before each fsync. It is about the size of one command in the journal.
const RECORD: [u8; 200] = [7; 200];
const REQUEST_BYTES: usize = 100;
const SYNCS: usize = 200;
const ROUND_TRIPS: usize = 500;

/// Median latencies of an fsync and of a round trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Floor {
    pub sync: Duration,
    pub round_trip: Duration,
}

/// Measures fsync latency on the disk that holds `dir`, and the round-trip time of `route`. Never
/// overwrites a file, because `dir` may contain user data.
pub fn measure(dir: &Path, route: Route) -> io::Result<Floor> {
    let file = dir.join(format!("floor-{}", std::process::id()));
    Ok(Floor { sync: sync(&file)?, round_trip: round_trip(route)? })
}

/// Returns the median fsync latency. Like the journal, it writes small records to a preallocated
/// file and fsyncs after each one.
fn sync(path: &Path) -> io::Result<Duration> {
    let mut file = File::create_new(path)?;
    file.write_all(&vec![0; 2 * SYNCS * RECORD.len()])?;
    file.sync_all()?;
    let median = median_latency(SYNCS, |index| {
        file.write_all_at(&RECORD, (index * RECORD.len()) as u64)?;
        file.sync_data()
    });
    std::fs::remove_file(path)?;
    median
}

fn round_trip(route: Route) -> io::Result<Duration> {
    let listener = TcpListener::bind((route.listen, 0))?;
    let mut client = TcpStream::connect((route.connect, listener.local_addr()?.port()))?;
    let (mut server, _) = listener.accept()?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let responder = std::thread::spawn(move || {
        let mut request = [0; REQUEST_BYTES];
        while server.read_exact(&mut request).is_ok() && server.write_all(b"+OK\r\n").is_ok() {}
    });
    let mut reply = [0; 5];
    let median = median_latency(ROUND_TRIPS, |_| {
        client.write_all(&[b'v'; REQUEST_BYTES])?;
        client.read_exact(&mut reply)
    });
    drop(client);
    responder.join().expect("the responder thread does not panic");
    median
}

fn median_latency(
    count: usize,
    mut work: impl FnMut(usize) -> io::Result<()>,
) -> io::Result<Duration> {
    let mut latencies = Latencies::default();
    for index in 0..count {
        let began = Instant::now();
        work(index)?;
        latencies.record(began.elapsed(), 1);
    }
    Ok(latencies.percentile(50.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_nonzero_and_existing_files_are_untouched() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("floor");
        std::fs::write(&file, "user data").expect("write");
        let floor = measure(dir.path(), Route::LOOPBACK).expect("the disk and loopback are usable");
        assert!(floor.sync > Duration::ZERO && floor.round_trip > Duration::ZERO, "{floor:?}");
        assert_eq!(std::fs::read_to_string(file).expect("the file still exists"), "user data");
        assert_eq!(std::fs::read_dir(dir.path()).expect("the directory still exists").count(), 1);
    }
}
