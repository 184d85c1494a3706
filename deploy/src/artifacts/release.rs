//! The node program: one static file, identified by its digest. Its architecture is read from the
//! file, so that an unsuitable program is found before it is copied to a host.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use api::format::harmless;
use config::StoreVersions;
use paxos_host::layout;
use paxos_host::protocol::Machine;

use crate::artifacts::{carried, portable};
use crate::digest;
use crate::error::{Error, Result};

const NAMED: &str = "check the path in the inventory (`binary` in [cluster])";
/// What the user can do if a host has another architecture than the programs.
pub(crate) const FOR_BOTH_PROCESSORS: &str = "use the `paxosctl` that `make dist` builds without ARCH, \
    and no `binary` in the inventory. It has the programs for x86_64 and aarch64";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    pub path: PathBuf,
    /// The result of [`digest::of_program_for`].
    pub digest: String,
    pub bytes: u64,
    /// `None` if the program has no [`config::Marker`].
    pub store_versions: Option<StoreVersions>,
    /// `None` if any host may run this binary, and the `paxos-host` that is installed with it.
    pub local_only: Option<LocalOnly>,
}

/// Restricts a development build to hosts on the operator's machine: loopback hosts and labs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalOnly {
    /// Names the binary and its [`portable::defect`].
    pub defect: String,
    /// The boot id of the operator's machine. Its namespaces and containers report the same one.
    pub boot_id: String,
}

impl LocalOnly {
    /// Returns `None` if any host may run the binary.
    fn of(name: impl Display, binary: &[u8]) -> Option<LocalOnly> {
        let defect = format!("{name} {}", portable::defect(binary)?);
        Some(LocalOnly { defect, boot_id: Machine::own().boot_id })
    }
}

impl Release {
    pub fn name(&self) -> &str {
        digest::name(&self.digest)
    }
}

/// Returns the node program to use if the user names none: the copy in the file of `paxosctl`, or
/// the program beside this file, where `make compile` builds both.
pub fn default_program() -> Result<PathBuf> {
    if let Some(carried) = carried::find(carried::NODE, std::env::consts::ARCH) {
        return carried.unpack();
    }
    let missing = |why: String| {
        Error::usage("cannot find the node program")
            .because("this `paxosctl` was built without the node program")
            .because(why)
            .hint("build both with `make compile`, or name a program with `binary` or `--binary`")
    };
    let own = std::env::current_exe().map_err(|error| missing(error.to_string()))?;
    let beside = own.with_file_name("paxos-node");
    beside
        .metadata()
        .map_err(|error| missing(format!("cannot use {}: {error}", beside.display())))?;
    Ok(beside)
}

/// Returns the node programs that the inventory names, by architecture.
pub fn find(binary: &hosts::Binary) -> Result<BTreeMap<String, Release>> {
    let mut releases = find_nodes(binary)?;
    for (arch, release) in &mut releases {
        // The first connection to a host reports a missing `paxos-host`.
        if release.local_only.is_none()
            && let Ok(program) = host_program(binary, arch)
        {
            release.local_only = LocalOnly::of("the paxos-host of this paxosctl", &program.bytes);
        }
    }
    Ok(releases)
}

fn find_nodes(binary: &hosts::Binary) -> Result<BTreeMap<String, Release>> {
    if let hosts::Binary::File(path) = binary {
        return Ok(BTreeMap::from([read(path, NAMED)?]));
    }
    let carried = carried::all(carried::NODE);
    if carried.is_empty() {
        let built = read(&default_program()?, "`make compile` builds the program")?;
        return Ok(BTreeMap::from([built]));
    }
    carried.iter().map(|build| read(&build.unpack()?, "install `paxosctl` again")).collect()
}

/// A `paxos-host` for one architecture.
#[derive(Debug)]
pub(crate) struct HostProgram {
    pub(crate) bytes: Vec<u8>,
    pub(crate) digest: String,
}

/// Returns the `paxos-host` for a host with the architecture `arch`: the one that comes with this
/// `paxosctl`, or else the one beside the node program of the inventory. Reads each program only once.
pub(crate) fn host_program(binary: &hosts::Binary, arch: &str) -> Result<Arc<HostProgram>> {
    static CACHE: Mutex<BTreeMap<String, Arc<HostProgram>>> = Mutex::new(BTreeMap::new());
    let mut cache = CACHE.lock().expect("no holder of this lock panics");
    if let Some(program) = cache.get(arch) {
        return Ok(program.clone());
    }
    let beside = std::env::current_exe().into_iter().chain(binary.file().cloned());
    let beside = beside.filter_map(|path| std::fs::read(path.with_file_name(layout::PROGRAM)).ok());
    let carried = carried::find(layout::PROGRAM, arch).and_then(|carried| carried.read());
    let is_for_arch =
        |bytes: &Vec<u8>| bytes.first_chunk().is_some_and(|head| elf_machine(head) == Ok(arch));
    let Some(bytes) = carried.into_iter().chain(beside).find(is_for_arch) else {
        let arch = harmless(&format!("{arch:.20}"));
        return Err(Error::usage("there is no paxos-host program for this host")
            .because(format!("the host has the architecture {arch}"))
            .because("this `paxosctl` was built without the programs for it")
            .hint(FOR_BOTH_PROCESSORS));
    };
    let program = Arc::new(HostProgram { digest: digest::of_bytes(&bytes), bytes });
    cache.insert(arch.to_owned(), program.clone());
    Ok(program)
}

/// Returns the architecture and the description of a node program. Each error gets the `hint`.
fn read(path: &Path, hint: &str) -> Result<(String, Release)> {
    let doing = format!("cannot read the program {}", path.display());
    let error = |cause: String| Error::usage(&*doing).because(cause).hint(hint);
    let mut head = [0; 20];
    let unreadable = |cause: std::io::Error| error(cause.to_string());
    let bytes = std::fs::metadata(path).map_err(unreadable)?.len();
    let mut file = std::fs::File::open(path).map_err(unreadable)?;
    file.read_exact(&mut head).map_err(unreadable)?;
    let arch = elf_machine(&head).map_err(error)?.to_owned();
    let digest = digest::of_program_for(&arch, &file).map_err(unreadable)?;
    let binary = std::fs::read(path).map_err(unreadable)?;
    let store_versions = StoreVersions::of_program(&binary);
    let local_only = LocalOnly::of(path.display(), &binary);
    Ok((arch, Release { path: path.to_owned(), digest, bytes, store_versions, local_only }))
}

/// Returns the architecture in an ELF header, as `uname -m` names it.
/// Bytes 18 and 19 are the field `e_machine`.
fn elf_machine(head: &[u8; 20]) -> Result<&'static str, String> {
    if head[..4] != *b"\x7fELF" {
        return Err("the file is not a Linux program (it has no ELF header)".to_owned());
    }
    match u16::from_le_bytes([head[18], head[19]]) {
        0x3e => Ok("x86_64"),
        0xb7 => Ok("aarch64"),
        0xf3 => Ok("riscv64"),
        other => Err(format!("the program is built for an unknown machine (ELF {other:#x})")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_linux_programs_are_accepted_as_releases() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("paxos-node");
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
