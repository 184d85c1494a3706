//! Text helpers: shell quoting for commands that are sent to a host, and bounded reading and
//! sanitizing of its output.

use std::io;
use std::path::Path;

use api::format::sanitize_text;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// Quotes `text` as a single POSIX shell word. The result is never parsed by the host's login
/// shell, which may use a different syntax.
pub fn quote(text: &str) -> String {
    // A string from a host may contain a NUL byte. It stays inside the quotes, where `sh` drops it.
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter.quote(text).expect("only NUL bytes cause an error").into_owned()
}

/// Quotes `path` as a single POSIX shell word.
pub fn quote_path(path: &Path) -> String {
    quote(&path.display().to_string())
}

/// Returns the first lines and the last `count` lines of a host's error output, sanitized for use
/// in a message.
pub(crate) fn excerpt(text: &str, count: usize) -> String {
    Vec::from_iter(paxos_host::excerpt(text, count).lines().map(sanitize_text)).join("\n")
}

/// Returns the last `count` lines of a host's log, sanitized for use in a message.
pub(crate) fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.trim().lines().collect();
    let last = lines[lines.len().saturating_sub(count)..].iter();
    Vec::from_iter(last.map(|line| sanitize_text(line))).join("\n")
}

/// Reads a line, including its newline. Returns `None` if the stream ends first. The limit
/// `bytes_max` prevents a host from exhausting this machine's memory.
pub(super) async fn read_line(
    from: &mut (impl AsyncBufRead + Unpin),
    bytes_max: u64,
) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    let length = from.take(bytes_max).read_until(b'\n', &mut line).await?;
    if length as u64 == bytes_max {
        let text = format!("the host's response exceeds {} KiB", bytes_max >> 10);
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(line.ends_with(b"\n").then(|| String::from_utf8_lossy(&line).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_word_passes_through_the_shell_unchanged() {
        assert_eq!(quote("/opt/paxos"), "/opt/paxos");
        for word in ["", "it's; echo $HOME `id` \"!\\^", "two\nlines *"] {
            let script = format!("printf '[%s]' {}", quote(word));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("[{word}]"));
        }
        assert_eq!(quote("a\0;b"), "'a\0;b'");
    }
}
