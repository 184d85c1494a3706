//! Explains a consistency violation to readers who do not know the Redis commands.

use api::format::group_digits;
use workload::check::{self, Verdict};
use workload::history::{Action, Operation, Outcome, Response};
use workload::load::Finished;
use workload::verify::{READER, Verification};

use super::report::Problem;

/// Describes what the final consistency check found: contradictory replies, and the first few wrong
/// values.
pub(super) fn data_errors(verification: &Verification, finished: &Finished) -> Vec<Problem> {
    let mut problems = Vec::new();
    let conflicting_operations = match verification.verdict {
        Verdict::Violated(_) => check::contradiction(&finished.history),
        _ => Vec::new(),
    };
    if !conflicting_operations.is_empty() {
        problems.push(explain_contradiction(&conflicting_operations));
    }
    if !verification.audit.findings.is_empty() {
        let finding = |finding: &String| (String::new(), finding.clone());
        problems.push(Problem {
            title: format!(
                "Wrong final values: {}",
                group_digits(verification.audit.findings_count)
            ),
            events: verification.audit.findings.iter().take(5).map(finding).collect(),
            conclusion: "Each line shows a key, its final value, and the writes that the database \
                         had acknowledged."
                .to_owned(),
        });
    }
    problems
}

pub(super) fn impossible_replies(replies: &[String]) -> Option<Problem> {
    (!replies.is_empty()).then(|| Problem {
        title: format!("Impossible replies: {}", group_digits(replies.len() as u64)),
        events: replies.iter().take(5).map(|reply| (String::new(), reply.clone())).collect(),
        conclusion: "A correct database never sends these replies. For example, NOSCRIPT means \
                     that it lost a script that it had acknowledged."
            .to_owned(),
    })
}

pub(super) fn wrong_delivery(verdict: &Verdict) -> Option<Problem> {
    let Verdict::Violated(finding) = verdict else { return None };
    Some(Problem {
        title: "Incorrect delivery to a blocked client or a subscriber".to_owned(),
        events: vec![(String::new(), finding.clone())],
        conclusion: "Each queue element must be delivered to exactly one blocked client. Each \
                     subscriber must receive all messages in order, or be disconnected."
            .to_owned(),
    })
}

/// Explains why the replies to these operations cannot all be correct. `operations` comes from
/// [`workload::check::contradiction`].
fn explain_contradiction(operations: &[Operation]) -> Problem {
    let mut keys: Vec<String> =
        operations.iter().flat_map(Operation::steps).map(|(key, _)| text(key)).collect();
    keys.sort();
    keys.dedup();
    let events = operations.iter().map(|operation| {
        let at = format!("{:.3} s", operation.invoked_ns as f64 / 1e9);
        (at, describe_operation(operation))
    });
    Problem {
        title: format!("Contradictory replies for the key {}", keys.join(", ")),
        events: events.collect(),
        conclusion: likely_cause(operations).to_owned(),
    }
}

/// Returns the likely cause of a set of contradictory replies.
fn likely_cause(operations: &[Operation]) -> &'static str {
    let replies: Vec<&Outcome> = operations.iter().map(|operation| &operation.outcome).collect();
    let all_are = |action: &Action| operations.iter().all(|operation| operation.action == *action);
    match (operations, &replies[..]) {
        ([_], _) => {
            "No accepted request can explain this reply. The database exposed a write that it had \
             rejected, executed a write twice, or lost a write."
        }
        (_, [first, second]) if first == second && all_are(&Action::Incr) => {
            "Two increments cannot return the same value. The database acknowledged both, but lost \
             one of them."
        }
        ([.., last], _) if last.action == Action::Get => {
            "The last reply does not reflect a write that the database had already acknowledged. \
             Either the write was lost, or the read returned stale data."
        }
        _ => {
            "No ordering of these requests makes all replies correct. The database lost an \
             acknowledged write, executed a write twice, or returned stale data."
        }
    }
}

/// Describes an operation's request and reply in one sentence.
fn describe_operation(operation: &Operation) -> String {
    let who = match operation.client {
        READER => "The final check".to_owned(),
        client => format!("Client {client}"),
    };
    let Outcome::Ok(reply) = &operation.outcome else {
        unreachable!("an operation without a reply contradicts nothing")
    };
    let replies = match reply {
        Response::All(replies) => replies.iter().collect(),
        reply => vec![reply],
    };
    let steps = operation.steps().into_iter().zip(replies);
    let steps: Vec<String> =
        steps.map(|((key, action), reply)| describe_step(key, action, reply)).collect();
    let together = if steps.len() > 1 { " in one transaction" } else { "" };
    format!("{who}{together} {}.", steps.join(", and "))
}

/// Describes a single-key action and its reply, as a phrase whose subject is the client.
fn describe_step(key: &[u8], action: &Action, reply: &Response) -> String {
    let key = text(key);
    match (action, reply) {
        (Action::Get, Response::Value(Some(value))) => {
            format!("read {key} and got “{}”", text(value))
        }
        (Action::Get, _) => format!("read {key} and was told that it does not exist"),
        (Action::Set(value), _) => {
            format!("wrote “{}” to {key}, which was acknowledged", text(value))
        }
        (Action::SetIfEq(old, new), Response::Stored) => {
            format!(
                "replaced “{}” in {key} with “{}”, which was acknowledged",
                text(old),
                text(new)
            )
        }
        (Action::SetIfEq(old, _), _) => {
            format!("was told that {key} does not contain “{}”", text(old))
        }
        (Action::Del, Response::Number(0)) => {
            format!("tried to delete {key} and was told that it does not exist")
        }
        (Action::Del, _) => format!("deleted {key}, which was acknowledged"),
        (Action::Incr, Response::Number(number)) => {
            format!("added 1 to {key} and got the new value {number}")
        }
        (Action::Append(token), Response::Number(length)) => {
            format!("appended “{}” to {key} and got the new length {length}", text(token))
        }
        (action, reply) => format!("sent {action:?} for {key} and got {reply:?}"),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_increment_is_explained_in_plain_language() {
        let add = |client| Operation {
            client,
            key: "c:1".into(),
            action: Action::Incr,
            invoked_ns: 1_500_000_000,
            returned_ns: 1_600_000_000,
            outcome: Outcome::Ok(Response::Number(7)),
        };
        let problem = explain_contradiction(&[add(3), add(4)]);
        assert_eq!(problem.title, "Contradictory replies for the key c:1");
        let expected = "Client 3 added 1 to c:1 and got the new value 7.";
        assert_eq!(problem.events[0], ("1.500 s".to_owned(), expected.to_owned()));
        assert!(problem.conclusion.contains("lost one of them"), "{}", problem.conclusion);
    }
}
