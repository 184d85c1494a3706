//! Errors that several commands return. Their texts are those of Redis.

use crate::resp::Reply;

pub(crate) const OUT_OF_INT: &str =
    "ERR value is out of range, value must between -2147483648 and 2147483647";

pub(crate) fn syntax_error() -> Reply {
    Reply::error("ERR syntax error")
}

pub(crate) fn wrong_number_of_arguments(name: impl AsRef<[u8]>) -> Reply {
    let name = shown(name.as_ref()).to_ascii_lowercase();
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

/// Returns an argument for an error text. The text ends at the first zero byte, as in Redis.
pub(crate) fn shown(text: &[u8]) -> String {
    let end = text.iter().position(|byte| *byte == 0).unwrap_or(text.len());
    String::from_utf8_lossy(&text[..end]).into_owned()
}
