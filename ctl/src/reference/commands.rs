//! `commands.md`: the help texts of `paxosctl`.

use clap::{Arg, Command, CommandFactory};

use super::{assert_current, code_list, escape, table};
use crate::commands::Cli;

#[test]
fn page_is_current() {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let mut page =
        "The commands and options of `paxosctl`, as `--help` describes them.\n\n".to_owned();
    let summary = |command: &Command| {
        let (name, about) = (command.get_name(), command.get_about().unwrap());
        [format!("[`{name}`](#{name})"), escape(&about.to_string())]
    };
    page += &table(["command", "purpose"], &Vec::from_iter(visible(&root).map(summary)));
    page += "## Global options\n\n";
    page += &arguments(root.get_arguments().filter(|arg| arg.is_global_set()));
    for command in visible(&root) {
        page += &section(command, &[]);
    }
    assert_current("commands.md", "Commands", &page);
}

fn visible(parent: &Command) -> impl Iterator<Item = &Command> {
    parent.get_subcommands().filter(|command| !command.is_hide_set())
}

/// Describes a command and its subcommands.
fn section(command: &Command, parents: &[&str]) -> String {
    let words = [parents, &[command.get_name()]].concat();
    let mut text = format!("#{} {}\n\n", "#".repeat(words.len()), words.join(" "));
    let usage = command.clone().render_usage().to_string();
    let usage = Vec::from_iter(usage.trim_start_matches("Usage:").lines().map(str::trim));
    text += &format!("```text\n{}\n```\n\n", usage.join("\n"));
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    for paragraph in about.split("\n\n") {
        text += &match paragraph.strip_prefix("Example: ") {
            Some(example) => format!("Example:\n\n```text\n{example}\n```\n\n"),
            None => format!("{}\n\n", sentence(paragraph)),
        };
    }
    text += &arguments(command.get_arguments().filter(|arg| !arg.is_global_set()));
    for subcommand in visible(command) {
        text += &section(subcommand, &words);
    }
    text
}

fn arguments<'a>(all: impl Iterator<Item = &'a Arg>) -> String {
    let shown = all.filter(|arg| !arg.is_hide_set() && arg.get_id() != "help");
    table(["argument", "description"], &Vec::from_iter(shown.map(row)))
}

fn row(arg: &Arg) -> [String; 2] {
    let short = arg.get_short().filter(|_| arg.get_long().is_some());
    let short = short.map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    let help = arg.get_long_help().or(arg.get_help());
    let mut text = help.map(|help| sentence(&help.to_string())).unwrap_or_default();
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = Vec::from_iter(values.iter().filter(|value| !value.is_hide_set()));
        if !values.is_empty() {
            let described = values.iter().map(|value| match value.get_help() {
                Some(help) => format!("`{}` ({})", value.get_name(), escape(&help.to_string())),
                None => format!("`{}`", value.get_name()),
            });
            text += &format!(" Values: {}.", Vec::from_iter(described).join(", "));
        }
        if !arg.get_default_values().is_empty() && !arg.is_hide_default_value_set() {
            let defaults = arg.get_default_values().iter().map(|value| value.to_string_lossy());
            text += &format!(" Default: {}.", code_list(defaults));
        }
    }
    if let Some(variable) = arg.get_env() {
        text += &format!(" Environment variable: `{}`.", variable.display());
    }
    [format!("{short}`{arg}`"), text.trim().to_owned()]
}

/// Restores the final period, which clap removes from a short help text.
fn sentence(text: &str) -> String {
    format!("{}.", escape(text).trim_end_matches('.'))
}
