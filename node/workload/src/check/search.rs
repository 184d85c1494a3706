//! Searches for a linearization: an order of operations that explains every response. All
//! operations belong to one object, which is a single key or several keys connected by
//! transactions.
//!
//! A *configuration* is a search state: the operations linearized so far, and the resulting values
//! of the keys. If operation A returned before operation B was invoked, A must come before B. The
//! search is depth-first and never visits a configuration twice. Three rules prune it:
//! * If an operation changes no value and its response matches the current values, it is linearized
//!   next and no alternative is tried. This loses no solutions: any valid order that has the
//!   operation later stays valid when it is moved to this position.
//! * A valid order may omit operations with an unknown outcome. If several of them have the same
//!   effect, the search uses the one invoked first.
//! * Operations with an unknown outcome have the same effect if they differ only in values that
//!   were never read or compared. This does not apply to keys used with INCR or APPEND, because
//!   those commands derive new values from old ones.

use std::collections::{BTreeMap, HashSet};
use std::time::Instant;

use bytes::Bytes;

use super::Verdict;
use super::model::{self, Value};
use crate::history::{Action, Operation, Outcome, Response};

#[derive(Clone, Copy, Debug)]
pub(super) struct Bound {
    pub(super) configurations_max: usize,
    pub(super) deadline: Instant,
}

/// A key's index in `Search::keys`, and an action on that key.
type Step = (usize, Action);

/// An operation with a known outcome.
struct Definite<'a> {
    operation: &'a Operation,
    steps: Vec<Step>,
    /// The response to each step.
    responses: Vec<&'a Response>,
}

/// Operations with an unknown outcome that all have the same effect.
struct Indeterminate {
    steps: Vec<Step>,
    /// The invocation times of these operations, in ascending order.
    invoked_ns: Vec<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Configuration {
    /// Index in `Search::definite` of the first operation that is not yet linearized.
    first_open: usize,
    /// Indexes of the operations after `first_open` that are already linearized, sorted.
    beyond: Vec<usize>,
    /// For each group in `Search::indeterminate_groups`, by index: how many of its operations have
    /// been linearized. Groups with a count of zero are omitted.
    used: BTreeMap<usize, usize>,
    /// The value of each key after the linearized operations.
    values: Vec<Value>,
}

impl Configuration {
    fn placed_count(&self) -> usize {
        self.first_open + self.beyond.len()
    }

    fn place(&self, index: usize, values: Vec<Value>) -> Configuration {
        let mut next = Configuration { values, ..self.clone() };
        let at = next.beyond.binary_search(&index).expect_err("an operation is placed only once");
        next.beyond.insert(at, index);
        while next.beyond.first() == Some(&next.first_open) {
            next.beyond.remove(0);
            next.first_open += 1;
        }
        next
    }
}

/// The operations on one object.
pub(super) struct Search<'a> {
    keys: Vec<&'a Bytes>,
    /// The operations with a known outcome, sorted by invocation time.
    definite: Vec<Definite<'a>>,
    indeterminate_groups: Vec<Indeterminate>,
    /// Total number of operations, including those with an unknown outcome.
    operations_count: usize,
}

impl<'a> Search<'a> {
    pub(super) fn new(keys: Vec<&'a Bytes>, operations: &[&'a Operation]) -> Search<'a> {
        let (mut definite, mut unknown) = (Vec::new(), Vec::new());
        for &operation in operations {
            match &operation.outcome {
                Outcome::Ok(response) => definite.push(Definite {
                    operation,
                    steps: steps(&keys, operation),
                    responses: match response {
                        Response::All(responses) => responses.iter().collect(),
                        response => vec![response],
                    },
                }),
                Outcome::Unknown if operation.action != Action::Get => unknown.push(operation),
                Outcome::Unknown | Outcome::Failed => {}
            }
        }
        definite.sort_by_key(|definite| definite.operation.invoked_ns);
        let unknown_groups = indeterminate_groups(&keys, operations, unknown);
        Search {
            keys,
            definite,
            indeterminate_groups: unknown_groups,
            operations_count: operations.len(),
        }
    }

    pub(super) fn run(&self, bound: Bound) -> Verdict {
        let start =
            Configuration { values: vec![None; self.keys.len()], ..Configuration::default() };
        let mut deepest = start.clone();
        let mut visited = HashSet::from([start.clone()]);
        let mut open = vec![start];
        while let Some(configuration) = open.pop() {
            if configuration.placed_count() == self.definite.len() {
                return Verdict::Holds;
            }
            if configuration.placed_count() > deepest.placed_count() {
                deepest = configuration.clone();
            }
            for next in self.successors(&configuration) {
                if !visited.contains(&next) {
                    visited.insert(next.clone());
                    open.push(next);
                }
            }
            let is_past_deadline =
                visited.len().is_multiple_of(256) && Instant::now() >= bound.deadline;
            if is_past_deadline || visited.len() >= bound.configurations_max {
                return Verdict::Unknown(format!(
                    "key {}: inconclusive because the search over {} operations reached its limit \
                     after {} states",
                    self.key_names(),
                    self.operations_count,
                    visited.len()
                ));
            }
        }
        Verdict::Violated(format!("key {}: {}", self.key_names(), self.explain(&deepest)))
    }

    fn key_names(&self) -> String {
        let names: Vec<_> = self.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
        names.join(", ")
    }

    /// Returns the search states that can follow `from`. The most promising state comes last,
    /// because the search tries the last one first.
    fn successors(&self, from: &Configuration) -> Vec<Configuration> {
        let (candidates, horizon_ns) = self.candidates(from);
        let mut successors = Vec::new();
        for index in candidates.into_iter().rev() {
            let Definite { steps, responses, .. } = &self.definite[index];
            let Some(values) = apply(&from.values, steps, Some(responses)) else { continue };
            if values == from.values {
                return vec![from.place(index, values)];
            }
            successors.push(from.place(index, values));
        }
        for (kind, Indeterminate { steps, invoked_ns }) in
            self.indeterminate_groups.iter().enumerate()
        {
            let used = from.used.get(&kind).copied().unwrap_or(0);
            if invoked_ns.get(used).is_some_and(|at| *at <= horizon_ns)
                && let Some(values) = apply(&from.values, steps, None)
                && values != from.values
            {
                let mut next = Configuration { values, ..from.clone() };
                next.used.insert(kind, used + 1);
                successors.insert(0, next);
            }
        }
        successors
    }

    /// Returns the operations with a known outcome that can come next, and the earliest time at
    /// which one of them returned. An operation invoked after that time cannot be next.
    fn candidates(&self, from: &Configuration) -> (Vec<usize>, u64) {
        let mut horizon_ns = u64::MAX;
        let mut candidates = Vec::new();
        for (index, Definite { operation, .. }) in
            self.definite.iter().enumerate().skip(from.first_open)
        {
            if operation.invoked_ns > horizon_ns {
                break;
            }
            if from.beyond.binary_search(&index).is_err() {
                candidates.push(index);
                horizon_ns = horizon_ns.min(operation.returned_ns);
            }
        }
        (candidates, horizon_ns)
    }

    /// Describes the longest order that the search found, and the operations that cannot come next.
    fn explain(&self, deepest: &Configuration) -> String {
        let (candidates, _) = self.candidates(deepest);
        let stuck = candidates.iter().take(4).map(|index| {
            let Definite { operation, steps, responses } = &self.definite[*index];
            let steps = steps.iter().zip(responses).map(|((key, action), response)| {
                let key = match self.keys.len() {
                    1 => String::new(),
                    _ => format!("{} ", String::from_utf8_lossy(self.keys[*key])),
                };
                format!("{key}{action:?} -> {response:?}")
            });
            let (from_us, to_us) = (operation.invoked_ns / 1000, operation.returned_ns / 1000);
            let steps = steps.collect::<Vec<_>>().join(", ");
            format!("client {} {steps} at {from_us}..{to_us} us", operation.client)
        });
        let current_values = deepest.values.iter().map(|value| match value {
            None => "nothing".into(),
            Some(value) => String::from_utf8_lossy(value),
        });
        format!(
            "no order of the operations explains all responses. After {} of {} operations, the \
             value is {}, and none of these operations can be next: {}",
            deepest.placed_count(),
            self.definite.len(),
            current_values.collect::<Vec<_>>().join(", "),
            stuck.collect::<Vec<_>>().join("; ")
        )
    }
}

/// Applies an operation and returns the new values of all keys. Returns `None` if a command would
/// fail, or if its response would differ from the recorded response.
fn apply(values: &[Value], steps: &[Step], responses: Option<&[&Response]>) -> Option<Vec<Value>> {
    let mut values = values.to_vec();
    for (index, (key, action)) in steps.iter().enumerate() {
        let (value, response) = model::apply(&values[*key], action)?;
        if responses.is_some_and(|responses| responses.get(index) != Some(&&response)) {
            return None;
        }
        values[*key] = value;
    }
    Some(values)
}

fn steps(keys: &[&Bytes], operation: &Operation) -> Vec<Step> {
    let step = |(key, action): (&Bytes, &Action)| {
        let key = keys.binary_search(&key).expect("`keys` contains every key of the operation");
        (key, action.clone())
    };
    operation.steps().into_iter().map(step).collect()
}

/// Groups operations with an unknown outcome by their effect.
fn indeterminate_groups(
    keys: &[&Bytes],
    all: &[&Operation],
    mut unknown: Vec<&Operation>,
) -> Vec<Indeterminate> {
    unknown.sort_by_key(|operation| operation.invoked_ns);
    // All values that a client read, or compared against with `SET … IFEQ`.
    let mut observed: HashSet<&Bytes> = HashSet::new();
    // Keys modified by `INCR` or `APPEND`.
    let mut incremental_keys: HashSet<&Bytes> = HashSet::new();
    for operation in all {
        if let Outcome::Ok(response) = &operation.outcome {
            observed.extend(values_read(response));
        }
        for (key, action) in operation.steps() {
            match action {
                Action::SetIfEq(expected, _) => drop(observed.insert(expected)),
                Action::Incr | Action::Append(_) => drop(incremental_keys.insert(key)),
                _ => {}
            }
        }
    }
    let mut indeterminate_groups: Vec<Indeterminate> = Vec::new();
    for operation in unknown {
        let mut steps = steps(keys, operation);
        for (key, action) in &mut steps {
            if let Action::Set(value) | Action::SetIfEq(_, value) = action
                && !incremental_keys.contains(keys[*key])
                && !observed.contains(value)
            {
                // No response depends on this value. Replace it with a placeholder, so that
                // operations differing only in such values fall into one group.
                *value = Bytes::from_static(b"\0 any value that no read has seen");
            }
        }
        match indeterminate_groups.iter_mut().find(|group| group.steps == steps) {
            Some(group) => group.invoked_ns.push(operation.invoked_ns),
            None => indeterminate_groups
                .push(Indeterminate { steps, invoked_ns: vec![operation.invoked_ns] }),
        }
    }
    indeterminate_groups
}

fn values_read(response: &Response) -> Vec<&Bytes> {
    match response {
        Response::Value(value) => value.iter().collect(),
        Response::All(responses) => responses.iter().flat_map(values_read).collect(),
        Response::Stored | Response::Number(_) => Vec::new(),
    }
}
