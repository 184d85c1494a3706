//! Tests that the linearizability checker accepts linearizable histories and rejects those with
//! anomalies, such as a lost write or a stale read.

use proptest::prelude::*;

use super::*;
use crate::history::{Action, Response};

/// Creates an operation by `client` on key `k`, invoked at `from` and returning at `to`.
fn op(client: u32, action: Action, from: u64, to: u64, outcome: Outcome) -> Operation {
    let key = Bytes::from_static(b"k");
    Operation { client, key, action, invoked_ns: from, returned_ns: to, outcome }
}

fn value(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn set(client: u32, text: &str, from: u64, to: u64) -> Operation {
    op(client, Action::Set(value(text)), from, to, Outcome::Ok(Response::Stored))
}

fn get(client: u32, text: Option<&str>, from: u64, to: u64) -> Operation {
    op(client, Action::Get, from, to, Outcome::Ok(Response::Value(text.map(value))))
}

fn incr(client: u32, response: i64, from: u64, to: u64) -> Operation {
    op(client, Action::Incr, from, to, Outcome::Ok(Response::Number(response)))
}

fn unknown(operation: Operation) -> Operation {
    Operation { outcome: Outcome::Unknown, ..operation }
}

fn failed(operation: Operation) -> Operation {
    Operation { outcome: Outcome::Failed, ..operation }
}

fn check(operations: Vec<Operation>) -> Verdict {
    linearizable(&History { operations }, Limits { ok_min: 1, ..Limits::default() })
}

fn holds(operations: Vec<Operation>) {
    assert_eq!(check(operations), Verdict::Holds);
}

fn violated(operations: Vec<Operation>) {
    let verdict = check(operations);
    assert!(matches!(verdict, Verdict::Violated(_)), "{verdict}");
}

#[test]
fn sequential_history_is_accepted() {
    holds(vec![get(1, None, 0, 1), set(1, "a", 2, 3), get(2, Some("a"), 4, 5)]);
}

#[test]
fn overlapping_writes_may_take_either_order() {
    holds(vec![set(1, "a", 0, 10), set(2, "b", 0, 10), get(3, Some("a"), 11, 12)]);
    holds(vec![set(1, "a", 0, 10), set(2, "b", 0, 10), get(3, Some("b"), 11, 12)]);
}

#[test]
fn a_read_during_a_write_may_see_either_value() {
    let during = |seen| vec![set(1, "a", 0, 1), set(1, "b", 2, 9), get(2, Some(seen), 3, 4)];
    holds(during("a"));
    holds(during("b"));
}

/// PITFALLS 28: a deposed leader serves a stale read. The checker must report a violation.
#[test]
fn a_stale_read_is_rejected() {
    violated(vec![set(1, "a", 0, 1), set(1, "b", 2, 3), get(2, Some("a"), 4, 5)]);
}

/// Many correct operations surround a stale read. Only the two writes and the read may be reported.
#[test]
fn contradiction_names_only_the_operations_that_matter() {
    let mut operations: Vec<Operation> = (0..60)
        .flat_map(|i| {
            let text = format!("v{i}");
            [set(1, &text, 10 * i, 10 * i + 1), get(2, Some(&text), 10 * i + 2, 10 * i + 3)]
        })
        .collect();
    let history = |operations: &[Operation]| History { operations: operations.to_vec() };
    assert_eq!(contradiction(&history(&operations)), []);
    let stale = get(3, Some("v20"), 404, 405);
    operations.push(stale.clone());
    let found = contradiction(&history(&operations));
    assert_eq!(found.last(), Some(&stale), "{found:#?}");
    assert!((2..=3).contains(&found.len()), "{found:#?}");
}

/// PITFALLS 62: one read returns the new value, and a later read returns the old value. The checker
/// must report a violation.
#[test]
fn non_monotonic_reads_are_rejected() {
    let write = set(1, "b", 2, 20);
    violated(vec![set(1, "a", 0, 1), write, get(2, Some("b"), 3, 4), get(3, Some("a"), 5, 6)]);
}

/// PITFALLS 1: a write is acknowledged, but later reads do not see it. The checker must report a
/// violation.
#[test]
fn a_lost_update_is_rejected() {
    violated(vec![set(1, "a", 0, 1), get(2, None, 2, 3)]);
    violated(vec![incr(1, 1, 0, 1), incr(2, 1, 2, 3)]);
    violated(vec![incr(1, 1, 0, 9), incr(2, 1, 0, 9)]);
}

/// PITFALLS 82 and 102: the server executes one INCR command twice. The checker must report a
/// violation.
#[test]
fn a_double_apply_is_rejected() {
    violated(vec![incr(1, 1, 0, 1), get(2, Some("2"), 2, 3)]);
    violated(vec![incr(1, 2, 0, 1)]);
    let unknown_once = unknown(incr(1, 0, 0, 1));
    violated(vec![unknown_once, incr(2, 3, 2, 3)]);
}

/// PITFALLS 102: the server executes an old write again, after a newer write has replaced its
/// value. The checker must report a violation.
#[test]
fn a_replayed_write_is_rejected() {
    violated(vec![
        set(1, "a", 0, 1),
        get(2, Some("a"), 2, 3),
        set(1, "b", 4, 5),
        get(2, Some("b"), 6, 7),
        get(2, Some("a"), 8, 9),
    ]);
}

#[test]
fn an_unknown_write_may_take_effect_immediately_late_or_never() {
    let lost = || unknown(set(1, "a", 0, 1));
    holds(vec![lost(), get(2, None, 2, 3)]);
    holds(vec![lost(), get(2, Some("a"), 2, 3)]);
    holds(vec![lost(), get(2, None, 2, 3), set(2, "b", 4, 5), get(2, Some("a"), 6, 7)]);
}

#[test]
fn an_unknown_write_happens_once_and_not_before_it_was_sent() {
    let late = || unknown(set(1, "a", 10, 11));
    violated(vec![get(2, Some("a"), 2, 3), late()]);
    violated(vec![
        late(),
        get(2, Some("a"), 12, 13),
        set(2, "b", 14, 15),
        get(2, Some("a"), 16, 17),
    ]);
}

/// PITFALLS 34: an error says that a write was not executed, but a later read returns its value.
/// The checker must report a violation.
#[test]
fn an_observed_failed_write_is_rejected() {
    holds(vec![failed(set(1, "a", 0, 1)), get(2, None, 2, 3)]);
    violated(vec![failed(set(1, "a", 0, 1)), get(2, Some("a"), 2, 3)]);
    violated(vec![failed(incr(1, 0, 0, 1)), incr(2, 2, 2, 3)]);
}

#[test]
fn deletes_and_appends_are_checked() {
    let del = |n, from, to| op(1, Action::Del, from, to, Outcome::Ok(Response::Number(n)));
    let append = |token: &str, length, from, to| {
        op(1, Action::Append(value(token)), from, to, Outcome::Ok(Response::Number(length)))
    };
    holds(vec![set(1, "a", 0, 1), del(1, 2, 3), del(0, 4, 5), get(2, None, 6, 7)]);
    violated(vec![set(1, "a", 0, 1), del(0, 2, 3)]);
    holds(vec![append("x;", 2, 0, 1), append("y;", 4, 2, 3), get(2, Some("x;y;"), 4, 5)]);
    violated(vec![append("x;", 2, 0, 1), append("y;", 4, 2, 3), get(2, Some("y;x;"), 4, 5)]);
    violated(vec![append("x;", 4, 0, 1)]);
    // The DEL reports that it removed a value, which shows that the SET with the unknown outcome
    // took effect even though no read returned its value. The checker must accept this history.
    holds(vec![unknown(set(1, "a", 0, 1)), del(1, 2, 3)]);
    violated(vec![del(1, 2, 3)]);
}

/// PITFALLS 53: if the history has too few operations or the search reaches its limit, the verdict
/// must be *unknown*, not *holds*.
#[test]
fn too_little_evidence_is_unknown() {
    let few = History { operations: vec![set(1, "a", 0, 1)] };
    assert!(matches!(linearizable(&few, Limits::default()), Verdict::Unknown(_)));
    assert!(matches!(linearizable(&History::default(), Limits::default()), Verdict::Unknown(_)));
    // Sixty concurrent writes, then a read that returns none of their values. To reject this
    // history, the search would have to try more orders than its limit allows.
    let mut hard: Vec<Operation> = (0..60).map(|i| set(i, &format!("{i}"), 0, 100)).collect();
    hard.push(get(99, Some("nobody wrote this"), 101, 102));
    let limits = Limits { ok_min: 1, configurations_max: 5_000, ..Limits::default() };
    let verdict = linearizable(&History { operations: hard }, limits);
    assert!(matches!(verdict, Verdict::Unknown(_)), "{verdict}");
}

#[test]
fn one_bad_key_among_good_ones_is_found() {
    let other = Operation { key: Bytes::from_static(b"z"), ..get(1, Some("never written"), 0, 1) };
    violated(vec![set(1, "a", 0, 1), get(1, Some("a"), 2, 3), other]);
}

#[test]
fn many_unknown_increments_are_cheap() {
    let mut operations: Vec<Operation> = (0..200).map(|i| unknown(incr(i, 0, 0, 1))).collect();
    operations.push(incr(300, 150, 2, 3));
    operations.push(get(300, Some("201"), 4, 5));
    holds(operations.clone());
    operations.push(get(300, Some("202"), 6, 7));
    violated(operations);
}

fn all(
    client: u32,
    actions: &[(&str, Action)],
    from: u64,
    to: u64,
    responses: &[Response],
) -> Operation {
    let actions = actions.iter().map(|(key, action)| (value(key), action.clone())).collect();
    let outcome = Outcome::Ok(Response::All(responses.to_vec()));
    Operation { key: Bytes::new(), ..op(client, Action::All(actions), from, to, outcome) }
}

fn on(key: &str, operation: Operation) -> Operation {
    Operation { key: value(key), ..operation }
}

/// A transaction increments two keys. Then a client reads the new value of one key and the old
/// value of the other. The checker must report a violation, although each key alone looks correct.
#[test]
fn a_partially_visible_transaction_is_rejected() {
    let both = [("a", Action::Incr), ("b", Action::Incr)];
    let one = Response::Number(1);
    let write = all(1, &both, 0, 9, &[one.clone(), one]);
    let read = |key, seen, from| on(key, get(2, seen, from, from + 1));
    holds(vec![write.clone(), read("a", None, 2), read("b", Some("1"), 4)]);
    holds(vec![write.clone(), read("a", Some("1"), 2), read("b", Some("1"), 4)]);
    violated(vec![write.clone(), read("a", Some("1"), 2), read("b", None, 4)]);
    let unsure = unknown(write);
    holds(vec![unsure.clone(), read("a", Some("1"), 20), read("b", Some("1"), 22)]);
    violated(vec![unsure, read("a", Some("1"), 20), read("b", None, 22)]);
}

/// A transaction succeeds although another client changed the key it watches. The checker must
/// report a violation, because it treats the watched value as a read inside the transaction.
#[test]
fn a_transaction_that_missed_a_change_is_rejected() {
    let guarded = [("a", Action::Get), ("a", Action::Set(value("2")))];
    let responses = [Response::Value(Some(value("0"))), Response::Stored];
    let before = || on("a", set(1, "0", 0, 1));
    holds(vec![before(), all(2, &guarded, 2, 9, &responses)]);
    violated(vec![before(), on("a", set(1, "1", 2, 3)), all(2, &guarded, 4, 9, &responses)]);
}

#[test]
fn compare_and_set_is_checked() {
    let swap = |stored: bool, from_value: &str, to_value: &str, from, to| {
        let response = if stored { Response::Stored } else { Response::Value(None) };
        let action = Action::SetIfEq(value(from_value), value(to_value));
        op(1, action, from, to, Outcome::Ok(response))
    };
    holds(vec![set(1, "a", 0, 1), swap(true, "a", "b", 2, 3), get(2, Some("b"), 4, 5)]);
    holds(vec![set(1, "a", 0, 1), swap(false, "x", "b", 2, 3), get(2, Some("a"), 4, 5)]);
    holds(vec![swap(false, "x", "b", 2, 3), get(2, None, 4, 5)]);
    violated(vec![set(1, "a", 0, 1), swap(true, "x", "b", 2, 3)]);
    violated(vec![set(1, "a", 0, 1), swap(false, "a", "b", 2, 3)]);
    // Two clients report that they replaced the same value with `SET … IFEQ`. Only the first of
    // them can succeed, so the checker must report a violation.
    let both = vec![set(1, "a", 0, 1), swap(true, "a", "b", 2, 9), swap(true, "a", "c", 2, 9)];
    violated(both);
    // The failed `SET … IFEQ` shows that the key no longer held `a`. The only possible reason is
    // the write of `b`, although its outcome is unknown. Without this write, the checker must
    // report a violation.
    let lost = || unknown(set(1, "b", 0, 1));
    holds(vec![set(1, "a", 2, 3), lost(), swap(false, "a", "c", 4, 5)]);
    violated(vec![set(1, "a", 2, 3), swap(false, "a", "c", 4, 5)]);
    violated(vec![lost(), swap(true, "b", "c", 4, 5), swap(true, "b", "d", 6, 7)]);
}

/// 100 transactions have an unknown outcome, and no client reads their values. The checker must
/// reach a verdict without trying all their subsets.
#[test]
fn many_unknown_transactions_are_cheap() {
    let write = |i: u32, text: &str, from, to| {
        let both = [("x", Action::Set(value(text))), ("y", Action::Set(value(text)))];
        all(i, &both, from, to, &[Response::Stored, Response::Stored])
    };
    let read = |seen: [&str; 2], from| {
        let both = [("x", Action::Get), ("y", Action::Get)];
        let responses = seen.map(|text| Response::Value(Some(value(text))));
        all(99, &both, from, from + 1, &responses)
    };
    let mut operations: Vec<Operation> =
        (0..100).map(|i| unknown(write(i, &format!("lost{i}"), 0, 1))).collect();
    for i in 0..50 {
        operations.push(write(98, &format!("{i}"), 10 * i + 2, 10 * i + 3));
        operations.push(read([&format!("{i}"), &format!("{i}")], 10 * i + 4));
    }
    holds(operations.clone());
    operations.push(read(["49", "48"], 1_000));
    violated(operations);
}

/// Creates the history of a correct server: each operation takes effect at a time between its
/// invocation and its return.
fn correct_history(seed: Vec<(u8, u64, u64, u8)>) -> Vec<Operation> {
    let mut planned: Vec<(u64, u32, u64, u64, u8, u8)> = Vec::new();
    let mut clock = [0u64; 6];
    for (index, (kind, before, after, result)) in seed.into_iter().enumerate() {
        let client = index % clock.len();
        let invoked = clock[client] + 1;
        let effect = invoked + before;
        let returned = effect + after + 1;
        clock[client] = returned;
        planned.push((effect, client as u32, invoked, returned, kind, result));
    }
    planned.sort();
    let mut state: Option<Bytes> = None;
    let mut operations = Vec::new();
    for (number, (_, client, invoked, returned, kind, result)) in planned.into_iter().enumerate() {
        let happens = result != 0;
        let fresh = value(&number.to_string());
        let (action, response, after) = match kind % 4 {
            0 | 1 => (Action::Get, Response::Value(state.clone()), state.clone()),
            2 => (Action::Set(fresh.clone()), Response::Stored, Some(fresh)),
            _ => (Action::Del, Response::Number(i64::from(state.is_some())), None),
        };
        // `result` selects what happens to the operation:
        // * 0: it is not executed, and the client gets no response.
        // * 1: it is executed, but the client gets no response.
        // * 2 or more: it is executed, and the client gets the response.
        if happens {
            state = after;
        }
        let outcome = if result < 2 { Outcome::Unknown } else { Outcome::Ok(response) };
        operations.push(op(client, action, invoked, returned, outcome));
    }
    operations
}

/// Checks linearizability by trying every order. Slow, but simple enough to serve as an oracle for
/// the real checker.
fn by_brute_force(operations: &[Operation]) -> bool {
    fn go(left: &[Operation], state: &Option<Bytes>) -> bool {
        if left.iter().all(|op| op.outcome == Outcome::Unknown) {
            return true;
        }
        let known = left.iter().filter(|op| op.outcome != Outcome::Unknown);
        let horizon = known.map(|op| op.returned_ns).min().unwrap_or(u64::MAX);
        (0..left.len()).any(|i| {
            let next = &left[i];
            if next.invoked_ns > horizon {
                return false;
            }
            let (response, after) = match &next.action {
                Action::Set(value) => (Response::Stored, Some(value.clone())),
                Action::Get => (Response::Value(state.clone()), state.clone()),
                Action::Del => (Response::Number(i64::from(state.is_some())), None),
                _ => unreachable!("`correct_history` generates no other actions"),
            };
            let fits = match &next.outcome {
                Outcome::Ok(seen) => *seen == response,
                _ => true,
            };
            let mut rest = left.to_vec();
            rest.remove(i);
            fits && go(&rest, &after)
        })
    }
    go(operations, &None)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn correct_histories_are_accepted(seed in prop::collection::vec((0u8..4, 0u64..9, 0u64..9, 0u8..12), 1..120)) {
        let verdict = check(correct_history(seed));
        prop_assert!(!matches!(verdict, Verdict::Violated(_)), "{}", verdict);
    }

    /// Alters one response in a correct history. The checker and the brute-force oracle must agree
    /// on whether the result is still linearizable.
    #[test]
    fn agrees_with_brute_force(
        seed in prop::collection::vec((0u8..4, 0u64..6, 0u64..6, 0u8..8), 1..7),
        victim in 0usize..7,
        lie in 0u8..7,
    ) {
        let mut operations = correct_history(seed);
        let victim = victim % operations.len();
        if let Outcome::Ok(Response::Value(seen)) = &mut operations[victim].outcome {
            *seen = (lie > 0).then(|| value(&(lie - 1).to_string()));
        }
        let any_known = operations.iter().any(|op| op.outcome != Outcome::Unknown);
        let expected = by_brute_force(&operations);
        match check(operations) {
            Verdict::Holds => prop_assert!(expected && any_known),
            Verdict::Violated(_) => prop_assert!(!expected),
            Verdict::Unknown(_) => prop_assert!(!any_known),
        }
    }
}
