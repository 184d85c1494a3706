//! `SORT` and `SORT_RO`. Strings are compared bytewise, not by locale. The sort is stable and
//! collections have the same order on all nodes, so all nodes get the same result.

use std::cmp::Ordering;
use std::ops::Range;

use super::items::charge;
use super::list::chunks::{self, End, List};
use super::prelude::*;
use super::scores::parse_decimal;
use super::set::is_intset;
use crate::keyspace::{Value, WrongType};
use crate::resp::Command;
use crate::spec::{Begin, Find};

const SOURCE: Keys = key(1, "RO access");
const PATTERNS: Keys = Keys {
    notes: "For the optional BY/GET keyword. It is marked 'unknown' because the key names derive \
            from the content of the key we sort",
    ..Keys::new(Begin::Unknown, Find::By(|_| None), "RO access")
};
const DESTINATION: Keys = Keys {
    notes: "For the optional STORE keyword. It is marked 'unknown' because the keyword can appear \
            anywhere in the argument array",
    ..Keys::new(Begin::Unknown, Find::By(destination_position), "OW update")
};

pub(super) const COMMANDS: &[Spec] = &[
    write("sort", -2, "write denyoom movablekeys @set @sortedset @list @dangerous", sort)
        .keys_at(&[SOURCE, PATTERNS, DESTINATION]),
    read("sort_ro", -2, "readonly movablekeys @set @sortedset @list @dangerous", sort_ro)
        .keys_at(&[SOURCE, PATTERNS]),
];

/// Returns the position of the last `STORE` option's argument.
fn destination_position(command: Command<'_>) -> Option<usize> {
    let (mut args, mut position) = (command.words_after(2), None);
    while let Some(option) = args.keyword() {
        if &option[..] == b"store" && !args.is_empty() {
            position = Some(command.len() - args.len());
        }
        match &option[..] {
            b"limit" => args.nth(1),
            b"by" | b"get" | b"store" => args.next(),
            _ => None,
        };
    }
    position
}

/// The argument of `BY` or `GET`, which maps an item to a string.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`, which maps an item to itself.
    Item,
    /// A pattern without `*` never finds a value.
    Constant,
    /// `prefix*suffix` refers to a string key, and `prefix*suffix->field` to a hash field.
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    fn parse(text: &'a [u8]) -> Pattern<'a> {
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return if text == b"#" { Pattern::Item } else { Pattern::Constant };
        };
        let (prefix, rest) = (&text[..star], &text[star + 1..]);
        match rest.windows(2).position(|pair| pair == b"->") {
            Some(arrow) if arrow + 2 < rest.len() => {
                Pattern::Key { prefix, suffix: &rest[..arrow], field: Some(&rest[arrow + 2..]) }
            }
            _ => Pattern::Key { prefix, suffix: rest, field: None },
        }
    }

    /// Returns the string that this pattern looks up for `item`. A key of the wrong type is treated
    /// as missing.
    fn find<'v>(self, view: View<'v>, item: &'v [u8]) -> Outcome<Option<&'v [u8]>> {
        match self {
            Pattern::Item => Ok(Some(item)),
            Pattern::Constant => Ok(None),
            Pattern::Key { prefix, suffix, field } => {
                let record = view.find(&[prefix, item, suffix].concat())?;
                let Some(field) = field else {
                    return Ok(record.and_then(|it| it.string().ok()).map(|parts| parts.value));
                };
                charge(view, field)?;
                let Some(Ok(hash)) = record.map(|it| it.collection(Kind::Hash)) else {
                    return Ok(None);
                };
                Ok(view.field(hash, field)?.map(|field| field.value))
            }
        }
    }
}

struct Sort<'a> {
    key: &'a [u8],
    by: Pattern<'a>,
    /// Whether to skip sorting, as requested by a `BY` pattern without `*`.
    keeps_order: bool,
    offset: usize,
    count_max: usize,
    gets: Vec<Pattern<'a>>,
    is_descending: bool,
    is_alpha: bool,
    destination: Option<&'a [u8]>,
    /// The name of the first option (`BY` or `GET`) that can read other keys, for the ACL check.
    reading_option: Option<&'static str>,
}

/// An item with its sort keys: `parse_weight` is compared first, then `text`.
struct WeightedItem<'a> {
    item: &'a [u8],
    parse_weight: f64,
    text: Option<&'a [u8]>,
}

impl Counted for WeightedItem<'_> {
    const BYTES: usize = 40;
}

impl<'a> Sort<'a> {
    fn parse(mut args: Args<'a>, may_store: bool) -> Outcome<Sort<'a>> {
        let mut sort = Sort {
            key: args.word()?,
            by: Pattern::Item,
            keeps_order: false,
            offset: 0,
            count_max: usize::MAX,
            gets: Vec::new(),
            is_descending: false,
            is_alpha: false,
            destination: None,
            reading_option: None,
        };
        while let Some(option) = args.keyword() {
            match &option[..] {
                b"asc" => sort.is_descending = false,
                b"desc" => sort.is_descending = true,
                b"alpha" => sort.is_alpha = true,
                b"limit" => {
                    let [offset, count] = args.words()?;
                    sort.offset = integer(offset)?.try_into().unwrap_or(0);
                    sort.count_max = integer(count)?.try_into().unwrap_or(usize::MAX);
                }
                b"by" => {
                    sort.by = Pattern::parse(args.word()?);
                    match sort.by {
                        Pattern::Key { .. } => _ = sort.reading_option.get_or_insert("BY"),
                        Pattern::Item | Pattern::Constant => sort.keeps_order = true,
                    }
                }
                b"get" => {
                    sort.gets.push(Pattern::parse(args.word()?));
                    sort.reading_option.get_or_insert("GET");
                }
                b"store" if may_store => sort.destination = Some(args.word()?),
                _ => return Err(syntax_error()),
            }
        }
        Ok(sort)
    }

    /// Returns the indexes that `LIMIT` selects from `len` items.
    fn window(&self, len: usize) -> Range<usize> {
        self.offset.min(len)..self.offset.saturating_add(self.count_max).min(len)
    }

    /// Returns the selected items in their final order.
    fn items<'v>(&self, view: View<'v>) -> Outcome<Vec<&'v [u8]>> {
        if let Some(option) = self.reading_option
            && !view.permissions().may_read_all_keys()
        {
            return Err(error(format!(
                "ERR {option} option of SORT denied due to insufficient ACL permissions."
            )));
        }
        let source = match view.find(self.key)?.map(Record::value) {
            None => return Ok(Vec::new()),
            Some(Value::Collection(source)) => source,
            Some(Value::String(_)) => return Err(WrongType.into()),
        };
        let len = match source.kind() {
            Kind::List => List::of(source).len(),
            Kind::Set | Kind::SortedSet => source.len(),
            Kind::Hash | Kind::Stream => return Err(WrongType.into()),
        };
        let window = self.window(len);
        if self.keeps_order && source.kind() != Kind::Set {
            if !self.is_descending {
                return items_at(view, source, window);
            }
            let mut items = items_at(view, source, len - window.end..len - window.start)?;
            items.reverse();
            return Ok(items);
        }
        let mut items = items_at(view, source, 0..len)?;
        if !self.keeps_order {
            items = self.sort_items(view, items, self.by, self.is_alpha)?;
        } else if self.destination.is_none() && is_intset(source) {
            items.sort_by_cached_key(|item| parse_i64(item));
        } else {
            // A set has no order to preserve, so sort it alphabetically, as Redis does for `STORE`
            // and in scripts.
            items = self.sort_items(view, items, Pattern::Item, true)?;
        }
        items.truncate(window.end);
        items.drain(..window.start);
        Ok(items)
    }

    fn sort_items<'v>(
        &self,
        view: View<'v>,
        items: Vec<&'v [u8]>,
        by: Pattern<'_>,
        is_alpha: bool,
    ) -> Outcome<Vec<&'v [u8]>> {
        let comparisons_each = items.len().max(1).ilog2() as usize;
        // Sorting needs 50% extra scratch space.
        view.budget().hold_items::<WeightedItem<'_>>(items.len() * 3 / 2)?;
        let mut all = Vec::with_capacity(items.len());
        for item in items {
            let weight = by.find(view, item)?;
            let length_steps = (item.len() + weight.unwrap_or_default().len()) / STEP_BYTES;
            view.spend((1 + length_steps) * (1 + comparisons_each))?;
            all.push(if is_alpha {
                WeightedItem { item, parse_weight: 0.0, text: weight }
            } else {
                WeightedItem {
                    item,
                    parse_weight: weight.map_or(Ok(0.0), parse_weight)?,
                    text: Some(item),
                }
            });
        }
        all.sort_by(|one, other| {
            let by_number =
                one.parse_weight.partial_cmp(&other.parse_weight).unwrap_or(Ordering::Equal);
            let order = by_number.then_with(|| one.text.cmp(&other.text));
            if self.is_descending { order.reverse() } else { order }
        });
        Ok(all.into_iter().map(|weighted| weighted.item).collect())
    }

    /// Returns the sorted items or, if there are `GET` patterns, the strings that they look up for
    /// each item.
    fn result<'v>(&self, view: View<'v>) -> Outcome<Vec<Option<&'v [u8]>>> {
        let items = self.items(view)?;
        if self.gets.is_empty() {
            return Ok(items.into_iter().map(Some).collect());
        }
        let mut result = Vec::new();
        for item in items {
            for pattern in &self.gets {
                let found = pattern.find(view, item)?;
                charge(view, found.unwrap_or_default())?;
                view.budget().push(&mut result, found)?;
            }
        }
        Ok(result)
    }

    fn write_result(&self, view: View<'_>, reply: &mut ReplyWriter) -> Outcome {
        let result = self.result(view)?;
        reply.array(result.len());
        for string in result {
            reply.bulk_or_null(string);
        }
        Ok(())
    }
}

fn items_at<'a>(
    view: View<'_>,
    source: Collection<'a>,
    indexes: Range<usize>,
) -> Outcome<Vec<&'a [u8]>> {
    match source.kind() {
        Kind::List => view.gather(List::of(source).range(indexes)),
        _ => view.gather(source.range(indexes).map(|[member, _]| member)),
    }
}

fn parse_weight(text: &[u8]) -> Outcome<f64> {
    parse_decimal(text).ok_or(error("ERR One or more scores can't be converted into double"))
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern …]] [ASC | DESC] [ALPHA]
/// [STORE destination]`
fn sort(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (sort, mut db) = (Sort::parse(args, true)?, db.open()?);
    let Some(destination) = sort.destination else { return sort.write_result(db.view(), reply) };
    let (items, mut list) = (sort.result(db.view())?, db.new_collection(Kind::List));
    reply.count(items.len());
    chunks::push(&mut list, End::Right, items.into_iter().map(Option::unwrap_or_default))?;
    db.replace(destination, "sortstore", list)
}

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern …]] [ASC | DESC] [ALPHA]`
fn sort_ro(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    Sort::parse(args, false)?.write_result(view.open()?, reply)
}
