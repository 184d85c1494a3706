//! Checks README.md and the guides beside the code. Their commands must work, and their links must
//! lead to files and sections that exist.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::make_target::{checkout, make};
use e2e::binaries::paxosctl_binary;

/// The folders whose Markdown files are guides.
const FOLDERS: [&str; 6] = ["", "ctl/xtask", "deploy", "monitoring", "node", "node/paxos"];

/// The guides that consist of pages: the index, and the folder of its pages.
const INDEXES: [(&str, &str); 3] = [
    ("deploy/OPERATIONS.md", "deploy/operations"),
    ("node/CLIENTS.md", "node/clients"),
    ("node/DESIGN.md", "node/design"),
];

/// Targets of `make` that no test runs, because they compile or take long. The tests
/// only check that `make` knows them.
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

    fn in_folder(folder: &str) -> Vec<Guide> {
        let entries = std::fs::read_dir(checkout().join(folder)).expect("read a folder of guides");
        let paths = entries.map(|entry| entry.expect("read a folder of guides").path());
        let guides: Vec<Guide> =
            paths.filter(|path| path.extension() == Some("md".as_ref())).map(Guide::read).collect();
        assert!(!guides.is_empty(), "the folder `{folder}` has no guides");
        guides
    }

    fn all() -> Vec<Guide> {
        let folders = FOLDERS.into_iter().chain(INDEXES.map(|(_, pages)| pages));
        folders.flat_map(Guide::in_folder).collect()
    }

    fn blocks(&self) -> impl Iterator<Item = &str> {
        self.text.split("```").skip(1).step_by(2)
    }

    /// Returns the text without its blocks of code.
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
        let folder = self.path.parent().expect("a guide lies in a folder");
        let prose = self.prose();
        let targets = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let mut links = Vec::new();
        for target in targets.filter(|target| !target.starts_with("https://")) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { self.path.clone() } else { folder.join(file) };
            links.push((file, anchor.to_owned()));
        }
        links
    }

    /// Returns the link targets of all sections, as GitHub forms them.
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

/// Divides a line of shell into its commands, without comments and redirections.
fn parts(line: &str) -> Vec<String> {
    let line = line.split(" #").next().expect("a line has a beginning").replace(" | ", " && ");
    let commands = line.split(" && ").map(|part| part.split(" > ").next().expect("a command"));
    commands.map(|command| command.trim().to_owned()).collect()
}

/// Returns all commands of the guides: from `sh` blocks, and from code in the text.
pub(crate) fn commands() -> BTreeSet<String> {
    let mut commands = BTreeSet::new();
    for mut guide in Guide::all() {
        if guide.path.ends_with("CHANGELOG.md") {
            // The sections of past releases name the commands of their time.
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

/// Returns the text of a file, or of all files below a folder.
fn texts(place: &Path) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(place) else {
        let bytes = std::fs::read(place).expect("read a file of the project");
        return vec![String::from_utf8_lossy(&bytes).into_owned()];
    };
    let paths = entries.map(|entry| entry.expect("read a folder of the project").path());
    // The fuzzer has its own folder for builds.
    paths.filter(|path| !path.ends_with("target")).flat_map(|path| texts(&path)).collect()
}

/// Returns the source of all tests that run commands.
fn tests() -> String {
    texts(&checkout().join("ctl/e2e")).concat()
}

/// Returns the message of `paxosctl` if it does not accept these arguments. `--help` stops it after
/// it has parsed the arguments before, so it never runs the command.
pub(crate) fn refusal(arguments: &str) -> Option<String> {
    // `exec` and `call` would pass on a `--help` after `--`.
    let own = arguments.split(" -- ").next().expect("the arguments have a beginning");
    let script = format!("exec \"$0\" {own} --help");
    let output = Command::new("sh").args(["-c", &script, paxosctl_binary()]).output();
    let output = output.expect("run paxosctl");
    (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn paxosctl_accepts_every_command_of_the_guides() {
    for wrong in ["upp", "up --no-such-option", "member settings --lease-ms x", "member lead n1 n2"]
    {
        assert!(refusal(wrong).is_some(), "`paxosctl {wrong}` must be refused");
    }
    for call in calls_of("paxosctl") {
        assert_eq!(refusal(&call), None, "a guide names `paxosctl {call}`");
    }
}

/// Returns the commands in `text` that are in backquotes, without their arguments. A command
/// may continue in the next line of a string or a comment.
fn named_commands(text: &str) -> Vec<String> {
    let command = |rest: &str| {
        let code = rest.split('`').next().expect("a text has a beginning").trim_end_matches('\\');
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

/// Messages, comments, scripts, alerts and the page also name commands of `paxosctl`.
#[test]
fn messages_name_existing_commands() {
    let places = [".ci", "Makefile", "config", "ctl", "deploy", "hosts", "monitoring", "node"];
    let texts = places.iter().flat_map(|place| texts(&checkout().join(place)));
    let commands: BTreeSet<String> = texts.flat_map(|text| named_commands(&text)).collect();
    assert!(commands.len() > 25, "only {commands:?} were found");
    let wrong: Vec<&String> = commands.iter().filter(|words| refusal(words).is_some()).collect();
    assert!(wrong.is_empty(), "these commands of paxosctl are named, but do not exist: {wrong:?}");
}

/// A script that creates a cluster must have commands of `five_minutes.rs`, in the same order.
#[test]
fn scripts_that_create_a_cluster_are_tested_in_their_order() {
    let test = std::fs::read_to_string(checkout().join("ctl/e2e/tests/full/five_minutes.rs"));
    let test = test.expect("read five_minutes.rs");
    let creates =
        |script: &Vec<String>| script.iter().any(|line| line.starts_with("paxosctl init"));
    let guides = Guide::all();
    let scripts: Vec<Vec<String>> =
        guides.iter().flat_map(Guide::scripts).filter(creates).collect();
    assert!(!scripts.is_empty(), "no guide has such a script");
    for script in scripts {
        let mut from = 0;
        for arguments in script.iter().filter_map(|line| line.strip_prefix("paxosctl ")) {
            let verb = arguments.split_whitespace().next().expect("a command has a verb");
            let place = test[from..].find(&format!("[\"{verb}\""));
            from += place.unwrap_or_else(|| panic!("five_minutes.rs does not run `{verb}` there"));
        }
    }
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

/// Covers the guides, the messages, the scripts and the workflows.
#[test]
fn xtask_accepts_every_command_that_is_named() {
    let places = [".ci", ".github", "config", "ctl", "deploy", "hosts", "monitoring", "node"];
    let mut calls = BTreeSet::from_iter(calls_of("cargo xtask"));
    for text in places.iter().flat_map(|place| texts(&checkout().join(place))) {
        for rest in text.split(concat!("cargo ", "xtask ")).skip(1) {
            let call = rest
                .split(['`', '"', '\n', '|', '&', ',', '\'', '{'])
                .next()
                .expect("a first part");
            calls.insert(call.trim_end_matches(['\\', ' ']).to_owned());
        }
    }
    assert!(calls.len() > 30, "only {calls:?} were found");
    for call in calls {
        let words = Vec::from_iter(call.split_whitespace().chain(["--help"]));
        let said = crate::dev_tools::xtask(&words);
        // The quoted or computed value of a known option was cut off above.
        let is_cut_off = said.stderr.contains("a value is required for");
        assert!(said.code == 0 || is_cut_off, "{call}: {}", said.stderr);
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
    crate::lab_site::Said::of(command.output().unwrap()).expect(0);
}

#[test]
fn links_lead_to_existing_files_and_sections() {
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

/// The design names files without links, relative to `node/` or to the checkout.
#[test]
fn design_names_existing_files() {
    let mut seen = 0;
    for page in Guide::in_folder("node/design") {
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

/// The page for students links each name of a function, type or scenario to its file.
#[test]
fn page_for_students_names_existing_code_and_scenarios() {
    let folder = checkout().join("node/paxos");
    let prose = Guide::read(folder.join("README.md")).prose();
    let mut seen = 0;
    for rest in prose.split("[`").skip(1) {
        let (name, rest) = rest.split_once("`](").expect("a link has a target");
        let link = rest.split(')').next().expect("a link has an end");
        if link.starts_with("tests/scripts/") {
            assert_eq!(link, format!("tests/scripts/{name}.txt"));
            assert!(folder.join(link).exists(), "there is no scenario {name}");
        } else if link.ends_with(".rs") && !link.ends_with(name) {
            let source = std::fs::read_to_string(folder.join(link)).expect("read a source file");
            let definitions = match name.split_once("::") {
                Some((owner, method)) => {
                    assert!(source.contains(&format!("impl {owner} {{")), "{link} lacks {name}");
                    vec![format!("fn {method}(")]
                }
                None => {
                    vec![format!("fn {name}("), format!("struct {name} "), format!("enum {name} ")]
                }
            };
            assert!(definitions.iter().any(|text| source.contains(text)), "{link} lacks {name}");
        } else {
            continue;
        }
        seen += 1;
    }
    assert!(seen > 80, "only {seen} names were found");
}

#[test]
fn indexes_list_all_their_pages() {
    for (index, folder) in INDEXES {
        let links = Guide::read(checkout().join(index)).links();
        for page in Guide::in_folder(folder) {
            let is_listed = links.iter().any(|(file, _)| *file == page.path);
            assert!(is_listed, "{index} does not list {}", page.path.display());
        }
    }
}

/// A guide in one file that links to some of its own sections has a table of contents.
#[test]
fn tables_of_contents_are_complete() {
    let guides = FOLDERS.into_iter().flat_map(Guide::in_folder);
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
