//! Recorded samples of the JSON that different releases exchange, in files on hosts and over sockets.
//!
//! Most of these formats use `serde(default)`, so a renamed field would silently read as empty. Each file
//! in `samples/` has one JSON value per line. Together, its lines set every field and use every variant.
//! Add a line for a new field, and never edit an existing line.

use std::fs;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Reads each line of `samples/{name}.jsonl` as a `T`, and serializes it back.
///
/// # Panics
/// If a line cannot be read, or if a recorded field is lost or changed. New fields are allowed.
#[track_caller]
pub fn assert_round_trip<T: Serialize + DeserializeOwned>(name: &str) {
    const ADVICE: &str = "other releases use this format: keep its names with `serde(rename)`";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("samples/{name}.jsonl"));
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path:?}: {error}"));
    assert!(!text.is_empty(), "{path:?} has no samples");
    for line in text.lines() {
        let parsed: T = serde_json::from_str(line)
            .unwrap_or_else(|error| panic!("{name}: {error}\n{line}\n{ADVICE}"));
        let recorded: Value = serde_json::from_str(line).expect("the line was parsed before");
        let written = serde_json::to_value(parsed).expect("all keys are strings");
        if let Some(field) = first_difference(name, &recorded, &written) {
            panic!("{field} has changed\nrecorded: {recorded}\nwritten:  {written}\n{ADVICE}");
        }
    }
}

/// Returns the path of the first value in `recorded` that is missing or different in `written`.
fn first_difference(path: &str, recorded: &Value, written: &Value) -> Option<String> {
    match (recorded, written) {
        (Value::Object(fields), Value::Object(_)) => fields.iter().find_map(|(key, value)| {
            first_difference(&format!("{path}.{key}"), value, &written[key])
        }),
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => old
            .iter()
            .zip(new)
            .find_map(|(old, new)| first_difference(&format!("{path}[]"), old, new)),
        _ => (recorded != written).then(|| path.to_owned()),
    }
}
