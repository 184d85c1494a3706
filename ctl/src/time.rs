//! Parses the times that any command takes, and formats them, in this machine's time zone.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use crate::error::Error;

/// Parses a time into milliseconds since the Unix epoch. A time without a date is today's.
pub fn parse(text: &str) -> Result<u64, String> {
    let time = parse_at(text.trim(), &ZonedDateTime::now())?;
    Ok(time.as_millisecond().try_into().unwrap_or(0))
}

/// Fails if a range starts in the future. This is not part of parsing, so that a command line is
/// valid or invalid regardless of the time of day.
pub fn ensure_has_begun(since_ms: u64) -> crate::error::Result<()> {
    if i128::from(since_ms) > Timestamp::now().as_millisecond().into() {
        return Err(Error::usage(format!("--since {} is in the future", format(since_ms)))
            .hint("for another day, add its date, as in '2026-12-21 14:05'"));
    }
    Ok(())
}

/// Describes a range of times.
pub fn window(since_ms: u64, until_ms: Option<u64>) -> String {
    format!("from {} to {}", format(since_ms), until_ms.map_or("now".to_owned(), format))
}

fn parse_at(text: &str, now: &ZonedDateTime) -> Result<Timestamp, String> {
    let in_local_zone = |local: DateTime| {
        let time = now.time_zone().to_ambiguous_timestamp(local).unambiguous();
        time.map_err(|_| {
            "the clocks change at this time, so add its offset, such as +01:00".to_owned()
        })
    };
    if let Ok(ago) = crate::cli::duration(text) {
        return Ok(now.timestamp().checked_sub(ago).unwrap_or(Timestamp::UNIX_EPOCH));
    }
    if let Some(time) = monitoring::date::parse(text).and_then(|it| it.try_into().ok()) {
        return Ok(time);
    }
    // These types ignore an offset, so they get only text that has none.
    let has_only = |others: &str| text.chars().all(|c| c.is_ascii_digit() || others.contains(c));
    let is_local = has_only("-:. T") && text.matches('-').count() == 2;
    if let Some(local) = text.parse::<DateTime>().ok().filter(|_| is_local) {
        return in_local_zone(local);
    }
    let padded = if text.find(':') == Some(1) { format!("0{text}") } else { text.to_owned() };
    if let Some(time) = padded.parse::<Time>().ok().filter(|_| has_only(":.") && text.contains(':'))
    {
        return in_local_zone(now.date().to_datetime(time));
    }
    Err("expected a time such as 14:05, '2026-12-21 14:05:30' or 2026-12-21T13:05:30Z, or how long \
         ago, such as 2h"
        .to_owned())
}

/// Formats a time with its offset, so that [`parse`] returns the same time anywhere.
pub fn format(time_ms: u64) -> String {
    static ZONE: std::sync::LazyLock<TimeZone> = std::sync::LazyLock::new(TimeZone::system);
    match i64::try_from(time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()) {
        Some(time) => format!("{:.3}", time.display_with_offset(ZONE.to_offset(time))),
        None => "an invalid time".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_in_berlin(text: &str, now: &str) -> Result<String, String> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = now.parse::<Timestamp>().unwrap().to_zoned_datetime(zone);
        parse_at(text, &now).map(|time| time.to_string())
    }

    #[test]
    fn times_without_an_offset_are_local_and_without_a_date_are_today() {
        for (text, expected) in [
            ("14:05", "2026-12-21T13:05:00Z"),
            ("9:05:30.25", "2026-12-21T08:05:30.25Z"),
            ("23:50", "2026-12-21T22:50:00Z"),
            ("2026-12-19 14:05", "2026-12-19T13:05:00Z"),
            ("2026-12-19T14:05:00-05:00", "2026-12-19T19:05:00Z"),
            ("2026-12-19 14:05 UTC", "2026-12-19T14:05:00Z"),
            ("1h30m", "2026-12-21T13:30:00Z"),
        ] {
            assert_eq!(parse_in_berlin(text, "2026-12-21T15:00:00Z").as_deref(), Ok(expected));
        }
        assert_eq!(parse(&format(1_797_865_500_123)), Ok(1_797_865_500_123));
    }

    #[test]
    fn range_cannot_start_in_the_future() {
        let error = ensure_has_begun(parse("2999-01-01 00:00").unwrap()).unwrap_err();
        assert!(error.headline.contains("is in the future"));
        assert!(ensure_has_begun(parse("1s").unwrap()).is_ok());
    }

    #[test]
    fn ambiguous_times_are_rejected() {
        for text in ["02:30", "14", "1405", "14:05+05:00", "14:05-05:00", "14:05Z", "yesterday", ""]
        {
            assert!(parse_in_berlin(text, "2026-10-25T15:00:00Z").is_err(), "{text}");
        }
    }
}
