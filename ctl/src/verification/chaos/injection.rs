//! Injects one fault into the nodes of a local cluster, and heals it.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::{fs, io};

use api::admin::{self, Request};

use super::report::FaultKind;
use crate::error::{Result, file_error};
use crate::local::LocalCluster;
use crate::verification::faults::{FIRST_GROUP_OFFSET, Fault, partition_links};

/// Extra latency of each fsync on a slow disk.
const FSYNC_DELAY_MS: u64 = 700;
/// A node heals its fault automatically after this many seconds, in case this process hangs. If
/// this process is killed, the nodes exit with it.
const AUTO_HEAL_SECONDS: u64 = 30;

/// A fault and the nodes that it affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Injection {
    pub kind: FaultKind,
    /// The ids of the nodes that are reported as affected.
    pub nodes: Vec<u32>,
    /// Present-tense description, for the terminal.
    pub progress_text: String,
    /// Past-tense description, for the report. The duration is appended to it.
    pub report_text: String,
    pub loses_quorum: bool,
    /// For each partitioned node, the peers whose messages it drops.
    blocked_senders: BTreeMap<u32, Vec<u32>>,
}

impl Injection {
    /// Chooses the nodes that `fault` affects, and the connections to cut. `node_ids` holds the ids
    /// of all nodes, leader first.
    pub(super) fn new(fault: Fault, node_ids: &[u32]) -> Injection {
        let (leader, minority_size) = (node_ids[0], (node_ids.len() - 1) / 2);
        let kind = match fault {
            Fault::KillLeader | Fault::KillFollower | Fault::KillAll => FaultKind::Killed,
            Fault::PauseLeader | Fault::PauseFollower => FaultKind::Frozen,
            Fault::SlowLeader | Fault::SlowFollower => FaultKind::SlowDisk,
            Fault::DamagedDisk => FaultKind::CorruptDisk,
            _ => FaultKind::Partitioned,
        };
        let nodes = match fault {
            Fault::KillAll => node_ids.to_vec(),
            Fault::KillLeader | Fault::PauseLeader | Fault::SlowLeader => vec![leader],
            Fault::KillFollower | Fault::PauseFollower | Fault::SlowFollower => vec![node_ids[1]],
            Fault::DamagedDisk => node_ids[..=minority_size].to_vec(),
            Fault::LeaderInMinority => node_ids[..minority_size].to_vec(),
            Fault::LeaderInMajority => node_ids[node_ids.len() - minority_size..].to_vec(),
            Fault::Bridge => node_ids[..node_ids.len() - 1].to_vec(),
            other => unreachable!("{other:?} is not part of the schedule"),
        };
        let mut blocked_senders: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
        if kind == FaultKind::Partitioned {
            for (from, to) in partition_links(fault, node_ids) {
                blocked_senders.entry(to).or_default().push(from);
            }
        }
        let (progress_text, report_text) = describe(fault, kind, leader, &nodes);
        Injection {
            kind,
            nodes,
            progress_text,
            report_text,
            loses_quorum: fault == Fault::KillAll,
            blocked_senders,
        }
    }

    /// Injects the fault into the affected nodes. For a partition, cuts their connections.
    pub(super) fn inject(&self, cluster: &mut LocalCluster) -> Result<()> {
        for id in &self.nodes {
            match self.kind {
                FaultKind::Killed => cluster.node(*id).kill(),
                FaultKind::Frozen => cluster.node(*id).pause(),
                FaultKind::Partitioned => {}
                FaultKind::SlowDisk => {
                    let disk = admin::Fault::Disk {
                        slower_ms: FSYNC_DELAY_MS,
                        seconds: AUTO_HEAL_SECONDS,
                    };
                    cluster.node(*id).admin(&Request::Chaos(disk))?;
                }
                FaultKind::CorruptDisk => {
                    let directory = cluster.node(*id).data_dir().join("journal");
                    corrupt_journal(&directory)
                        .map_err(file_error("corrupt a file in", &directory))?;
                }
            }
        }
        for (to, from) in &self.blocked_senders {
            let from = from.to_vec();
            let partition = admin::Fault::Partition { from, seconds: AUTO_HEAL_SECONDS };
            cluster.node(*to).admin(&Request::Chaos(partition))?;
        }
        Ok(())
    }

    /// Heals the fault. A node with a corrupt disk is told to scrub and repair its files.
    pub(super) fn heal(&self, cluster: &mut LocalCluster) -> Result<()> {
        for id in &self.nodes {
            match self.kind {
                FaultKind::Killed => cluster.node(*id).start()?,
                FaultKind::Frozen => cluster.node(*id).resume(),
                FaultKind::Partitioned => {}
                FaultKind::SlowDisk => {
                    drop(cluster.node(*id).admin(&Request::Chaos(admin::Fault::Heal))?)
                }
                FaultKind::CorruptDisk => drop(cluster.node(*id).admin(&Request::Scrub)?),
            }
        }
        for id in self.blocked_senders.keys() {
            cluster.node(*id).admin(&Request::Chaos(admin::Fault::Heal))?;
        }
        Ok(())
    }
}

/// Corrupts one byte in the oldest journal segment's first group of records. The node would need
/// that data at its next startup.
fn corrupt_journal(directory: &Path) -> io::Result<()> {
    let names = fs::read_dir(directory)?.flatten().map(|entry| entry.file_name());
    let oldest = names.filter(|name| name.to_string_lossy().starts_with("segment-")).min();
    let path = directory.join(oldest.ok_or(io::ErrorKind::NotFound)?);
    let file = match fs::File::options().read(true).write(true).open(path) {
        // The node has just trimmed its log and deleted this segment. Retry with the next oldest.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return corrupt_journal(directory),
        file => file?,
    };
    let mut byte = [0];
    file.read_exact_at(&mut byte, FIRST_GROUP_OFFSET)?;
    file.write_all_at(&[byte[0].wrapping_add(1)], FIRST_GROUP_OFFSET)
}

/// Describes the fault in the present tense and in the past tense.
fn describe(fault: Fault, kind: FaultKind, leader: u32, nodes: &[u32]) -> (String, String) {
    let name = |id: &u32| match *id == leader {
        true => format!("n{id}, the leader,"),
        false => format!("n{id}"),
    };
    let names: Vec<String> = nodes.iter().map(name).collect();
    let subject = names.join(" and ");
    let object = subject.trim_end_matches(',');
    let were = if nodes.len() == 1 { "was" } else { "were" };
    match (fault, kind) {
        (Fault::KillAll, _) => (
            "deliberately killing all nodes at once".to_owned(),
            "All nodes were killed at once and stayed down".to_owned(),
        ),
        (Fault::Bridge, _) => (
            format!("cutting the connection between {object}"),
            format!("{subject} could not reach each other"),
        ),
        (_, FaultKind::Killed) => {
            (format!("killing {object}"), format!("{subject} {were} killed and stayed down"))
        }
        (_, FaultKind::Frozen) => {
            (format!("freezing {object}"), format!("{subject} {were} frozen"))
        }
        (_, FaultKind::Partitioned) => (
            format!("partitioning {subject} from the other nodes"),
            format!("{subject} {were} partitioned from the other nodes"),
        ),
        (_, FaultKind::CorruptDisk) => (
            format!("corrupting the journals of {object}"),
            format!("{subject} ran with corrupt journals"),
        ),
        (_, FaultKind::SlowDisk) => {
            (format!("slowing down the disk of {object}"), format!("{subject} had a slow disk"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_describe_their_nodes_and_leave_a_majority() {
        let injection = Injection::new(Fault::LeaderInMinority, &[2, 3, 1]);
        assert_eq!(injection.progress_text, "partitioning n2, the leader, from the other nodes");
        assert_eq!(injection.report_text, "n2, the leader, was partitioned from the other nodes");
        assert_eq!(
            injection.blocked_senders,
            BTreeMap::from([(1, vec![2]), (2, vec![1, 3]), (3, vec![2])])
        );
        let injection = Injection::new(Fault::Bridge, &[2, 3, 1]);
        assert_eq!(injection.report_text, "n2, the leader, and n3 could not reach each other");
        assert_eq!(injection.blocked_senders, BTreeMap::from([(2, vec![3]), (3, vec![2])]));
        assert_eq!(Injection::new(Fault::LeaderInMajority, &[1, 2, 3, 4, 5]).nodes, [4, 5]);
        assert!(Injection::new(Fault::KillAll, &[1, 2, 3]).loses_quorum);
    }
}
