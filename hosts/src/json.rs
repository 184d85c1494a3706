//! Parses a JSON inventory into the same kind of tree as a TOML inventory.

use config::Problem;
use config::spanned::{Key, Spanned, Value};

/// Parses JSON into a tree that records the position of each value.
pub(crate) fn parse(text: &str) -> Result<Spanned, Vec<Problem>> {
    // Let serde_json check the syntax and limit the nesting depth first, because `JsonScan` does
    // neither.
    if let Err(error) = serde_json::from_str::<serde_json::Value>(text) {
        let line_start: usize =
            text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
        let offset = line_start + error.column().saturating_sub(1);
        let message = error.to_string();
        let message = message.split(" at line ").next().unwrap_or_default().to_owned();
        return Err(vec![Problem::error(&(offset..offset + 1), message)]);
    }
    let mut scan = JsonScan { text, at: 0, errors: Vec::new() };
    let node = scan.value();
    if scan.errors.is_empty() { Ok(node) } else { Err(scan.errors) }
}

/// Scans text that is known to be valid JSON, and records the position of each value.
struct JsonScan<'a> {
    text: &'a str,
    at: usize,
    errors: Vec<Problem>,
}

impl JsonScan<'_> {
    fn value(&mut self) -> Spanned {
        let start = self.skip_space();
        let value = match self.text.as_bytes()[self.at] {
            b'{' => self.table(),
            b'[' => self.array(),
            b'"' => Value::String(self.string()),
            _ => self.scalar(),
        };
        Spanned { span: start..self.at, value }
    }

    /// Reads an object from its `{` to its `}`, and reports duplicate keys.
    fn table(&mut self) -> Value {
        let mut entries: Vec<(Key, Spanned)> = Vec::new();
        let mut names = std::collections::BTreeSet::new();
        self.at += 1;
        while !self.consume_closing_bracket(b'}') {
            let start = self.skip_space();
            let name = self.string();
            let span = start..self.at;
            self.skip_space();
            self.at += 1; // the colon
            let node = self.value();
            if !names.insert(name.clone()) {
                let message = format!("duplicate key `{name}`");
                self.errors.push(Problem::error(&span, message));
            }
            // Generators such as Terraform write `null` for a value that is not set.
            if !matches!(node.value, Value::Other("null")) {
                entries.push((Key { name, span }, node));
            }
        }
        Value::Table(entries)
    }

    fn array(&mut self) -> Value {
        let mut items = Vec::new();
        self.at += 1;
        while !self.consume_closing_bracket(b']') {
            items.push(self.value());
        }
        Value::Array(items)
    }

    /// Skips whitespace and a comma. If `bracket` comes next, skips it too and returns true.
    fn consume_closing_bracket(&mut self, bracket: u8) -> bool {
        self.skip_space();
        if self.text.as_bytes()[self.at] == b',' {
            self.at += 1;
            self.skip_space();
        }
        let is_closed = self.text.as_bytes()[self.at] == bracket;
        self.at += usize::from(is_closed);
        is_closed
    }

    /// Reads a string from its opening quote, and decodes its escapes.
    fn string(&mut self) -> String {
        let start = self.at;
        self.at += 1;
        while self.text.as_bytes()[self.at] != b'"' {
            self.at += if self.text.as_bytes()[self.at] == b'\\' { 2 } else { 1 };
        }
        self.at += 1;
        serde_json::from_str(&self.text[start..self.at])
            .expect("serde_json has already parsed this text")
    }

    /// Reads a number, a boolean or `null`.
    fn scalar(&mut self) -> Value {
        let start = self.at;
        let rest = &self.text.as_bytes()[start..];
        let length = rest.iter().position(|byte| b",]} \t\r\n".contains(byte));
        self.at += length.unwrap_or(rest.len());
        match &self.text[start..self.at] {
            "true" => Value::Boolean(true),
            "false" => Value::Boolean(false),
            "null" => Value::Other("null"),
            number => number.parse().map_or(Value::Other("a fraction"), Value::Integer),
        }
    }

    /// Skips whitespace and returns the new position.
    fn skip_space(&mut self) -> usize {
        while self.text.as_bytes().get(self.at).is_some_and(u8::is_ascii_whitespace) {
            self.at += 1;
        }
        self.at
    }
}

#[cfg(test)]
mod tests {
    use config::{Problems, spanned};

    use super::*;

    #[test]
    fn json_and_toml_become_the_same_tree() {
        let toml = "a = 1\nb = [true, \"x\\n\"]\n[t]\nk = \"v\"\n";
        let json = " { \"a\": 1, \"b\": [ true ,\"x\\n\"], \"t\": {\"k\":\"v\", \"n\": null} }\n";
        let (toml, json) = (spanned::parse(toml).unwrap(), parse(json).unwrap());
        assert_eq!(strip(&toml.value), strip(&json.value));
    }

    #[test]
    fn every_value_has_its_position() {
        let text = "{\"host\": [{\"na\\\"me\": \"é\", \"id\": 12}]}";
        let tree = parse(text).unwrap();
        let host = tree.get("host").unwrap().items()[0].entries();
        assert_eq!(&text[host[0].0.span.clone()], "\"na\\\"me\"");
        assert_eq!(&text[host[0].1.span.clone()], "\"é\"");
        assert_eq!(&text[host[1].1.span.clone()], "12");
    }

    #[test]
    fn errors_have_their_position() {
        let errors = parse("{\"a\": 1, \"a\": 2}").unwrap_err();
        assert_eq!((errors[0].message.as_str(), &errors[0].span), ("duplicate key `a`", &(9..12)));
        let text = "{\n  \"a\": 1,\n  b: 2\n}";
        let problems = Problems::new("x.json", text, parse(text).unwrap_err());
        assert!(problems.to_string().contains("x.json:3:3"), "{problems}");
    }

    /// Returns the tree as text, without the positions of the values.
    fn strip(value: &Value) -> String {
        match value {
            Value::Table(entries) => entries
                .iter()
                .map(|(key, item)| format!("{}={};", key.name, strip(&item.value)))
                .collect(),
            Value::Array(items) => items.iter().map(|item| strip(&item.value) + ",").collect(),
            other => format!("{other:?}"),
        }
    }
}
