//! The requests of one client in the Redis protocol.

use std::ops::Range;

use bytes::BytesMut;
use proof::resp;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::{KEYS, Workload, Write};

const ELEMENTS: u32 = 100;

pub(crate) struct Script {
    pub(crate) sha: &'static str,
    pub(crate) text: &'static str,
}

/// Both scripts answer with an error if they fail, so that the measurement fails too.
pub(crate) const TAKE: Script = Script {
    sha: "5292f2ec5ce2f4a989f3d06608eb19ba82fc5fe4",
    text: "return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) or {err = 'ERR taken'}",
};
pub(crate) const RELEASE: Script = Script {
    sha: "4810b38ab5df1c5cc3daa3c0e74ca80b0f780f3d",
    text: "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return {err = 'ERR not held'} end \
           return redis.call('DEL', KEYS[1])",
};

/// An encoded request. A client copies it and fills in numbers, which is faster than to encode it.
struct Template {
    bytes: BytesMut,
    /// The places for numbers: each a run of `#`.
    places: Vec<Range<usize>>,
}

impl Template {
    fn new(words: &[&str]) -> Template {
        let mut bytes = BytesMut::new();
        resp::encode(&mut bytes, words);
        let (mut places, mut start) = (Vec::new(), 0);
        for run in bytes.chunk_by(|a, b| a == b) {
            if run[0] == b'#' {
                places.push(start..start + run.len());
            }
            start += run.len();
        }
        Template { bytes, places }
    }

    fn append(&self, out: &mut BytesMut, numbers: &[u32]) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        for (place, mut rest) in self.places.iter().zip(numbers.iter().copied()) {
            for digit in out[start..][place.clone()].iter_mut().rev() {
                *digit = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
        }
    }
}

/// All keys are sixteen bytes long.
pub(crate) struct Requests {
    kind: Write,
    get: Template,
    write: Template,
    /// `LTRIM` or the release of a lock. The other kinds have no second request.
    second: Template,
    /// The number of the lock that the client holds.
    held: Option<u32>,
}

impl Requests {
    pub(crate) fn new(workload: Workload, client: u64) -> Requests {
        let value = &"v".repeat(workload.value_bytes);
        let member = &format!("###{}", "v".repeat(workload.value_bytes.saturating_sub(3)));
        // Clients share no locks, so that each call writes.
        let lock = &format!("lock:{client:04}:######");
        let elements = &ELEMENTS.to_string();
        let (write, second): (&[&str], &[&str]) = match workload.write {
            Write::Set => (&["SET", "key:############", value], &[]),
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
            kind: workload.write,
            get: Template::new(&["GET", "key:############"]),
            write: Template::new(write),
            second: Template::new(second),
            held: None,
        }
    }

    pub(crate) fn append_read(&self, out: &mut BytesMut, rng: &mut SmallRng) {
        self.get.append(out, &[rng.random_range(0..KEYS)]);
    }

    pub(crate) fn append_write(&mut self, out: &mut BytesMut, rng: &mut SmallRng) {
        let number = rng.random_range(0..KEYS);
        let (key, element) = (number / ELEMENTS, number % ELEMENTS);
        match self.kind {
            Write::Set => self.write.append(out, &[number]),
            Write::Hset => self.write.append(out, &[key, element]),
            Write::Lpush if element == 0 => self.second.append(out, &[key]),
            Write::Lpush | Write::Xadd => self.write.append(out, &[key]),
            Write::Zadd => self.write.append(out, &[key, rng.random_range(0..KEYS), element]),
            Write::Lock => match self.held.take() {
                Some(held) => self.second.append(out, &[held]),
                None => {
                    self.held = Some(number);
                    self.write.append(out, &[number]);
                }
            },
        }
    }
}
