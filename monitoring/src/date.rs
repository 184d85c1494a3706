//! Formats and parses dates.

use std::time::SystemTime;

use jiff::Timestamp;

/// Formats a time as RFC 3339 in UTC, truncated to whole seconds. A corrupt file may contain a time
/// after the year 9999, which RFC 3339 cannot represent; the result is then "an invalid time".
pub fn rfc3339(time: SystemTime) -> String {
    match Timestamp::try_from(time) {
        Ok(timestamp) => format!("{timestamp:.0}"),
        Err(_) => "an invalid time".to_owned(),
    }
}

/// Parses a timestamp with a time zone: RFC 3339, `2026-01-02 03:04 UTC`, or
/// `2026-01-02 03:04:05.6 +0100 CET` as printed by Alertmanager.
pub fn parse(text: &str) -> Option<SystemTime> {
    let text = match Vec::from_iter(text.split_whitespace())[..] {
        [date, time, "UTC"] => format!("{date}T{time}Z"),
        [date, time, offset, ..] => format!("{date}T{time}{offset}"),
        _ => text.to_owned(),
    };
    text.parse::<Timestamp>().ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn fractions_are_truncated_and_huge_times_do_not_panic() {
        let at = |ms| rfc3339(UNIX_EPOCH + Duration::from_millis(ms));
        assert_eq!(at(1_704_067_199_999), "2023-12-31T23:59:59Z");
        assert_eq!(at(u64::MAX), "an invalid time");
    }
}
