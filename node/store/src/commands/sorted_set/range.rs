//! Commands that count, list or copy the members within a range.

use std::ops::Range;

use super::interval::{By, Interval};
use crate::commands::prelude::*;
use crate::commands::scores::{Member, member, new_set, write_members};

/// The variants of `ZRANGE`, which accept different options.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    General,
    /// `ZRANGESTORE`, which has no `WITHSCORES`.
    Store,
    /// A legacy command whose name implies the `BYSCORE`, `BYLEX` and `REV` options.
    Forward(By),
    Reverse(By),
}

struct Query<'a> {
    key: &'a [u8],
    interval: Interval<'a>,
    is_reverse: bool,
    with_scores: bool,
    /// The `LIMIT` arguments. A negative offset selects nothing, and a negative count means no
    /// limit.
    offset: i64,
    count: i64,
}

impl<'a> Query<'a> {
    fn parse(mut args: Args<'a>, syntax: Syntax) -> Outcome<Query<'a>> {
        let (key, mut ends) = (args.word()?, args.words()?);
        let (mut by, mut is_reverse) = match syntax {
            Syntax::General | Syntax::Store => (By::Rank, false),
            Syntax::Forward(by) => (by, false),
            Syntax::Reverse(by) => (by, true),
        };
        let is_general = matches!(syntax, Syntax::General | Syntax::Store);
        let (mut with_scores, mut offset, mut count) = (false, 0, -1);
        while let Some(option) = args.keyword() {
            match &option[..] {
                b"withscores" if syntax != Syntax::Store => with_scores = true,
                b"limit" if args.len() >= 2 => {
                    offset = args.integer()?;
                    count = args.integer()?;
                }
                b"rev" if is_general && !is_reverse => is_reverse = true,
                b"byscore" if is_general && by == By::Rank => by = By::Score,
                b"bylex" if is_general && by == By::Rank => by = By::Name,
                _ => return Err(syntax_error()),
            }
        }
        if by == By::Rank && count != -1 {
            return Err(error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            ));
        }
        if by == By::Name && with_scores {
            let text = "ERR syntax error, WITHSCORES not supported in combination with BYLEX";
            return Err(error(text));
        }
        if is_reverse && by != By::Rank {
            ends.reverse();
        }
        let interval = Interval::parse(by, ends)?;
        Ok(Query { key, interval, is_reverse, with_scores, offset, count })
    }

    fn ranks(&self, set: Collection<'_>) -> Range<usize> {
        let all = self.interval.ranks(set);
        if let Interval::Ranks(..) = self.interval {
            return if self.is_reverse { set.len() - all.end..set.len() - all.start } else { all };
        }
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(all.len());
        let taken = usize::try_from(self.count).unwrap_or(usize::MAX).min(all.len() - skipped);
        let start = if self.is_reverse { all.end - skipped - taken } else { all.start + skipped };
        start..start + taken
    }

    /// Returns the selected members in ascending order.
    fn members<'v>(
        &self,
        view: View<'v>,
    ) -> Outcome<impl DoubleEndedIterator<Item = Member<'v>> + ExactSizeIterator + use<'v>> {
        let set = view.collection(self.key, Kind::SortedSet)?;
        let ranks = self.ranks(set);
        view.spend(ranks.len())?;
        Ok(set.range(ranks).map(member))
    }
}

fn list(
    args: Args<'_>,
    syntax: Syntax,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let query = Query::parse(args, syntax)?;
    let members = query.members(view.open()?)?;
    if query.is_reverse {
        write_members(reply, members.rev(), query.with_scores);
    } else {
        write_members(reply, members, query.with_scores);
    }
    Ok(())
}

fn count(mut args: Args<'_>, by: By, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let (key, interval) = (args.word()?, Interval::parse(by, args.words()?)?);
    reply.count(interval.ranks(view.open()?.collection(key, Kind::SortedSet)?).len());
    Ok(())
}

/// `ZRANGESTORE destination source start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
pub(super) fn zrangestore(
    mut args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let (destination, query, mut db) =
        (args.word()?, Query::parse(args, Syntax::Store)?, db.open()?);
    let set = new_set(&db, query.members(db.view())?, reply)?;
    db.replace(destination, "zrangestore", set)
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub(super) fn zrange(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    list(args, Syntax::General, view, reply)
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub(super) fn zrevrange(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    list(args, Syntax::Reverse(By::Rank), view, reply)
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub(super) fn zrangebyscore(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    list(args, Syntax::Forward(By::Score), view, reply)
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub(super) fn zrevrangebyscore(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    list(args, Syntax::Reverse(By::Score), view, reply)
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub(super) fn zrangebylex(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    list(args, Syntax::Forward(By::Name), view, reply)
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub(super) fn zrevrangebylex(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    list(args, Syntax::Reverse(By::Name), view, reply)
}

/// `ZCOUNT key min max`
pub(super) fn zcount(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    count(args, By::Score, view, reply)
}

/// `ZLEXCOUNT key min max`
pub(super) fn zlexcount(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    count(args, By::Name, view, reply)
}
