//! Computes the hash slot of a key, as Redis Cluster defines it: CRC16 (XMODEM) modulo 16384.

pub const HASH_SLOTS: u16 = 16384;

/// If there is text between the first `{` and the next `}`, only this text is hashed.
pub fn hash_slot(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let tail = &key[open + 1..];
        let close = tail.iter().position(|byte| *byte == b'}')?;
        (close > 0).then(|| &tail[..close])
    });
    crc16(tag.unwrap_or(key)) % HASH_SLOTS
}

/// Processes eight bytes at a time, because a key can be long.
fn crc16(bytes: &[u8]) -> u16 {
    let (chunks, rest) = bytes.as_chunks::<8>();
    let crc = chunks.iter().fold(0_u16, |crc, chunk| {
        let mut chunk = *chunk;
        chunk[0] ^= (crc >> 8) as u8;
        chunk[1] ^= crc as u8;
        let parts = chunk.iter().zip(TABLES.iter().rev());
        parts.fold(0, |crc, (byte, table)| crc ^ table[usize::from(*byte)])
    });
    rest.iter().fold(crc, |crc, byte| (crc << 8) ^ TABLES[0][usize::from((crc >> 8) as u8 ^ byte)])
}

/// `TABLES[n][byte]` is the CRC of `byte` followed by `n` zeros.
const TABLES: [[u16; 256]; 8] = {
    let mut tables = [[0; 256]; 8];
    let mut index = 0;
    while index < 256 {
        let mut crc = (index as u16) << 8;
        let mut zeros = 0;
        while zeros < 8 {
            let mut bit = 0;
            while bit < 8 {
                crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
                bit += 1;
            }
            tables[zeros][index] = crc;
            zeros += 1;
        }
        index += 1;
    }
    tables
};

#[cfg(test)]
mod tests {
    use super::*;

    /// The CRC of a text followed by its own CRC is 0.
    #[test]
    fn long_keys_have_the_right_crc() {
        for length in 0..100 {
            let mut text: Vec<u8> = (0..length).map(|byte: u8| byte.wrapping_mul(37)).collect();
            text.extend(crc16(&text).to_be_bytes());
            assert_eq!(crc16(&text), 0, "{length} bytes");
        }
    }

    #[test]
    fn hash_slots_are_those_of_redis() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        assert_eq!(hash_slot(b"foo"), 12182);
        assert_eq!(hash_slot(b""), 0);
        assert_eq!(hash_slot(b"{user1000}.following"), hash_slot(b"user1000"));
        assert_eq!(hash_slot(b"foo{{bar}}zap"), hash_slot(b"{bar"));
        assert_eq!(hash_slot(b"foo{bar}{zap}"), hash_slot(b"bar"));
        // If the braces are empty or not closed, the whole key is hashed.
        assert_eq!(hash_slot(b"foo{}{bar}"), crc16(b"foo{}{bar}") % HASH_SLOTS);
        assert_eq!(hash_slot(b"foo{bar"), crc16(b"foo{bar") % HASH_SLOTS);
    }
}
