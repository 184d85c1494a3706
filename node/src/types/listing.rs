//! The parts that all commands share which list keys or the elements of a collection.

use crate::resp::number::integer;
use crate::resp::{Reply, write_bulk};
use crate::spec::{Outcome, syntax_error};
use crate::store::{REPLY_BYTES_MAX, View, glob};

/// Maximum number of keys or elements that one call of a scan looks at. More would delay other
/// clients.
const SCAN_COUNT_MAX: usize = 10_000;
/// Maximum number of comparisons of bytes in one call of a scan.
const SCAN_STEPS: usize = 1 << 24;
/// Each item of a reply needs about this much memory, even if it is empty.
const ITEM_BYTES: usize = 64;
const TOO_LONG: &str = "ERR the reply would have more than";

impl View<'_> {
    /// Returns a reply with all `strings`, or an error if it would be too long. With `is_map`, the
    /// strings are keys and values in turn.
    pub(crate) fn list<'a>(
        &self,
        strings: impl Iterator<Item = &'a [u8]>,
        is_map: bool,
    ) -> Outcome {
        let (mut encoded, mut count) = (Vec::new(), 0);
        for string in strings {
            self.check_reply_bytes(encoded.len() + string.len())?;
            write_bulk(&mut encoded, string);
            count += 1;
        }
        Ok(Reply::Strings { encoded, count, is_map })
    }

    pub(super) fn check_reply_bytes(&self, bytes: usize) -> Result<(), Reply> {
        let (max, advice) = (self.reply_bytes_max, "read less at once, for example with a scan");
        if bytes > max {
            Err(Reply::error(format!("{TOO_LONG} {max} bytes: {advice}")))
        } else {
            Ok(())
        }
    }
}

/// Returns the work for a reply, in bytes that were copied. Its length alone would hide the work for
/// many short items, and for a reply that was given up.
pub(crate) fn cost_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Error(text) if text.starts_with(TOO_LONG) => REPLY_BYTES_MAX,
        Reply::Array(items) | Reply::Map(items) | Reply::Pairs(items) | Reply::Set(items) => {
            items.iter().map(|item| ITEM_BYTES + cost_bytes(item)).sum()
        }
        Reply::Strings { encoded, count, .. } => encoded.len() + ITEM_BYTES * *count as usize,
        _ => reply.value_bytes(),
    }
}

/// The options of `SCAN` and its relatives.
pub(super) struct Scan<'a> {
    pub(super) count: usize,
    pub(super) type_name: Option<&'a [u8]>,
    pattern: &'a [u8],
}

impl<'a> Scan<'a> {
    /// Parses a cursor like C's `strtoul`, which Redis uses: `-1` is 2^64 − 1.
    pub(super) fn cursor(text: &[u8]) -> Result<u64, Reply> {
        // `strtoul` returns zero for an empty text.
        let text = str::from_utf8(if text.is_empty() { b"0" } else { text });
        let number = text.ok().and_then(|text| text.parse::<i128>().ok());
        let number = number.filter(|number| number.unsigned_abs() <= u64::MAX.into());
        Ok(number.ok_or(Reply::error("ERR invalid cursor"))? as u64)
    }

    pub(super) fn parse(options: &[&'a [u8]], allows_type: bool) -> Result<Scan<'a>, Reply> {
        let mut scan = Scan { count: 10, type_name: None, pattern: b"*" };
        for option in options.chunks(2) {
            match *option {
                [name, value] if name.eq_ignore_ascii_case(b"count") => {
                    let asked = usize::try_from(integer(value)?).ok().filter(|asked| *asked > 0);
                    scan.count = asked.ok_or_else(syntax_error)?.min(SCAN_COUNT_MAX);
                }
                [name, value] if name.eq_ignore_ascii_case(b"match") => scan.pattern = value,
                [name, value] if name.eq_ignore_ascii_case(b"type") && allows_type => {
                    scan.type_name = Some(value);
                }
                _ => return Err(syntax_error()),
            }
        }
        Ok(scan)
    }

    /// Returns the reply with the next cursor, and those `items` whose first string matches.
    pub(super) fn reply<'b, const N: usize>(
        &self,
        cursor: u64,
        items: impl IntoIterator<Item = [&'b [u8]; N]>,
    ) -> Result<Reply, Reply> {
        let (mut steps, mut wanted) = (SCAN_STEPS, Vec::new());
        for item in items {
            if glob::matches(self.pattern, item[0], &mut steps)? {
                wanted.extend(item.map(Reply::bulk));
            }
        }
        Ok(Reply::Array(vec![Reply::bulk(cursor.to_string()), Reply::Array(wanted)]))
    }
}
