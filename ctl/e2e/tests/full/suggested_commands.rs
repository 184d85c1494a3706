//! Checks that `paxosctl` accepts the commands that messages and alerts suggest.

use std::collections::BTreeSet;

use api::messages::Verb;

use crate::guides::parse_error;
use crate::make_target::checkout;
use crate::sources::Package;

/// The values that are tried for each placeholder. The empty one is for optional arguments.
const SAMPLES: [&str; 5] = ["n1", "", "1", "1s", "127.0.0.1:1"];

/// True if clap accepts `arguments` with some samples in place of its `{placeholders}`.
fn is_accepted(arguments: &str) -> bool {
    if let Some((before, rest)) = arguments.split_once('{')
        && let Some((_, after)) = rest.split_once('}')
    {
        return SAMPLES.iter().any(|sample| is_accepted(&format!("{before}{sample}{after}")));
    }
    let Some(mut words) = shlex::split(arguments) else { return false };
    // Drop the arguments of `call`, and of `exec` without `--`. These commands would otherwise
    // treat the `--help` that `parse_error` appends as one more argument, and actually run.
    let passes_on = |word: &String| word == "call" || word == "exec" && !arguments.contains(" -- ");
    if let Some(verb) = words.iter().position(passes_on) {
        words.truncate(verb + 1);
    }
    let own = words.iter().map(String::as_str).take_while(|word| ![">", "|", "&&"].contains(word));
    parse_error(&shlex::try_join(own).expect("a command has no zero byte")).is_none()
}

fn assert_accepted(mut commands: BTreeSet<String>) {
    assert!(commands.contains("status"), "the test finds only {commands:?}");
    commands.retain(|arguments| !is_accepted(arguments));
    assert!(commands.is_empty(), "paxosctl rejects these suggested commands: {commands:#?}");
}

#[test]
fn samples_do_not_hide_a_wrong_command() {
    assert!(is_accepted("logs -n {name} --lines {} > logs.txt"));
    for wrong in ["log -n {name}", "logs -n {name} --sinse 5m", "logs --lines x", "exec -- 'ls"] {
        assert!(!is_accepted(wrong), "{wrong}");
    }
}

#[test]
fn paxosctl_accepts_the_commands_in_messages() {
    let mut commands = BTreeSet::new();
    for string in Package::all().iter().flat_map(Package::sources).flat_map(|it| it.strings) {
        for rest in string.split(concat!('`', "paxosctl ")).skip(1) {
            if let Some((arguments, _)) = rest.split_once('`') {
                let verb = arguments.trim_start_matches("member ");
                assert!(!verb.starts_with('{'), "use a `Verb` for the computed verb in {string:?}");
                commands.insert(arguments.to_owned());
            }
        }
    }
    assert_accepted(commands);
}

#[test]
fn paxosctl_accepts_every_verb_of_a_command_value() {
    for &verb in Verb::ALL {
        let command = match verb {
            Verb::Exec => verb.on("n1").with("df -h"),
            Verb::MemberReplace => verb.with("n1 n4"),
            Verb::MemberSettings => verb.with("--lease-ms 500"),
            Verb::Restore => verb.with("--set-aside --drill FILE"),
            Verb::UserAdd
            | Verb::MemberAdd
            | Verb::MemberPromote
            | Verb::MemberRemove
            | Verb::MemberRebuild
            | Verb::MemberLead
            | Verb::SkipUnchecked => verb.with("n1"),
            _ => verb.with("-l zone=a --allow undo-stop").on_all(&["n1", "n2"]),
        };
        assert_eq!(parse_error(&command.to_string()), None, "{command}");
    }
}

/// Reads the commands from the Prometheus alert rule tests, where their templates are already
/// expanded. The `monitoring` tests check that every alert fires in those rule tests, and that
/// Prometheus produces exactly these commands.
#[test]
fn paxosctl_accepts_the_commands_in_alerts() {
    let mut commands = BTreeSet::new();
    for entry in std::fs::read_dir(checkout().join("monitoring/prometheus/rules/tests")).unwrap() {
        let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
        for value in text.lines().filter_map(|line| line.trim().strip_prefix("command: ")) {
            let arguments = value.trim_matches(['\'', '"']).strip_prefix("paxosctl ");
            commands.insert(arguments.expect(value).to_owned());
        }
    }
    assert_accepted(commands);
}
