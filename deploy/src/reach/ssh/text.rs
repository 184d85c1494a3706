//! Words for the shell of a host, and lines from a host.

use std::io;
use std::path::Path;

use api::format::harmless_text;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// Quotes `text` as one word of a POSIX shell. The login shell of a host never reads such a word.
pub fn quote(text: &str) -> String {
    // A text from a host may contain a NUL byte. It stays inside the quotes, where `sh` drops it.
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter.quote(text).expect("only NUL bytes cause an error").into_owned()
}

/// Quotes `path` as one word of a POSIX shell.
pub fn quote_path(path: &Path) -> String {
    quote(&path.display().to_string())
}

/// Returns the first lines and the last `count` lines of an error from a host, for a message.
pub(crate) fn excerpt(text: &str, count: usize) -> String {
    Vec::from_iter(paxos_host::excerpt(text, count).lines().map(harmless_text)).join("\n")
}

/// Returns the last lines of a log from a host, for a message.
pub(crate) fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.trim().lines().collect();
    let last = lines[lines.len().saturating_sub(count)..].iter();
    Vec::from_iter(last.map(|line| harmless_text(line))).join("\n")
}

/// Reads a line with its line break. Returns `None` if the stream ends before that. Without a limit,
/// a host could fill the memory of this machine.
pub(super) async fn read_line(
    from: &mut (impl AsyncBufRead + Unpin),
    bytes_max: u64,
) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    let length = from.take(bytes_max).read_until(b'\n', &mut line).await?;
    if length as u64 == bytes_max {
        let text = format!("the host sent a longer answer than {} KiB", bytes_max >> 10);
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(line.ends_with(b"\n").then(|| String::from_utf8_lossy(&line).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_word_reaches_the_program_unchanged() {
        assert_eq!(quote("/opt/paxos"), "/opt/paxos");
        for word in ["", "it's; echo $HOME `id` \"!\\^", "two\nlines *"] {
            let script = format!("printf '[%s]' {}", quote(word));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("[{word}]"));
        }
        assert_eq!(quote("a\0;b"), "'a\0;b'");
    }
}
