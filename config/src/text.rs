//! Reads the text files that users supply. A byte order mark selects UTF-8 or UTF-16, and a file
//! without one is UTF-8.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The size limit of each file. The largest real ones are dashboards of about 1 MiB.
pub const BYTES_MAX: u64 = 8 << 20;

pub fn read(path: &Path) -> io::Result<String> {
    read_from(File::open(path)?)
}

pub fn read_from(source: impl Read) -> io::Result<String> {
    match decode(source)? {
        (text, false) => Ok(text),
        (_, true) => Err(io::Error::new(ErrorKind::InvalidData, "it is not text in UTF-8")),
    }
}

/// Like [`read`], but replaces invalid bytes. For PEM files, whose comments have no meaning.
pub fn read_lossy(path: &Path) -> io::Result<String> {
    Ok(decode(File::open(path)?)?.0)
}

/// Returns the text, and whether it had invalid bytes.
fn decode(source: impl Read) -> io::Result<(String, bool)> {
    let mut bytes = Vec::new();
    if source.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        let cause = format!("it is larger than the limit of {} MiB", BYTES_MAX >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, cause));
    }
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(&bytes);
    Ok((text.into_owned(), has_errors))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        for bytes in
            [&b"\xc3\xa9"[..], b"\xef\xbb\xbf\xc3\xa9", b"\xff\xfe\xe9\0", b"\xfe\xff\0\xe9"]
        {
            assert_eq!(read_from(bytes).unwrap(), "é");
        }
        assert_eq!(read_from(&b"\xe9"[..]).unwrap_err().kind(), ErrorKind::InvalidData);
    }

    #[test]
    fn endless_input_is_rejected() {
        assert_eq!(read_from(io::repeat(b' ')).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
}
