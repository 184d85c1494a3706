//! Filters the TOML and JSON documents in a debug bundle. A document is parsed and written anew, so
//! its comments are dropped.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::text::TextFilter;
use crate::discovery::harmless::{Allowlist, Rule};

#[derive(Clone, Copy)]
pub(super) enum Syntax {
    Toml,
    Json,
    TomlOrJson,
    JsonLines,
}

/// Replaces strings with numbered placeholders. Equal strings get the same number throughout a
/// bundle, so the reader can still see whether two hosts have the same setting.
#[derive(Default)]
pub(super) struct Documents {
    numbers: BTreeMap<String, usize>,
}

/// The filter for one document.
struct Walk<'a> {
    numbers: &'a mut BTreeMap<String, usize>,
    allowlist: &'a Allowlist,
    words: &'a TextFilter<'a>,
}

impl Documents {
    /// Returns the document with only its numbers, booleans and allowed strings, or `None` if it
    /// cannot be parsed.
    pub(super) fn filter(
        &mut self,
        text: &str,
        syntax: Syntax,
        allowlist: &Allowlist,
        words: &TextFilter<'_>,
    ) -> Option<String> {
        let mut walk = Walk { numbers: &mut self.numbers, allowlist, words };
        let text = text.trim_start_matches('\u{feff}');
        let mut json = |text| Some(walk.table(".", serde_json::from_str(text).ok()?));
        match syntax {
            Syntax::JsonLines => {
                // A torn line becomes `null`.
                let lines =
                    text.lines().map(|line| format!("{}\n", json(line).unwrap_or_default()));
                Some(lines.collect())
            }
            Syntax::Json | Syntax::TomlOrJson if text.trim_start().starts_with('{') => {
                Some(format!("{:#}\n", json(text)?))
            }
            Syntax::Json => None,
            Syntax::Toml | Syntax::TomlOrJson => {
                toml::to_string(&walk.table(".", toml::from_str(text).ok()?)).ok()
            }
        }
    }
}

impl Walk<'_> {
    fn table(&mut self, path: &str, entries: Map<String, Value>) -> Value {
        let mut filtered = Map::new();
        for (key, value) in entries {
            // The operator chooses the names of labels. Other keys are identifiers in our code.
            let is_ours = is_identifier(&key) && !path.ends_with("labels");
            let key = match is_ours || self.allowlist.rule(path, &key) == Some(Rule::Show) {
                true => key,
                false => self.hide(key),
            };
            let value = self.value(path, &key, value);
            filtered.insert(key, value);
        }
        Value::Object(filtered)
    }

    fn value(&mut self, table: &str, key: &str, value: Value) -> Value {
        match value {
            Value::Null | Value::Bool(_) | Value::Number(_) => value,
            Value::String(text) => self.string(self.allowlist.rule(table, key), text).into(),
            Value::Array(items) => items.into_iter().map(|it| self.value(table, key, it)).collect(),
            Value::Object(entries) if table == "." => self.table(key, entries),
            Value::Object(entries) => self.table(&format!("{table}.{key}"), entries),
        }
    }

    fn string(&mut self, rule: Option<Rule>, text: String) -> String {
        match rule {
            Some(Rule::Show) => text,
            Some(Rule::Digits) if text.parse::<u64>().is_ok() => text,
            Some(Rule::Message) => self.words.message(&text),
            Some(Rule::Command) => self.words.command(&text),
            Some(Rule::Certificates) => certificate::only_certificates(text.as_bytes()),
            Some(Rule::Digits) | None => self.hide(text),
        }
    }

    fn hide(&mut self, text: String) -> String {
        let next = self.numbers.len() + 1;
        format!("<hidden {}>", self.numbers.entry(text).or_insert(next))
    }
}

fn is_identifier(key: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    key.len() <= 40 && key.chars().all(is_allowed)
}
