//! A 128-bit fingerprint for visited states, computed in two 64-bit lanes with folded
//! multiplication.

use std::hash::{BuildHasherDefault, Hash, Hasher};

#[derive(Clone, Copy, Debug, Default)]
pub struct Fingerprint {
    a: u64,
    b: u64,
}

fn fold(x: u64, y: u64) -> u64 {
    let product = u128::from(x) * u128::from(y);
    (product as u64) ^ (product >> 64) as u64
}

impl Fingerprint {
    pub fn of(value: &impl Hash) -> u128 {
        let mut fingerprint = Fingerprint::default();
        value.hash(&mut fingerprint);
        fingerprint.finish_u128()
    }

    pub fn finish_u128(self) -> u128 {
        u128::from(fold(self.a, 0x9E37_79B9_7F4A_7C15)) << 64
            | u128::from(fold(self.b, 0xC2B2_AE3D_27D4_EB4F))
    }

    fn add(&mut self, word: u64) {
        self.a = fold(self.a.rotate_left(23) ^ word ^ 0xA076_1D64_78BD_642F, 0xE703_7ED1_A0B4_28DB);
        self.b = fold(self.b.rotate_left(41) ^ word ^ 0x8EBC_6AF0_9C88_C6E3, 0x5899_65CC_7537_4CC3);
    }
}

impl Hasher for Fingerprint {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.add(u64::from_le_bytes(word));
        }
        self.add(bytes.len() as u64);
    }

    fn write_u8(&mut self, word: u8) {
        self.add(u64::from(word));
    }

    fn write_u16(&mut self, word: u16) {
        self.add(u64::from(word));
    }

    fn write_u32(&mut self, word: u32) {
        self.add(u64::from(word));
    }

    fn write_u64(&mut self, word: u64) {
        self.add(word);
    }

    fn write_usize(&mut self, word: usize) {
        self.add(word as u64);
    }

    fn finish(&self) -> u64 {
        self.finish_u128() as u64
    }
}

/// Hasher for maps whose keys are not hashes.
pub type FastHash = BuildHasherDefault<Fingerprint>;

/// Hasher for maps whose keys are already hashes. It uses the key itself as its hash.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("only fingerprints are hashed with this hasher");
    }

    fn write_u128(&mut self, fingerprint: u128) {
        self.0 = fingerprint as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
