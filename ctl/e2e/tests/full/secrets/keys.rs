//! Discovers the keys of a file format from its parser's error messages, so that the tests cover a
//! new key without being changed.

use serde_json::{Value, json};

/// Parses a file, and returns its errors and warnings as the user sees them.
pub(super) type Parser = fn(&str) -> String;

pub(super) fn inventory(text: &str) -> String {
    let parsed = hosts::parse(text, "mine.toml", "/".as_ref());
    parsed.map_or_else(|problems| problems, |inventory| inventory.warnings).to_string()
}

pub(super) fn node_settings(text: &str) -> String {
    config::NodeConfig::parse(text, "node.toml").err().unwrap_or_default().to_string()
}

pub(super) fn members(text: &str) -> String {
    config::Members::parse(text, "members.toml").err().unwrap_or_default().to_string()
}

pub(super) fn preset(text: &str) -> String {
    config::Behaviour::parse(text, "preset.toml").err().unwrap_or_default().to_string()
}

/// A key that takes a string or a list of strings.
#[derive(Clone, Debug, Default)]
pub(super) struct Key {
    /// The names from the top level down. Each has true if its value is a list.
    steps: Vec<(String, bool)>,
}

impl Key {
    /// Returns the dotted path, such as `host.ssh.user`.
    pub(super) fn path(&self) -> String {
        Vec::from_iter(self.steps.iter().map(|(name, _)| name.as_str())).join(".")
    }

    /// Returns whether the path ends with one of the space-separated `suffixes`.
    pub(super) fn is_in(&self, suffixes: &str) -> bool {
        let path = format!(".{}", self.path());
        suffixes.split_whitespace().any(|suffix| path.ends_with(&format!(".{suffix}")))
    }

    /// Returns a string that is unique to this key. It looks like an ordinary word, so that no filter
    /// can recognize it by its shape.
    pub(super) fn marker(&self) -> String {
        let digest = deploy::digest::of_bytes(self.path().as_bytes());
        let letter = |digit: char| char::from(b'g' + digit.to_digit(16).unwrap() as u8);
        format!("zq{}", String::from_iter(digest.chars().take(8).map(letter)))
    }

    /// Returns the key's value in `document`, or the first item if it is a list. Creates it as null if
    /// it is missing.
    pub(super) fn value_in<'a>(&self, document: &'a mut Value) -> &'a mut Value {
        let mut value = document;
        for (name, is_list) in &self.steps {
            value = &mut value[name];
            if *is_list {
                if value.is_null() {
                    *value = json!([null]);
                }
                value = &mut value[0];
            }
        }
        value
    }

    /// Returns a document in which only this key is set.
    pub(super) fn alone(&self, value: Value) -> Value {
        let mut document = json!({});
        *self.value_in(&mut document) = value;
        document
    }

    fn child(&self, name: &str, is_list: bool) -> Key {
        Key { steps: [&self.steps[..], &[(name.to_owned(), is_list)]].concat() }
    }
}

pub(super) fn to_toml(document: &Value) -> String {
    toml::to_string(document).unwrap()
}

/// Returns all string keys that `parse` knows.
pub(super) fn discover(parse: Parser) -> Vec<Key> {
    let (mut keys, mut tables) = (Vec::new(), vec![Key::default()]);
    while let Some(table) = tables.pop() {
        let errors = parse(&to_toml(&table.alone(json!({ "chosen_by_the_user": "a" }))));
        let Some((_, known)) = errors.split_once("the known keys are ") else {
            keys.push(table.child("chosen_by_the_user", false));
            continue;
        };
        for name in known.lines().next().unwrap().split(", ") {
            // No key takes a float, so the error names the expected type.
            let errors = parse(&to_toml(&table.child(name, false).alone(json!(0.5))));
            let line = errors.lines().find(|line| line.ends_with(", not a float"));
            let line = line.unwrap_or_else(|| panic!("{name} has no type: {errors}"));
            let is_list = line.contains(" must be a list");
            let expected = line.split_once(" must be ").unwrap().1;
            if expected.contains("table") {
                tables.push(table.child(name, is_list));
            }
            if expected.contains("string") {
                keys.push(table.child(name, is_list));
            }
        }
    }
    keys
}

/// Returns a document in which each of the `keys` has its marker as its value.
pub(super) fn all_marked(keys: &[Key]) -> Value {
    let mut document = json!({});
    for key in keys {
        *key.value_in(&mut document) = key.marker().into();
    }
    document
}

#[test]
fn discovery_finds_nested_keys_lists_and_labels() {
    let paths = Vec::from_iter(discover(inventory).iter().map(Key::path));
    for path in [
        "cluster.name",
        "backup.send",
        "gateway.ssh.jump",
        "host.labels.chosen_by_the_user",
        "monitoring.alerts.mail.password",
    ] {
        assert!(paths.iter().any(|it| it == path), "{path} is not in {paths:?}");
    }
    assert!(discover(node_settings).iter().any(|key| key.path() == "tls.key"));
}
