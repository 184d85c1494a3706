//! Log file rotation: `node.000001.log`, `node.000002.log`, … Both the size of each file and the
//! number of files are limited (PITFALLS 11).

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::os::held_dir::HeldDir;

pub(super) struct Rolling {
    dir: HeldDir,
    files_max: u64,
    file_bytes_max: u64,
    number: u64,
    file: File,
}

impl Rolling {
    pub(super) fn open(dir: &Path, files_max: u64, file_bytes_max: u64) -> io::Result<Rolling> {
        let number = file_numbers(dir)?.last().copied().unwrap_or(1);
        let file = open(dir, number)?;
        let rolling = Rolling { dir: HeldDir::open(dir)?, files_max, file_bytes_max, number, file };
        rolling.delete_oldest()?;
        Ok(rolling)
    }

    fn delete_oldest(&self) -> io::Result<()> {
        for number in file_numbers(&self.dir.path())?.iter().rev().skip(self.files_max as usize) {
            fs::remove_file(path(&self.dir.path(), *number))?;
        }
        Ok(())
    }
}

impl Write for Rolling {
    /// Writes a line. If the disk is full, the line is dropped and the node continues.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let written = self.file.metadata()?.len();
        if written > 0 && written + line.len() as u64 > self.file_bytes_max {
            self.file = open(&self.dir.path(), self.number + 1)?;
            self.number += 1;
            self.delete_oldest()?;
        }
        match self.file.write_all(line) {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error),
            _ => Ok(line.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Returns the log file that the node will append to when it next starts, if any.
pub(crate) fn newest_file(dir: &Path) -> Option<PathBuf> {
    Some(path(dir, *file_numbers(dir).ok()?.last()?))
}

fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("node.{number:06}.log"))
}

fn open(dir: &Path, number: u64) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path(dir, number))
}

/// Returns the sequence numbers of the existing files, oldest first.
fn file_numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let name = name.to_str().unwrap_or_default();
        let digits = name.strip_prefix("node.").and_then(|name| name.strip_suffix(".log"));
        numbers.extend(digits.and_then(|digits| digits.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(dir: &Path) -> (Vec<u64>, String) {
        let numbers = file_numbers(dir).unwrap();
        let text = numbers.iter().map(|n| fs::read_to_string(path(dir, *n)).unwrap()).collect();
        (numbers, text)
    }

    /// PITFALLS 11: a node's log files must not fill the disk.
    #[test]
    fn newest_lines_are_kept_within_the_size_limit() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..5 {
            // Each iteration simulates a restart of the process.
            let mut rolling = Rolling::open(dir.path(), 3, 1_000).unwrap();
            for line in 0..200 {
                rolling.write_all(format!("line {line:03}\n").as_bytes()).unwrap();
                let bytes: u64 = fs::read_dir(dir.path())
                    .unwrap()
                    .map(|entry| entry.unwrap().metadata().unwrap().len())
                    .sum();
                assert!(bytes <= 3_000, "{bytes} bytes of logs");
            }
        }
        let (numbers, text) = read(dir.path());
        assert_eq!(numbers.len(), 3);
        let expect: Vec<String> = (0..200).map(|line| format!("line {line:03}")).collect();
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            lines.len() > 200 && expect.iter().rev().zip(lines.iter().rev()).all(|(a, b)| a == b)
        );
    }

    #[test]
    fn long_line_is_not_split_and_restart_appends_to_last_file() {
        let dir = tempfile::tempdir().unwrap();
        let long = "x".repeat(500);
        for _ in 0..2 {
            let mut rolling = Rolling::open(dir.path(), 9, 100).unwrap();
            rolling.write_all(b"short\n").unwrap();
            rolling.write_all(long.as_bytes()).unwrap();
        }
        assert_eq!(read(dir.path()), (vec![1, 2, 3, 4], format!("short\n{long}short\n{long}")));
        let mut rolling = Rolling::open(dir.path(), 9, 1_000).unwrap();
        rolling.write_all(b"more").unwrap();
        assert_eq!(read(dir.path()).0, [1, 2, 3, 4]);
    }
}
