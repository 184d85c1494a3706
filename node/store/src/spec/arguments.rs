//! Argument checks shared by several commands. The error messages match those of Redis.

use smallvec::SmallVec;

use crate::keyspace::DATABASES;
use crate::resp::Reply;
use crate::resp::number::integer;

/// Lowercases an argument for matching against option names. Truncates it to 16 bytes, so all
/// option names must be shorter than that.
pub(crate) fn keyword(argument: &[u8]) -> SmallVec<[u8; 16]> {
    argument.iter().take(16).map(u8::to_ascii_lowercase).collect()
}

pub(crate) fn has_option(options: &[&[u8]], name: &str) -> bool {
    options.iter().any(|option| option.eq_ignore_ascii_case(name.as_bytes()))
}

/// Parses a database index.
pub fn database(index: &[u8]) -> Result<u8, Reply> {
    match i32::try_from(integer(index)?) {
        Ok(index) if (0..DATABASES.into()).contains(&index) => Ok(index as u8),
        Ok(_) => Err(Reply::error("ERR DB index is out of range")),
        Err(_) => Err(Reply::error(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        )),
    }
}

pub(crate) fn syntax_error() -> Reply {
    Reply::SYNTAX_ERROR
}

pub(crate) fn wrong_number_of_arguments(name: impl AsRef<[u8]>) -> Reply {
    let name = for_display(name.as_ref()).to_ascii_lowercase();
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

/// Formats an argument for an error message. As in Redis, it is truncated at the first NUL byte.
pub(crate) fn for_display(text: &[u8]) -> String {
    let end = text.iter().position(|byte| *byte == 0).unwrap_or(text.len());
    String::from_utf8_lossy(&text[..end]).into_owned()
}
