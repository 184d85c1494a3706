//! Measures a server's execution time for each command on large collections. The benchmark cases
//! are listed in `commands.txt`.
//!
//! Times are read from `INFO commandstats`, so they exclude network and replication latency.

use bytes::BytesMut;
use redis_client::Connection;
use redis_client::resp::{self, Reply};
use workload::speed::{Result, Server, block_on};

use crate::greedy::{Client, command, with_end_marker};

const CASES: &str = include_str!("commands.txt");
/// Only the fastest round is reported, because other load on the machine can only add time.
const ROUNDS: usize = 3;
/// The stride between the element indexes that a benchmark case accesses. It is prime, so its
/// multiples modulo the collection size are scattered and do not repeat.
const STRIDE: usize = 1_061_807;

#[derive(Clone, Copy, Debug)]
pub struct Measured {
    pub line: &'static str,
    /// Mean execution time of one call.
    pub took_us: f64,
}

/// Runs all benchmark cases with `size` elements in each collection. Deletes all data on the
/// server.
pub fn measure(server: &Server, size: usize) -> Result<Vec<Measured>> {
    block_on(async {
        let mut fastest = measure_round(server, size).await?;
        for _ in 1..ROUNDS {
            for (old, new) in fastest.iter_mut().zip(measure_round(server, size).await?) {
                old.took_us = old.took_us.min(new.took_us);
            }
        }
        Ok(fastest)
    })
}

async fn measure_round(server: &Server, size: usize) -> Result<Vec<Measured>> {
    let mut observer = server.connect(0).await?;
    let mut client = Client::connect(&server.target.nodes[0]).await?;
    if let Some((user, password)) = &server.target.credentials {
        client.round_trip(&with_end_marker(command(&["AUTH", user, password]))).await?;
    }
    let scattered = |count: usize| (1..=count).map(|number| number * STRIDE % size).collect();
    let mut all = Vec::new();
    for case in CASES.lines().filter(|case| !case.starts_with("//")) {
        let (frequency, line) = case.split_once(' ').unwrap_or(("first", "FLUSHALL"));
        let (numbers, is_measured): (Vec<usize>, bool) = match frequency {
            "fill" => ((0..size).collect(), false),
            "first" => (scattered(1), false),
            "many" => (scattered(size.div_ceil(50)), true),
            "few" => (scattered(10), true),
            "once" => (scattered(1), true),
            _ => return Err(format!("case `{case}` starts with an unknown keyword").into()),
        };
        let requests = if line.starts_with("RESTORE ") {
            vec![restore_request(&mut observer, line).await?]
        } else {
            Vec::from_iter(numbers.iter().map(|number| request(line, *number)))
        };
        let before = command_stats(&mut observer, line).await?;
        client.round_trip(&with_end_marker(requests.concat())).await?;
        let after = command_stats(&mut observer, line).await?;
        if after.calls - before.calls != numbers.len() || after.failed > before.failed {
            return Err(format!("the server rejected `{line}`").into());
        }
        if is_measured {
            let took_us = (after.took_us - before.took_us) as f64 / numbers.len() as f64;
            all.push(Measured { line, took_us });
        }
    }
    Ok(all)
}

fn request(line: &str, number: usize) -> Vec<u8> {
    let mut text = String::new();
    for letter in line.chars() {
        match letter {
            '#' => text += &number.to_string(),
            '%' => text += &format!("{number:06}"),
            '@' => text += &format!("{number:x>500}"),
            _ => text.push(letter),
        }
    }
    command(&Vec::from_iter(text.split(' ')))
}

/// Builds a `RESTORE` request by replacing the key name at the end of `line` with that key's `DUMP`
/// payload.
async fn restore_request(connection: &mut Connection, line: &str) -> Result<Vec<u8>> {
    let mut words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    let key = words.pop().unwrap_or_default();
    let Reply::Bulk(payload) = connection.call(&[b"DUMP", key]).await? else {
        return Err(format!("the server returned no `DUMP` payload for `{line}`").into());
    };
    words.push(&payload);
    let mut request = BytesMut::new();
    resp::encode(&mut request, &words);
    Ok(request.into())
}

#[derive(Default)]
struct Totals {
    calls: usize,
    failed: usize,
    took_us: usize,
}

/// Returns the statistics for the command in `line`, summed over its subcommands.
async fn command_stats(connection: &mut Connection, line: &str) -> Result<Totals> {
    let Reply::Bulk(info) = connection.call(&[b"INFO", b"commandstats"]).await? else {
        return Err("the server rejected `INFO commandstats`".into());
    };
    let name = format!("cmdstat_{}", line.split(' ').next().unwrap_or(line).to_lowercase());
    let rows = str::from_utf8(&info)?.lines();
    let rows = rows.filter(|row| row.split([':', '|']).next() == Some(&name));
    let mut totals = Totals::default();
    for field in rows.flat_map(|row| row.split([':', ','])) {
        match field.split_once('=') {
            Some(("calls", number)) => totals.calls += number.parse::<usize>()?,
            Some(("failed_calls", number)) => totals.failed += number.parse::<usize>()?,
            Some(("usec", number)) => totals.took_us += number.parse::<usize>()?,
            _ => {}
        }
    }
    Ok(totals)
}
