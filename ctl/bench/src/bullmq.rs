//! The BullMQ load: adds, takes and finishes a job, with one of BullMQ's own scripts for each step.
//! Each client adds a job before it takes one, so an empty queue is an error.

use std::path::Path;
use std::time::SystemTime;

use bytes::Bytes;
use redis_client::resp::Reply;
use workload::speed::{Result, Server};

use crate::client::Client;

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

/// The leading arguments of each script call, and the job payload.
pub(crate) struct Bullmq {
    add: Vec<Bytes>,
    take: Vec<Bytes>,
    finish: Vec<Bytes>,
    data: String,
}

impl Bullmq {
    /// Loads BullMQ's Lua scripts from the directory `scripts`.
    pub(crate) async fn load(owner: &Server, scripts: &Path) -> Result<Bullmq> {
        Ok(Bullmq {
            add: load_script(owner, scripts, "addStandardJob", 9, ADD_KEYS).await?,
            take: load_script(owner, scripts, "moveToActive", 11, WORKER_KEYS).await?,
            finish: load_script(owner, scripts, "moveToFinished", 14, WORKER_KEYS).await?,
            data: format!(r#"{{"v":"{}"}}"#, "v".repeat(92)),
        })
    }

    pub(crate) async fn run_job(&self, client: &mut Client) -> Result<()> {
        // The token identifies this client in BullMQ's job locks.
        let token = format!("{:032}:1", client.number);
        let now_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64;
        let now = now_ms.to_string();
        let (now, prefix) = (now.as_bytes(), PREFIX.as_bytes());

        let fields = splice_between(ADD_FIELDS, &now_ms.to_be_bytes());
        let added =
            client.write(&self.add, &[&fields[..], self.data.as_bytes(), ADD_OPTIONS, now]).await?;
        if !matches!(added, Reply::Bulk(_)) {
            return unexpected_reply("addStandardJob", &added);
        }

        let options = splice_between(TAKE_OPTIONS, token.as_bytes());
        let taken =
            client.write(&self.take, &[b"bull:jobs:marker", prefix, now, &options[..]]).await?;
        let Some(id) = job_id(&taken) else { return unexpected_reply("moveToActive", &taken) };

        let key = [prefix, id].concat();
        let options = splice_between(FINISH_OPTIONS, token.as_bytes());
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
        match client.write(&self.finish, &rest).await? {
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
