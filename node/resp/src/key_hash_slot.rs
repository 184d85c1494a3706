//! Computes a key's hash slot, as Redis Cluster defines it: CRC16 (XMODEM) modulo 16384.

pub const HASH_SLOTS: u16 = 16384;

/// Returns the hash slot of `key`. If the key has a hash tag (a non-empty string between the first
/// `{` and the next `}`), only the tag is hashed.
pub fn hash_slot(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let tail = &key[open + 1..];
        let close = tail.iter().position(|byte| *byte == b'}')?;
        (close > 0).then(|| &tail[..close])
    });
    checksum(tag.unwrap_or(key)) % HASH_SLOTS
}

/// `CHECKSUMS[n][byte]` is the checksum of `byte` followed by n zero bytes.
static CHECKSUMS: [[u16; 256]; 8] = {
    let mut checksums = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut sum = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 64 {
            sum = (sum << 1) ^ ((sum >> 15) * 0x1021);
            checksums[bit / 8][byte] = sum;
            bit += 1;
        }
        byte += 1;
    }
    checksums
};

/// Computes the CRC16, which is needed on every key access. The CRC16 crates process a short key
/// one byte at a time, whereas this version lets the CPU do eight table lookups in parallel.
fn checksum(bytes: &[u8]) -> u16 {
    let group_checksum = |group: &[u8]| {
        let parts = group.iter().rev().zip(&CHECKSUMS);
        parts.fold(0, |sum, (byte, sums)| sum ^ sums[usize::from(*byte)])
    };
    let (first, groups) = bytes.as_rchunks();
    let mut sum: u16 = group_checksum(first);
    for group in groups {
        sum = group_checksum(&(u64::from_be_bytes(*group) ^ (u64::from(sum) << 48)).to_be_bytes());
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn checksum_is_xmodem(bytes: Vec<u8>) {
            assert_eq!(checksum(&bytes), crc16::State::<crc16::XMODEM>::calculate(&bytes));
        }
    }

    #[test]
    fn hash_slots_match_redis() {
        assert_eq!(hash_slot(b"123456789"), 0x31c3);
        assert_eq!(hash_slot(b"foo"), 12182);
        assert_eq!(hash_slot(b""), 0);
        assert_eq!(hash_slot(b"{user1000}.following"), hash_slot(b"user1000"));
        assert_eq!(hash_slot(b"foo{{bar}}zap"), hash_slot(b"{bar"));
        assert_eq!(hash_slot(b"foo{bar}{zap}"), hash_slot(b"bar"));
        // If the braces are empty or not closed, the whole key is hashed.
        assert_eq!(hash_slot(b"foo{}{bar}"), 8363);
        assert_eq!(hash_slot(b"foo{bar"), 15278);
    }
}
