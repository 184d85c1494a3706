//! The parts that the commands on lists and sets share. An *item* is one string in a list or a set.

use super::prelude::*;
use crate::resp::number::parse_u64;

/// Parses an integer that is at least `min`. Returns the error `text` for everything else.
pub(super) fn at_least(min: u64, argument: &[u8], text: &'static str) -> Outcome<usize> {
    let number = parse_u64(argument).filter(|number| *number >= min);
    Ok(number.ok_or(error(text))? as usize)
}

/// Parses the count of a pop, which may be zero.
pub(super) fn positive_count(argument: &[u8]) -> Outcome<usize> {
    at_least(0, argument, "ERR value is out of range, must be positive")
}

/// Spends the steps for reading one item.
pub(super) fn pay(view: View<'_>, item: &[u8]) -> Outcome {
    view.spend(1 + item.len() / STEP_BYTES)
}

/// Copies items out of the store, so that a command can then change the store.
pub(super) fn copies<'a>(
    view: View<'_>,
    items: impl IntoIterator<Item = &'a [u8]>,
) -> Outcome<Vec<Vec<u8>>> {
    let mut copies = Vec::new();
    for item in items {
        pay(view, item)?;
        view.budget().hold(item.len())?;
        view.budget().push(&mut copies, item.to_vec())?;
    }
    Ok(copies)
}

/// Parses an integer whose sign has a meaning of its own, such as a direction.
pub(super) fn signed_count(text: &[u8]) -> Outcome<i64> {
    let max = i64::MAX;
    match integer(text)? {
        i64::MIN => {
            Err(error(format!("ERR value is out of range, value must between -{max} and {max}")))
        }
        count => Ok(count),
    }
}
