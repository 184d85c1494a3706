//! Checks that the crates depend on each other only as ARCHITECTURE.md allows, that the modules of
//! each crate form layers, and that the protocol and the apply code use nothing that they must not
//! use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const CRATES: [(&str, &str, &[&str]); 25] = [
    (
        "ctl",
        "ctl",
        &[
            "deploy",
            "gateway",
            "migration",
            "monitoring",
            "hosts",
            "config",
            "proof",
            "redis-client",
        ],
    ),
    ("ctl/client", "redis-client", &[]),
    ("ctl/gateway", "gateway", &["gateway-core", "certificate", "monitoring"]),
    ("ctl/gateway/core", "gateway-core", &["resp", "rules"]),
    ("ctl/migration", "migration", &["redis-client", "resp"]),
    ("ctl/proof", "proof", &["redis-client"]),
    (
        "ctl/dev",
        "paxos-dev",
        &[
            "ctl",
            "bench",
            "lab",
            "deploy",
            "monitoring",
            "hosts",
            "config",
            "proof",
            "redis-client",
        ],
    ),
    ("ctl/dev/bench", "bench", &["proof", "redis-client"]),
    ("ctl/dev/lab", "lab", &["hosts", "config"]),
    ("ctl/dev/wait", "wait", &[]),
    ("deploy", "deploy", &["hosts", "config", "certificate", "monitoring", "paxos-host"]),
    ("deploy/companion", "companion", &["gateway", "config", "certificate", "monitoring"]),
    ("deploy/host", "paxos-host", &["config"]),
    (
        "node",
        "node",
        &["paxos", "journal", "store", "rules", "config", "certificate", "monitoring", "companion"],
    ),
    ("node/store", "store", &["lua", "resp", "rules", "config"]),
    ("node/resp", "resp", &[]),
    ("node/lua", "lua", &["resp"]),
    ("node/paxos", "paxos", &["rules"]),
    ("node/journal", "journal", &["rules"]),
    ("node/journal/tests/faulty_disk", "faulty_disk", &["journal"]),
    ("node/rules", "rules", &[]),
    ("hosts", "hosts", &["config", "monitoring"]),
    ("config", "config", &[]),
    ("config/certificate", "certificate", &[]),
    ("monitoring", "monitoring", &[]),
];

/// Returns the names in `[dependencies]` of a manifest. Dependencies that only tests use are
/// ignored.
fn dependencies(manifest: &Path) -> BTreeSet<String> {
    let text = std::fs::read_to_string(manifest).expect("read a manifest of the workspace");
    let table: toml::Table = text.parse().expect("a manifest is TOML");
    let dependencies = table["dependencies"].as_table().expect("a table of dependencies");
    dependencies.keys().cloned().collect()
}

#[test]
fn crates_import_each_other_as_the_floor_plan_says() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("ctl lies in the workspace");
    let ours: BTreeSet<&str> = CRATES.iter().map(|(_, name, _)| *name).collect();
    for (folder, name, allowed) in CRATES {
        let all = dependencies(&root.join(folder).join("Cargo.toml"));
        let found: BTreeSet<&str> =
            all.iter().map(String::as_str).filter(|name| ours.contains(name)).collect();
        let allowed: BTreeSet<&str> = allowed.iter().copied().collect();
        let unplanned: Vec<_> = found.difference(&allowed).collect();
        assert!(unplanned.is_empty(), "{name} imports {unplanned:?}, which the floor plan forbids");
    }
}

/// Returns the names and texts of all files below `place`, a path in the workspace.
fn sources(place: &str) -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("ctl lies in the workspace");
    let mut found = Vec::new();
    let mut places = vec![root.join(place)];
    while let Some(path) = places.pop() {
        if path.is_dir() {
            let entries = std::fs::read_dir(path).expect("list sources");
            places.extend(entries.map(|entry| entry.expect("list sources").path()));
        } else {
            let text = std::fs::read_to_string(&path).expect("read a source");
            let name = path.strip_prefix(root).expect("it lies in the workspace");
            found.push((name.display().to_string(), text));
        }
    }
    found
}

#[test]
fn the_protocol_has_no_io_no_clock_and_no_threads() {
    let banned = ["std::fs", "std::io", "std::net", "std::thread", "std::time", "tokio", "rand::"];
    let sources = sources("node/paxos/src");
    for (name, text) in &sources {
        for word in banned {
            assert!(!text.contains(word), "{name} mentions {word}");
        }
    }
    assert!(sources.len() > 8, "only {} files were looked at", sources.len());
}

/// The files with the state machine and everything that it calls. This code computes the effect of
/// a log entry.
const APPLY: [&str; 4] = ["node/lua/src", "node/store/src", "node/src/log", "node/src/wire.rs"];

/// The modules of `node` that the files in [`APPLY`] may import.
const APPLY_MAY_NAME: [&str; 2] = ["wire", "log"];

/// Words that the files in [`APPLY`] must not contain, except for the uses in [`ALLOWED`]. Each
/// word names something, such as a clock, that could make two nodes compute different states from
/// the same log.
const NOT_THE_SAME_EVERYWHERE: [(&str, &[&str]); 6] = [
    ("a clock", &["std::time", "SystemTime", "Instant", "clock_gettime", "wall_ms", "mono_us"]),
    (
        "an order that depends on a seed",
        &["HashMap", "HashSet", "RandomState", "hashbrown", "BuildHasher", "{:p}"],
    ),
    (
        "the mathematical functions of the system, whose results differ (use the crate `libm`)",
        &[
            ".sin()", ".cos()", ".tan()", ".asin()", ".acos()", ".ln()", ".log2()", ".log10()",
            ".exp()", "powf", "powi",
        ],
    ),
    ("text by a locale or by a table that grows", &["setlocale", "to_lowercase", "to_uppercase"]),
    ("threads or the environment", &["thread", "spawn", "std::env", "std::process", "option_env"]),
    (
        "chance or the world outside",
        &["rand", "getrandom", "std::fs", "std::io", "std::net", "tokio", "rustix"],
    ),
];

/// Uses of forbidden words that are allowed. Each entry has the file, the word, and the reason why
/// this use does not affect the state.
const ALLOWED: [(&str, &str, &str); 6] = [
    ("node/store/src/commands/client.rs", "thread", "the name of a field of `CLIENT LIST`"),
    ("node/lua/src/vm/value.rs", "thread", "the name of a type of Lua"),
    ("node/lua/src/replies.rs", "std::io", "formats text into memory"),
    ("node/store/src/keyspace/table.rs", "thread", "only frees memory"),
    ("node/store/src/keyspace/table.rs", "spawn", "only frees memory"),
    ("node/store/src/spec/context.rs", "std::time", "how long a connection waits"),
];

/// Replaces comment lines, and items that are only compiled for tests, by empty lines.
fn code(text: &str) -> String {
    let mut code = String::new();
    let mut skipped_indent = None;
    for line in text.lines() {
        let indent = line.len() - line.trim_start().len();
        if line.trim() == "#[cfg(test)]" {
            skipped_indent = Some(indent);
        } else if skipped_indent == Some(indent)
            && (line.trim() == "}" || line.ends_with([';', ',']))
        {
            skipped_indent = None;
        } else if skipped_indent.is_none() && !line.trim_start().starts_with("//") {
            code.push_str(line);
        }
        code.push('\n');
    }
    code
}

/// True if `code` contains `word`, and not only as part of a longer word.
fn names(code: &str, word: &str) -> bool {
    code.match_indices(word).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        let behind = code[at + word.len()..].chars().next();
        (word.starts_with('.') || !before.is_some_and(is_part_of_word))
            && !behind.is_some_and(is_part_of_word)
    })
}

/// PITFALLS 40: all nodes must compute the same result from a log entry. The result must not depend
/// on the machine, the time, or earlier work of the process.
#[test]
fn apply_code_uses_nothing_that_differs_between_nodes() {
    let mut looked_at = 0;
    let mut allowed_for = BTreeSet::new();
    for (name, text) in APPLY.into_iter().flat_map(sources) {
        let is_test = name.ends_with("tests.rs") || name.contains("/tests/");
        // Only the leader computes the time, before it writes it into an entry.
        let is_not_applied = ["log/time.rs", "order/model.rs"].iter().any(|it| name.ends_with(it));
        if is_test || is_not_applied || !name.ends_with(".rs") {
            continue;
        }
        looked_at += 1;
        let code = code(&text);
        for (kind, words) in NOT_THE_SAME_EVERYWHERE {
            for word in words.iter().filter(|word| names(&code, word)) {
                let is_allowed =
                    |(file, allowed, _): &&(&str, &str, &str)| *file == name && allowed == word;
                let Some((file, word, _)) = ALLOWED.iter().find(is_allowed) else {
                    panic!("{name} mentions {word}: apply must not depend on {kind}")
                };
                allowed_for.insert((*file, *word));
            }
        }
        if !name.starts_with("node/src/") {
            continue;
        }
        for (_, module) in names_behind("crate::", &code) {
            assert!(
                APPLY_MAY_NAME.contains(&module) || module.starts_with(char::is_uppercase),
                "{name} uses the module {module}: check that it works in the same way on every node"
            );
        }
    }
    assert!(looked_at > 30, "only {looked_at} files were looked at");
    for (file, word, why) in ALLOWED {
        assert!(allowed_for.contains(&(file, word)), "{file} does not need {word} any more: {why}");
    }
}

/// The consensus half treats commands as bytes, and the data half knows no ballots and no peers.
#[test]
fn halves_of_the_node_do_not_know_each_other() {
    let of_data = ["data", "data_thread"];
    let of_consensus = ["consensus", "consensus_thread", "peers", "disk", "snapshot"];
    for (modules, banned, words) in [
        (&of_consensus[..], &of_data[..], &[][..]),
        (&of_data[..], &of_consensus[..], &["Replica", "Ballot", "Message", "Envelope"][..]),
    ] {
        for (name, text) in sources("node/src") {
            let file = &name["node/src/".len()..];
            if !modules.contains(&module_of(file).as_str()) || file.contains("tests") {
                continue;
            }
            // This message is for a subscriber, not for a peer.
            let code = code(&text).replace("Frame::Message", "");
            for (_, module) in names_behind("crate::", &code) {
                assert!(!banned.contains(&module), "{name} uses the module {module}");
            }
            for word in words {
                assert!(!names(&code, word), "{name} mentions {word}");
            }
        }
    }
}

/// The imports between the top-level modules of a crate must not form a cycle, not even through
/// several modules.
#[test]
fn modules_import_only_modules_of_lower_layers() {
    for (folder, name, _) in CRATES {
        let src = format!("{folder}/src/");
        let in_src = |(file, text): (String, String)| (file[src.len()..].to_owned(), text);
        let sources: Vec<_> = sources(&src).into_iter().map(in_src).collect();
        let cycle = cycle(imports(&sources));
        assert!(cycle.is_empty(), "modules of {name} import each other:\n{}", cycle.join("\n"));
    }
}

/// One `impl` in many files can hide a circle from the test above, because a call needs no import.
#[test]
fn files_of_the_data_half_call_each_other_in_one_direction() {
    let mut files = sources("node/src/data");
    files.extend(sources("node/src/data.rs"));
    let uses = uses_in_data_half(&files);
    assert!(uses["requests"].contains_key("dispatch"), "the test finds no calls: {uses:?}");
    let found = cycle(uses);
    assert!(found.is_empty(), "files of the data half use each other:\n{}", found.join("\n"));

    let parts = [
        "batching",
        "blocking",
        "clients",
        "kept_replies",
        "messages",
        "monitors",
        "reads",
        "tracking",
        "trials",
    ];
    for (file, text) in &files {
        let is_part = parts.contains(&module_in_data_half(file).as_str());
        assert!(!is_part || !names(&code(text), "Data"), "{file} must not know `Data`");
    }

    files.push(("node/src/data/route.rs".into(), "\nimpl Data { self\n.retry_held() }".into()));
    assert!(!cycle(uses_in_data_half(&files)).is_empty(), "the test misses a call upwards");
}

#[test]
fn each_wait_in_the_design_names_a_test() {
    let (_, design) = sources("node/DESIGN.md").remove(0);
    let (_, table) = design.split_once("| the request waits for |").expect("a table of waits");
    let files = [
        "node/src",
        "node/tests/exactly_once",
        "node/tests/sockets",
        "node/tests/follower_reads.rs",
    ];
    let tests: String = files.into_iter().flat_map(sources).map(|(_, text)| text).collect();
    for row in table.lines().skip(2).take_while(|line| !line.is_empty()) {
        let name = row.rsplit('`').nth(1).unwrap_or(row);
        assert!(tests.contains(&format!("fn {name}()")), "no such test: {row}");
    }
}

fn module_in_data_half(file: &str) -> String {
    file.strip_prefix("node/src/data/").map_or("data".to_owned(), module_of)
}

/// Finds the imports between the modules of the data half, and their calls of methods of `Data`.
fn uses_in_data_half(files: &[(String, String)]) -> Imports {
    let mut below_data = Vec::new();
    let mut blocks = Vec::new();
    for (file, text) in files {
        if let Some(path) = file.strip_prefix("node/src/data/") {
            let text = text.replace("crate::", "node::").replace("node::data::", "crate::");
            below_data.push((path.to_owned(), text));
        }
        for rest in code(text).split("\nimpl Data {").skip(1) {
            let block = rest.split("\n}").next().unwrap_or_default();
            blocks.push((module_in_data_half(file), block.to_owned()));
        }
    }
    let mut uses = imports(&below_data);
    for (caller, calls) in &blocks {
        let calls: String = calls.split_whitespace().collect();
        for (callee, methods) in blocks.iter().filter(|(callee, _)| callee != caller) {
            for (_, method) in names_behind("fn ", methods) {
                if ["self.", "data."].iter().any(|it| calls.contains(&format!("{it}{method}("))) {
                    let of_caller = uses.entry(caller.clone()).or_default();
                    of_caller.entry(callee.clone()).or_default().push(method.to_owned());
                }
            }
        }
    }
    uses
}

/// The modules that each module imports, with the places of these imports.
type Imports = BTreeMap<String, BTreeMap<String, Vec<String>>>;

/// Finds the imports between the top-level modules of a crate. Ignores code that is only compiled
/// for tests. `sources` has the path below `src` and the text of each file.
fn imports(sources: &[(String, String)]) -> Imports {
    let is_root = |file: &str| matches!(file, "lib.rs" | "main.rs");
    let is_test = |file: &str| file.ends_with("tests.rs") || file.contains("tests/");
    let files = || sources.iter().filter(|(file, _)| !is_root(file) && !is_test(file));
    // Maps each name that can follow `crate::` in an import to the module that contains it.
    let mut modules: BTreeMap<String, String> =
        files().map(|(file, _)| (module_of(file), module_of(file))).collect();
    for (_, root) in sources.iter().filter(|(file, _)| is_root(file)) {
        let exports = exports(&code(root), sources);
        modules.extend(exports);
    }
    let mut imports = Imports::new();
    for (file, text) in files() {
        let importing = module_of(file);
        // The number of `super::` that lead from this file to the root of the crate: one for `a.rs`
        // and `a/mod.rs`, two for `a/b.rs`.
        let depth = file.trim_end_matches("/mod.rs").split('/').count();
        let code = code(text);
        for (at, name) in
            names_behind("crate::", &code).chain(names_behind(&"super::".repeat(depth), &code))
        {
            if let Some(imported) = modules.get(name).filter(|imported| **imported != importing) {
                let line = code[..at].matches('\n').count() + 1;
                let of_module = imports.entry(importing.clone()).or_default();
                of_module
                    .entry(imported.clone())
                    .or_default()
                    .push(format!("{file}:{line} ({name})"));
            }
        }
    }
    imports
}

fn module_of(file: &str) -> String {
    file.split(['/', '.']).next().unwrap_or_default().to_owned()
}

/// Returns the names that the root of a crate exports from its modules, each with its module.
fn exports(root: &str, sources: &[(String, String)]) -> Vec<(String, String)> {
    let mut exports = Vec::new();
    for statement in root.split("pub use ").skip(1) {
        let path = statement.split(';').next().unwrap_or_default();
        let Some((module, items)) = path.split_once("::") else { continue };
        let mut names: Vec<&str> = words(items).collect();
        if items == "*" {
            let of_module = sources.iter().filter(|(file, _)| module_of(file) == module);
            let lines = of_module.flat_map(|(_, text)| text.lines());
            names = lines.filter_map(|line| words(line.strip_prefix("pub ")?).nth(1)).collect();
        }
        exports.extend(names.into_iter().map(|name| (name.to_owned(), module.to_owned())));
    }
    exports
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c| !is_part_of_word(c)).filter(|word| !word.is_empty())
}

fn is_part_of_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Returns the names that directly follow `prefix` in `code`, with their positions. Braces can
/// contain several such names: `crate::{a::{B, C}, d}` has `a` and `d` after the prefix `crate::`.
fn names_behind<'a>(prefix: &str, code: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
    let is_whole =
        |at: usize| !code[..at].ends_with(|c| is_part_of_word(c) || c == ':' || c == '$');
    let starts = code.match_indices(prefix).filter(move |(at, _)| is_whole(*at));
    let starts: Vec<usize> = starts.map(|(at, found)| at + found.len()).collect();
    starts.into_iter().flat_map(|start| {
        let (mut names, mut at, mut depth, mut is_name) = (Vec::new(), start, 0, true);
        while let Some(c) = code[at..].chars().next() {
            let length = code[at..].find(|c| !is_part_of_word(c)).unwrap_or(code.len() - at);
            if length > 0 && is_name {
                names.push((at, &code[at..at + length]));
            }
            match c {
                '{' => depth += 1,
                '}' => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                break;
            }
            is_name = depth == 1 && (matches!(c, '{' | ',') || is_name && c.is_whitespace());
            at += length.max(c.len_utf8());
        }
        names
    })
}

/// Describes a cycle of imports, with one line for each of its modules. Returns no lines if there
/// is no cycle.
fn cycle(mut imports: Imports) -> Vec<String> {
    // A module that imports no other module cannot be part of a cycle. Remove such modules
    // repeatedly, until each remaining module imports another remaining module.
    let mut count = usize::MAX;
    while imports.len() < count {
        count = imports.len();
        let left: BTreeSet<String> = imports.keys().cloned().collect();
        imports
            .values_mut()
            .for_each(|imported| imported.retain(|module, _| left.contains(module)));
        imports.retain(|_, imported| !imported.is_empty());
    }
    // Each remaining module imports another one, so following the imports leads into a cycle.
    let mut path: Vec<&String> = Vec::new();
    let Some(mut module) = imports.keys().next() else { return Vec::new() };
    while !path.contains(&module) {
        path.push(module);
        module = imports[module].keys().next().expect("it imports a module");
    }
    let describe = |module: &String| {
        let (imported, places) = imports[module].first_key_value().expect("it imports a module");
        format!("{module} imports {imported}: {}", places.join(", "))
    };
    path.into_iter().skip_while(|first| *first != module).map(describe).collect()
}

fn cycle_in(sources: &[(&str, &str)]) -> Vec<String> {
    let owned = |(file, text): &(&str, &str)| ((*file).to_owned(), (*text).to_owned());
    cycle(imports(&sources.iter().map(owned).collect::<Vec<_>>()))
}

#[test]
fn a_cycle_is_found_in_every_form_of_import() {
    let forms = [
        "use crate::a::A;",
        "use crate::{c::{D, E}, a};",
        "use crate::{\n    c,\n    a::A,\n};",
        "use super::a;",
        "use crate::A;",
        "use crate::f;",
        "fn g() { crate::a::f() }",
    ];
    for form in forms {
        let root = ("lib.rs", "pub use a::{A, B};\npub use a::*;");
        let a = ("a.rs", "use crate::c;\npub fn f() {}");
        let found = cycle_in(&[root, a, ("b.rs", form), ("c.rs", "use crate::b;")]);
        assert_eq!(found.len(), 3, "{form}: {found:?}");
        assert!(found.iter().any(|line| line.starts_with("b imports a: b.rs:")), "{found:?}");
    }
    let nested = [("a/b/c.rs", "use super::super::super::d;"), ("d.rs", "\nuse crate::a;")];
    assert_eq!(cycle_in(&nested), ["a imports d: a/b/c.rs:1 (d)", "d imports a: d.rs:2 (a)"]);
}

#[test]
fn layers_and_imports_of_tests_are_no_cycle() {
    let sources = [
        ("main.rs", "use crate::a;"),
        ("a.rs", "// use crate::b;\nuse crate::c::{b, D};\nuse super::c;"),
        ("a/inner.rs", "use super::b;\nuse crate::a::A;"),
        ("b.rs", "use crate::a;\nuse crate::c;"),
        ("c.rs", "#[cfg(test)]\nmod tests {\n    use crate::b;\n}\n#[cfg(test)]\nuse crate::a;"),
        ("c/tests.rs", "use crate::a;"),
    ];
    assert_eq!(cycle_in(&sources), Vec::<String>::new());
}
