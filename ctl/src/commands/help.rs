//! The text of `paxosctl --help`. It lists the commands in groups, which clap does not support.

use clap::{Command, CommandFactory, Subcommand};

use crate::commands::{Cli, Data, Inspect, Members, Run, SetUp};

const FOOTER: &str = "\
Get started:  run (on this machine), or init, check --trust, up, user add
Learn more:   COMMAND --help, man, completions SHELL";

/// Returns the command-line definition, with the grouped command list as its help text.
pub fn command() -> Command {
    let command = Cli::command();
    let bold = command.get_styles().get_literal();
    let usage = "paxosctl [-i INVENTORY] COMMAND";
    let mut text = format!("{{about}}\n{bold}Usage:{bold:#} {usage} [OPTIONS]\n");
    for (title, lines) in [
        ("Set up", command_summaries::<SetUp>()),
        ("Inspect", command_summaries::<Inspect>()),
        ("Run", command_summaries::<Run>()),
        ("Members", command_summaries::<Members>()),
        ("Data", command_summaries::<Data>()),
    ] {
        for (index, (name, about)) in lines.iter().enumerate() {
            let title = if index == 0 { title } else { "" };
            text += &format!("{bold}{title:8}{bold:#}{name:17}{about}\n");
        }
        text.push('\n');
    }
    command.help_template(text + FOOTER)
}

/// Returns the name and summary of each command in a group. If the group has only one command,
/// returns its subcommands instead.
fn command_summaries<Group: Subcommand>() -> Vec<(String, String)> {
    let group = Group::augment_subcommands(Command::new("group"));
    let (prefix, parent) = match group.get_subcommands().collect::<Vec<_>>()[..] {
        [only] => (format!("{} ", only.get_name()), only),
        _ => (String::new(), &group),
    };
    let name_and_summary = |command: &Command| {
        let about = command.get_about().expect("each command has a doc comment");
        (format!("{prefix}{}", command.get_name()), about.to_string())
    };
    parent.get_subcommands().map(name_and_summary).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_shows_every_command_on_one_screen() {
        command().debug_assert();
        let help = command().render_long_help().to_string();
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            let is_listed = |line: &str| line.get(8..).is_some_and(|rest| rest.starts_with(name));
            let is_shown = match command.is_hide_set() {
                // `loopback` is deliberately not in the help: users run it through `make ssh_up`.
                true if name == "loopback" => true,
                true => FOOTER.contains(&format!(" {name}")),
                false => help.lines().any(is_listed),
            };
            assert!(is_shown, "`{name}` is in no group:\n{help}");
        }
        assert!(help.lines().count() <= 43 && help.lines().all(|line| line.len() <= 80), "{help}");
    }
}
