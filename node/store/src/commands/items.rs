//! Helpers shared by the list and set commands. An *item* is one string in a list or set.

use super::prelude::*;
use crate::resp::number::parse_u64;

/// Parses an integer that is at least `min`. Anything else fails with the error message `text`.
pub(super) fn parse_at_least(min: u64, argument: &[u8], text: &'static str) -> Outcome<usize> {
    let number = parse_u64(argument).filter(|number| *number >= min);
    Ok(number.ok_or(error(text))? as usize)
}

/// Parses the count argument of a pop command. Zero is allowed.
pub(super) fn non_negative_count(argument: &[u8]) -> Outcome<usize> {
    parse_at_least(0, argument, "ERR value is out of range, must be positive")
}

/// Charges the step budget for reading one list or set item.
pub(super) fn charge(view: View<'_>, item: &[u8]) -> Outcome {
    view.spend(1 + item.len() / STEP_BYTES)
}

/// Copies items out of the store so that the command can then modify it.
pub(super) fn owned_items<'a>(
    view: View<'_>,
    items: impl IntoIterator<Item = &'a [u8]>,
) -> Outcome<Vec<Vec<u8>>> {
    let mut owned_items = Vec::new();
    for item in items {
        charge(view, item)?;
        view.budget().hold(item.len())?;
        view.budget().push(&mut owned_items, item.to_vec())?;
    }
    Ok(owned_items)
}

/// Parses a count whose sign carries a separate meaning, such as a direction.
pub(super) fn signed_count(text: &[u8]) -> Outcome<i64> {
    let max = i64::MAX;
    match integer(text)? {
        i64::MIN => {
            Err(error(format!("ERR value is out of range, value must between -{max} and {max}")))
        }
        count => Ok(count),
    }
}
