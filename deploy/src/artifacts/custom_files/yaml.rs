//! Moves parts of a YAML file into another file without changing their meaning.
//!
//! Only Prometheus knows whether `0123` is a password or a number, so scalars are never interpreted.

use std::fmt;

use saphyr::{ScalarStyle, Yaml, YamlLoader};
use saphyr_parser::Parser;
use serde_json::Value;

/// A YAML value whose aliases and merge keys are resolved. It is displayed as one line of YAML.
#[derive(Clone)]
pub(super) enum Node {
    /// An unquoted word, which could be a string, a number, a boolean or null.
    Word(String),
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Node {
    pub(super) fn parse(text: &str) -> Result<Node, String> {
        let mut loader = YamlLoader::<Yaml<'_>>::default();
        loader.early_parse(false);
        let is_multi_document = true;
        let mut parser = Parser::new_from_str(text.trim_start_matches('\u{feff}'));
        let result = parser.load(&mut loader, is_multi_document);
        if let Some(error) = result.as_ref().err().or(loader.error()) {
            return Err(format!("it is not valid YAML: {error}"));
        }
        match &loader.into_documents()[..] {
            [] => Ok(Node::Map(Vec::new())),
            [document] => Ok(Node::of(document)),
            _ => Err("it has several YAML documents, but Prometheus reads only one".to_owned()),
        }
    }

    fn of(yaml: &Yaml<'_>) -> Node {
        let is_word =
            |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "_.+-~".contains(c));
        match yaml {
            Yaml::Representation(text, ScalarStyle::Plain, None) if is_word(text) => {
                Node::Word(text.to_string())
            }
            Yaml::Representation(text, ..) => Node::Text(text.to_string()),
            Yaml::Sequence(items) => Node::List(items.iter().map(Node::of).collect()),
            Yaml::Mapping(entries) => {
                let entry = |(key, value)| {
                    (Node::of(key).text().unwrap_or_default().to_owned(), Node::of(value))
                };
                Node::Map(resolve_merges(entries.iter().map(entry).collect()))
            }
            Yaml::Tagged(_, value) => Node::of(value),
            Yaml::Value(_) | Yaml::Alias(_) | Yaml::BadValue => Node::Word(String::new()),
        }
    }

    fn text(&self) -> Option<&str> {
        match self {
            Node::Word(text) | Node::Text(text) => Some(text),
            Node::List(_) | Node::Map(_) => None,
        }
    }

    fn entries(&self) -> &[(String, Node)] {
        if let Node::Map(entries) = self { entries } else { &[] }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.entries().iter().map(|(key, _)| key.as_str())
    }

    pub(super) fn get(&self, key: &str) -> Option<&Node> {
        self.entries().iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub(super) fn text_of(&self, key: &str) -> Option<&str> {
        self.get(key)?.text()
    }

    /// Returns the items of the list at `key`, or none if there is no such list.
    pub(super) fn items_of(&self, key: &str) -> &[Node] {
        if let Some(Node::List(items)) = self.get(key) { items } else { &[] }
    }

    /// Appends `item` to the list at `key`, and creates that list if necessary.
    pub(super) fn push_to(&mut self, key: &str, item: Node) {
        let items = [self.items_of(key), &[item]].concat();
        if let Node::Map(entries) = self {
            entries.retain(|(name, _)| name != key);
            entries.push((key.to_owned(), Node::List(items)));
        }
    }
}

/// Replaces the key `<<` with the entries of the maps that it refers to. Earlier entries win.
fn resolve_merges(entries: Vec<(String, Node)>) -> Vec<(String, Node)> {
    let (merges, mut entries): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|(key, _)| key == "<<");
    for (_, merged) in merges {
        let maps = if let Node::List(maps) = merged { maps } else { vec![merged] };
        for entry in maps.iter().flat_map(Node::entries) {
            if entries.iter().all(|(key, _)| *key != entry.0) {
                entries.push(entry.clone());
            }
        }
    }
    entries
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A JSON string is also a YAML string.
        let quote = |text: &str| Value::from(text).to_string();
        match self {
            Node::Word(word) if word.is_empty() => f.write_str("null"),
            Node::Word(word) => f.write_str(word),
            Node::Text(text) => f.write_str(&quote(text)),
            Node::List(items) => {
                write!(f, "[{}]", Vec::from_iter(items.iter().map(Node::to_string)).join(", "))
            }
            Node::Map(entries) => {
                let entries = entries.iter().map(|(key, value)| format!("{}: {value}", quote(key)));
                write!(f, "{{{}}}", Vec::from_iter(entries).join(", "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scalars_keep_their_spelling_and_references_are_resolved() {
        for (input, output) in [
            ("[0123, 1.0, yes, '5', !!str 6, 1e3]", r#"[0123, 1.0, yes, "5", "6", 1e3]"#),
            ("- a:1\n- b, [c]\n- |\n  d\n  \"e\"\n", r#"["a:1", "b, [c]", "d\n\"e\"\n"]"#),
            ("- &a {x: 1, y: 2}\n- {<<: *a, y: 3}", r#"[{"x": 1, "y": 2}, {"y": 3, "x": 1}]"#),
            ("a: ''\nb: ~", r#"{"a": "", "b": ~}"#),
            ("# nothing", "{}"),
        ] {
            assert_eq!(Node::parse(input).unwrap().to_string(), output);
        }
    }
}
