//! Log output for our binaries, with one line per event that passes the filter:
//!
//! `2026-12-21T03:11:42.123456Z  INFO elected ballot=7.2`

mod log_limiter;

use std::fmt::{self, Write};

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::debug_fn;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{fmt as lines, registry, reload};

pub use log_limiter::LogLimiter;

/// Parses a filter that selects events by level and target (the module that emits the event). For
/// example, `info,node=debug` selects level `info` and above, and also `debug` for targets that
/// start with `node`. If several rules match a target, the one with the longest name applies.
///
/// [`Targets`] can parse this syntax too, but it mistakes a misspelled level for a target name.
pub fn parse_filter(text: &str) -> Result<Targets, String> {
    let mut filter = Targets::new().with_default(LevelFilter::ERROR);
    for word in text.split(',').map(str::trim).filter(|word| !word.is_empty()) {
        filter = match word.split_once('=') {
            None => filter.with_default(parse_level(word)?),
            Some((target, word)) => filter.with_target(target.trim(), parse_level(word)?),
        };
    }
    Ok(filter)
}

fn parse_level(word: &str) -> Result<LevelFilter, String> {
    let known = ["off", "error", "warn", "info", "debug", "trace"];
    let word = word.trim().to_ascii_lowercase();
    let level = known.contains(&word.as_str()).then(|| word.parse().ok()).flatten();
    level.ok_or_else(|| {
        format!("`{word}` is not a log level; use {}, or TARGET=LEVEL", known.join(", "))
    })
}

/// Initializes logging for this process. `output` receives each line, including its newline. The
/// returned function changes the filter.
pub fn start(
    filter: Targets,
    output: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> impl Fn(Targets) + 'static {
    let (filter, handle) = reload::Layer::new(filter);
    let fields = debug_fn(|line, field, value| match field.name() {
        "message" => write!(Printable(line), "{value:?}"),
        name => write!(Printable(line), "{name}={value:?}"),
    });
    let lines = lines::layer().with_target(false).fmt_fields(fields.delimited(" "));
    registry().with(filter).with(lines.with_writer(output)).init();
    move |new| handle.reload(new).expect("the subscriber lives as long as the process")
}

/// Escapes control characters, so that values from the network cannot inject escape sequences into
/// the operator's terminal. Newlines are not escaped, because some errors span several lines.
struct Printable<'a>(&'a mut dyn Write);

impl Write for Printable<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for c in text.chars() {
            if c.is_control() && c != '\n' {
                write!(self.0, "{}", c.escape_default())?;
            } else {
                self.0.write_char(c)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::sync::Arc;

    use tracing::Level;

    use super::*;

    #[test]
    fn longest_matching_target_wins() {
        let filter = parse_filter("info, node=debug,node::peers=off").unwrap();
        for (target, level, expect) in [
            ("journal", Level::INFO, true),
            ("journal", Level::DEBUG, false),
            ("node::shell", Level::DEBUG, true),
            ("node::shell", Level::TRACE, false),
            ("node::peers::link", Level::ERROR, false),
        ] {
            assert_eq!(filter.would_enable(target, &level), expect, "{target} {level}");
        }
    }

    #[test]
    fn errors_are_written_unless_they_are_turned_off() {
        let allows = |text| parse_filter(text).unwrap().would_enable("paxos", &Level::ERROR);
        assert!(allows("") && allows("node=trace") && !allows("off"));
    }

    #[test]
    fn unknown_level_is_rejected_with_the_valid_levels() {
        let expect =
            "`loud` is not a log level; use off, error, warn, info, debug, trace, or TARGET=LEVEL";
        for text in ["loud", "info,node=loud"] {
            assert_eq!(parse_filter(text).unwrap_err(), expect);
        }
    }

    #[test]
    fn events_become_lines_and_the_filter_can_be_changed() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let file = Arc::new(File::options().append(true).open(&path).unwrap());
        let set_filter = start(parse_filter("info").unwrap(), Arc::clone(&file));
        let take = || {
            let written = std::fs::read_to_string(&path).unwrap();
            file.set_len(0).unwrap();
            written
        };
        let name = "n\x1b[2J2";
        let one_event = || {
            tracing::debug!(peer = name, slot = 7, "lost {}", 1);
            take()
        };
        assert_eq!(one_event(), "");
        set_filter(parse_filter("off,monitoring=debug").unwrap());
        let line = one_event();
        let (date, text) = line.split_once(' ').unwrap();
        assert_eq!(text, "DEBUG lost 1 peer=\"n\\u{1b}[2J2\" slot=7\n");
        assert!(date.len() == 27 && date.ends_with('Z'), "{date}");
        tracing::warn!(%name, "two\nlines");
        let line = take();
        assert!(line.ends_with(" WARN two\nlines name=n\\u{1b}[2J2\n"), "{line}");
        set_filter(parse_filter("info").unwrap());
        assert_eq!(one_event(), "");
    }
}
