//! Explains a violation to readers who do not know the commands of Redis.

use api::format::grouped;
use proof::check::{self, Verdict};
use proof::history::{Action, Answer, Operation, Outcome};
use proof::load::Finished;
use proof::verify::{Proof, READER};

use super::report::Problem;

/// Describes what the final check has found: contradictory answers, and the first wrong values.
pub fn errors_in_data(proof: &Proof, finished: &Finished) -> Vec<Problem> {
    let mut problems = Vec::new();
    let contradicting = match proof.verdict {
        Verdict::Violated(_) => check::contradiction(&finished.history),
        _ => Vec::new(),
    };
    if !contradicting.is_empty() {
        problems.push(contradiction(&contradicting));
    }
    if !proof.audit.findings.is_empty() {
        let finding = |finding: &String| (String::new(), finding.clone());
        problems.push(Problem {
            title: format!("Wrong values at the end: {}", grouped(proof.audit.findings_count)),
            story: proof.audit.findings.iter().take(5).map(finding).collect(),
            conclusion: "Each line names a key, its value at the end, and the writes that the \
                         database had confirmed."
                .to_owned(),
        });
    }
    problems
}

pub fn impossible_replies(replies: &[String]) -> Option<Problem> {
    (!replies.is_empty()).then(|| Problem {
        title: format!("Impossible answers: {}", grouped(replies.len() as u64)),
        story: replies.iter().take(5).map(|reply| (String::new(), reply.clone())).collect(),
        conclusion: "A correct database never gives these answers. For example, NOSCRIPT means \
                     that it has lost a script that it had confirmed."
            .to_owned(),
    })
}

pub fn wrong_delivery(verdict: &Verdict) -> Option<Problem> {
    let Verdict::Violated(finding) = verdict else { return None };
    Some(Problem {
        title: "A waiting client or a subscriber was served wrongly".to_owned(),
        story: vec![(String::new(), finding.clone())],
        conclusion: "Each element of a queue must go to one waiting client. Each subscriber must \
                     get all messages in order, or be disconnected."
            .to_owned(),
    })
}

/// Explains why the answers to these operations cannot all be correct. `operations` comes from
/// [`proof::check::contradiction`].
fn contradiction(operations: &[Operation]) -> Problem {
    let mut keys: Vec<String> =
        operations.iter().flat_map(Operation::steps).map(|(key, _)| text(key)).collect();
    keys.sort();
    keys.dedup();
    let story = operations.iter().map(|operation| {
        let at = format!("{:.3} s", operation.invoked_ns as f64 / 1e9);
        (at, sentence(operation))
    });
    Problem {
        title: format!("Contradictory answers about the key {}", keys.join(", ")),
        story: story.collect(),
        conclusion: conclusion(operations).to_owned(),
    }
}

/// Names the likely fault behind operations whose answers contradict each other.
fn conclusion(operations: &[Operation]) -> &'static str {
    let answers: Vec<&Outcome> = operations.iter().map(|operation| &operation.outcome).collect();
    let all_are = |action: &Action| operations.iter().all(|operation| operation.action == *action);
    match (operations, &answers[..]) {
        ([_], _) => {
            "No request that was accepted can have caused this answer. The database has shown a \
             write that it had refused, has executed a write twice, or has lost a write."
        }
        (_, [first, second]) if first == second && all_are(&Action::Incr) => {
            "Two additions cannot have the same result. So the database has lost one of them, \
             although it had confirmed both."
        }
        ([.., last], _) if last.action == Action::Get => {
            "The last answer misses a write that the database had confirmed before. So this write \
             was lost, or the reader got old data."
        }
        _ => {
            "There is no order of these requests in which all answers are correct. So the database \
             has lost a confirmed write, has executed a write twice, or has shown old data."
        }
    }
}

/// Says what a client has asked in this operation, and which answer it got.
fn sentence(operation: &Operation) -> String {
    let who = match operation.client {
        READER => "The final check".to_owned(),
        client => format!("Client {client}"),
    };
    let Outcome::Ok(answer) = &operation.outcome else {
        unreachable!("an operation without an answer contradicts nothing")
    };
    let answers = match answer {
        Answer::All(answers) => answers.iter().collect(),
        answer => vec![answer],
    };
    let steps = operation.steps().into_iter().zip(answers);
    let steps: Vec<String> =
        steps.map(|((key, action), answer)| step(key, action, answer)).collect();
    let together = if steps.len() > 1 { " in one transaction" } else { "" };
    format!("{who}{together} {}.", steps.join(", and "))
}

/// Completes a sentence whose subject is the client.
fn step(key: &[u8], action: &Action, answer: &Answer) -> String {
    let key = text(key);
    match (action, answer) {
        (Action::Get, Answer::Value(Some(value))) => {
            format!("read {key} and got “{}”", text(value))
        }
        (Action::Get, _) => format!("read {key} and got the answer that it does not exist"),
        (Action::Set(value), _) => {
            format!("wrote “{}” to {key}, which was confirmed", text(value))
        }
        (Action::SetIfEq(old, new), Answer::Stored) => {
            format!("replaced “{}” in {key} by “{}”, which was confirmed", text(old), text(new))
        }
        (Action::SetIfEq(old, _), _) => {
            format!("was told that {key} does not contain “{}”", text(old))
        }
        (Action::Del, Answer::Number(0)) => {
            format!("tried to delete {key} and got the answer that it does not exist")
        }
        (Action::Del, _) => format!("deleted {key}, which was confirmed"),
        (Action::Incr, Answer::Number(number)) => {
            format!("added 1 to {key} and got the new value {number}")
        }
        (Action::Append(token), Answer::Number(length)) => {
            format!("appended “{}” to {key} and got the new length {length}", text(token))
        }
        (action, answer) => format!("sent {action:?} for {key} and got {answer:?}"),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_addition_is_explained_in_words() {
        let add = |client| Operation {
            client,
            key: "c:1".into(),
            action: Action::Incr,
            invoked_ns: 1_500_000_000,
            returned_ns: 1_600_000_000,
            outcome: Outcome::Ok(Answer::Number(7)),
        };
        let problem = contradiction(&[add(3), add(4)]);
        assert_eq!(problem.title, "Contradictory answers about the key c:1");
        let told = "Client 3 added 1 to c:1 and got the new value 7.";
        assert_eq!(problem.story[0], ("1.500 s".to_owned(), told.to_owned()));
        assert!(problem.conclusion.contains("lost one of them"), "{}", problem.conclusion);
    }
}
