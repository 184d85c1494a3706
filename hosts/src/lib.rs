//! Reads and validates a cluster's inventory.
//!
//! An inventory is a TOML file (or JSON with the same schema) that the operator keeps in git. It
//! lists the nodes, the machines they run on, how to reach those machines over ssh, and the
//! security settings.
//!
//! [`load`] fills in all defaults. If the inventory is invalid, it returns *all* [`Problems`] at
//! once. Unknown keys are errors, so that a typo such as `max_lag_slot` is not silently ignored.

use std::path::{Path, PathBuf};

mod alerts;
mod backup;
mod check;
pub mod edit;
mod json;
mod model;
mod read;
mod secret;
mod select;
mod ssh_address;
mod tls;
mod user;
mod validate;

pub use backup::Backup;
use config::reader::{Findings, Section};
use config::spanned::{self, Spanned};
pub use config::{ClientSecurity, PeerSecurity, Problems, Role as MemberRole, Security, Severity};
use config::{NOWHERE, Problem};
pub use model::{
    Alerts, Binary, Cluster, ConfigChoice, CustomFileKind, Guard, Host, HostKeys, Inventory,
    Limits, Monitor, Monitoring, Role, RoleSettings, Ssh, Supervisor, endpoint, is_loopback,
    is_same_address,
};
pub use select::{Selection, SelectionError};
pub use ssh_address::SshAddress;
pub use tls::{Certificates, Tls};
pub use user::User;
pub use validate::{cluster_name, host_dir};

/// Reads the inventory at `path`. The path `-` means standard input.
pub fn load(path: impl AsRef<Path>) -> Result<Inventory, Problems> {
    read_file(path.as_ref(), SshKeys::Checked)
}

/// Like [`load`], but the ssh keys need not exist on this machine.
pub fn load_without_keys(path: impl AsRef<Path>) -> Result<Inventory, Problems> {
    read_file(path.as_ref(), SshKeys::Ignored)
}

#[derive(Clone, Copy, PartialEq)]
enum SshKeys {
    Checked,
    Ignored,
}

fn read_file(path: &Path, keys: SshKeys) -> Result<Inventory, Problems> {
    let current_dir = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
    let (read, origin, directory) = if path == Path::new("-") {
        (config::text::read_from(std::io::stdin()), "stdin".to_owned(), current_dir.clone())
    } else {
        let directory = current_dir.join(path.parent().unwrap_or(&current_dir));
        (config::text::read(path), path.display().to_string(), directory)
    };
    let text = read.map_err(|error| read_error(&origin, &error))?;
    let mut inventory = parse_with(&text, &origin, &directory, keys)?;
    // Name the file after the inventory if possible. Two inventories in one directory can have the
    // same cluster name, as in a restore drill.
    if let Some(Tls { certificates: Certificates::Automatic { ca, .. }, .. }) = &mut inventory.tls
        && path.is_file()
    {
        *ca = current_dir.join(path).with_extension("ca.pem");
    }
    Ok(inventory)
}

/// Parses the operator's inventory. `origin` identifies it in messages. Relative paths are resolved
/// against `directory`.
pub fn parse(text: &str, origin: &str, directory: &Path) -> Result<Inventory, Problems> {
    parse_with(text, origin, directory, SshKeys::Checked)
}

fn parse_with(
    text: &str,
    origin: &str,
    directory: &Path,
    keys: SshKeys,
) -> Result<Inventory, Problems> {
    let root = parse_tree(text).map_err(|errors| Problems::new(origin, text, errors))?;
    let findings = Findings::default();
    let read = |root: &Section<'_>| {
        let draft = read::read(root, directory);
        check::check(&draft, keys, &findings);
        draft.inventory
    };
    let inventory = Section::read("the inventory", &root, &findings, read);
    let pinned = inventory.as_ref().and_then(|it| it.cluster.release.as_ref());
    let own: semver::Version = env!("CARGO_PKG_VERSION").parse().expect("cargo checks the version");
    if let Some(pinned) = pinned.filter(|it| **it > own && findings.has_errors_in(&(0..text.len())))
    {
        let message = format!("the inventory is for release {pinned}, but this paxosctl is {own}");
        let hint = format!("use paxosctl {pinned}, which may accept what this one rejects");
        findings.add(Problem::error(root.span_of("cluster.release"), message).hint(hint));
    }
    let (inventory, warnings) = findings.into_result(inventory, origin, text)?;
    Ok(Inventory { origin: origin.to_owned(), text: text.to_owned(), warnings, ..inventory })
}

/// Returns the hosts listed in the copy of the inventory that `up` saved on a host. Use only their
/// names, ids and addresses, because that host may be compromised. The copy is not validated,
/// because it may describe an earlier state of the cluster.
pub fn hosts_from_saved_copy(text: &str) -> Vec<Host> {
    let hosts = read_saved_copy(text).map(|copy| copy.hosts).unwrap_or_default();
    hosts.into_iter().map(|host| Host { ssh: Ssh::new("/dev/null".into()), ..host }).collect()
}

/// Returns the gateways and the monitor in a saved copy of the inventory of `cluster`. Never connect
/// to them, because the host that saved the copy may be compromised.
pub fn services_from_saved_copy(text: &str, cluster: &str) -> Vec<Host> {
    let copy = read_saved_copy(text).filter(|copy| copy.cluster.name == cluster);
    copy.map(|copy| copy.services).unwrap_or_default()
}

fn read_saved_copy(text: &str) -> Option<Inventory> {
    let root = parse_tree(text).ok()?;
    let read = |root: &Section<'_>| read::read(root, Path::new("/")).inventory;
    Section::read("the inventory", &root, &Findings::default(), read)
}

fn parse_tree(text: &str) -> Result<Spanned, Vec<Problem>> {
    // A TOML document never starts with a brace, so this must be JSON.
    if text.trim_start().starts_with('{') { json::parse(text) } else { spanned::parse(text) }
}

fn read_error(origin: &str, error: &std::io::Error) -> Problems {
    let hint = if error.kind() == std::io::ErrorKind::NotFound {
        "specify another file with -i, or create one with `paxosctl init h1 h2 h3 > mine.toml`"
    } else if error.kind() == std::io::ErrorKind::FileTooLarge {
        "check the path after -i, or in PAXOS_INVENTORY"
    } else {
        "check that it is a UTF-8 encoded TOML or JSON file, and that you have permission to read \
         it"
    };
    let message = format!("cannot read the inventory {origin}: {error}");
    Problem::error(&NOWHERE, message).hint(hint).into()
}
