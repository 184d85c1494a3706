//! Measures servers that speak the Redis protocol: our nodes, and plain Redis.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::requests::{RELEASE, Requests, TAKE};
use crate::{Measured, Result, Stopwatch, Workload, is_read, run_all};
use proof::connection::Connection;
use proof::resp::{self, Reply};

pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// Measures the server at `address`. A redirect is an error. If `replicas` is not 0, a write counts
/// as answered when this number of Redis replicas has received it.
pub fn measure(
    address: &str,
    workload: Workload,
    lasts: Duration,
    replicas: u16,
) -> Result<Measured> {
    let client = |seed| client(address.to_owned(), seed, workload, lasts, replicas);
    run_all((0..workload.clients as u64).map(client), lasts)
}

/// Writes a key, and checks that at least `replicas` replicas receive it within one second.
pub async fn has_replicas(address: &str, replicas: u16) -> Result<()> {
    let mut connection = Connection::open(address, PATIENCE).await?;
    succeeded(connection.call(&[b"SET", b"bench:probe", b"1"]).await?)?;
    let reply = connection.call(&[b"WAIT", replicas.to_string().as_bytes(), b"1000"]).await?;
    confirmed(&reply, replicas)
}

/// Removes all keys and loads the scripts. Logs in first if `login` has a user and a password.
pub async fn reset(address: &str, login: Option<(&str, &str)>) -> Result<()> {
    let mut connection = Connection::open(address, PATIENCE).await?;
    if let Some((user, password)) = login {
        succeeded(connection.call(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await?)?;
    }
    succeeded(connection.call(&[b"FLUSHALL"]).await?)?;
    for script in [TAKE, RELEASE] {
        succeeded(connection.call(&[b"SCRIPT", b"LOAD", script.text.as_bytes()]).await?)?;
    }
    Ok(())
}

pub(crate) fn succeeded(reply: Reply) -> Result<()> {
    if let Reply::Error(text) = reply { Err(text.into()) } else { Ok(()) }
}

fn confirmed(reply: &Reply, replicas: u16) -> Result<()> {
    match reply {
        Reply::Integer(count) if *count >= i64::from(replicas) => Ok(()),
        other => Err(format!(
            "a write did not reach {replicas} replicas in time; Redis answered {other:?}"
        )
        .into()),
    }
}

async fn client(
    address: String,
    seed: u64,
    workload: Workload,
    lasts: Duration,
    replicas: u16,
) -> Result<Stopwatch> {
    let mut connection = Connection::open(&address, PATIENCE).await?;
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut requests = Requests::new(workload, seed);
    let mut wait = BytesMut::new();
    resp::encode(&mut wait, &["WAIT", &replicas.to_string(), "10000"]);
    let mut out = BytesMut::new();
    let mut stopwatch = Stopwatch::start(lasts);
    loop {
        out.clear();
        let mut has_written = false;
        for _ in 0..workload.pipeline {
            if is_read(&mut rng, workload) {
                requests.append_read(&mut out, &mut rng);
            } else {
                requests.append_write(&mut out, &mut rng);
                has_written = true;
            }
        }
        let waits = has_written && replicas > 0;
        if waits {
            out.extend_from_slice(&wait);
        }
        let sent = Instant::now();
        connection.send(&out).await?;
        for _ in 0..workload.pipeline {
            succeeded(connection.receive().await?)?;
        }
        if waits {
            confirmed(&connection.receive().await?, replicas)?;
        }
        if !stopwatch.answered(sent, workload.pipeline) {
            return Ok(stopwatch);
        }
    }
}
