//! Determines which cluster a Prometheus target list belongs to. A list's file name and its
//! `cluster` label identify the cluster only by name, so two clusters with the same name cannot
//! share a directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use api::service::ScrapeTarget;
use monitoring::monitor::{self, File};
use serde::Deserialize;

use crate::error::{Error, Kind, Result};

/// The identity of a cluster that is about to write its Prometheus target list.
pub(super) struct Owner<'a> {
    pub(super) name: &'a str,
    /// `None` if the nodes cannot be read.
    pub(super) uuid: Option<String>,
    /// All hosts in the inventory.
    pub(super) hosts: Vec<ScrapeTarget>,
}

impl Owner<'_> {
    /// Returns whether the directory has a target list for this cluster. A match on either the uuid
    /// or an address is enough, because a `restore` changes the uuid, and moving the cluster
    /// changes the addresses.
    pub(super) fn has_target_list_in(&self, directory: &Path) -> bool {
        #[derive(Deserialize)]
        struct Group {
            targets: Vec<String>,
            labels: BTreeMap<String, String>,
        }
        let read = |path: &str| fs::read_to_string(directory.join(path)).ok();
        let Some(list) = read(&self.list_path()) else { return false };
        let groups: Vec<Group> = serde_json::from_str(&list).unwrap_or_default();
        // A host can be listed under its public or its private address, so compare its ssh address
        // (the `host` label) and the port instead.
        let is_listed = |host: &ScrapeTarget| {
            let of_host = groups.iter().filter(|it| it.labels.get("host") == Some(&host.host));
            let port = host.address.rsplit(':').next();
            of_host.flat_map(|it| &it.targets).any(|target| target.rsplit(':').next() == port)
        };
        self.hosts.iter().any(is_listed)
            || self.uuid_file().is_some_and(|file| read(&file.path) == Some(file.text))
    }

    /// Returns an error if the directory has the target list of another cluster with the same name.
    pub(super) fn reject_foreign_list(&self, directory: &Path) -> Result<()> {
        let list = directory.join(self.list_path());
        if !list.exists() || self.has_target_list_in(directory) {
            return Ok(());
        }
        Err(Error::new(Kind::Guard, format!("cannot use the directory {}", directory.display()))
            .because(format!("it monitors another cluster with the name {}", self.name))
            .hint(format!(
                "choose another directory with `--dir`. If the other cluster is gone, delete {}",
                list.display()
            )))
    }

    /// Returns the file that records which cluster uuid the target list belongs to. It is stored
    /// next to the list, and Prometheus ignores it.
    pub(super) fn uuid_file(&self) -> Option<File> {
        Some(File { path: self.list_path() + ".uuid", text: self.uuid.clone()? })
    }

    fn list_path(&self) -> String {
        monitor::targets_file(self.name, &[]).path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(uuid: Option<&str>, address: &str) -> Owner<'static> {
        let [node, host, zone, address] = ["n1", &address[..1], "", address].map(str::to_owned);
        let hosts = vec![ScrapeTarget { node, host, zone, address }];
        Owner { name: "demo", uuid: uuid.map(str::to_owned), hosts }
    }

    #[test]
    fn target_list_is_recognized_after_a_restore_or_an_address_change() {
        let (directory, first) = (tempfile::tempdir().unwrap(), owner(Some("aa"), "a:1"));
        let files = [monitor::targets_file("demo", &first.hosts), first.uuid_file().unwrap()];
        monitor::write(directory.path(), &files).unwrap();
        let owns = |uuid, address| owner(uuid, address).has_target_list_in(directory.path());
        assert!(owns(Some("bb"), "a:1") && owns(None, "a:1") && owns(Some("aa"), "b:1"));
        assert!(owns(None, "a.public:1") && !owns(None, "a:2"));
        assert!(!owns(Some("bb"), "b:1") && !owns(None, "b:1"));
    }
}
