//! Parses integers as Redis does.

use super::Reply;

/// Parses an integer in canonical form. Returns `None` for the empty string and for inputs such as
/// `07`, `+7`, `-0` and ` 7`.
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let ([b'-', digits @ ..] | digits) = text;
    // An integer has at most 20 characters. Check the length first, because the input can be a
    // large value.
    let is_canonical = text.len() <= 20 && (text == b"0" || matches!(digits, [b'1'..=b'9', ..]));
    is_canonical.then(|| std::str::from_utf8(text).ok()?.parse().ok())?
}

/// Like [`parse_i64`], but returns `None` for a negative number.
pub fn parse_u64(text: &[u8]) -> Option<u64> {
    parse_i64(text)?.try_into().ok()
}

/// Parses an integer argument. Returns Redis's error reply if it is not an integer.
pub fn integer(argument: &[u8]) -> Result<i64, Reply> {
    parse_i64(argument).ok_or(Reply::error("ERR value is not an integer or out of range"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_only() {
        let check = |text: &str, value: Option<i64>| {
            assert_eq!(parse_i64(text.as_bytes()), value, "{text:?}");
        };
        check("0", Some(0));
        check("-1", Some(-1));
        check("9223372036854775807", Some(i64::MAX));
        check("-9223372036854775808", Some(i64::MIN));
        for text in [
            "",
            "-",
            "-0",
            "00",
            "07",
            "+7",
            " 7",
            "7 ",
            "1.0",
            "0x1",
            "9223372036854775808",
            "-9223372036854775809",
            "99999999999999999999999",
        ] {
            check(text, None);
        }
    }
}
