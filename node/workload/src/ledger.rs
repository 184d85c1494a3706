//! The ledger tracks the values that each key may hold at the end of a workload. It needs little
//! memory, even for very long workloads. No key may hold a value whose write was rejected. There
//! are three kinds of keys:
//! * A *unique* key is written by one client with increasing numbers. At the end, it must hold the
//!   last acknowledged number or that of a write with an unknown outcome, since such a write may
//!   take effect late.
//! * An *append* key collects one client's tokens (short unique strings). It must contain each
//!   acknowledged token exactly once, and each token with an unknown outcome at most once.
//! * A *counter* is shared by all clients. Its value must be at least the number of acknowledged
//!   increments, and at most that number plus the increments with an unknown outcome.

use std::collections::HashMap;

use bytes::Bytes;

use crate::history::{Action, Outcome};

/// Maximum number of anomalies to describe. Further ones are only counted.
const FINDINGS_MAX: usize = 20;

/// The sequence numbers that one client has written to a key, either inside `SET` values or as
/// `APPEND` tokens.
#[derive(Clone, Debug, Default)]
struct Numbers {
    /// The sequence numbers of acknowledged writes. For a key written with `SET`, only the latest
    /// one is kept.
    acknowledged: Vec<u64>,
    /// The sequence numbers of writes with an unknown outcome.
    unknown: Vec<u64>,
}

/// Number of increments of one counter.
#[derive(Clone, Copy, Debug, Default)]
struct Increments {
    acknowledged: u64,
    unknown: u64,
}

/// The results of all writes.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    unique: HashMap<Bytes, Numbers>,
    tokens: HashMap<Bytes, Numbers>,
    counters: HashMap<Bytes, Increments>,
    writes_acknowledged: u64,
}

/// An anomaly in one key: its kind (one of the constants below) and a description.
type Finding = (&'static str, String);

/// An acknowledged write is missing.
const LOST: &str = "lost";
/// A write was executed more than once.
const DOUBLED: &str = "executed twice";
/// The key holds the value of a rejected write, or a value that no client wrote.
const PHANTOM: &str = "phantom";

/// The result of the final check.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    pub keys_checked: u64,
    /// Number of acknowledged writes, excluding writes to the registers that all clients share,
    /// which the ledger does not track.
    pub writes_acknowledged: u64,
    pub findings: Vec<String>,
    pub findings_count: u64,
    /// Number of findings that show a lost write. One finding can stand for several lost writes.
    pub lost: u64,
    /// Number of findings that show a write that was executed more than once.
    pub doubled: u64,
}

impl Ledger {
    /// Records the outcome of `SET` (for a unique key), `APPEND` or `INCR`. `number` is the number
    /// in the written value or token.
    pub fn record(&mut self, key: &Bytes, action: &Action, number: u64, outcome: &Outcome) {
        let (is_ok, is_unknown) = (matches!(outcome, Outcome::Ok(_)), *outcome == Outcome::Unknown);
        self.writes_acknowledged += u64::from(is_ok);
        if *action == Action::Incr {
            let increments = self.counters.entry(key.clone()).or_default();
            increments.acknowledged += u64::from(is_ok);
            increments.unknown += u64::from(is_unknown);
            return;
        }
        let is_token = matches!(action, Action::Append(_));
        let keys = if is_token { &mut self.tokens } else { &mut self.unique };
        let numbers = keys.entry(key.clone()).or_default();
        if is_unknown {
            numbers.unknown.push(number);
        } else if is_ok {
            if !is_token {
                numbers.acknowledged.clear();
            }
            numbers.acknowledged.push(number);
        }
    }

    /// Merges in another client's results. The two clients may share counters, but no other keys.
    pub fn add(&mut self, other: Ledger) {
        self.unique.extend(other.unique);
        self.tokens.extend(other.tokens);
        self.writes_acknowledged += other.writes_acknowledged;
        for (key, increments) in other.counters {
            let sum = self.counters.entry(key).or_default();
            sum.acknowledged += increments.acknowledged;
            sum.unknown += increments.unknown;
        }
    }

    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.unique.keys().chain(self.tokens.keys()).chain(self.counters.keys())
    }

    /// Checks the values of all keys that could be read. `None` means that the key does not exist.
    pub fn audit(&self, values: &HashMap<Bytes, Option<Bytes>>) -> Audit {
        let mut audit = Audit {
            keys_checked: values.len() as u64,
            writes_acknowledged: self.writes_acknowledged,
            ..Audit::default()
        };
        for (key, value) in values {
            let value = value.as_deref();
            let unique = self.unique.get(key).and_then(|numbers| check_unique(numbers, value));
            let counter = self.counters.get(key).and_then(|counter| check_counter(counter, value));
            let tokens = self.tokens.get(key).map(|tokens| check_tokens(tokens, value));
            let found = unique.into_iter().chain(counter).chain(tokens.into_iter().flatten());
            for (kind, detail) in found {
                audit.findings_count += 1;
                audit.lost += u64::from(kind == LOST);
                audit.doubled += u64::from(kind == DOUBLED);
                if audit.findings.len() < FINDINGS_MAX {
                    let key = String::from_utf8_lossy(key);
                    audit.findings.push(format!("{kind}: {key} {detail}"));
                }
            }
        }
        audit
    }
}

fn check_unique(numbers: &Numbers, value: Option<&[u8]>) -> Option<Finding> {
    let acknowledged = numbers.acknowledged.first();
    let Some(value) = value else {
        let number = acknowledged?;
        return Some((LOST, format!("does not exist, but the write of {number} was acknowledged")));
    };
    let number = std::str::from_utf8(value).ok().and_then(|v| v.split('.').next()?.parse().ok());
    let Some(number) = number else {
        let text = String::from_utf8_lossy(value);
        return Some((PHANTOM, format!("holds {text:?}, which no client wrote")));
    };
    match acknowledged {
        _ if numbers.unknown.contains(&number) => None,
        Some(last) if number == *last => None,
        Some(last) if number < *last => {
            Some((LOST, format!("holds {number}, but the later write of {last} was acknowledged")))
        }
        _ => Some((PHANTOM, format!("holds {number}, but this write was rejected or never sent"))),
    }
}

fn check_tokens(tokens: &Numbers, value: Option<&[u8]>) -> Vec<Finding> {
    let text = String::from_utf8_lossy(value.unwrap_or_default());
    let mut counts: HashMap<&str, u64> = HashMap::new();
    text.split_terminator(';').for_each(|token| *counts.entry(token).or_default() += 1);
    let mut found = Vec::new();
    for number in &tokens.acknowledged {
        if !counts.contains_key(&*number.to_string()) {
            let what =
                format!("does not contain the token {number}, but its write was acknowledged");
            found.push((LOST, what));
        }
    }
    for (token, count) in counts {
        let is_known = token.parse().is_ok_and(|number: u64| {
            // Reject a token such as `01`, because no client writes leading zeros.
            number.to_string() == token
                && (tokens.acknowledged.contains(&number) || tokens.unknown.contains(&number))
        });
        if !is_known {
            let what = format!("contains {token:?}, but this write was rejected or never sent");
            found.push((PHANTOM, what));
        } else if count > 1 {
            found.push((DOUBLED, format!("contains the token {token} {count} times")));
        }
    }
    found
}

fn check_counter(increments: &Increments, value: Option<&[u8]>) -> Option<Finding> {
    let Increments { acknowledged, unknown } = increments;
    let text = String::from_utf8_lossy(value.unwrap_or(b"0"));
    let kind = match text.parse::<u64>() {
        Err(_) => PHANTOM,
        Ok(value) if value < *acknowledged => LOST,
        Ok(value) if value > acknowledged + unknown => DOUBLED,
        Ok(_) => return None,
    };
    let detail = format!(
        "is {text}, but {acknowledged} increments were acknowledged, and {unknown} more have an \
         unknown outcome"
    );
    Some((kind, detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Response;

    const OK: Outcome = Outcome::Ok(Response::Stored);
    const SET: Action = Action::Set(Bytes::new());
    const APPEND: Action = Action::Append(Bytes::new());

    /// Runs the final check for one key that holds `value`. Returns the kinds of anomalies found.
    fn audit(ledger: &Ledger, value: Option<&str>) -> Vec<String> {
        let value = value.map(|text| Bytes::copy_from_slice(text.as_bytes()));
        let findings = ledger.audit(&HashMap::from([(KEY, value)])).findings;
        findings.iter().filter_map(|finding| Some(finding.split_once(": key ")?.0.into())).collect()
    }

    const KEY: Bytes = Bytes::from_static(b"key");

    fn unique(marks: &[(u64, Outcome)]) -> Ledger {
        let mut ledger = Ledger::default();
        marks.iter().for_each(|(number, mark)| ledger.record(&KEY, &SET, *number, mark));
        ledger
    }

    #[test]
    fn unique_keys_hold_the_last_acknowledged_or_an_unknown_write() {
        let ledger =
            unique(&[(1, OK), (513, Outcome::Unknown), (1025, OK), (1537, Outcome::Failed)]);
        for allowed in ["1025.xx", "513.x"] {
            assert_eq!(audit(&ledger, Some(allowed)), [""; 0], "{allowed}");
        }
        assert_eq!(audit(&ledger, Some("1.x")), [LOST]);
        assert_eq!(audit(&ledger, None), [LOST]);
        assert_eq!(audit(&ledger, Some("1537.x")), [PHANTOM]);
        assert_eq!(audit(&ledger, Some("what")), [PHANTOM]);
    }

    #[test]
    fn a_rejected_write_must_leave_no_value() {
        let ledger = unique(&[(1, Outcome::Failed)]);
        assert_eq!(audit(&ledger, None), [""; 0]);
        assert_eq!(audit(&ledger, Some("1.x")), [PHANTOM]);
    }

    #[test]
    fn tokens_must_appear_once() {
        let mut ledger = Ledger::default();
        let marks = [OK, Outcome::Unknown, Outcome::Failed, OK];
        (1..).zip(&marks).for_each(|(number, mark)| ledger.record(&KEY, &APPEND, number, mark));
        assert_eq!(audit(&ledger, Some("1;4;")), [""; 0]);
        assert_eq!(audit(&ledger, Some("1;4;2;")), [""; 0]);
        assert_eq!(audit(&ledger, Some("1;")), [LOST]);
        assert_eq!(audit(&ledger, Some("1;4;4;")), [DOUBLED]);
        assert_eq!(audit(&ledger, Some("1;2;2;4;")), [DOUBLED]);
        assert_eq!(audit(&ledger, Some("1;3;4;")), [PHANTOM]);
        assert_eq!(audit(&ledger, Some("1;4;9;")), [PHANTOM]);
        assert_eq!(audit(&ledger, Some("1;4;01;")), [PHANTOM]);
    }

    /// PITFALLS 34: two increments of a counter were acknowledged, one has an unknown outcome, and
    /// one was rejected. The final value must be 2 or 3. The increments come from two clients.
    #[test]
    fn counters_stay_between_their_bounds() {
        let mut ledger = Ledger::default();
        for marks in [[OK, Outcome::Unknown], [OK, Outcome::Failed]] {
            let mut client = Ledger::default();
            marks.iter().for_each(|mark| client.record(&KEY, &Action::Incr, 0, mark));
            ledger.add(client);
        }
        assert_eq!(audit(&ledger, Some("2")), [""; 0]);
        assert_eq!(audit(&ledger, Some("3")), [""; 0]);
        assert_eq!(audit(&ledger, Some("1")), [LOST]);
        assert_eq!(audit(&ledger, None), [LOST]);
        assert_eq!(audit(&ledger, Some("4")), [DOUBLED]);
    }
}
