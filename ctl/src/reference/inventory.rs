//! `inventory.md`: the descriptions in `hosts/keys.toml` and in the default preset.
//!
//! The parsers have no list of their keys. Their error messages name the known keys and the valid
//! values, so this module finds both by parsing invalid input.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use config::Behaviour;
use hosts::{Inventory, Problems};
use serde::Deserialize;
use toml::{Table, Value};

use super::{assert_current, code_list, escape, in_checkout, table};

/// A valid inventory without warnings, which sets only required keys.
const MINIMAL: &str = r#"
schema = 1
cluster.name = "demo"
host = [
    { name = "n1", id = 1, address = "10.0.0.1" },
    { name = "n2", id = 2, address = "10.0.0.2" },
    { name = "n3", id = 3, address = "10.0.0.3" },
]
gateway = [{ address = "10.0.0.4" }]
monitoring.host.address = "10.0.0.5"
monitoring.alerts.mail = { to = "a@b", from = "a@b", server = "b:25" }
security.environment = "users.env"
user = [{ name = "app", password = "$APP" }]
backup = { every = "1h", send = ["restic"] }
"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Section {
    title: String,
    /// The dotted paths of the tables that have these keys.
    tables: Vec<String>,
    text: String,
    keys: Vec<Key>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    name: String,
    default: String,
    values: Option<String>,
    text: Option<String>,
    /// Set if only one of the section's tables has this key.
    only: Option<String>,
}

impl Section {
    fn read_all() -> Vec<Section> {
        let text = fs::read_to_string(in_checkout("hosts/keys.toml")).unwrap();
        let mut file: BTreeMap<String, Vec<Section>> = toml::from_str(&text).unwrap();
        file.remove("section").unwrap()
    }

    fn paths(&self, key: &Key) -> Vec<String> {
        let has_key = |table: &&String| key.only.as_ref().is_none_or(|only| only == *table);
        self.tables.iter().filter(has_key).map(|table| join(table, &key.name)).collect()
    }
}

fn join(table: &str, key: &str) -> String {
    if table.is_empty() { key.to_owned() } else { format!("{table}.{key}") }
}

/// Parses [`MINIMAL`] with one value set. In a list of tables, sets it in the first one.
fn parse_with(path: &str, value: Value) -> Result<Inventory, Problems> {
    let mut root = Value::Table(MINIMAL.parse().unwrap());
    let mut place = &mut root;
    for key in path.split('.') {
        if place.get(0).is_some_and(Value::is_table) {
            place = &mut place[0];
        }
        if !place.is_table() {
            *place = Table::new().into();
        }
        place = place.as_table_mut().unwrap().entry(key).or_insert(Table::new().into());
    }
    *place = value;
    hosts::parse(&toml::to_string(&root).unwrap(), "mine.toml", Path::new("/git"))
}

/// Returns the rest of the line after the first `marker`.
fn after<'a>(text: &'a str, marker: &str) -> Option<&'a str> {
    text.split_once(marker)?.1.lines().next()
}

/// Returns the paths of all keys at or below `path` that are not tables with fixed keys.
fn known_keys(path: &str) -> Vec<String> {
    let errors = parse_with(&join(path, "no_such_key_exists"), 1.into()).unwrap_err().to_string();
    match after(&errors, "the known keys are ") {
        Some(keys) => keys.split(", ").flat_map(|key| known_keys(&join(path, key))).collect(),
        None => vec![path.to_owned()],
    }
}

/// Describes the values that a key accepts. `parse` sets the key, and returns the problems.
fn valid_values(parse: impl Fn(Value) -> Option<Problems>) -> String {
    let errors = |value: Value| parse(value).unwrap_or_default().to_string();
    let for_number = errors((-1).into());
    if let Some((_, rest)) = for_number.split_once("is out of range") {
        return after(rest, "^ ").unwrap().to_owned();
    }
    if let Some(words) = after(&errors("?".into()), "^ one of ") {
        return code_list(words.split(", "));
    }
    let mut lines = for_number.lines();
    let expected = lines.find_map(|line| after(line.strip_suffix(", not an integer")?, "must be "));
    match expected.unwrap_or_else(|| panic!("no type is named in:\n{for_number}")) {
        "true or false" => code_list(["true", "false"]),
        kind => kind.trim_start_matches("a ").to_owned(),
    }
}

#[test]
fn exactly_the_known_keys_are_described() {
    let mut described = BTreeSet::new();
    for section in Section::read_all() {
        described.extend(section.keys.iter().flat_map(|key| section.paths(key)));
    }
    // This key is either a boolean or a table.
    assert!(described.remove("security.tls"));
    let known = BTreeSet::from_iter(known_keys(""));
    let wrong = Vec::from_iter(known.symmetric_difference(&described));
    assert!(wrong.is_empty(), "add these keys to hosts/keys.toml, or remove them: {wrong:?}");
}

#[test]
fn setting_a_key_to_its_described_default_changes_nothing() {
    let settings = |path: &str, value: Value| {
        let (text, warnings) = Default::default();
        format!("{:?}", Inventory { text, warnings, ..parse_with(path, value).unwrap() })
    };
    let unchanged = settings("schema", 1.into());
    let mut seen = 0;
    for section in Section::read_all() {
        for key in &section.keys {
            let code = key.default.strip_prefix('`').and_then(|rest| rest.strip_suffix('`'));
            let Some(Ok(value)) = code.map(str::parse::<Value>) else { continue };
            for path in section.paths(key) {
                assert!(settings(&path, value.clone()) == unchanged, "{path} has another default");
                seen += 1;
            }
        }
    }
    assert!(seen > 30, "only {seen} defaults were found");
}

#[test]
fn page_is_current() {
    let mut page = "Every key of the inventory, followed by the [node settings](#node-settings) \
                    that its `config` key selects.\n\n"
        .to_owned();
    let sections = Section::read_all();
    // The texts of a node's keys, which other sections can reuse.
    let mut texts = BTreeMap::new();
    for section in &sections {
        let mut rows = Vec::new();
        for key in &section.keys {
            let text = key.text.as_ref().or_else(|| texts.get(&key.name).copied());
            let text = text.unwrap_or_else(|| panic!("{} has no text", key.name));
            if ["defaults", "host"].contains(&section.tables[0].as_str()) {
                texts.insert(&key.name, text);
            }
            let path = &section.paths(key)[0];
            let from_parser = || valid_values(|value| parse_with(path, value).err());
            let values = key.values.clone().unwrap_or_else(from_parser);
            rows.push([code_list([&key.name]), values, key.default.clone(), text.clone()]);
        }
        page += &format!("## {}\n\n{}\n\n", section.title, section.text);
        page += &table(["key", "values", "default", "description"], &rows);
    }
    assert_current("inventory.md", "Inventory keys and settings", &(page + &node_settings()));
}

/// Converts the default preset. After its header, each paragraph is a heading, or a comment and
/// the keys that it describes. A test in `config` checks that the preset has every key.
fn node_settings() -> String {
    let link = |name| format!("[`{name}`](../../../config/presets/{name}.toml)");
    let mut page = format!(
        "## Node settings\n\n`config` under `[cluster]` names a preset ({}), or your own file with \
         some of these keys. Each is shown with its default and its valid values.\n\n",
        Vec::from_iter(config::preset_names().into_iter().map(link)).join(", ")
    );
    let preset = fs::read_to_string(in_checkout("config/presets/default.toml")).unwrap();
    for paragraph in preset.split("\n\n").skip(1) {
        if let Some(heading) = paragraph.strip_prefix("# --- ") {
            page += &format!("### {}\n\n", heading.trim_end_matches(['-', ' ']));
            continue;
        }
        let (comment, settings): (Vec<&str>, Vec<&str>) =
            paragraph.lines().partition(|line| line.starts_with('#'));
        assert!(!comment.is_empty(), "the default preset does not describe {settings:?}");
        let with_values = |setting: &str| {
            let (key, _) = setting.split_once(" = ").unwrap();
            let parse = |value| Behaviour::parse(&format!("{key} = {value}"), "mine.toml").err();
            format!("**`{setting}`** ({})", valid_values(parse))
        };
        page += &Vec::from_iter(settings.into_iter().map(with_values)).join(", ");
        page += "\n\n";
        for lines in comment.split(|line| *line == "#") {
            let text = Vec::from_iter(lines.iter().map(|line| &line[1..])).join(" ");
            page += &format!("{}\n\n", escape(&text));
        }
    }
    page
}
