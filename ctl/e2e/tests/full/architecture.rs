//! Checks that the crates depend on each other only as ARCHITECTURE.md allows, that the modules of
//! each crate form layers, and that the protocol and the apply code are deterministic.

use std::collections::{BTreeMap, BTreeSet};

use syn::{ImplItem, Item, Type, UseTree};

use crate::make_target::checkout;
use crate::sources::{Package, Source};

/// Each crate's directory and name, and the crates that it may depend on outside of tests.
const CRATES: [(&str, &str, &[&str]); 29] = [
    (
        "ctl",
        "ctl",
        &[
            "api",
            "deploy",
            "gateway",
            "monitoring",
            "hosts",
            "config",
            "workload",
            "redis-client",
            "migration",
        ],
    ),
    ("ctl/migration", "migration", &["api", "redis-client", "resp"]),
    ("node/redis-client", "redis-client", &[]),
    ("node/gateway", "gateway", &["gateway-core", "certificate", "monitoring"]),
    ("node/gateway/core", "gateway-core", &["resp", "rules"]),
    (
        "ctl/e2e",
        "e2e",
        &["api", "config", "ctl", "deploy", "hosts", "workload", "redis-client", "test-support"],
    ),
    ("ctl/e2e/quick", "e2e-quick", &[]),
    ("node/workload", "workload", &["redis-client"]),
    (
        "ctl/xtask",
        "xtask",
        &["api", "ctl", "bench", "lab", "deploy", "hosts", "config", "workload", "redis-client"],
    ),
    ("ctl/bench", "bench", &["workload", "redis-client"]),
    ("hosts/lab", "lab", &["hosts", "config"]),
    ("config/test-support", "test-support", &[]),
    (
        "deploy",
        "deploy",
        &["rules", "api", "hosts", "config", "certificate", "monitoring", "paxos-host"],
    ),
    ("node/service", "service", &["api", "gateway", "config", "certificate", "monitoring"]),
    ("deploy/host", "paxos-host", &["api", "config"]),
    (
        "node",
        "node",
        &[
            "api",
            "paxos",
            "journal",
            "store",
            "rules",
            "config",
            "certificate",
            "monitoring",
            "service",
            "monitor-service",
        ],
    ),
    ("node/store", "store", &["lua", "resp", "rules", "config"]),
    ("node/resp", "resp", &[]),
    ("node/lua", "lua", &["resp"]),
    ("node/paxos", "paxos", &["rules"]),
    ("node/journal", "journal", &["rules"]),
    ("node/journal/tests/faulty_disk", "faulty_disk", &["journal"]),
    ("node/rules", "rules", &[]),
    ("hosts", "hosts", &["api", "config"]),
    ("config", "config", &[]),
    ("config/api", "api", &[]),
    ("config/certificate", "certificate", &[]),
    ("monitoring", "monitoring", &["api", "config"]),
    ("monitoring/service", "monitor-service", &["api", "certificate", "monitoring", "service"]),
];

#[test]
fn crate_dependencies_match_the_architecture() {
    for Package { name, manifest_path, dependencies, .. } in Package::all() {
        let row = CRATES.iter().find(|(_, listed, _)| *listed == name);
        let (directory, _, allowed) =
            row.unwrap_or_else(|| panic!("`CRATES` does not list {name}"));
        assert_eq!(manifest_path, checkout().join(directory).join("Cargo.toml"));
        for used in dependencies {
            if used.path.is_some() && used.kind.as_deref() != Some("dev") {
                assert!(allowed.contains(&&*used.name), "{name} must not use {}", used.name);
            }
            let is_in_ctl = used.path.is_some_and(|path| path.starts_with(checkout().join("ctl")));
            assert!(!is_in_ctl || directory.starts_with("ctl"), "{name} uses {}", used.name);
        }
    }
}

/// Modules, crates and functions that can give different results on different nodes. Clippy forbids
/// individual types and methods (`node/clippy.toml`), but it cannot forbid a whole module.
const NONDETERMINISTIC: &[&str] = &[
    "std::env",
    "std::fs",
    "std::io",
    "std::net",
    "std::process",
    "std::thread",
    "std::time",
    "getrandom",
    "hashbrown",
    "rand",
    "rustix",
    "tokio",
    "clock_gettime",
    "option_env",
    "setlocale",
    "to_lowercase",
    "to_uppercase",
];

/// True if `path` contains `part` as whole segments.
fn has(path: &str, part: &str) -> bool {
    path.contains(part) && format!("::{path}::").contains(&format!("::{part}::"))
}

/// Returns the segment of `path` that follows `parent`.
fn child<'a>(parent: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(parent)?.strip_prefix("::")?.split("::").next()
}

/// Returns the files of `modules`, which are children of `parent`.
fn select<'a>(sources: &'a [Source], parent: &str, modules: &[&str]) -> Vec<&'a Source> {
    let mut selected = Vec::new();
    for module in modules {
        let is_inside = |source: &&Source| child(parent, &source.module) == Some(module);
        assert!(sources.iter().any(|it| is_inside(&it)), "there is no {parent}::{module}");
        selected.extend(sources.iter().filter(is_inside));
    }
    selected
}

fn forbid(source: &Source, name: &str) {
    assert!(!source.paths.iter().any(|path| has(path, name)), "{} uses {name}", source.module);
}

#[test]
fn the_protocol_has_no_io_no_clock_and_no_threads() {
    for source in Package::named("paxos").sources() {
        for name in NONDETERMINISTIC {
            forbid(&source, name);
        }
    }
}

/// PITFALLS 40: all nodes must compute the same result from a log entry. The result must not depend
/// on the machine, the time, or anything that the process did earlier.
#[test]
fn apply_code_uses_nothing_that_differs_between_nodes() {
    let [node, lua, store] = ["node", "lua", "store"].map(|name| Package::named(name).sources());
    let modules = ["log", "wire"];
    let mut of_node = select(&node, "crate", &modules);
    // This module is exempt: only the leader computes the log time, which it then records in the
    // entry.
    of_node.retain(|source| source.module != "crate::log::time");
    for source in &of_node {
        for used in source.paths.iter().filter_map(|path| child("crate", path)) {
            let is_type = used.starts_with(char::is_uppercase);
            assert!(is_type || modules.contains(&used), "{} uses {used}", source.module);
        }
    }

    let mut found = BTreeSet::new();
    for Source { module, paths, strings, .. } in lua.iter().chain(&store).chain(of_node) {
        assert!(!strings.iter().any(|it| it.contains(":p}")), "{module} prints an address");
        for name in NONDETERMINISTIC.iter().chain(&["wall_ms", "mono_us", "spawn"]) {
            if paths.iter().any(|path| has(path, name)) {
                found.insert((module.as_str(), *name));
            }
        }
    }
    let allowed = [
        // Used only to format Lua text into an in-memory buffer.
        ("crate::replies", "std::io"),
        // Used only to read the error of a failed system call.
        ("crate::vm::machine", "std::io"),
        // Borsh uses the `std::io` traits to read and write in-memory buffers.
        ("crate::wire::hello", "std::io"),
        ("crate::wire::record", "std::io"),
        // This thread only frees memory.
        ("crate::keyspace::table", "std::thread"),
        ("crate::keyspace::table", "spawn"),
        // Used only for the `Duration` type, which holds the uptime and wall clock time that
        // replies report.
        ("crate::spec::context", "std::time"),
    ];
    assert_eq!(found, BTreeSet::from(allowed));
}

/// The consensus side treats commands as opaque bytes, and the data side knows nothing about
/// ballots or peers.
#[test]
fn consensus_and_data_sides_are_independent() {
    let mut node = Package::named("node").sources();
    for source in &mut node {
        // `Frame::Message` is a Pub/Sub message, not the Paxos `Message` that is forbidden below.
        source.paths.retain(|path| !path.ends_with("Frame::Message"));
    }
    let of_data = ["data", "data_thread"];
    let of_consensus = ["consensus", "consensus_thread", "peers", "disk", "snapshot"];
    for source in select(&node, "crate", &of_consensus) {
        for module in of_data {
            forbid(source, &format!("crate::{module}"));
        }
    }
    for source in select(&node, "crate", &of_data) {
        for module in of_consensus {
            forbid(source, &format!("crate::{module}"));
        }
        for name in ["Replica", "Ballot", "Message", "Envelope"] {
            forbid(source, name);
        }
    }
}

#[test]
fn modules_import_only_modules_of_lower_layers() {
    let mut found = Vec::new();
    for package in Package::all() {
        for import in cycles(imports(&package.sources(), "crate")) {
            found.push(format!("{}: {import}", package.name));
        }
    }
    assert!(found.is_empty(), "modules import each other: {found:#?}");
}

/// A method call needs no import, so an `impl` spread over many files can hide a cycle from the
/// import test above. This test therefore also follows method calls.
#[test]
fn data_side_files_have_no_call_cycles() {
    let node = Package::named("node").sources();
    let mut files = select(&node, "crate", &["data"]);
    files.retain(|source| !methods_of_data(source).is_empty());
    let mut uses = Uses::new();
    for callee in &files {
        let methods = methods_of_data(callee);
        for caller in &files {
            let [from, to] =
                [caller, callee].map(|it| child("crate::data", &it.module).unwrap_or("data"));
            for (receiver, method) in &caller.calls {
                if matches!(receiver.as_str(), "self" | "data") && methods.contains(method) {
                    uses.insert((from, to), format!("{} calls {method}", caller.module));
                }
            }
        }
    }
    assert!(uses.contains_key(&("requests", "dispatch")), "the test finds no calls: {uses:?}");
    uses.extend(imports(&node, "crate::data"));
    let found = cycles(uses);
    assert!(found.is_empty(), "files of the data side use each other: {found:#?}");

    let parts = [
        "background",
        "batching",
        "blocking",
        "clients",
        "reply_cache",
        "retry_seeds",
        "pubsub",
        "monitors",
        "reads",
        "tracking",
        "users",
    ];
    for source in select(&node, "crate::data", &parts) {
        forbid(source, "Data");
    }
    // This module names enum variants such as `Limit::Data`, so only the full path is forbidden.
    for source in select(&node, "crate::data", &["route"]) {
        forbid(source, "crate::data::Data");
    }
}

fn methods_of_data(source: &Source) -> Vec<String> {
    let mut methods = Vec::new();
    for item in &source.items {
        if let Item::Impl(block) = item
            && matches!(&*block.self_ty, Type::Path(it) if it.path.is_ident("Data"))
        {
            methods.extend(block.items.iter().filter_map(|item| match item {
                ImplItem::Fn(method) => Some(method.sig.ident.to_string()),
                _ => None,
            }));
        }
    }
    methods
}

/// Dependency edges: maps each pair (module, module that it uses) to one example of that use.
type Uses<'a> = BTreeMap<(&'a str, &'a str), String>;

/// Finds the imports between the children of the module `parent`.
fn imports<'a>(sources: &'a [Source], parent: &str) -> Uses<'a> {
    let mut uses = Uses::new();
    for source in sources {
        let Some(from) = child(parent, &source.module) else { continue };
        for path in &source.paths {
            let Some(name) = child(parent, path) else { continue };
            let to = origin(sources, parent, name).unwrap_or(name);
            uses.insert((from, to), format!("{} uses {path}", source.module));
        }
    }
    uses
}

/// Returns the child module from which `parent` re-exports `name`.
fn origin<'a>(sources: &'a [Source], parent: &str, name: &str) -> Option<&'a str> {
    let mut items = sources.iter().filter(|it| it.module == parent).flat_map(|it| &it.items);
    items.find_map(|item| {
        let Item::Use(syn::ItemUse { tree: UseTree::Path(path), .. }) = item else { return None };
        let module = format!("{parent}::{}", path.ident);
        let source = sources.iter().find(|it| it.module == module)?;
        child(parent, &source.module).filter(|_| exports(&path.tree, source, name))
    })
}

fn exports(tree: &UseTree, source: &Source, name: &str) -> bool {
    match tree {
        UseTree::Path(it) => exports(&it.tree, source, name),
        UseTree::Group(it) => it.items.iter().any(|tree| exports(tree, source, name)),
        UseTree::Name(it) => it.ident == name,
        UseTree::Rename(it) => it.rename == name,
        // A glob exports whatever the module defines publicly, so look for three tokens such as
        // `pub struct Name`.
        UseTree::Glob(_) => source.paths.windows(3).any(|it| it[0] == "pub" && it[2] == name),
    }
}

/// Repeatedly removes edges that cannot be part of a cycle, because nothing uses their source or
/// their target uses nothing. Returns the example of each remaining edge.
fn cycles(mut uses: Uses) -> Vec<String> {
    loop {
        let count = uses.len();
        let (users, used): (BTreeSet<&str>, BTreeSet<&str>) = uses.keys().copied().unzip();
        uses.retain(|(from, to), _| from != to && used.contains(from) && users.contains(to));
        if uses.len() == count {
            return uses.into_values().collect();
        }
    }
}

#[test]
fn every_form_of_import_closes_a_cycle_except_in_tests() {
    for (form, length) in [
        ("use crate::{d::{D, E}, a};", 3),
        ("use super::super::a::*;", 3),
        ("use crate::A;", 3),
        ("use crate::f;", 3),
        ("fn g() { assert!(crate::a::f::<u8>()) }", 3),
        ("#[cfg(test)] mod tests {} use crate::a;", 3),
        ("#[cfg(test)] mod tests { use crate::a; }", 0),
        ("use super::a; use crate::d::{a, D}; // use crate::a;", 0),
    ] {
        let sources = [
            Source::parse("crate", "pub use a::{A, B}; pub use a::*;"),
            Source::parse("crate::a", "use crate::b; pub fn f() {}"),
            Source::parse("crate::b", "use super::c;"),
            Source::parse("crate::c::inner", form),
        ];
        assert_eq!(cycles(imports(&sources, "crate")).len(), length, "{form}");
    }
}
