//! Job queue workloads. Each client adds a job before it takes one, so an empty queue is an error.

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use redis_client::Connection;
use redis_client::resp::{self, Reply};
use workload::speed::{Measured, Result, Server, Stopwatch, Wait, Workload, block_on, exchange};

const TRANSACTIONS: usize = 50;

// The keys and arguments below were captured with `MONITOR` from BullMQ 3.4.4 for Python, using the
// `removeOnComplete` option. The binary arguments are MessagePack.
const PREFIX: &str = "bull:jobs:";
const ADD_KEYS: &[&str] =
    &["wait", "paused", "meta", "id", "completed", "delayed", "active", "events", "marker"];
/// The first keys passed to both worker scripts, `moveToActive` and `moveToFinished`.
const WORKER_KEYS: &[&str] = &[
    "wait",
    "active",
    "prioritized",
    "events",
    "stalled",
    "limiter",
    "delayed",
    "paused",
    "meta",
    "pc",
];
/// The bytes before and after the timestamp of a new job.
const ADD_FIELDS: [&[u8]; 2] = [b"\x99\xaabull:jobs:\xa0\xa3job\xcf", b"\xc0\xc0\xc0\xc0\xc0"];
const ADD_OPTIONS: &[u8] =
    b"\x84\xa8attempts\x00\xa5delay\x00\xb0removeOnComplete\xc3\xa7backoff\xc0";
/// The bytes before and after the worker's 34-byte token.
const TAKE_OPTIONS: [&[u8]; 2] =
    [b"\x83\xa5token\xd9\x22", b"\xaclockDuration\xcd\x75\x30\xa7limiter\xc0"];
const FINISH_OPTIONS: [&[u8]; 2] = [
    b"\x8b\xa5token\xd9\x22",
    b"\xa8keepJobs\x81\xa5count\x00\xa7limiter\xc0\xaclockDuration\xcd\x75\x30\xa8attempts\x00\
      \xacattemptsMade\x00\xaemaxMetricsSize\xa0\xa4fpof\xc2\xa4cpof\xc2\xa4idof\xc2\xa4rdof\xc2",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// 64 clients add, take and finish a job, with one script for each step. Counts jobs.
    Bullmq,
    /// 64 clients push a job in a transaction, and take one with `BRPOP`. Counts jobs.
    Sidekiq,
    /// One client pipelines 50 transactions with two writes each. Counts transactions.
    Transactions,
}

/// Measures one job queue workload, running all clients on this thread. For BullMQ, it first loads
/// the Lua scripts from the `scripts` directory, using `owner`'s credentials.
pub fn measure(
    kind: Kind,
    server: &Server,
    owner: &Server,
    scripts: &Path,
    duration: Duration,
) -> Result<Measured> {
    let data = format!(r#"{{"v":"{}"}}"#, "v".repeat(92));
    let (mut push, mut pop) = (BytesMut::new(), BytesMut::new());
    block_on(async {
        let (workload, requests) = match kind {
            Kind::Bullmq => (
                Workload::MANY_CLIENTS,
                Requests::Bullmq(Bullmq::load(owner, scripts, data).await?),
            ),
            Kind::Sidekiq => {
                append_transaction(
                    &mut push,
                    &["SADD", "queues", "default"],
                    &["LPUSH", "queue:default", &data],
                );
                resp::encode(&mut pop, &["BRPOP", "queue:default", "2"]);
                (Workload::MANY_CLIENTS, Requests::Fixed(vec![(push, 4), (pop, 1)]))
            }
            Kind::Transactions => {
                for number in 0..TRANSACTIONS {
                    let key = format!("job:{number}");
                    append_transaction(
                        &mut push,
                        &["HSET", &key, "data", &data],
                        &["INCR", "jobs"],
                    );
                }
                let workload = Workload { pipeline: TRANSACTIONS, ..Workload::ONE_CLIENT };
                (workload, Requests::Fixed(vec![(push, 4 * TRANSACTIONS)]))
            }
        };
        let mut clients = Vec::new();
        for number in 0..workload.clients {
            let connection = server.connect(number).await?;
            let token = format!("{number:032}:1");
            clients.push(Client { connection, wait: server.wait, out: BytesMut::new(), token });
        }
        let requests = Rc::new(requests);
        let run = |client: Client, _, stopwatch| {
            client.run(Rc::clone(&requests), workload.pipeline, stopwatch)
        };
        Stopwatch::run(workload, duration.into(), clients, run).await
    })
}

fn append_transaction(out: &mut BytesMut, first: &[&str], second: &[&str]) {
    resp::encode(out, &["MULTI"]);
    resp::encode(out, first);
    resp::encode(out, second);
    resp::encode(out, &["EXEC"]);
}

enum Requests {
    Bullmq(Bullmq),
    /// The encoded commands and the command count for each round trip. The last reply of every
    /// round trip is a two-element array.
    Fixed(Vec<(BytesMut, usize)>),
}

struct Client {
    connection: Connection,
    wait: Option<Wait>,
    out: BytesMut,
    /// Identifies this client in BullMQ's job locks.
    token: String,
}

impl Client {
    /// Sends `requests` in a loop. Each pass counts as `operations` operations.
    async fn run(
        mut self,
        requests: Rc<Requests>,
        operations: usize,
        stopwatch: Rc<Stopwatch>,
    ) -> Result<()> {
        while let Some(due) = stopwatch.next_due().await {
            match &*requests {
                Requests::Bullmq(bullmq) => bullmq.run_job(&mut self).await?,
                Requests::Fixed(trips) => {
                    for (commands, count) in trips {
                        self.out.extend_from_slice(commands);
                        let reply = self.send(*count).await?;
                        if !matches!(&reply, Reply::Array(items) if items.len() == 2) {
                            return unexpected_reply("EXEC or BRPOP", &reply);
                        }
                    }
                }
            }
            stopwatch.record_replies(due, operations);
        }
        Ok(())
    }

    async fn send(&mut self, count: usize) -> Result<Reply> {
        let reply = exchange(&mut self.connection, &mut self.out, count, self.wait).await;
        self.out.clear();
        reply
    }

    async fn call(&mut self, first: &[Bytes], rest: &[&[u8]]) -> Result<Reply> {
        let words = Vec::from_iter(first.iter().map(|word| &word[..]).chain(rest.iter().copied()));
        resp::encode(&mut self.out, &words);
        self.send(1).await
    }
}

/// The leading arguments of each script call, and the job payload.
struct Bullmq {
    add: Vec<Bytes>,
    take: Vec<Bytes>,
    finish: Vec<Bytes>,
    data: String,
}

impl Bullmq {
    async fn load(owner: &Server, scripts: &Path, data: String) -> Result<Bullmq> {
        Ok(Bullmq {
            add: load_script(owner, scripts, "addStandardJob", 9, ADD_KEYS).await?,
            take: load_script(owner, scripts, "moveToActive", 11, WORKER_KEYS).await?,
            finish: load_script(owner, scripts, "moveToFinished", 14, WORKER_KEYS).await?,
            data,
        })
    }

    async fn run_job(&self, client: &mut Client) -> Result<()> {
        let now_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64;
        let now = now_ms.to_string();
        let (now, prefix) = (now.as_bytes(), PREFIX.as_bytes());

        let fields = splice_between(ADD_FIELDS, &now_ms.to_be_bytes());
        let added =
            client.call(&self.add, &[&fields[..], self.data.as_bytes(), ADD_OPTIONS, now]).await?;
        if !matches!(added, Reply::Bulk(_)) {
            return unexpected_reply("addStandardJob", &added);
        }

        let options = splice_between(TAKE_OPTIONS, client.token.as_bytes());
        let taken =
            client.call(&self.take, &[b"bull:jobs:marker", prefix, now, &options[..]]).await?;
        let Some(id) = job_id(&taken) else { return unexpected_reply("moveToActive", &taken) };

        let key = [prefix, id].concat();
        let options = splice_between(FINISH_OPTIONS, client.token.as_bytes());
        let rest: [&[u8]; 12] = [
            b"bull:jobs:completed",
            &key,
            b"bull:jobs:metrics:completed",
            b"bull:jobs:marker",
            id,
            now,
            b"returnvalue",
            b"null",
            b"completed",
            b"",
            prefix,
            &options,
        ];
        match client.call(&self.finish, &rest).await? {
            Reply::Integer(0) => Ok(()),
            other => unexpected_reply("moveToFinished", &other),
        }
    }
}

/// Loads the script and returns the start of its `EVALSHA` command, up to and including
/// `first_keys`.
async fn load_script(
    owner: &Server,
    directory: &Path,
    name: &str,
    key_count: usize,
    first_keys: &[&str],
) -> Result<Vec<Bytes>> {
    let path = directory.join(format!("{name}-{key_count}.lua"));
    let text =
        std::fs::read(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let mut connection = owner.connect(0).await?;
    let sha = match connection.call(&[b"SCRIPT", b"LOAD", &text[..]]).await? {
        Reply::Bulk(sha) => sha,
        other => return unexpected_reply("SCRIPT LOAD", &other),
    };
    let mut words = vec![Bytes::from("EVALSHA"), sha, Bytes::from(key_count.to_string())];
    words.extend(first_keys.iter().map(|key| Bytes::from(format!("{PREFIX}{key}"))));
    Ok(words)
}

fn splice_between([before, after]: [&[u8]; 2], value: &[u8]) -> Vec<u8> {
    [before, value, after].concat()
}

fn job_id(taken: &Reply) -> Option<&[u8]> {
    let Reply::Array(items) = taken else { return None };
    let [Reply::Array(_), Reply::Bulk(id), ..] = &items[..] else { return None };
    Some(&id[..])
}

fn unexpected_reply<T>(command: &str, reply: &Reply) -> Result<T> {
    Err(format!("the server replied to {command} with {reply:?}").into())
}
