use std::path::Path;

use super::*;
use crate::command::validate;
use crate::spec::{Access, Handler, Stop};
use crate::store::STORE_VERSION_NEWEST;

fn with_subcommands() -> impl Iterator<Item = &'static Spec> {
    COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

#[test]
fn names_are_unique_and_found() {
    assert!(COMMANDS.is_sorted_by(|one, other| one.name < other.name));
    for spec in COMMANDS.iter() {
        let found = lookup(spec.name.to_uppercase().as_bytes()).expect("a command is found");
        assert_eq!(found.name, spec.name);
        let prefix = format!("{}|", spec.name);
        assert!(spec.subcommands.iter().all(|sub| sub.name.starts_with(&prefix)));
    }
    assert!(lookup(b"nosuch").is_none());
    assert!(lookup(b"").is_none());
    assert!(lookup(&[b'g'; 300]).is_none());
}

#[test]
fn flag_denyoom_puts_a_command_under_the_memory_limit() {
    for spec in with_subcommands() {
        assert_eq!(spec.may_grow, spec.flags.contains("denyoom"), "{}", spec.name);
    }
}

/// Validates each command with the smallest number of arguments that it allows. No function may
/// panic, or reply without a store.
#[test]
fn the_shortest_call_is_validated() {
    for spec in with_subcommands() {
        let argv = vec![&b"1"[..]; spec.arity.unsigned_abs() as usize];
        let outcome = match spec.handler {
            Handler::Write(run) => run(&argv, Access::NONE),
            Handler::Read(run) => run(&argv, Access::NONE),
            _ => {
                validate(spec, &argv).map_or_else(|error| Err(error.into()), |()| Err(Stop::Valid))
            }
        };
        assert!(matches!(outcome, Err(Stop::Valid | Stop::Error(_))), "{}", spec.name);
        assert_eq!(spec.keys(&argv).count() > 0, !spec.keys.is_empty(), "{}", spec.name);
    }
}

/// A store version never gets another command, because a release with this version may lack it. For
/// a new command, raise `STORE_VERSION_NEWEST`, and add the number of its commands here.
#[test]
fn each_store_version_keeps_its_number_of_commands() {
    let count = |version| with_subcommands().filter(|spec| spec.since.0 == version).count();
    assert_eq!((1..=STORE_VERSION_NEWEST).map(count).collect::<Vec<_>>(), [51, 16]);
    assert_eq!(count(STORE_VERSION_NEWEST + 1), 1, "only `types/next_release.rs`");
    assert!(with_subcommands().all(|spec| spec.is_data() == (spec.since.0 > 0)));
}

/// Every host that reaches the port can run these commands. Think twice before you add another.
#[test]
fn strangers_may_run_only_a_few_commands() {
    let open = with_subcommands().filter(|spec| spec.serves_strangers).map(|spec| spec.name);
    let open: Vec<_> = open.filter(|name| !name.starts_with("sentinel|")).collect();
    let expected = ["auth", "client|setinfo", "client|setname", "hello", "ping", "quit", "reset"];
    assert_eq!(open, expected);
}

/// Returns the path and the code of each source file, without its tests, comments and spaces.
fn sources(folder: &Path) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        let name = path.display().to_string();
        if path.is_dir() && !name.ends_with("/tests") {
            found.extend(sources(&path));
        } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
            let text = std::fs::read_to_string(&path).expect("a source file");
            let lines = text.lines().take_while(|line| *line != "mod tests {");
            let code: String = lines.filter(|line| !line.trim().starts_with("//")).collect();
            found.push((name, code.replace(' ', "")));
        }
    }
    found
}

/// Each command has one home: the file with its table entry. If another file needs to know
/// something about a command, add a field to `Spec`.
#[test]
fn only_the_file_of_a_command_names_it() {
    // Other files use these names as words with another meaning, for example as options.
    const ALSO_WORDS: &[&str] =
        &["client", "cluster", "persist", "readonly", "role", "sentinel", "type"];
    const SEES_COMMANDS: &[&str] =
        &["command", "engine", "server/connection", "spec", "store", "types"];
    const ASKS_FOR_NAME: &[&str] =
        &["spec.name==\"", "spec.name!=\"", "matchspec.name", "matches!(spec.name"];
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut sources = sources(&source);
    for (path, code) in &sources {
        assert!(!ASKS_FOR_NAME.iter().any(|words| code.contains(words)), "{path} compares a name");
    }
    let prefix = source.as_os_str().len() + 1;
    sources.retain(|(path, _)| SEES_COMMANDS.iter().any(|part| path[prefix..].starts_with(part)));
    for Spec { name, .. } in with_subcommands() {
        let makers = ["write", "read", "answer", "container", "help", "Spec::new"];
        let entries = makers.map(|maker| format!("{maker}(\"{name}\","));
        let (homes, others): (Vec<_>, Vec<_>) =
            sources.iter().partition(|(_, code)| entries.iter().any(|entry| code.contains(entry)));
        assert_eq!(homes.len(), 1, "{name} must have one table entry");
        let quoted = [format!("\"{name}\""), format!("\"{}\"", name.to_uppercase())];
        for (path, code) in others.iter().filter(|_| !ALSO_WORDS.contains(name)) {
            assert!(!quoted.iter().any(|quoted| code.contains(quoted)), "{path} names {name}");
        }
    }
}
