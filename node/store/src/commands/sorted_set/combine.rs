//! Sorted set union, intersection and difference. An input can also be a plain set, whose members
//! all have a score of 1.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::commands::prelude::*;
use crate::commands::scores::{Member, lookup_steps, new_set, parse_double, write_members};
use crate::keyspace::score;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// What a command does with the resulting members.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    List,
    Store,
    Count,
}

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the inputs that have the member.
    Count,
}

#[derive(Clone, Copy)]
struct Input<'a> {
    set: Collection<'a>,
    weight: f64,
}

impl Counted for Input<'_> {
    const BYTES: usize = 32;
}

struct Combination<'a> {
    view: View<'a>,
    operation: Operation,
    /// Never empty.
    inputs: Vec<Input<'a>>,
    aggregate: Aggregate,
    with_scores: bool,
    /// An intersection stops after this many members.
    limit: usize,
}

impl Aggregate {
    fn parse(args: &mut Args<'_>, version: u32) -> Outcome<Aggregate> {
        match args.keyword().as_deref() {
            Some(b"sum") => Ok(Aggregate::Sum),
            Some(b"min") => Ok(Aggregate::Min),
            Some(b"max") => Ok(Aggregate::Max),
            Some(b"count") if version >= 4 => Ok(Aggregate::Count),
            _ => Err(syntax_error()),
        }
    }

    /// Combines two scores. Does not use `f64::min`, because its result for 0 and -0 can differ
    /// between architectures.
    fn apply(self, total: f64, next: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => zero_if_nan(total + next),
            Aggregate::Min if next < total => next,
            Aggregate::Max if next > total => next,
            Aggregate::Min | Aggregate::Max => total,
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl<'a> Input<'a> {
    fn find(view: View<'a>, key: &[u8]) -> Outcome<Input<'a>> {
        let set = match view.find(key)? {
            Some(record) => record.collection(Kind::SortedSet).or(record.collection(Kind::Set))?,
            None => Collection::empty(Kind::SortedSet),
        };
        Ok(Input { set, weight: 1.0 })
    }

    /// Returns an element's weighted score, given its stored value. Infinity times zero gives NaN.
    fn weighted_score(self, value: &[u8], aggregate: Aggregate) -> f64 {
        let counts_as_one = self.set.kind() == Kind::Set || matches!(aggregate, Aggregate::Count);
        if counts_as_one { self.weight } else { self.weight * score(value) }
    }

    fn members(self, aggregate: Aggregate) -> impl Iterator<Item = Member<'a>> {
        self.set
            .iter()
            .map(move |[name, value]| (name, zero_if_nan(self.weighted_score(value, aggregate))))
    }
}

impl<'a> Combination<'a> {
    /// Parses `numkeys key [key …]` and the options. As in Redis, the key types are checked before
    /// the options.
    fn parse(
        mut args: Args<'_>,
        operation: Operation,
        output: Output,
        view: View<'a>,
    ) -> Outcome<Combination<'a>> {
        let keys = input_keys(&mut args)?;
        view.budget().hold_items::<Input<'_>>(keys.len())?;
        let mut combination = Combination {
            view,
            operation,
            inputs: keys.map(|key| Input::find(view, key)).collect::<Outcome<_>>()?,
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: usize::MAX,
        };
        combination.parse_options(args, output)?;
        // Sort the inputs by size. An intersection is fastest when it starts from the smallest. A
        // union must add scores in the same order as Redis, or floating-point sums would round
        // differently.
        if operation != Operation::Difference {
            combination.inputs.sort_by_key(|input| input.set.len());
        }
        Ok(combination)
    }

    fn parse_options(&mut self, mut args: Args<'_>, output: Output) -> Outcome {
        let computes_scores = self.operation != Operation::Difference && output != Output::Count;
        while let Some(option) = args.keyword() {
            match &option[..] {
                b"weights" if computes_scores && args.len() >= self.inputs.len() => {
                    for input in &mut self.inputs {
                        input.weight =
                            parse_double(args.word()?, "ERR weight value is not a float")?;
                    }
                }
                b"aggregate" if computes_scores => {
                    self.aggregate = Aggregate::parse(&mut args, self.view.store.version())?;
                }
                b"withscores" if output == Output::List => self.with_scores = true,
                b"limit" if output == Output::Count => {
                    let limit = parse_i64(args.word()?).and_then(|it| usize::try_from(it).ok());
                    let limit = limit.ok_or(error("ERR LIMIT can't be negative"))?;
                    self.limit = if limit == 0 { usize::MAX } else { limit };
                }
                _ => return Err(syntax_error()),
            }
        }
        Ok(())
    }

    /// Returns the resulting members in unspecified order.
    fn members(&self) -> Outcome<Vec<Member<'a>>> {
        match self.operation {
            Operation::Union => Ok(self.totals(&self.inputs)?.into_iter().collect()),
            Operation::Intersection => self.intersection(),
            Operation::Difference => self.difference(),
        }
    }

    /// Returns the union of `inputs`, with aggregated scores.
    fn totals(&self, inputs: &[Input<'a>]) -> Outcome<BTreeMap<&'a [u8], f64>> {
        let mut totals = BTreeMap::new();
        for (name, score) in inputs.iter().flat_map(|input| input.members(self.aggregate)) {
            self.view.spend(lookup_steps(name))?;
            match totals.entry(name) {
                Entry::Occupied(mut total) => {
                    *total.get_mut() = self.aggregate.apply(*total.get(), score)
                }
                Entry::Vacant(total) => {
                    self.view.budget().hold_map_entry()?;
                    total.insert(score);
                }
            }
        }
        Ok(totals)
    }

    fn intersection(&self) -> Outcome<Vec<Member<'a>>> {
        let mut members = Vec::new();
        'members: for (name, mut total) in self.inputs[0].members(self.aggregate) {
            self.view.spend(lookup_steps(name))?;
            for input in &self.inputs[1..] {
                self.view.spend(lookup_steps(name))?;
                let Some(value) = input.set.get(name) else { continue 'members };
                total = self.aggregate.apply(total, input.weighted_score(value, self.aggregate));
            }
            self.view.budget().push(&mut members, (name, total))?;
            if members.len() == self.limit {
                break;
            }
        }
        Ok(members)
    }

    fn difference(&self) -> Outcome<Vec<Member<'a>>> {
        let mut remaining = self.totals(&self.inputs[..1])?;
        for input in &self.inputs[1..] {
            // Iterate over the smaller of the two sets. This keeps the difference fast whether we
            // subtract many small inputs or one huge input.
            if input.set.len() < remaining.len() {
                for [name, _] in input.set.iter() {
                    self.view.spend(lookup_steps(name))?;
                    remaining.remove(name);
                }
            } else {
                self.view.spend(remaining.keys().map(|name| lookup_steps(name)).sum())?;
                remaining.retain(|name, _| input.set.get(name).is_none());
            }
        }
        Ok(remaining.into_iter().collect())
    }
}

/// Parses `numkeys key [key …]`.
fn input_keys<'a>(args: &mut Args<'a>) -> Outcome<Args<'a>> {
    let count = args.integer()?;
    if count < 1 {
        let name = for_display(args.command_name()).to_ascii_lowercase();
        return Err(error(format!("ERR at least 1 input key is needed for '{name}' command")));
    }
    Ok(args.take_command(count as usize).ok_or_else(syntax_error)?.words())
}

fn list(
    args: Args<'_>,
    operation: Operation,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let combination = Combination::parse(args, operation, Output::List, view.open()?)?;
    let mut members = combination.members()?;
    // Adding zero turns -0 into 0, so that the two compare equal.
    members.sort_unstable_by(|a, b| (a.1 + 0.0).total_cmp(&(b.1 + 0.0)).then_with(|| a.0.cmp(b.0)));
    write_members(reply, members.into_iter(), combination.with_scores);
    Ok(())
}

fn store(
    mut args: Args<'_>,
    operation: Operation,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let destination = args.word()?;
    // Validate the key count before `db.open()`, so that an invalid count is rejected before the
    // command is written to the log.
    input_keys(&mut args.clone())?;
    let mut db = db.open()?;
    let members = Combination::parse(args, operation, Output::Store, db.view())?.members()?;
    let set = new_set(&db, members, reply)?;
    let event = match operation {
        Operation::Union => "zunionstore",
        Operation::Intersection => "zinterstore",
        Operation::Difference => "zdiffstore",
    };
    db.replace(destination, event, set)
}

/// `ZINTERCARD numkeys key [key …] [LIMIT limit]`
pub(super) fn zintercard(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let common = Combination::parse(args, Operation::Intersection, Output::Count, view.open()?)?;
    reply.count(common.members()?.len());
    Ok(())
}

/// `ZUNION numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`
pub(super) fn zunion(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    list(args, Operation::Union, view, reply)
}

/// `ZINTER numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`
pub(super) fn zinter(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    list(args, Operation::Intersection, view, reply)
}

/// `ZDIFF numkeys key [key …] [WITHSCORES]`
pub(super) fn zdiff(args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    list(args, Operation::Difference, view, reply)
}

/// `ZUNIONSTORE destination numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX | COUNT]`
pub(super) fn zunionstore(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    store(args, Operation::Union, db, reply)
}

/// `ZINTERSTORE destination numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX | COUNT]`
pub(super) fn zinterstore(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    store(args, Operation::Intersection, db, reply)
}

/// `ZDIFFSTORE destination numkeys key [key …]`
pub(super) fn zdiffstore(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    store(args, Operation::Difference, db, reply)
}
