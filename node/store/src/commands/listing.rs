//! Helpers shared by the commands that list keys or the elements of a collection.

use std::collections::BTreeSet;

use super::items::signed_count;
use super::prelude::*;
use crate::keyspace::Unexpired;
use crate::resp::glob;

/// Maximum number of keys or elements that a single scan call examines.
const SCAN_COUNT_MAX: usize = 10_000;

/// Returns true if `pattern` matches `text`. The comparisons are charged to the command's step
/// budget.
pub(super) fn matches(view: View<'_>, pattern: &[u8], text: &[u8]) -> Outcome<bool> {
    const COMPARISONS_PER_STEP: usize = 8;
    let allowed = view.budget().steps_left().saturating_mul(COMPARISONS_PER_STEP);
    let mut left = allowed;
    let is_match = glob::matches(pattern, text, &mut left).map_err(|_| Limit::Steps)?;
    view.spend(1 + (allowed - left) / COMPARISONS_PER_STEP)?;
    Ok(is_match)
}

/// The options of `SCAN` and its variants.
pub(super) struct Scan<'a> {
    pub(super) count: usize,
    pub(super) type_name: Option<&'a [u8]>,
    pub(super) pattern: &'a [u8],
    /// False if `NOVALUES` was given.
    pub(super) with_values: bool,
}

impl<'a> Scan<'a> {
    pub(super) fn cursor(text: &[u8]) -> Outcome<u64> {
        let text = str::from_utf8(text.trim_ascii_start()).ok();
        text.and_then(|text| text.parse().ok()).ok_or(error("ERR invalid cursor"))
    }

    /// Parses the scan options. `kind` is the collection type, or `None` when scanning keys.
    pub(super) fn parse(mut args: Args<'a>, kind: Option<Kind>) -> Outcome<Scan<'a>> {
        let mut scan = Scan { count: 10, type_name: None, pattern: b"*", with_values: true };
        while let Some(option) = args.keyword() {
            match &option[..] {
                b"count" => {
                    let requested =
                        usize::try_from(args.integer()?).ok().filter(|requested| *requested > 0);
                    scan.count = requested.ok_or_else(syntax_error)?.min(SCAN_COUNT_MAX);
                }
                b"match" => scan.pattern = args.word()?,
                b"novalues" if kind == Some(Kind::Hash) => scan.with_values = false,
                b"novalues" => return Err(error("ERR NOVALUES option can only be used in HSCAN")),
                b"type" if kind.is_none() => scan.type_name = Some(args.word()?),
                _ => return Err(syntax_error()),
            }
        }
        Ok(scan)
    }
}

/// Writes the start of a scan reply. The caller must then write `count` strings.
pub(super) fn begin_scan_reply(reply: &mut ReplyWriter, cursor: u64, count: usize) {
    reply.array(2);
    reply.bulk(cursor.to_string());
    reply.array(count);
}

/// Parses `key cursor [MATCH pattern] [COUNT count]`. Returns the next cursor and the elements
/// whose names match. As in Redis, the options are validated only if the key exists.
pub(super) fn scan_elements<'a>(
    mut args: Args<'_>,
    view: Access<View<'a>>,
    kind: Kind,
) -> Outcome<(u64, Vec<Element<'a>>)> {
    let (key, cursor, view) = (args.word()?, Scan::cursor(args.word()?)?, view.open()?);
    let collection = view.collection(key, kind)?;
    if collection.is_empty() {
        return Ok((0, Vec::new()));
    }
    let scan = Scan::parse(args, Some(kind))?;
    view.budget().hold_items::<(Element<'_>, ExpiresAt)>(scan.count.min(collection.len()))?;
    let (cursor, found) = collection.scan(cursor, scan.count);
    let mut wanted = Vec::new();
    for (element, expires) in found {
        if matches(view, scan.pattern, element[0])? && !view.has_passed(expires)? {
            view.budget().push(&mut wanted, element)?;
        }
    }
    Ok((cursor, wanted))
}

/// Parses `count [OPTION]` for `HRANDFIELD` and similar commands. Returns the count and whether the
/// option is present.
pub(super) fn random_count(mut args: Args<'_>, option: &str) -> Outcome<(i64, bool)> {
    let count = signed_count(args.word()?)?;
    let has_option = args.flag(option);
    args.end()?;
    if has_option && count.abs() > i64::MAX / 2 {
        return Err(error("ERR value is out of range"));
    }
    Ok((count, has_option))
}

/// Picks `count` distinct elements uniformly at random, or all of them if there are fewer. With a
/// negative count, the same element can be picked more than once.
pub(super) fn choose<'a>(
    view: View<'_>,
    collection: impl Into<Unexpired<'a>>,
    count: i64,
) -> Outcome<Vec<Element<'a>>> {
    let collection = collection.into();
    let all = collection.len();
    let takes_all = all == 0 || count >= all as i64;
    let wanted = if takes_all { all } else { count.unsigned_abs() as usize };
    view.spend(if takes_all { all } else { wanted.saturating_mul(TREE_STEPS) })?;
    let mut chosen = view.budget().list(wanted)?;
    if takes_all {
        chosen.extend(collection.iter());
    } else if count < 0 {
        chosen.extend((0..wanted).filter_map(|_| collection.at(view.random_below(all))));
    } else {
        // Floyd's sampling algorithm, which needs only one random number per chosen element.
        let mut ranks = BTreeSet::new();
        for last in all - wanted..all {
            view.budget().hold_map_entry()?;
            if !ranks.insert(view.random_below(last + 1)) {
                ranks.insert(last);
            }
        }
        chosen.extend(ranks.into_iter().filter_map(|rank| collection.at(rank)));
    }
    Ok(chosen)
}
