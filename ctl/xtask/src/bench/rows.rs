//! A result table, which `bench` renders on the terminal, as JSON and in the report.

use serde_json::Value;

pub(super) struct Table {
    /// The table's key in the JSON output.
    pub(super) key: &'static str,
    pub(super) title: &'static str,
    pub(super) head: &'static [&'static str],
    pub(super) legend: &'static [&'static str],
    pub(super) rows: Vec<Row>,
}

pub(super) struct Row {
    pub(super) json: Value,
    pub(super) cells: Vec<String>,
}

pub(super) fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}
