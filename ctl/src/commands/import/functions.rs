//! Copies the libraries of `FUNCTION LOAD`. They belong to no database.

use proof::connection::{Command, Connection, command};
use proof::resp::Reply;

use super::source::cannot_read;
use crate::error::Result;
use crate::login::explain;

/// A payload without libraries has only its version and its checksum.
const EMPTY_PAYLOAD_BYTES: usize = 10;

#[derive(Debug, PartialEq)]
pub(super) enum Functions {
    None,
    /// The command that writes all libraries.
    Copied(Command),
    /// The reason why the libraries cannot be copied.
    Unsupported(&'static str),
}

impl Functions {
    pub(super) async fn read(source: &mut Connection, bytes_max: usize) -> Result<Functions> {
        let dump = [command(&[b"FUNCTION", b"DUMP"])];
        let reply = source.call_all(&dump).await.map_err(|lost| cannot_read(explain(&lost)))?.pop();
        Ok(Functions::of(reply, bytes_max))
    }

    fn of(reply: Option<Reply>, bytes_max: usize) -> Functions {
        match reply {
            Some(Reply::Bulk(payload)) if payload.len() > EMPTY_PAYLOAD_BYTES => {
                if payload.len() > bytes_max {
                    Functions::Unsupported(
                        "all functions must fit into one command, whose limit is `command_bytes_max`",
                    )
                } else {
                    Functions::Copied(command(&[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"]))
                }
            }
            Some(Reply::Error(said)) if said.starts_with("NOPERM") => {
                Functions::Unsupported("the user may not run `FUNCTION DUMP`")
            }
            // Redis before 7.0 does not know the command.
            _ => Functions::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_functions_that_exist_can_be_unsupported() {
        let dump = |libraries: &[u8], version| {
            let payload = [libraries, &[version, 0], &[7; 8]].concat();
            Functions::of(Some(Reply::Bulk(payload.into())), 12)
        };
        let error = |text: &str| Functions::of(Some(Reply::Error(text.to_owned())), 12);
        assert_eq!(dump(b"", 11), Functions::None);
        assert_eq!(error("ERR unknown command 'FUNCTION'"), Functions::None);
        assert!(matches!(dump(b"ab", 10), Functions::Copied(_)));
        for functions in [dump(b"abc", 10), error("NOPERM no permissions")] {
            assert!(matches!(functions, Functions::Unsupported(_)), "{functions:?}");
        }
    }
}
