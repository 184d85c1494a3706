//! Lets commands in another terminal discover and use a `paxosctl run` cluster.
//!
//! Such a cluster has no inventory and no sshd, so `-i` takes its directory instead. `run` holds a
//! locked marker file in that directory (see [`markers`]), which other commands find through
//! `/proc`. A central registry of clusters would not work as well, because a killed `run` would
//! leave a stale entry in it.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use api::messages::Message;
use config::Members;
use deploy::remote::ssh::quote_path;
use hosts::Inventory;

use crate::cli::{Global, Source};
use crate::cluster;
use crate::error::file_error;
use crate::error::{Error, Result};
use crate::files;
use crate::job::Context;
use crate::local::loopback::{self, State};
use crate::local::markers;
use crate::local::{LocalNode, SERVERS_MAX, Spec, highest_base_port};
use crate::ui::Ui;

const MARKER: &str = "open-in-paxosctl-run";
/// The only user of a cluster that serves a backup, and the file with its password.
pub const USER: &str = "default";
pub const PASSWORD_FILE: &str = "password";
/// The argument `run` as it appears in `/proc/PID/cmdline`.
const RUN_ARGUMENT: &str = "\0run\0";

/// A `paxosctl run` cluster, as seen from another process.
pub struct RunCluster {
    spec: Spec,
}

/// Makes the cluster in `dir` discoverable until the returned file is closed.
pub fn announce(dir: &Path) -> Result<File> {
    let path = dir.join(MARKER);
    markers::create_locked(&path).map_err(file_error("write", &path))
}

/// Selects the cluster of a running `paxosctl run` if the user specified no inventory. A running
/// `make ssh_up` cluster takes precedence, so that `status` and `stop` refer to the same cluster.
pub fn select_running_cluster(global: &mut Global, ui: &Ui) -> Result<()> {
    if global.source != Source::Default || loopback::state() == State::Running {
        return Ok(());
    }
    let here = std::env::current_dir().unwrap_or_default();
    let mut trusted_dirs = Vec::new();
    for dir in markers::directories(MARKER, RUN_ARGUMENT) {
        match files::check_owner(&dir) {
            Ok(()) => trusted_dirs.push(dir),
            Err(error) if dir.starts_with(&here) => {
                let (why, dir) = (Message::join(&error.causes, ": "), quote_path(&dir));
                ui.warn(format!(
                    "ignoring the cluster in {dir}, because {why}; use `-i {dir}` to select it"
                ));
            }
            // Do not warn about clusters outside the current directory: root sees every account's
            // clusters, and a warning for each would just be noise.
            Err(_) => {}
        }
    }
    if let Some(dir) = choose_dir(&trusted_dirs, &here)? {
        global.inventory = dir.to_owned();
        global.source = Source::Run;
    }
    Ok(())
}

/// Picks one of the cluster directories. Those under `here` are preferred, and are returned as
/// relative paths. Returns `None` if there are none, and an error if the choice is ambiguous.
fn choose_dir<'a>(dirs: &'a [PathBuf], here: &Path) -> Result<Option<&'a Path>> {
    let mut choices: Vec<&Path> = Vec::new();
    for dir in dirs {
        if dir == here {
            choices.push(Path::new("."));
        } else if let Ok(relative) = dir.strip_prefix(here) {
            choices.push(relative);
        }
    }
    if choices.is_empty() {
        choices = dirs.iter().map(PathBuf::as_path).collect();
    }
    if choices.len() <= 1 {
        return Ok(choices.pop());
    }
    let options: Vec<String> =
        choices.iter().map(|dir| format!("`-i {}`", quote_path(dir))).collect();
    Err(Error::usage(format!(
        "{} `paxosctl run` clusters are running on this machine",
        options.len()
    ))
    .hint(format!("select one with {}", options.join(" or "))))
}

/// Prints which cluster the command uses and returns its inventory. `read` loads an inventory file.
/// The second value is `Some` only for a `paxosctl run` cluster.
pub fn load(
    context: &Context,
    read: fn(&Context) -> Result<Inventory>,
) -> Result<(Inventory, Option<RunCluster>)> {
    let Global { inventory: path, source, .. } = &context.global;
    if !cluster::is_run_dir(&context.global) {
        // `read` already prints the default inventory's path, for every command.
        if *source != Source::Default {
            context.ui.say(format!("inventory: {} ({source})", path.display()));
        }
        return Ok((read(context)?, None));
    }
    context.ui.say(format!("`paxosctl run` cluster: {} ({source})", path.display()));
    let cluster = RunCluster::read(path)?;
    Ok((cluster.inventory()?, Some(cluster)))
}

/// Returns the user and password for the `paxosctl run --from` cluster that serves clients at
/// `address`, if this account runs one there.
pub fn credentials_for(address: &str) -> Option<(String, String)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse::<u16>().ok().filter(|_| matches!(host, "127.0.0.1" | "localhost"))?;
    let dirs = markers::directories(MARKER, RUN_ARGUMENT);
    let trusted_dirs = dirs.iter().filter(|dir| files::check_owner(dir).is_ok());
    trusted_dirs
        .filter_map(|dir| RunCluster::read(dir).ok())
        .find(|cluster| cluster.spec.addresses().iter().any(|it| it.port() == port))?
        .credentials()
}

impl RunCluster {
    /// Reads the cluster's size and ports from `members.toml` in `dir`.
    fn read(dir: &Path) -> Result<RunCluster> {
        let path = dir.join("members.toml");
        let members = Members::load(&path).map_err(file_error("read", &path))?.members;
        let servers = members.len() as u32;
        let first_client =
            members.first().and_then(|member| member.client.parse::<SocketAddr>().ok());
        let first_client = first_client
            .filter(|first_client| {
                servers <= SERVERS_MAX && first_client.port() <= highest_base_port(servers)
            })
            .ok_or_else(|| {
                file_error("use", &path)("this file was not written by `paxosctl run`")
            })?;
        let dir = fs::canonicalize(dir).map_err(file_error("find", dir))?;
        // This process starts no nodes, so it needs no binary.
        let spec = Spec::new(servers, &dir, PathBuf::new());
        Ok(RunCluster { spec: Spec { base_port: first_client.port(), ..spec } })
    }

    /// Synthesizes an inventory for the local nodes, so that commands can treat them like hosts.
    fn inventory(&self) -> Result<Inventory> {
        let mut text = "schema = 1\ncluster.name = \"local\"\n".to_owned();
        text += match self.credentials() {
            Some(_) => "security = { peers = \"tls\", clients = \"auth\" }\n",
            None => "security = { peers = \"plain\", clients = \"open\" }\n",
        };
        for LocalNode { id, name, listen, .. } in (1..=self.spec.servers).map(|id| self.node(id)) {
            // `deploy_dir` and `data_dir` are never used, but the inventory parser requires them to
            // be distinct for each node on a host.
            text += &format!(
                "[[host]]\nname = \"{name}\"\nid = {id}\naddress = \"{}\"\n\
                 deploy_dir = \"/unused/{name}/deploy\"\ndata_dir = \"/unused/{name}/data\"\n",
                self.spec.address
            );
            for (key, address) in listen.named_addresses() {
                text += &format!("{key}_port = {}\n", address.port());
            }
        }
        let origin = self.spec.dir.display().to_string();
        hosts::parse(&text, &origin, &self.spec.dir).map_err(file_error("use", &self.spec.dir))
    }

    /// Returns the user and password of a cluster that serves a backup. Other local clusters are
    /// open.
    pub fn credentials(&self) -> Option<(String, String)> {
        let password = fs::read_to_string(self.spec.dir.join(PASSWORD_FILE)).ok()?;
        Some((USER.to_owned(), password))
    }

    pub fn node(&self, id: u32) -> LocalNode {
        LocalNode::new(&self.spec, id)
    }

    /// Returns an error if this cluster's `paxosctl run` has exited, or if the current account
    /// cannot write to its directory.
    pub fn check_running(&self) -> Result<()> {
        let Spec { dir, servers, base_port, .. } = &self.spec;
        if markers::open_if_locked(&dir.join(MARKER)).is_some() {
            return rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).map_err(|cause| {
                file_error("use the cluster in", dir)(cause)
                    .hint("run the command as the account that runs this cluster")
            });
        }
        let parent = quote_path(dir.parent().unwrap_or(dir));
        Err(Error::usage("this cluster's `paxosctl run` has exited").hint(format!(
            "to restart it with the same data, run: paxosctl run --keep --servers {servers} \
             --base-port {base_port} --dir {parent}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_under_current_directory_is_preferred_and_ambiguity_is_an_error() {
        let dirs = ["/a/.run/7379", "/b/.run/7379", "/b/.run/8379"].map(PathBuf::from);
        let choose = |count, here| choose_dir(&dirs[..count], Path::new(here));
        assert_eq!(choose(0, "/a").unwrap(), None);
        assert_eq!(choose(1, "/c").unwrap(), Some(Path::new("/a/.run/7379")));
        assert_eq!(choose(3, "/a").unwrap(), Some(Path::new(".run/7379")));
        assert_eq!(choose(3, "/a/.run/7379").unwrap(), Some(Path::new(".")));
        let hint = choose(3, "/b").unwrap_err().advice().to_string();
        assert_eq!(hint, "select one with `-i .run/7379` or `-i .run/8379`");
    }
}
