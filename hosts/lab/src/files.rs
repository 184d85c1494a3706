//! Manages the files in a lab's directory. `down` only removes directories that contain the marker
//! file.

use std::fmt::Write as _;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use crate::tools::{Attempt, LabError};
use crate::{Lab, Machine, network};

const MARKER: &str = "lab.json";

/// Reads a lab's marker file. Returns `None` if `dir` is not a lab directory.
pub(crate) fn read_marker(dir: &Path) -> Result<Option<Lab>, LabError> {
    let path = dir.join(MARKER);
    match fs::read(&path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).attempt(|| format!("read {}", path.display())),
    }
}

/// Creates the lab directory with mode 0700, because it will hold private keys. The marker is
/// written first, so that `down` recognizes the directory even after an interrupted `up`.
pub(crate) fn write_marker(lab: &Lab) -> Result<(), LabError> {
    let doing = || format!("create {}", lab.dir.display());
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&lab.dir).attempt(doing)?;
    let text = serde_json::to_string(lab).expect("a lab serializes to JSON");
    replace(&lab.dir.join(MARKER), &(text + "\n"))
}

/// Points [`Lab::identity_file`] at `key` through a symlink in `/run`, which does not survive a
/// reboot. After a reboot, the key is therefore missing, and the lab's inventory is invalid until
/// `up` has recreated the network.
pub(crate) fn link_key(lab: &Lab, key: &Path) -> Result<(), LabError> {
    link(&key_link_path(lab.index), key)?;
    link(&lab.identity_file(), &key_link_path(lab.index))?;
    link(&lab.identity_file().with_extension("pub"), &key.with_extension("pub"))
}

pub(crate) fn unlink_key(index: u8) {
    // Ignore the error, because an interrupted `up` may not have created the link.
    let _ = fs::remove_file(key_link_path(index));
}

fn key_link_path(index: u8) -> PathBuf {
    PathBuf::from(format!("/run/paxosctl-lab-{index}.key"))
}

/// Creates or replaces a symbolic link atomically.
fn link(path: &Path, target: &Path) -> Result<(), LabError> {
    let doing = || format!("write {}", path.display());
    let partial = path.with_extension("partial");
    let _ = fs::remove_file(&partial);
    symlink(target, &partial).attempt(doing)?;
    fs::rename(&partial, path).attempt(doing)
}

pub(crate) fn write_ssh_files(lab: &Lab) -> Result<(), LabError> {
    let mut known_hosts = String::new();
    let mut ssh_config = format!(
        "Host *\n    User root\n    IdentityFile \"{}\"\n    IdentitiesOnly yes\n    \
         UserKnownHostsFile \"{}\"\n    StrictHostKeyChecking yes\n    BindInterface {}\n",
        lab.identity_file().display(),
        lab.known_hosts().display(),
        network::switch_of(lab.index)
    );
    for Machine { name, address, dir, .. } in lab.machines() {
        let key = read(&dir.join("etc/ssh_host_ed25519_key.pub"))?;
        let key: Vec<&str> = key.split_whitespace().take(2).collect();
        let _ = writeln!(known_hosts, "{address} {}", key.join(" "));
        let _ = write!(ssh_config, "Host {name}\n    HostName {address}\n");
    }
    replace(&lab.known_hosts(), &known_hosts)?;
    replace(&lab.ssh_config(), &ssh_config)
}

/// Writes the inventory. An existing one may have been edited by the operator, so this only appends
/// new hosts, and updates the addresses if the lab's subnet has changed.
pub(crate) fn write_inventory(lab: &Lab) -> Result<(), LabError> {
    let path = lab.inventory();
    let mut text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => inventory_header(lab),
        Err(error) => return Err(error).attempt(|| format!("read {}", path.display())),
    };
    text = with_subnet(&text, lab.index);
    for Machine { number, name, address, .. } in lab.machines() {
        if !text.contains(&format!("\"{address}\"")) {
            let _ = write!(
                text,
                "\n[[host]]\nname = \"{name}\"\nid = {number}\naddress = \"{address}\"\n"
            );
        }
    }
    replace(&path, &text)
}

/// Replaces the subnet number in every lab address. The number may change after a reboot.
fn with_subnet(text: &str, index: u8) -> String {
    const LABS: &str = "\"10.231.";
    let mut parts = text.split(LABS);
    let mut updated = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|digit: char| digit.is_ascii_digit());
        let _ = write!(updated, "{LABS}{index}{rest}");
    }
    updated
}

fn inventory_header(lab: &Lab) -> String {
    format!(
        "# The hosts of lab {name} are namespaces of this machine.\n\
         # `cargo xtask lab down --name {name}` removes them.\n\
         schema = 1\n\n\
         [cluster]\nname = \"{name}\"\nconfig = \"default\"\n\n\
         [defaults.ssh]\nuser = \"root\"\n\
         identity_file = \"id_ed25519\" # missing after a reboot, until the next `cargo xtask lab up`\n\
         known_hosts = \"known_hosts\"\n\n\
         # Clients need no password or TLS, because only this machine can reach these hosts. To test with\n\
         # passwords, write clients = \"auth\" and run `paxosctl user add app`.\n\
         [security]\npeers = \"tls\"\nclients = \"open\"\n\
         tls = {{ allow_plain = true }}\n\
         # The address of this machine: Prometheus on it may scrape the nodes.\n\
         scrape_from = [\"10.231.{index}.1/32\"]\n",
        name = lab.name,
        index = lab.index
    )
}

/// Removes the lab directory, and its parent `.lab` if no other lab is left in it. Returns whether
/// the lab directory was removed.
pub(crate) fn remove(dir: &Path, name: &str) -> Result<bool, LabError> {
    let doing = || format!("remove {}", dir.display());
    if read_marker(dir)?.is_none_or(|marker| marker.name != name) {
        // This directory does not belong to the lab, so remove it only if it is empty.
        return Ok(fs::remove_dir(dir).is_ok());
    }
    // Remove the marker file last, so that an interrupted removal can be repeated.
    for entry in fs::read_dir(dir).attempt(doing)? {
        let path = entry.attempt(doing)?.path();
        if path.ends_with(MARKER) {
            continue;
        }
        if path.is_dir() && !path.is_symlink() {
            fs::remove_dir_all(&path).attempt(doing)?;
        } else {
            fs::remove_file(&path).attempt(doing)?;
        }
    }
    fs::remove_file(dir.join(MARKER)).attempt(doing)?;
    fs::remove_dir(dir).attempt(doing)?;
    if let Some(labs) = dir.parent().filter(|labs| labs.file_name() == Some(".lab".as_ref())) {
        // An error means that the directory still contains other labs.
        let _ = fs::remove_dir(labs);
    }
    Ok(true)
}

pub(crate) fn read(path: &Path) -> Result<String, LabError> {
    fs::read_to_string(path).attempt(|| format!("read {}", path.display()))
}

/// Replaces the file atomically.
fn replace(path: &Path, text: &str) -> Result<(), LabError> {
    let doing = || format!("write {}", path.display());
    let partial = path.with_extension("partial");
    fs::write(&partial, text).attempt(doing)?;
    fs::rename(&partial, path).attempt(doing)
}
