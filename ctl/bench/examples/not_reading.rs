//! Prints how long normal clients wait beside clients that do not read. The argument is the address
//! of a gateway or a node that needs no password, such as that of `paxosctl run --clients 0`.

#![expect(clippy::print_stdout, reason = "the figures are this program's output")]

use std::io::{Error, Result};
use std::time::Duration;

use bench::greedy::{self, KINDS};
use bench::subscribers::{self, Delays, Load};
use workload::latencies::Latencies;

fn show(name: &str, latencies: &Latencies) {
    let [median, high, max] = [50.0, 99.0, 100.0].map(|it| latencies.percentile(it));
    println!("{name:<62} p50 {median:>8.1?}  p99 {high:>8.1?}  max {max:>8.1?}");
}

fn main() -> Result<()> {
    let address = std::env::args().nth(1).ok_or(Error::other("usage: not_reading HOST:PORT"))?;
    workload::speed::allow_many_connections();
    for kind in KINDS.into_iter().filter(|kind| kind.name.ends_with("on 20 connections")) {
        show(kind.name, &greedy::measure(kind, &address, &address, Duration::from_secs(3))?);
    }
    for (stalled_count, payload_bytes, pipeline_len) in [(20, 10_000, 100), (1_500, 1_000, 100)] {
        let load = Load { stalled_count, payload_bytes, pipeline_len, pipeline_count: 60 };
        let Delays { reads, messages } = subscribers::measure(&address, load)?;
        let name = format!("{stalled_count} stalled subscribers, {payload_bytes} bytes");
        show(&format!("{name}: a read"), &reads);
        show(&format!("{name}: a healthy subscriber"), &messages);
    }
    Ok(())
}
