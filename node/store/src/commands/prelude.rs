//! Imports and helpers shared by all modules that implement data commands.

pub(super) use crate::budget::{Budget, Counted, Limit, STEP_BYTES, TREE_STEPS};
pub(super) use crate::keyspace::{
    Collection, Element, ExpiresAt, Kind, Parts, Record, with_default_encoding,
};
pub(super) use crate::resp::number::{integer, parse_i64};
pub(super) use crate::resp::{Args, Reply, ReplyWriter};
pub(super) use crate::spec::{Access, Keys, Spec, for_display, key, keys, read, write};
pub(super) use crate::state::{Class, Db, Outcome, Stop, View, error};

/// Calls `change` for each item and returns how many calls returned true.
pub(super) fn count_changes<T, E>(
    items: impl Iterator<Item = T>,
    mut change: impl FnMut(T) -> Result<bool, E>,
) -> Result<usize, E> {
    items.map(|item| change(item).map(usize::from)).sum()
}

pub(super) fn syntax_error() -> Stop {
    Reply::SYNTAX_ERROR.into()
}

pub(super) fn wrong_number_of_arguments(args: &Args<'_>) -> Stop {
    crate::spec::wrong_number_of_arguments(args.command_name()).into()
}

/// Returns the remaining arguments as pairs. An odd count is an arity error.
pub(super) fn pairs<'a>(args: Args<'a>) -> Outcome<impl Iterator<Item = Element<'a>> + Clone> {
    args.clone().groups().ok_or_else(|| wrong_number_of_arguments(&args))
}
