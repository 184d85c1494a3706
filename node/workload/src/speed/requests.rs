//! Generates one client's RESP requests.

use std::ops::Range;

use bytes::BytesMut;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use redis_client::resp;

use super::{Workload, Write};

const ELEMENTS: u32 = 100;

/// The server must load these scripts before a [`Write::Lock`] measurement.
pub const SCRIPTS: [&str; 2] = [TAKE.text, RELEASE.text];

struct Script {
    sha: &'static str,
    text: &'static str,
}

/// Both scripts return an error if they fail, so that the measurement fails too.
const TAKE: Script = Script {
    sha: "5292f2ec5ce2f4a989f3d06608eb19ba82fc5fe4",
    text: "return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) or {err = 'ERR taken'}",
};
const RELEASE: Script = Script {
    sha: "4810b38ab5df1c5cc3daa3c0e74ca80b0f780f3d",
    text: "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return {err = 'ERR not held'} end \
           return redis.call('DEL', KEYS[1])",
};

/// A pre-encoded request. Copying it and filling in the numbers is faster than encoding each
/// request.
struct Template {
    bytes: BytesMut,
    /// The placeholders for numbers, each a run of `#`.
    placeholders: Vec<Range<usize>>,
}

impl Template {
    fn new(words: &[&str]) -> Template {
        let mut bytes = BytesMut::new();
        resp::encode(&mut bytes, words);
        let (mut placeholders, mut start) = (Vec::new(), 0);
        for run in bytes.chunk_by(|a, b| a == b) {
            if run[0] == b'#' {
                placeholders.push(start..start + run.len());
            }
            start += run.len();
        }
        Template { bytes, placeholders }
    }

    fn append(&self, out: &mut BytesMut, numbers: &[u32]) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        for (placeholder, mut rest) in self.placeholders.iter().zip(numbers.iter().copied()) {
            for digit in out[start..][placeholder.clone()].iter_mut().rev() {
                *digit = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
        }
    }
}

pub(super) struct Requests {
    workload: Workload,
    random: SmallRng,
    get: Template,
    write: Template,
    /// The workload's secondary write: `LTRIM` for lists, or the release script for locks. Other
    /// workloads have none.
    secondary_write: Template,
    /// The number of the lock currently held by this client.
    held_lock: Option<u32>,
}

impl Requests {
    pub(super) fn new(workload: Workload, key_prefix: &str, client: u64) -> Requests {
        let key = &format!("{key_prefix}############");
        let value = &"v".repeat(workload.value_bytes);
        let member = &format!("###{}", "v".repeat(workload.value_bytes.saturating_sub(3)));
        // Each client has its own locks, so that every call succeeds and writes.
        let lock = &format!("lock:{client:04}:######");
        let elements = &ELEMENTS.to_string();
        let (write, second): (&[&str], &[&str]) = match workload.write {
            Write::Set => (&["SET", key, value], &[]),
            Write::Hset => (&["HSET", "hash:###########", "field:###", value], &[]),
            Write::Lpush => (
                &["LPUSH", "list:###########", value],
                &["LTRIM", "list:###########", "1", elements],
            ),
            Write::Zadd => (&["ZADD", "zset:###########", "######", member], &[]),
            Write::Xadd => {
                (&["XADD", "stream:#########", "MAXLEN", "~", elements, "*", "f", value], &[])
            }
            Write::Lock => (
                &["EVALSHA", TAKE.sha, "1", lock, value, "60000"],
                &["EVALSHA", RELEASE.sha, "1", lock, value],
            ),
        };
        Requests {
            workload,
            random: SmallRng::seed_from_u64(client),
            get: Template::new(&["GET", key]),
            write: Template::new(write),
            secondary_write: Template::new(second),
            held_lock: None,
        }
    }

    /// Appends a `SET` for key `number`. Only valid for a [`Write::Set`] workload.
    pub(super) fn append_set(&self, out: &mut BytesMut, number: u32) {
        self.write.append(out, &[number]);
    }

    /// Appends a random request. Returns true if it is a write.
    pub(super) fn append_next(&mut self, out: &mut BytesMut) -> bool {
        let number = self.random.random_range(0..self.workload.keys);
        let is_write = self.random.random_range(0..100) >= self.workload.reads_percent;
        match is_write {
            true => self.append_write(out, number),
            false => self.get.append(out, &[number]),
        }
        is_write
    }

    fn append_write(&mut self, out: &mut BytesMut, number: u32) {
        let (key, element) = (number / ELEMENTS, number % ELEMENTS);
        match self.workload.write {
            Write::Set => self.write.append(out, &[number]),
            Write::Hset => self.write.append(out, &[key, element]),
            Write::Lpush if element == 0 => self.secondary_write.append(out, &[key]),
            Write::Lpush | Write::Xadd => self.write.append(out, &[key]),
            Write::Zadd => {
                self.write.append(out, &[key, self.random.random_range(0..100_000), element])
            }
            Write::Lock => match self.held_lock.take() {
                Some(held) => self.secondary_write.append(out, &[held]),
                None => {
                    self.held_lock = Some(number);
                    self.write.append(out, &[number]);
                }
            },
        }
    }
}
