//! Reads the output and the trace of the node, for `paxosctl logs`.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use crate::failure::Result;
use crate::files::Dir;
use crate::layout::{FORMER_OUTPUT, OUTPUT, TRACE};
use crate::node::SendData;
use crate::protocol::{PIECE_BYTES, ReadLogs};

const READ_EVERY: Duration = Duration::from_millis(200);
/// `follows` drops the older lines of a flood, because the node could fill the memory of this process.
const NEW_LINES_MAX: usize = 2_000;
/// A longer line is split.
const LINE_BYTES_MAX: u64 = 16 << 10;

/// Reads files that grow and are renamed.
struct Reader<'a> {
    data: &'a Dir,
    grep: &'a str,
    /// The number of bytes that were read from each file, by its inode. The open file keeps the
    /// inode from being used again.
    positions: BTreeMap<u64, (File, u64)>,
}

/// Sends the last lines of the output, such as a panic, then those of the trace. With `follows`,
/// also sends new lines until `has_ended` is true.
pub(crate) fn send(
    data: &Dir,
    request: &ReadLogs,
    send: SendData<'_>,
    has_ended: impl Fn() -> bool,
) -> Result<()> {
    let grep = request.grep.as_deref().unwrap_or_default();
    let mut reader = Reader { data, grep, positions: BTreeMap::new() };
    let mut count = request.lines;
    loop {
        let outputs = [FORMER_OUTPUT, OUTPUT].map(str::to_owned);
        for names in [&outputs[..], &trace_files(data)] {
            let lines = Vec::from(reader.new_lines(names, count)).concat();
            lines.as_bytes().chunks(PIECE_BYTES).try_for_each(|piece| send(piece, 0))?;
        }
        if !request.follows || has_ended() {
            return Ok(());
        }
        reader.positions.retain(|_, (file, _)| file.metadata().is_ok_and(|it| it.nlink() > 0));
        count = NEW_LINES_MAX;
        std::thread::sleep(READ_EVERY);
    }
}

/// Returns the paths of the trace files in the data folder, oldest first.
pub(crate) fn trace_files(data: &Dir) -> Vec<String> {
    let names = data.list(TRACE).unwrap_or_default().into_iter();
    names.filter(|name| name.ends_with(".log")).map(|name| format!("{TRACE}/{name}")).collect()
}

impl Reader<'_> {
    /// Returns the last `count` complete lines that are new in these files, and contain the text.
    fn new_lines(&mut self, names: &[String], count: usize) -> VecDeque<String> {
        let mut lines = VecDeque::new();
        // Begin with the newest file, so that older ones need not be read.
        for name in names.iter().rev() {
            let older = self.read(name, count - lines.len()).unwrap_or_default();
            older.into_iter().rev().for_each(|line| lines.push_front(line));
        }
        lines
    }

    fn read(&mut self, name: &str, count: usize) -> std::io::Result<VecDeque<String>> {
        let file = self.data.open(name)?;
        let metadata = file.metadata()?;
        let (file, position) = self.positions.entry(metadata.ino()).or_insert((file, 0));
        let mut lines = VecDeque::new();
        if count == 0 {
            *position = metadata.len();
            return Ok(lines);
        }
        file.seek(SeekFrom::Start(*position))?;
        let (mut from, mut line) = (BufReader::new(file), Vec::new());
        loop {
            line.clear();
            let length = (&mut from).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
            if length < LINE_BYTES_MAX && !line.ends_with(b"\n") {
                return Ok(lines);
            }
            *position += length;
            let text = String::from_utf8_lossy(&line);
            if text.contains(self.grep) {
                lines.push_back(format!("{}\n", text.trim_end_matches('\n')));
            }
            if lines.len() > count {
                lines.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Mutex;

    use super::*;

    fn folder_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join(TRACE)).unwrap();
        for (name, text) in files {
            fs::write(folder.path().join(TRACE).join(name), text).unwrap();
        }
        folder
    }

    fn read(folder: &tempfile::TempDir, request: ReadLogs, has_ended: impl Fn() -> bool) -> String {
        let mut text = Vec::new();
        let mut collect = |bytes: &[u8], _| {
            text.extend_from_slice(bytes);
            Ok(())
        };
        send(&Dir::at(folder.path()), &request, &mut collect, has_ended).unwrap();
        String::from_utf8(text).unwrap()
    }

    fn newest(folder: &tempfile::TempDir, lines: usize, grep: &str) -> String {
        read(folder, ReadLogs { lines, grep: Some(grep.to_owned()), follows: false }, || true)
    }

    #[test]
    fn newest_lines_can_come_from_several_files() {
        let folder = folder_with(&[("1.log", "a\n"), ("2.log", "b\nc\n"), ("3.log", "d\nunfinis")]);
        assert_eq!(newest(&folder, 2, ""), "c\nd\n");
        assert_eq!(newest(&folder, 50, ""), "a\nb\nc\nd\n");
    }

    /// After a crash, the host starts the node again. `logs` must still show why it has crashed.
    #[test]
    fn output_before_the_last_start_is_shown() {
        let folder = folder_with(&[("node.out", "started again\n"), ("node.out.1", "a panic\n")]);
        assert_eq!(newest(&folder, 50, ""), "a panic\nstarted again\n");
    }

    #[test]
    fn grep_searches_all_files() {
        let others = "x\n".repeat(200);
        let [old, new] = ["long ago", "lately"].map(|when| format!("the disk, {when}\n{others}"));
        let folder = folder_with(&[("node.out", "the disk\n"), ("1.log", &old), ("2.log", &new)]);
        assert_eq!(newest(&folder, 50, "disk"), "the disk\nthe disk, long ago\nthe disk, lately\n");
        assert_eq!(newest(&folder, 1, "disk"), "the disk\nthe disk, lately\n");
    }

    #[test]
    fn follow_shows_each_new_line_once_although_files_are_added_and_renamed() {
        let folder = folder_with(&[("node.out", "old\n"), ("1.log", "a\n"), ("2.log", "b\nhal")]);
        let trace = folder.path().join(TRACE);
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
        let request = ReadLogs { lines: 1, grep: None, follows: true };
        assert_eq!(read(&folder, request, change_once), "old\nb\nnew\nhalf\nc\n");
    }
}
