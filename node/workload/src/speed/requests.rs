//! Generates one client's RESP requests.

use std::ops::Range;

use bytes::BytesMut;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use redis_client::resp;

use super::Workload;

/// Number of digits in a key's name.
pub(super) const DIGITS: usize = 12;

/// A pre-encoded request. Copying it and filling in the key's number is faster than encoding each
/// request.
struct Template {
    bytes: BytesMut,
    /// The position of the key's number, which is a run of `#`.
    digits: Range<usize>,
}

impl Template {
    fn new(words: &[&str]) -> Template {
        let mut bytes = BytesMut::new();
        resp::encode(&mut bytes, words);
        let start = bytes.iter().position(|byte| *byte == b'#').expect("the key has a number");
        Template { bytes, digits: start..start + DIGITS }
    }

    fn append(&self, out: &mut BytesMut, mut number: u32) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        for digit in out[start..][self.digits.clone()].iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
    }
}

pub(super) struct Requests {
    workload: Workload,
    random: SmallRng,
    get: Template,
    set: Template,
}

impl Requests {
    pub(super) fn new(workload: Workload, key_prefix: &str, client: u64) -> Requests {
        let key = &format!("{key_prefix}{}", "#".repeat(DIGITS));
        Requests {
            workload,
            random: SmallRng::seed_from_u64(client),
            get: Template::new(&["GET", key]),
            set: Template::new(&["SET", key, &"v".repeat(workload.value_bytes)]),
        }
    }

    /// Appends a `SET` for key `number`.
    pub(super) fn append_set(&self, out: &mut BytesMut, number: u32) {
        self.set.append(out, number);
    }

    /// Appends a random request.
    pub(super) fn append_next(&mut self, out: &mut BytesMut) {
        let number = self.random.random_range(0..self.workload.keys);
        let is_write = self.random.random_range(0..100) >= self.workload.reads_percent;
        if is_write { &self.set } else { &self.get }.append(out, number);
    }
}
