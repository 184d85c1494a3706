//! A release of the node binary: a single static executable, identified by its digest. The
//! architecture is read from the file, so that an unsuitable binary is detected before it is copied
//! to a host.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use api::format::sanitize_word;
use config::StoreVersions;
use paxos_host::layout;
use paxos_host::protocol::Machine;
use semver::Version;

use crate::artifacts::{embedded, portable};
use crate::digest;
use crate::error::{Error, Kind, Result};

const BINARY_PATH_HINT: &str = "check the path in the inventory (`binary` in [cluster])";
/// The hint for a host whose architecture does not match the available binaries.
pub(crate) const ARCH_MISMATCH_HINT: &str = "use a `paxosctl` built by `make dist` without ARCH, \
    which embeds the binaries for both x86_64 and aarch64, and do not set `binary` in the \
    inventory";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    pub path: PathBuf,
    /// The binary's digest, as computed by [`digest::of_binary_for`].
    pub digest: String,
    pub bytes: u64,
    /// The store versions that the binary supports, or `None` if it has no [`config::Marker`].
    pub store_versions: Option<StoreVersions>,
    /// `None` if the binary has no marker.
    pub version: Option<Version>,
    /// Set if this binary, or the `paxos-host` installed with it, is a development build that may
    /// run only on the operator's machine.
    pub local_only: Option<LocalOnly>,
}

/// Restricts a development build to hosts on the operator's machine: loopback hosts, and the hosts
/// that `cargo xtask lab` simulates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalOnly {
    /// A sentence that names the binary and its [`portable::defect`].
    pub defect: String,
    /// The kernel boot id of the operator's machine. Namespaces and containers on that machine
    /// report the same id, which identifies them as local.
    pub boot_id: String,
}

impl LocalOnly {
    /// Returns `None` if the binary may run on any host.
    fn of(name: impl Display, binary: &[u8]) -> Option<LocalOnly> {
        let defect = format!("{name} {}", portable::defect(binary)?);
        Some(LocalOnly { defect, boot_id: Machine::current().boot_id })
    }
}

impl Release {
    pub fn name(&self) -> &str {
        digest::name(&self.digest)
    }
}

/// Returns the node binary to use if the user specifies none: the one embedded in `paxosctl`, or
/// else the one next to `paxosctl`, where `make compile` puts it.
pub fn default_binary() -> Result<PathBuf> {
    if let Some(embedded) = embedded::find(embedded::NODE, std::env::consts::ARCH) {
        return embedded.unpack();
    }
    let missing = |why: String| {
        Error::usage("cannot find the node binary")
            .because("this `paxosctl` was built without an embedded node binary")
            .because(why)
            .hint("build both with `make compile`, or specify a binary with `binary` or `--binary`")
    };
    let current_exe = std::env::current_exe().map_err(|error| missing(error.to_string()))?;
    let adjacent = current_exe.with_file_name("paxos-node");
    adjacent
        .metadata()
        .map_err(|error| missing(format!("cannot use {}: {error}", adjacent.display())))?;
    Ok(adjacent)
}

/// Returns the node binaries that the inventory selects, by architecture.
pub fn find(binary: &hosts::Binary) -> Result<BTreeMap<String, Release>> {
    let mut releases = find_nodes(binary)?;
    for (arch, release) in &mut releases {
        // A missing `paxos-host` is reported later, on the first connection to a host.
        if release.local_only.is_none()
            && let Ok(executable) = host_binary(binary, arch)
        {
            release.local_only =
                LocalOnly::of("the paxos-host that comes with this paxosctl", &executable.bytes);
        }
    }
    Ok(releases)
}

fn find_nodes(binary: &hosts::Binary) -> Result<BTreeMap<String, Release>> {
    if let hosts::Binary::File(path) = binary {
        return Ok(BTreeMap::from([read(path, BINARY_PATH_HINT)?]));
    }
    let embedded = embedded::all(embedded::NODE);
    if embedded.is_empty() {
        let built = read(&default_binary()?, "build the binary with `make compile`")?;
        return Ok(BTreeMap::from([built]));
    }
    embedded.iter().map(|build| read(&build.unpack()?, "reinstall `paxosctl`")).collect()
}

/// A `paxos-host` binary for one architecture.
#[derive(Debug)]
pub(crate) struct HostBinary {
    pub(crate) bytes: Arc<[u8]>,
    pub(crate) digest: String,
}

/// Returns the `paxos-host` binary for the architecture `arch`: the one that comes with this
/// `paxosctl`, or else the one next to the inventory's node binary. The result is cached.
pub(crate) fn host_binary(binary: &hosts::Binary, arch: &str) -> Result<Arc<HostBinary>> {
    static CACHE: Mutex<BTreeMap<String, Arc<HostBinary>>> = Mutex::new(BTreeMap::new());
    let mut cache = CACHE.lock().expect("no thread panics while holding this lock");
    if let Some(executable) = cache.get(arch) {
        return Ok(executable.clone());
    }
    let adjacent = std::env::current_exe().into_iter().chain(binary.file().cloned());
    let adjacent =
        adjacent.filter_map(|path| std::fs::read(path.with_file_name(layout::BINARY)).ok());
    let embedded = embedded::find(layout::BINARY, arch).and_then(|embedded| embedded.read());
    let is_for_arch =
        |bytes: &Vec<u8>| bytes.first_chunk().is_some_and(|head| elf_machine(head) == Ok(arch));
    let Some(bytes) = embedded.into_iter().chain(adjacent).find(is_for_arch) else {
        let arch = sanitize_word(&format!("{arch:.20}"));
        return Err(Error::usage("no paxos-host binary is available for this host")
            .because(format!("the host's architecture is {arch}"))
            .because("this `paxosctl` was built without binaries for it")
            .hint(ARCH_MISMATCH_HINT));
    };
    let executable = Arc::new(HostBinary { digest: digest::of_bytes(&bytes), bytes: bytes.into() });
    cache.insert(arch.to_owned(), executable.clone());
    Ok(executable)
}

/// Reads a node binary and returns its architecture and metadata. `hint` is attached to any error.
fn read(path: &Path, hint: &str) -> Result<(String, Release)> {
    let headline = format!("cannot read the binary {}", path.display());
    let error = |cause: String| Error::usage(&*headline).because(cause).hint(hint);
    let mut head = [0; 20];
    let unreadable = |cause: std::io::Error| error(cause.to_string());
    let bytes = std::fs::metadata(path).map_err(unreadable)?.len();
    let mut file = std::fs::File::open(path).map_err(unreadable)?;
    file.read_exact(&mut head).map_err(unreadable)?;
    let arch = elf_machine(&head).map_err(error)?.to_owned();
    let digest = digest::of_binary_for(&arch, &file).map_err(unreadable)?;
    let binary = std::fs::read(path).map_err(unreadable)?;
    let store_versions = StoreVersions::from_binary(&binary);
    let local_only = LocalOnly::of(path.display(), &binary);
    let version = version_of(&binary);
    Ok((
        arch,
        Release { path: path.to_owned(), digest, bytes, store_versions, version, local_only },
    ))
}

fn version_of(binary: &[u8]) -> Option<Version> {
    match &binary[config::Marker::find_release(binary)?] {
        // Release 0.4.0 is the last one whose marker has no number.
        [] => Some(Version::new(0, 4, 0)),
        number => str::from_utf8(number).ok()?.parse().ok(),
    }
}

/// Fails if the inventory pins another release than that of this `paxosctl`.
pub fn ensure_pinned(inventory: &hosts::Inventory) -> Result<()> {
    let own = env!("CARGO_PKG_VERSION");
    let Some(pinned) = inventory.cluster.release.as_ref().filter(|it| it.to_string() != own) else {
        return Ok(());
    };
    Err(Error::new(Kind::Guard, "cannot change the cluster with this paxosctl")
        .because(format!("it is release {own}, but the inventory pins release {pinned}"))
        .hint(format!(
            "nothing was changed. Use paxosctl {pinned}. To change the cluster's release instead, \
             set release = \"{own}\" under [cluster]"
        )))
}

/// Returns the architecture from an ELF header, as `uname -m` prints it. Bytes 18 and 19 are the
/// `e_machine` field.
fn elf_machine(head: &[u8; 20]) -> Result<&'static str, String> {
    if head[..4] != *b"\x7fELF" {
        return Err("the file is not a Linux executable (it has no ELF header)".to_owned());
    }
    match u16::from_le_bytes([head[18], head[19]]) {
        0x3e => Ok("x86_64"),
        0xb7 => Ok("aarch64"),
        0xf3 => Ok("riscv64"),
        other => Err(format!("the binary is built for an unknown architecture (ELF {other:#x})")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_linux_binaries_are_accepted_as_releases() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("paxos-node");
        let missing = read(&path, "a hint").unwrap_err();
        assert_eq!(missing.hints, ["a hint".into()]);
        std::fs::write(&path, "#!/bin/sh\necho this is a script\n").unwrap();
        let script = read(&path, "").unwrap_err();
        assert!(script.causes[0].to_string().contains("no ELF header"), "{script}");

        let (arch, release) = read(&std::env::current_exe().unwrap(), "").unwrap();
        assert_eq!(arch, std::env::consts::ARCH);
        assert_eq!(release.name().len(), 12);
        assert!(release.digest.starts_with(release.name()));
    }
}
