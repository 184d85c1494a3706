//! Tests `history`, `undo`, backups of past states, and `import` from a backup file, on lab hosts.

mod disks;
mod files;
mod import;
mod listing;
mod manual;
mod model;
mod queue;
mod undo;

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use crate::lab_harness::{CommandOutput, Releases, SMALL_FILES, Site};

/// Gives a host a data disk of 512 MiB. The history depends on the free space, which must not be
/// that of the machine that runs the tests.
const MOUNT_DISK: &str = "mkdir /var/lib/paxos && truncate -s 512M /var/lib/image && \
    mkfs.ext4 -q -m 0 /var/lib/image && mount -o loop /var/lib/image /var/lib/paxos";

struct Cluster {
    site: Site,
    inventory: PathBuf,
    /// The node binary that `up` installs.
    binary: PathBuf,
}

impl Cluster {
    /// Prepares the hosts, but does not deploy the cluster.
    fn new(purpose: &str, hosts: usize) -> Option<Cluster> {
        Cluster::with_settings(purpose, hosts, "")
    }

    fn with_settings(purpose: &str, hosts: usize, settings: &str) -> Option<Cluster> {
        let site = Site::new(purpose, hosts)?;
        for host in site.lab.host_names() {
            if let Err(error) = site.lab.output(&host, MOUNT_DISK) {
                crate::skipped(&format!("cannot mount a disk image: {error}"));
                return None;
            }
        }
        site.open_inventory_with(&format!("{SMALL_FILES}{settings}"));
        let Releases { site, inventory, binary } = Releases::of(site);
        Some(Cluster { site, inventory, binary })
    }

    fn with_one_node(purpose: &str) -> Option<Cluster> {
        let cluster = Cluster::new(purpose, 1)?;
        cluster.ctl("up").expect(0);
        Some(cluster)
    }

    fn ctl(&self, line: &str) -> CommandOutput {
        let words = shlex::split(line).unwrap();
        self.site.ctl(&self.inventory, &Vec::from_iter(words.iter().map(String::as_str)))
    }

    fn connect(&self, host: &str) -> redis::Connection {
        redis::Client::open((self.site.address(host), 6379)).unwrap().get_connection().unwrap()
    }

    /// Returns the writes that `history` lists with these options.
    #[track_caller]
    fn writes(&self, options: &str) -> Vec<Value> {
        writes_in(&self.ctl(&format!("history -o json {options}")).expect(0))
    }

    /// Executes a command, and returns its position.
    #[track_caller]
    fn mistake(&self, connection: &mut redis::Connection, line: &str) -> String {
        send(connection, &[line]);
        let name = line.split(' ').next().unwrap();
        let name = if name == "FUNCTION" { line } else { name };
        position(self.writes(&format!("--command '{name}'")).last().expect(line)).to_owned()
    }

    /// Replaces the file `name` with a backup of a past state.
    fn backup(&self, name: &str, options: &str) -> CommandOutput {
        drop(fs::remove_file(self.site.path(name)));
        self.ctl(&format!("backup {options} {name}"))
    }
}

fn writes_in(output: &CommandOutput) -> Vec<Value> {
    let lines = output.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines.filter(|line| line["event"] == "write").collect()
}

fn position(write: &Value) -> &str {
    write["position"].as_str().unwrap()
}

/// Describes what a write did, as in `removed a, written b`.
fn effects(write: &Value) -> String {
    let keys = write["keys"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let mut keys = Vec::from_iter(keys.map(|it| text(&it["effect"]) + " " + &text(&it["key"])));
    keys.sort();
    keys.join(", ")
}

fn command(line: &str) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    command.arg(shlex::split(line).unwrap());
    command
}

/// Sends the commands in one write.
#[track_caller]
fn send(connection: &mut redis::Connection, lines: &[&str]) {
    let mut pipeline = redis::pipe();
    for line in lines {
        pipeline.add_command(command(line));
    }
    pipeline.exec(connection).unwrap();
}

#[track_caller]
fn ask<T: redis::FromRedisValue>(connection: &mut redis::Connection, line: &str) -> T {
    command(line).query(connection).unwrap()
}
