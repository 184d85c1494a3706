//! Selects the hosts that a `paxosctl` command applies to, from the options `-n n1,n2` (names) and
//! `-l zone=a` (labels).

use std::collections::BTreeSet;

use config::reader::nearest;

use crate::model::{Host, Inventory};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// An empty list matches any name.
    pub names: Vec<String>,
    /// Labels and their values. Only hosts that have all of them are selected.
    pub labels: Vec<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SelectionError {
    pub message: String,
    pub hint: String,
}

impl Selection {
    /// Returns whether the selection matches the host. The label `kind` also matches the host's
    /// role.
    fn matches(&self, host: &Host) -> bool {
        let has_name = self.names.is_empty() || self.names.contains(&host.name);
        let has_label = |(key, value): &(String, String)| {
            host.labels.get(key) == Some(value)
                || (key == "kind" && *value == host.role().to_string())
        };
        has_name && self.labels.iter().all(has_label)
    }
}

impl Inventory {
    /// Like [`Inventory::select_all`], but returns only hosts that run nodes.
    pub fn select(&self, selection: &Selection) -> Result<Vec<&Host>, SelectionError> {
        let mut hosts = self.select_all(selection)?;
        let first = hosts[0];
        hosts.retain(|host| host.is_node());
        if hosts.is_empty() {
            return Err(SelectionError {
                message: format!(
                    "{} is a {}, but this command needs a node",
                    first.name,
                    first.role()
                ),
                hint: "`paxosctl status` lists the nodes".to_owned(),
            });
        }
        Ok(hosts)
    }

    /// Returns the selected hosts, or all hosts if `selection` is empty. Returns an error if no
    /// host matches, because a command with a misspelled host name would otherwise succeed without
    /// doing anything.
    pub fn select_all(&self, selection: &Selection) -> Result<Vec<&Host>, SelectionError> {
        let known: Vec<&str> = self.all_hosts().map(|host| host.name.as_str()).collect();
        for name in &selection.names {
            if !known.contains(&name.as_str()) {
                return Err(SelectionError {
                    message: format!("there is no host {name} in {}", self.origin),
                    hint: match nearest(name, &known) {
                        Some(near) => format!("did you mean {near}?"),
                        None => format!("its hosts are {}", known.join(", ")),
                    },
                });
            }
        }
        let hosts: Vec<&Host> = self.all_hosts().filter(|host| selection.matches(host)).collect();
        if hosts.is_empty() {
            return Err(self.no_match_error(selection));
        }
        Ok(hosts)
    }

    /// Returns the error for labels that match no host. Its hint lists the labels that exist.
    fn no_match_error(&self, selection: &Selection) -> SelectionError {
        let pair = |(key, value): (&String, &String)| format!("{key}={value}");
        let requested: Vec<String> = selection.labels.iter().map(|(k, v)| pair((k, v))).collect();
        let among = if selection.names.is_empty() {
            String::new()
        } else {
            format!(" among {}", selection.names.join(", "))
        };
        let known_labels: BTreeSet<String> =
            self.all_hosts().flat_map(|host| host.labels.iter().map(pair)).collect();
        SelectionError {
            message: format!("no host has {}{among} in {}", requested.join(" and "), self.origin),
            hint: if known_labels.is_empty() {
                "no host has a label: write labels = { zone = \"a\" } under [[host]]".to_owned()
            } else {
                format!("the labels are {}", Vec::from_iter(known_labels).join(", "))
            },
        }
    }
}
