//! Timeout parsing for blocking commands.

use super::prelude::*;
use super::scores::parse_double;

/// Parses a timeout in seconds and returns it in milliseconds.
pub(super) fn timeout_ms(seconds: &[u8]) -> Outcome<u64> {
    let ms =
        (parse_double(seconds, "ERR timeout is not a float or out of range")? * 1_000.0).ceil();
    match ms {
        _ if ms < 0.0 => Err(error("ERR timeout is negative")),
        _ if ms >= i64::MAX as f64 => Err(error("ERR timeout is out of range")),
        _ => Ok(ms as u64),
    }
}

/// Parses `key [key …] timeout` and returns the keys.
pub(super) fn keys_before_timeout(mut args: Args<'_>) -> Outcome<Args<'_>> {
    let keys = args.take_command(args.len().saturating_sub(1)).ok_or_else(syntax_error)?;
    timeout_ms(args.word()?)?;
    Ok(keys.words())
}
