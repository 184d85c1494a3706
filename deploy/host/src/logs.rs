//! Reads the node's output and log files for `paxosctl logs`.

use std::collections::{BTreeMap, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use crate::failure::Result;
use crate::files::Dir;
use crate::layout::{LOG_DIR, OUTPUT, PREVIOUS_OUTPUT};
use crate::node::SendData;
use crate::protocol::{LogGap, PIECE_BYTES, ReadLogs};
use crate::tail::{self, Selection, Tail};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// In follow mode, the maximum number of new lines sent per poll. Older lines are dropped, because
/// a node that floods its log could otherwise exhaust this process's memory.
const NEW_LINES_MAX: usize = 2_000;

/// Follows files that grow and get rotated.
struct Reader<'a> {
    data: &'a Dir,
    /// The open files, by inode. Keeping a file open prevents its inode from being reused.
    tails: BTreeMap<u64, Tail>,
}

/// Sends the last lines of the node's stdout and stderr (a panic, for example), then the last lines
/// of its log. If `request.follows` is set, keeps sending new lines until `should_stop` returns
/// true.
pub(crate) fn send(
    data: &Dir,
    request: &ReadLogs,
    send: SendData<'_>,
    should_stop: impl Fn() -> bool,
) -> Result<()> {
    let grep = &request.grep;
    let mut reader = Reader { data, tails: BTreeMap::new() };
    let mut selection = Selection { count: request.lines, grep, since: request.since };
    // Report dropped lines as a gap only if `since` is set. Otherwise the user asked for just the
    // last lines, so dropping earlier ones is expected.
    let mut gap_if_truncated = request.since.map(|_| LogGap::OverLimit);
    if let Some(gap) = initial_gap(data, request) {
        send_lines([format_gap(gap)].into(), send)?;
    }
    loop {
        let outputs = [PREVIOUS_OUTPUT, OUTPUT].map(str::to_owned);
        for names in [&outputs[..], &log_files(data)] {
            let mut lines = reader.new_lines(names, selection.with_one_more());
            if lines.len() > selection.count {
                lines.pop_front();
                lines.extend(gap_if_truncated.map(format_gap));
            }
            send_lines(lines, send)?;
        }
        if !request.follows || should_stop() {
            return Ok(());
        }
        // Close the files that were deleted.
        reader.tails.retain(|_, tail| tail.file().metadata().is_ok_and(|it| it.nlink() > 0));
        selection = Selection { count: NEW_LINES_MAX, grep, since: None };
        gap_if_truncated = Some(LogGap::Flood);
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn send_lines(lines: VecDeque<String>, send: SendData<'_>) -> Result<()> {
    let text = String::from_iter(lines.into_iter().map(|line| line + "\n"));
    text.as_bytes().chunks(PIECE_BYTES).try_for_each(|piece| send(piece, 0))
}

fn format_gap(gap: LogGap) -> String {
    serde_json::to_string(&gap)
        .expect("the gap is later than the requested time, which is after 1970")
}

/// Returns a [`LogGap`] if the log does not reach back to the requested `since` time.
fn initial_gap(data: &Dir, request: &ReadLogs) -> Option<LogGap> {
    let since = request.since?;
    let time =
        log_files(data).iter().find_map(|name| tail::first_timestamp(data.open(name).ok()?))?;
    (time > since).then_some(LogGap::BeginsLater { time })
}

/// Returns the paths of the log files in the data directory, oldest first.
pub(crate) fn log_files(data: &Dir) -> Vec<String> {
    let names = data.list(LOG_DIR).unwrap_or_default().into_iter();
    names.filter(|name| name.ends_with(".log")).map(|name| format!("{LOG_DIR}/{name}")).collect()
}

impl Reader<'_> {
    /// Returns the lines added to these files since the last call, filtered by `selection`.
    fn new_lines(&mut self, names: &[String], selection: Selection<'_>) -> VecDeque<String> {
        let mut lines = VecDeque::new();
        // Start with the newest file, so that older ones can often be skipped.
        for name in names.iter().rev() {
            let remaining = Selection { count: selection.count - lines.len(), ..selection };
            let older = self.read(name, remaining).unwrap_or_default();
            for line in older.into_iter().rev() {
                lines.push_front(line);
            }
        }
        lines
    }

    fn read(&mut self, name: &str, selection: Selection<'_>) -> std::io::Result<VecDeque<String>> {
        let file = self.data.open(name)?;
        self.tails.entry(file.metadata()?.ino()).or_insert(Tail::new(file)).read(selection)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Mutex;
    use std::time::UNIX_EPOCH;

    use super::*;

    fn dir_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join(LOG_DIR)).unwrap();
        for (name, text) in files {
            fs::write(directory.path().join(LOG_DIR).join(name), text).unwrap();
        }
        directory
    }

    fn read(
        directory: &tempfile::TempDir,
        request: ReadLogs,
        should_stop: impl Fn() -> bool,
    ) -> String {
        let mut text = Vec::new();
        let mut collect = |bytes: &[u8], _| {
            text.extend_from_slice(bytes);
            Ok(())
        };
        send(&Dir::at(directory.path()), &request, &mut collect, should_stop).unwrap();
        String::from_utf8(text).unwrap()
    }

    fn newest(directory: &tempfile::TempDir, lines: usize, grep: &str) -> String {
        read(
            directory,
            ReadLogs { lines, grep: vec![grep.to_owned()], ..ReadLogs::default() },
            || true,
        )
    }

    #[test]
    fn newest_lines_can_come_from_several_files() {
        let directory = dir_with(&[("1.log", "a\n"), ("2.log", "b\nc\n"), ("3.log", "d\nunfinis")]);
        assert_eq!(newest(&directory, 2, ""), "c\nd\n");
        assert_eq!(newest(&directory, 50, ""), "a\nb\nc\nd\n");
    }

    /// The host restarts the node after a crash, but `logs` must still show why it crashed.
    #[test]
    fn output_before_the_last_start_is_shown() {
        let directory = dir_with(&[("node.out", "started again\n"), ("node.out.1", "a panic\n")]);
        assert_eq!(newest(&directory, 50, ""), "a panic\nstarted again\n");
    }

    #[test]
    fn line_with_any_of_several_texts_is_shown() {
        let directory = dir_with(&[("1.log", "a file is damaged\nleading\na file is corrupt\n")]);
        let grep = vec!["corrupt".to_owned(), "damage".to_owned()];
        let request = ReadLogs { lines: 9, grep, ..ReadLogs::default() };
        assert_eq!(read(&directory, request, || true), "a file is damaged\na file is corrupt\n");
    }

    #[test]
    fn grep_searches_all_files() {
        let others = "x\n".repeat(200);
        let [old, new] = ["long ago", "lately"].map(|when| format!("the disk, {when}\n{others}"));
        let directory = dir_with(&[("node.out", "the disk\n"), ("1.log", &old), ("2.log", &new)]);
        assert_eq!(
            newest(&directory, 50, "disk"),
            "the disk\nthe disk, long ago\nthe disk, lately\n"
        );
        assert_eq!(newest(&directory, 1, "disk"), "the disk\nthe disk, lately\n");
    }

    #[test]
    fn since_selects_across_files_and_reports_missing_lines() {
        let time = |second| UNIX_EPOCH + Duration::from_secs(second);
        let [a, b, c, d] = [10, 20, 30, 40].map(|it| format!("1970-01-01T00:00:{it}.000000Z x\n"));
        let directory = dir_with(&[
            ("node.out.1", "old panic\n"),
            ("node.out", "panic\n"),
            ("1.log", &format!("{a}of a\n{b}{c}of c\n")),
            ("2.log", &d),
        ]);
        fs::File::open(directory.path().join(PREVIOUS_OUTPUT))
            .unwrap()
            .set_modified(time(1))
            .unwrap();
        let since = |second, lines| {
            let request = ReadLogs { lines, since: Some(time(second)), ..ReadLogs::default() };
            read(&directory, request, || true)
        };
        assert_eq!(since(30, 3), format!("panic\n{c}of c\n{d}"));
        assert_eq!(since(30, 1), format!("panic\n{d}{}\n", format_gap(LogGap::OverLimit)));
        let late = format_gap(LogGap::BeginsLater { time: time(10) });
        assert_eq!(since(9, 50), format!("{late}\npanic\n{a}of a\n{b}{c}of c\n{d}"));
    }

    #[test]
    fn follow_reports_the_lines_that_it_drops() {
        let directory = dir_with(&[]);
        let path = directory.path().join(OUTPUT);
        let flood_once =
            || path.exists() || fs::write(&path, "x\n".repeat(NEW_LINES_MAX + 1)).is_err();
        let text = read(&directory, ReadLogs { follows: true, ..ReadLogs::default() }, flood_once);
        assert_eq!(text.lines().last(), Some(&*format_gap(LogGap::Flood)));
    }

    #[test]
    fn follow_shows_each_new_line_once_across_log_rotation() {
        let directory = dir_with(&[("node.out", "old\n"), ("1.log", "a\n"), ("2.log", "b\nhal")]);
        let trace = directory.path().join(LOG_DIR);
        let is_changed = Mutex::new(false);
        let change_once = || {
            if std::mem::replace(&mut *is_changed.lock().unwrap(), true) {
                return true;
            }
            fs::rename(trace.join("node.out"), trace.join("node.out.1")).unwrap();
            fs::write(trace.join("node.out"), "new\n").unwrap();
            fs::write(trace.join("2.log"), "b\nhalf\n").unwrap();
            fs::write(trace.join("3.log"), "c\n").unwrap();
            false
        };
        let request = ReadLogs { lines: 1, follows: true, ..ReadLogs::default() };
        assert_eq!(read(&directory, request, change_once), "old\nb\nnew\nhalf\nc\n");
    }
}
