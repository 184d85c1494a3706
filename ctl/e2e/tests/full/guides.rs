//! Checks README.md and the other guides in the repository. Their commands must work, and their
//! links must point to existing files and sections.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::make_target::{checkout, make};
use e2e::binaries::paxosctl_binary;

/// The directories whose Markdown files are guides.
const DIRECTORIES: [&str; 6] = ["", "ctl/xtask", "deploy", "monitoring", "node", "node/paxos"];

/// Multi-page guides: the index file and the directory of its pages.
const INDEXES: [(&str, &str); 3] = [
    ("deploy/manual/README.md", "deploy/manual"),
    ("deploy/manual/README.md", "deploy/manual/reference"),
    ("node/DESIGN.md", "node/design"),
];

/// `make` targets that no test runs, because they compile or take too long. The tests only check
/// that they exist.
const NOT_RUN: &[&str] = &["compile", "test", "test-full", "check", "dist"];

struct Guide {
    path: PathBuf,
    text: String,
}

impl Guide {
    fn read(path: PathBuf) -> Guide {
        let text = std::fs::read_to_string(&path).expect("read a guide");
        Guide { path, text }
    }

    fn in_dir(directory: &str) -> Vec<Guide> {
        let entries =
            std::fs::read_dir(checkout().join(directory)).expect("read a guide directory");
        let paths = entries.map(|entry| entry.expect("read a guide directory").path());
        let guides: Vec<Guide> =
            paths.filter(|path| path.extension() == Some("md".as_ref())).map(Guide::read).collect();
        assert!(!guides.is_empty(), "the directory `{directory}` has no guides");
        guides
    }

    fn all() -> Vec<Guide> {
        let directories = DIRECTORIES.into_iter().chain(INDEXES.map(|(_, pages)| pages));
        directories.flat_map(Guide::in_dir).collect()
    }

    fn blocks(&self) -> impl Iterator<Item = &str> {
        self.text.split("```").skip(1).step_by(2)
    }

    /// Returns the text without its code blocks.
    fn prose(&self) -> String {
        self.text.split("```").step_by(2).collect()
    }

    /// Returns the commands of each `sh` block.
    fn scripts(&self) -> impl Iterator<Item = Vec<String>> {
        let blocks = self.blocks().filter_map(|block| block.strip_prefix("sh\n"));
        blocks.map(|block| block.lines().flat_map(parts).collect())
    }

    /// Returns the file and the anchor of each link within the repository. An anchor may be empty.
    fn links(&self) -> Vec<(PathBuf, String)> {
        let directory = self.path.parent().expect("a guide has a parent directory");
        let prose = self.prose();
        let targets = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let mut links = Vec::new();
        for target in targets.filter(|target| !target.starts_with("https://")) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { self.path.clone() } else { directory.join(file) };
            links.push((file, anchor.to_owned()));
        }
        links
    }

    /// Returns the anchors of all sections, as GitHub generates them.
    fn anchors(&self) -> BTreeSet<String> {
        let prose = self.prose();
        let titles = prose.lines().filter(|line| line.starts_with("##"));
        let titles = titles.map(|line| line.trim_start_matches('#').trim().to_lowercase());
        let keep = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
        titles
            .map(|title| title.chars().filter(keep).collect::<String>().replace(' ', "-"))
            .collect()
    }
}

/// Splits a shell line into commands, dropping comments and redirections.
fn parts(line: &str) -> Vec<String> {
    let line =
        line.split(" #").next().expect("split yields at least one part").replace(" | ", " && ");
    let commands = line.split(" && ").map(|part| part.split(" > ").next().expect("a command"));
    commands.map(|command| command.trim().to_owned()).collect()
}

/// Returns all commands in the guides, from `sh` blocks and inline code.
pub(crate) fn commands() -> BTreeSet<String> {
    let mut commands = BTreeSet::new();
    for mut guide in Guide::all() {
        if guide.path.ends_with("CHANGELOG.md") {
            // Ignore the sections for past releases, which may use commands that have since
            // changed.
            let released = guide.text.match_indices("\n## ").nth(1).expect("a second section");
            guide.text.truncate(released.0);
        }
        commands.extend(guide.scripts().flatten());
        for code in guide.prose().split('`').skip(1).step_by(2) {
            commands.extend(parts(&code.split_whitespace().collect::<Vec<&str>>().join(" ")));
        }
    }
    commands
}

/// Returns the arguments of all commands that run `program`.
fn calls_of(program: &str) -> Vec<String> {
    let calls = commands()
        .into_iter()
        .filter_map(|command| command.strip_prefix(program)?.strip_prefix(' ').map(str::to_owned));
    let calls: Vec<String> = calls.collect();
    assert!(calls.len() >= 10, "only {calls:?} were found");
    calls
}

/// Returns the content of a file, or of all files under a directory.
fn read_all_files(place: &Path) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(place) else {
        let bytes = std::fs::read(place).expect("read a project file");
        return vec![String::from_utf8_lossy(&bytes).into_owned()];
    };
    let paths = entries.map(|entry| entry.expect("read a project directory").path());
    // Skip `target` directories, because the fuzzer has a separate build directory inside the
    // source tree.
    paths.filter(|path| !path.ends_with("target")).flat_map(|path| read_all_files(&path)).collect()
}

/// Returns the source of all tests that run commands.
fn tests() -> String {
    read_all_files(&checkout().join("ctl/e2e")).concat()
}

/// Returns the error message if `paxosctl` rejects these arguments. The appended `--help` makes it
/// exit after parsing them, so the command never runs.
pub(crate) fn parse_error(arguments: &str) -> Option<String> {
    // Drop everything after `--`, because `exec` and `call` would forward a `--help` there instead
    // of handling it.
    let own = arguments.split(" -- ").next().expect("split yields at least one part");
    let script = format!("exec \"$0\" {own} --help");
    let output = Command::new("sh").args(["-c", &script, paxosctl_binary()]).output();
    let output = output.expect("run paxosctl");
    (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn paxosctl_accepts_every_command_of_the_guides() {
    for wrong in ["upp", "up --no-such-option", "member settings --lease-ms x", "member lead n1 n2"]
    {
        assert!(parse_error(wrong).is_some(), "`paxosctl {wrong}` must be rejected");
    }
    // A guide's `--since 14:05` must also parse in the morning.
    for command in ["history", "undo", "logs"] {
        assert_eq!(parse_error(&format!("{command} --since '2999-01-01 14:05'")), None);
    }
    for call in calls_of("paxosctl") {
        assert_eq!(parse_error(&call), None, "a guide names `paxosctl {call}`");
    }
}

/// Returns the `paxosctl` commands that `text` quotes in backticks, without their arguments. A
/// command may continue on the next line of a string or comment.
fn named_commands(text: &str) -> Vec<String> {
    let command = |rest: &str| {
        let code =
            rest.split('`').next().expect("split yields at least one part").trim_end_matches('\\');
        let words =
            code.split_whitespace().filter(|word| !["\\", "//", "///", "//!"].contains(word));
        let mut words = words.peekable();
        if words.next_if_eq(&"-i").is_some() {
            words.next();
        }
        let is_name = |word: &&str| word.chars().all(|c| c.is_ascii_lowercase());
        words.take_while(is_name).collect::<Vec<&str>>().join(" ")
    };
    text.split(concat!('`', "paxosctl ")).skip(1).map(command).collect()
}

/// Checks the `paxosctl` commands mentioned outside the guides: in messages, comments, scripts,
/// alerts and the status page.
#[test]
fn messages_name_existing_commands() {
    let places = [".ci", "Makefile", "config", "ctl", "deploy", "hosts", "monitoring", "node"];
    let texts = places.iter().flat_map(|place| read_all_files(&checkout().join(place)));
    let commands: BTreeSet<String> = texts.flat_map(|text| named_commands(&text)).collect();
    assert!(commands.len() > 25, "only {commands:?} were found");
    let wrong: Vec<&String> =
        commands.iter().filter(|words| parse_error(words).is_some()).collect();
    assert!(wrong.is_empty(), "these paxosctl commands are mentioned but do not exist: {wrong:?}");
}

/// `scenarios/first_cluster.rs` runs the commands of this page.
#[test]
fn only_the_start_page_creates_a_cluster() {
    let creates = |guide: &Guide| {
        guide.scripts().flatten().any(|command| command.starts_with("paxosctl init"))
    };
    let pages = Vec::from_iter(Guide::all().into_iter().filter(creates).map(|guide| guide.path));
    assert_eq!(pages, [checkout().join("deploy/manual/start.md")]);
}

/// Returns whether a shell command has a password in an argument or in an assignment. Other accounts
/// can see arguments, and the shell saves both in its history.
fn has_password(command: &str) -> bool {
    let words = Vec::from_iter(command.split_whitespace());
    let is_program =
        |word: &str| word.chars().all(|c| c.is_ascii_lowercase() || "-_./".contains(c));
    let is_secret = |name: &str| {
        let is_variable = name.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        is_variable && ["PASSWORD", "AUTH", "SECRET", "TOKEN"].iter().any(|it| name.contains(it))
    };
    let assigns_secret = |word: &&str| {
        word.split_once('=').is_some_and(|(name, value)| {
            let is_literal = !value.trim_start_matches('"').starts_with('$');
            is_literal
                && (is_secret(name)
                    || (!name.contains(char::is_lowercase) && value.contains("PASSWORD")))
        })
    };
    let is_redis_tool = words.iter().any(|it| it.ends_with("-cli") || it.ends_with("-benchmark"));
    let is_password = |word: &&str| {
        let userinfo = word.split_once("://").and_then(|(_, rest)| rest.split_once('@'));
        userinfo
            .is_some_and(|(userinfo, _)| userinfo.contains(':') || userinfo.contains("PASSWORD"))
            || ["--pass", "--password", "--requirepass"]
                .contains(&word.split('=').next().unwrap_or(word))
            || (is_redis_tool && ["-a", "AUTH"].contains(word))
            || (words[0] != "read" && words[0] != "export" && word.contains("PASSWORD"))
    };
    match words[..] {
        [] | [_, "=", ..] | ["new", ..] => false,
        [first, ..] => {
            words.iter().any(assigns_secret)
                || (is_program(first) && words[1..].iter().any(is_password))
        }
    }
}

/// Covers the `sh` blocks of all Markdown files, and the code that guides, help texts and hints quote
/// in backticks.
#[test]
fn no_guide_help_text_or_hint_puts_a_password_on_a_command_line() {
    for wrong in [
        "redis-cli -h n1 -a secret GET k",
        "celery -b redis://:secret@n1 worker",
        "REDIS_URL=redis://:PASSWORD@n1 sidekiq",
        "export PAXOS_USER=app PAXOS_PASSWORD=…",
        "client --auth \"$PASSWORD\"",
    ] {
        assert!(has_password(wrong), "{wrong}");
    }
    let mut commands = commands();
    let listed = Command::new("git").arg("ls-files").current_dir(checkout()).output().unwrap();
    for path in
        String::from_utf8(listed.stdout).unwrap().lines().filter(|it| !it.contains("/tests/"))
    {
        let Ok(text) = std::fs::read_to_string(checkout().join(path)) else { continue };
        let quoted = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
        commands.extend(quoted.flat_map(parts));
        // A help text puts an example on a line of its own.
        let help = text.lines().filter_map(|line| line.trim().strip_prefix("/// "));
        commands.extend(
            help.filter(|line| line.starts_with("paxosctl ") || line.starts_with("redis-"))
                .flat_map(parts),
        );
        if path.ends_with(".md") {
            commands.extend(Guide { path: path.into(), text }.scripts().flatten());
        }
    }
    let wrong = Vec::from_iter(commands.iter().filter(|command| has_password(command)));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn inventory_in_the_readme_is_valid() {
    let readme = Guide::read(checkout().join("README.md"));
    let text = readme.blocks().find_map(|block| block.strip_prefix("toml\n")).unwrap();
    let parsed = hosts::parse(text, "hosts.toml", &checkout());
    parsed.unwrap_or_else(|problems| panic!("{problems}"));
}

#[test]
fn make_knows_every_command_of_the_guides() {
    let tests = tests();
    for call in calls_of("make") {
        let words: Vec<&str> = call.split(' ').collect();
        make(&[&["--dry-run"], &words[..]].concat()).expect(0);
        let is_run = tests.contains(&format!("\"make {}", words[0])) || NOT_RUN.contains(&words[0]);
        assert!(is_run, "no test runs `make {}`", words[0]);
    }
}

/// Checks every `cargo xtask` command in the guides, messages, scripts and CI workflows.
#[test]
fn xtask_accepts_every_command_that_is_named() {
    let places = [".ci", ".github", "config", "ctl", "deploy", "hosts", "monitoring", "node"];
    let mut calls = BTreeSet::from_iter(calls_of("cargo xtask"));
    for text in places.iter().flat_map(|place| read_all_files(&checkout().join(place))) {
        for rest in text.split(concat!("cargo ", "xtask ")).skip(1) {
            let call = rest
                .split(['`', '"', '\n', '|', '&', ',', '\'', '{'])
                .next()
                .expect("split yields at least one part");
            calls.insert(call.trim_end_matches(['\\', ' ']).to_owned());
        }
    }
    assert!(calls.len() > 30, "only {calls:?} were found");
    for call in calls {
        let words = Vec::from_iter(call.split_whitespace().chain(["--help"]));
        let output = crate::dev_tools::xtask(&words);
        // Accept a missing option value: the split above cuts a command off before a quoted or
        // computed value.
        let is_truncated = output.stderr.contains("a value is required for");
        assert!(output.code == 0 || is_truncated, "{call}: {}", output.stderr);
    }
}

#[test]
fn actionlint_accepts_all_workflows() {
    let actionlint = checkout().join("target/servers/actionlint/bin/actionlint");
    if !actionlint.exists() {
        return crate::skipped("there is no actionlint; see ctl/xtask/scripts/servers");
    }
    let workflows = std::fs::read_dir(checkout().join(".github/workflows")).unwrap();
    let mut command = Command::new(actionlint);
    command.args(workflows.map(|file| file.unwrap().path()));
    crate::lab_harness::CommandOutput::of(command.output().unwrap()).expect(0);
}

/// Covers the paths that messages, alerts and comments name.
#[test]
fn messages_name_existing_pages_of_the_manual() {
    let places = ["config", "ctl", "deploy", "hosts", "monitoring", "node"];
    let mut seen = 0;
    for text in places.iter().flat_map(|place| read_all_files(&checkout().join(place))) {
        for rest in text.split("deploy/manual/").skip(1) {
            let is_part = |c: char| c.is_ascii_alphanumeric() || "-./#".contains(c);
            let target = rest.split(|c| !is_part(c)).next().unwrap().trim_end_matches('.');
            let (page, anchor) = target.split_once('#').unwrap_or((target, ""));
            let page = checkout().join("deploy/manual").join(page);
            assert!(page.exists(), "{target}");
            assert!(anchor.is_empty() || Guide::read(page).anchors().contains(anchor), "{target}");
            seen += 1;
        }
    }
    assert!(seen > 20, "only {seen} paths were found");
}

#[test]
fn links_point_to_existing_files_and_sections() {
    let mut seen = 0;
    for guide in Guide::all() {
        for (file, anchor) in guide.links() {
            assert!(file.exists(), "{} links to {}", guide.path.display(), file.display());
            let leads = anchor.is_empty() || Guide::read(file).anchors().contains(&anchor);
            assert!(leads, "{} links to the section #{anchor}", guide.path.display());
            seen += 1;
        }
    }
    assert!(seen > 100, "only {seen} links were found");
}

/// Checks that the source files named in the design documents exist. These paths are not links, and
/// are relative to `node/` or the repository root.
#[test]
fn design_names_existing_files() {
    let mut seen = 0;
    for page in Guide::in_dir("node/design") {
        let prose = page.prose();
        let pieces: Vec<&str> = prose.split('`').collect();
        for pair in pieces.chunks_exact(2) {
            let (before, name) = (pair[0], pair[1]);
            let is_link = before.ends_with('[');
            if name.ends_with(".rs") && !is_link {
                let places = [checkout().join("node").join(name), checkout().join(name)];
                let exists = places.iter().any(|place| place.exists());
                assert!(exists, "{} names {name}", page.path.display());
                seen += 1;
            }
        }
    }
    assert!(seen > 100, "only {seen} files were found");
}

/// The Paxos README links each function, type and scenario name to a file. Checks that the file
/// exists and defines that name.
#[test]
fn paxos_readme_names_existing_code_and_scenarios() {
    let directory = checkout().join("node/paxos");
    let prose = Guide::read(directory.join("README.md")).prose();
    let mut seen = 0;
    for rest in prose.split("[`").skip(1) {
        let (name, rest) = rest.split_once("`](").expect("a link has a target");
        let link = rest.split(')').next().expect("a link has an end");
        if link.starts_with("tests/scripts/") {
            assert_eq!(link, format!("tests/scripts/{name}.txt"));
            assert!(directory.join(link).exists(), "there is no scenario {name}");
        } else if link.ends_with(".rs") && !link.ends_with(name) {
            let source = std::fs::read_to_string(directory.join(link)).expect("read a source file");
            let definitions = match name.split_once("::") {
                Some((owner, method)) => {
                    assert!(
                        source.contains(&format!("impl {owner} {{")),
                        "{link} does not define {name}"
                    );
                    vec![format!("fn {method}(")]
                }
                None => {
                    vec![format!("fn {name}("), format!("struct {name} "), format!("enum {name} ")]
                }
            };
            assert!(
                definitions.iter().any(|text| source.contains(text)),
                "{link} does not define {name}"
            );
        } else {
            continue;
        }
        seen += 1;
    }
    assert!(seen > 80, "only {seen} names were found");
}

#[test]
fn indexes_list_all_their_pages() {
    for (index, directory) in INDEXES {
        let links = Guide::read(checkout().join(index)).links();
        for page in Guide::in_dir(directory) {
            let is_listed =
                page.path.ends_with(index) || links.iter().any(|(file, _)| *file == page.path);
            assert!(is_listed, "{index} does not list {}", page.path.display());
        }
    }
}

/// A single-file guide that links to any of its own sections is assumed to have a table of
/// contents.
#[test]
fn tables_of_contents_are_complete() {
    let guides = DIRECTORIES.into_iter().flat_map(Guide::in_dir);
    let mut seen = 0;
    for guide in guides.filter(|guide| guide.text.contains("](#")) {
        for title in guide.prose().lines().filter(|line| line.starts_with("## ")) {
            let section = Guide { path: PathBuf::new(), text: title.to_owned() };
            let anchor = section.anchors().pop_first().expect("a section has an anchor");
            let is_listed = guide.text.contains(&format!("](#{anchor})"));
            assert!(is_listed, "{} does not list `{title}`", guide.path.display());
        }
        seen += 1;
    }
    assert!(seen > 0, "no table of contents was found");
}
