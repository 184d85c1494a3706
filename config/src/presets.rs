//! Presets: named sets of node tuning settings.

use std::path::Path;

use crate::behaviour::Behaviour;
use crate::problem::{NOWHERE, Problem, Problems, Span};
use crate::read::read_file;
use crate::reader::nearest;

pub const PRESETS: &[(&str, &str)] = &[
    ("default", include_str!("../presets/default.toml")),
    ("wan", include_str!("../presets/wan.toml")),
    ("highest-id", include_str!("../presets/highest-id.toml")),
];

pub fn preset_names() -> Vec<&'static str> {
    PRESETS.iter().map(|(name, _)| *name).collect()
}

/// Loads a preset by name or from a file. Missing keys take their values from the default preset.
pub fn preset(name_or_path: &str) -> Result<Behaviour, Problems> {
    if is_path(name_or_path) {
        return Behaviour::parse(&read_file(Path::new(name_or_path))?, name_or_path);
    }
    match PRESETS.iter().find(|(name, _)| *name == name_or_path) {
        Some((name, text)) => Behaviour::parse(text, name),
        None => Err(unknown_preset(name_or_path, &NOWHERE).into()),
    }
}

/// Returns true if the argument is a file path rather than a preset name.
pub fn is_path(name_or_path: &str) -> bool {
    name_or_path.contains('/') || name_or_path.ends_with(".toml")
}

pub fn unknown_preset(name: &str, span: &Span) -> Problem {
    let known = preset_names();
    let message = format!("there is no preset {name}: the presets are {}", known.join(", "));
    Problem::error(span, message).hint(match nearest(name, &known) {
        Some(near) => format!("did you mean `{near}`?"),
        None => "to use your own file, specify its path, such as \"./mine.toml\"".to_owned(),
    })
}
