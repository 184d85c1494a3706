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

fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc: u16, byte| {
        // Eight steps of the division by the polynomial 0x1021 at once.
        let high = (crc >> 8) ^ u16::from(*byte);
        let high = high ^ (high >> 4);
        (crc << 8) ^ (high << 12) ^ (high << 5) ^ high
    })
}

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
