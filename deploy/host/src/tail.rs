//! Selects lines from one log file for `paxosctl logs`, both on hosts and for `paxosctl run`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::time::{Duration, SystemTime};

/// Longer lines are split.
const LINE_BYTES_MAX: u64 = 16 << 10;
/// A file's mtime may be this much earlier than the timestamp of its last line.
const MTIME_TOLERANCE: Duration = Duration::from_secs(2);

/// The last `count` lines that match `grep` and are not older than `since`.
#[derive(Clone, Copy)]
pub struct Selection<'a> {
    pub count: usize,
    /// A line must contain one of these strings, unless there are none.
    pub grep: &'a [String],
    pub since: Option<SystemTime>,
}

impl Selection<'_> {
    /// Requests one extra line, so that the caller can tell whether more than `count` lines
    /// matched.
    pub fn with_one_more(self) -> Self {
        Selection { count: self.count.saturating_add(1), ..self }
    }
}

/// Incrementally reads a growing file.
pub struct Tail {
    file: File,
    /// The number of bytes read so far.
    position: u64,
}

impl Tail {
    pub fn new(file: File) -> Tail {
        Tail { file, position: 0 }
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Returns the complete lines added since the last call, filtered by `selection`.
    ///
    /// A line without a timestamp, such as a panic message, is dropped as too old only if a later
    /// line, or the file's mtime, is older than `since`.
    pub fn read(&mut self, selection: Selection<'_>) -> io::Result<VecDeque<String>> {
        let Selection { count, grep, mut since } = selection;
        let (metadata, mut lines) = (self.file.metadata()?, VecDeque::new());
        let modified = metadata.modified()?;
        let age = since.and_then(|since| since.duration_since(modified).ok());
        // Skip the file if no lines are wanted, or if it was last written before `since`.
        if count == 0 || age.is_some_and(|age| age > MTIME_TOLERANCE) {
            self.position = metadata.len();
            return Ok(lines);
        }
        self.file.seek(SeekFrom::Start(self.position))?;
        let (mut reader, mut line) = (BufReader::new(&self.file), Vec::new());
        loop {
            line.clear();
            let length = (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
            if length < LINE_BYTES_MAX && !line.ends_with(b"\n") {
                return Ok(lines);
            }
            self.position += length;
            let text = String::from_utf8_lossy(&line);
            let text = text.trim_end_matches('\n');
            if let Some(earliest) = since
                && let Some(time) = parse_timestamp(text)
            {
                if time < earliest {
                    lines.clear();
                    continue;
                }
                // Stop filtering by time: all following lines were written later, even if the clock
                // was set back.
                since = None;
            }
            let matches = grep.is_empty() || grep.iter().any(|it| text.contains(it));
            if !text.is_empty() && matches {
                lines.push_back(text.to_owned());
            }
            if lines.len() > count {
                lines.pop_front();
            }
        }
    }
}

/// Returns the first timestamp in the file.
pub(crate) fn first_timestamp(file: File) -> Option<SystemTime> {
    let lines = BufReader::new(file.take(LINE_BYTES_MAX)).lines();
    lines.map_while(Result::ok).find_map(|line| parse_timestamp(&line))
}

fn parse_timestamp(line: &str) -> Option<SystemTime> {
    line.split(' ').next()?.parse::<jiff::Timestamp>().ok()?.try_into().ok()
}
