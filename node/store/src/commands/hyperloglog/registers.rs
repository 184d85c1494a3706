//! The HyperLogLog algorithm. An element's hash selects a *register* and determines a *rank*: the
//! number of trailing zeros plus one. Each register keeps the highest rank it has seen.
//!
//! The hash function and the estimator are the same as in Redis, so the counts are identical.

const INDEX_BITS: usize = 14;
pub(super) const REGISTER_COUNT: usize = 1 << INDEX_BITS;
/// The rank of a hash that is all zeros apart from its index bits.
const RANK_MAX: usize = 64 - INDEX_BITS + 1;
const HASH_SEED: u64 = 0xadc8_3b19;

/// The effect of one element: the register `index` must be at least `rank`.
#[derive(Clone, Copy)]
pub(super) struct Observation {
    pub(super) index: usize,
    pub(super) rank: u8,
}

impl Observation {
    pub(super) fn of(element: &[u8]) -> Observation {
        let hash = murmur_hash_64a(element);
        let rank = ((hash >> INDEX_BITS).trailing_zeros() as usize + 1).min(RANK_MAX);
        Observation { index: hash as usize % REGISTER_COUNT, rank: rank as u8 }
    }
}

/// Austin Appleby's MurmurHash64A.
fn murmur_hash_64a(bytes: &[u8]) -> u64 {
    let multiply = |number: u64| number.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |number: u64| number ^ (number >> 47);
    let (words, rest) = bytes.as_chunks();
    let mut hash = HASH_SEED ^ multiply(bytes.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(fold(multiply(u64::from_le_bytes(*word)))));
    }
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = multiply(hash ^ u64::from_le_bytes(word));
    }
    fold(multiply(fold(hash)))
}

/// One byte per register.
pub(super) struct Registers([u8; REGISTER_COUNT]);

impl Default for Registers {
    fn default() -> Registers {
        Registers([0; REGISTER_COUNT])
    }
}

impl Registers {
    pub(super) fn ranks(&self) -> &[u8] {
        &self.0
    }

    /// Raises the register at `index` to at least `rank`. Returns true if it changed.
    pub(super) fn raise(&mut self, index: usize, rank: u8) -> bool {
        let old = self.0[index];
        self.0[index] = old.max(rank);
        old < rank
    }

    pub(super) fn histogram(&self) -> Histogram {
        Histogram::of(self.0.as_chunks().0.iter().copied())
    }
}

/// The number of registers with each rank. A rank has six bits.
pub(super) struct Histogram([u32; 64]);

impl Histogram {
    pub(super) const EMPTY: Histogram = Histogram([0; 64]);

    /// Counts groups of four ranks. Each position has its own counters, because neighbors often have
    /// the same rank, and the processor cannot increment one counter twice in parallel.
    pub(super) fn of(groups: impl Iterator<Item = [u8; 4]>) -> Histogram {
        let mut parts = [Histogram::EMPTY; 4];
        for ranks in groups {
            for (part, rank) in parts.iter_mut().zip(ranks) {
                part.add(rank, 1);
            }
        }
        Histogram(std::array::from_fn(|rank| parts.iter().map(|part| part.0[rank]).sum()))
    }

    pub(super) fn add(&mut self, rank: u8, count: usize) {
        self.0[usize::from(rank % 64)] += count as u32;
    }

    /// Estimates the number of distinct elements. The formula is from Otmar Ertl, "New cardinality
    /// estimation algorithms for HyperLogLog sketches" (2017). Ranks above [`RANK_MAX`] occur only in
    /// forged strings, and are ignored.
    pub(super) fn estimate(&self) -> i64 {
        let Histogram(histogram) = self;
        let total = REGISTER_COUNT as f64;
        let share = |rank: usize| f64::from(histogram[rank]) / total;
        let mut denominator = total * tau(1.0 - share(RANK_MAX));
        for &count in histogram[1..RANK_MAX].iter().rev() {
            denominator = (denominator + f64::from(count)) / 2.0;
        }
        denominator += total * sigma(share(0));
        let alpha = std::f64::consts::LOG2_E / 2.0;
        libm::round(alpha * total * total / denominator) as i64
    }
}

/// Ertl's correction for empty registers: x + Σ x^(2^k) · 2^(k-1), for k ≥ 1. `x` is from 0 to 1.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut sum, mut power, mut weight) = (x, x * x, 1.0);
    while sum + power * weight != sum {
        sum += power * weight;
        power *= power;
        weight *= 2.0;
    }
    sum
}

/// Ertl's correction for full registers: (1 - x - Σ (1 - x^(2^-k))² · 2^-k) / 3, for k ≥ 1. `x` is
/// from 0 to 1.
fn tau(x: f64) -> f64 {
    if x == 0.0 {
        return 0.0;
    }
    let (mut sum, mut root, mut weight) = (1.0 - x, x, 1.0);
    loop {
        root = libm::sqrt(root);
        weight /= 2.0;
        let term = (1.0 - root) * (1.0 - root) * weight;
        if sum - term == sum {
            return sum / 3.0;
        }
        sum -= term;
    }
}
