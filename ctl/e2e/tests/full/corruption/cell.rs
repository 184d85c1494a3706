//! Runs one cell of the corruption table: corrupts one of n1's files in a new cluster, and
//! determines the outcome.

use std::collections::BTreeMap;
use std::fs::{self, File};

use api::status::Configuration;
use ctl::local::last_lines;
use test_support::wait::until;

use super::btrfs::Btrfs;
use super::data_dir::{self, Kind, flip_bit, middle_of, offset_of};
use super::keys::Keys;
use super::{file_of, prepare, start_nodes, stop_node, take_snapshot};
use e2e::local_cluster::{TIMEOUT, TestCluster, member, member_args, scrub, status_of};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Corruption {
    /// One bit in the middle of the content is flipped.
    BitFlip,
    /// The file is truncated in the middle of its content.
    Truncated,
    Removed,
    /// Reading the block in the middle of the content fails with `EIO`.
    Unreadable,
    /// The file is reverted to an earlier version. A snapshot gets the content of an earlier
    /// snapshot.
    Stale,
    /// The file is overwritten with n2's file of the same kind.
    OtherNode,
    /// The file is overwritten with the file of the same kind from n1 of another cluster.
    OtherCluster,
}

/// The state of the node when the file is corrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Stopped,
    Running,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The node serves all keys and reports no repair.
    Harmless,
    /// The node serves all keys and reports a repair.
    Repaired,
    /// The node detects the corruption and refuses to start. Replacing it under a new id works.
    Refused,
    /// Like `Refused`, but the node is fenced because a peer detects that it has lost state.
    Fenced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cell {
    pub(super) state: State,
    pub(super) kind: Kind,
    pub(super) corruption: Corruption,
}

pub(super) type Contents = BTreeMap<Kind, Vec<u8>>;

/// A three-node cluster for one cell of the corruption table. n1 and n2 have every `Kind` of file.
pub(super) struct Experiment {
    cluster: TestCluster,
    /// n1's disk, if the cell needs btrfs.
    disk: Option<Btrfs>,
    keys: Keys,
    /// Earlier contents of n1's files, used for `Corruption::Stale`.
    older: Contents,
}

impl Cell {
    /// Runs this cell in a new cluster. Panics if the node's behavior matches no `Outcome`.
    /// `foreign` holds the files of another cluster.
    pub(super) async fn run(self, foreign: &Contents) -> Outcome {
        let disk = (self.corruption == Corruption::Unreadable).then(|| Btrfs::mount().unwrap());
        let mut experiment = Experiment::start(disk, Keys::new("own")).await;
        match self.state {
            State::Running => {
                experiment.pause().await;
                experiment.corrupt_file(self, foreign);
                experiment.cluster.node(1).resume();
            }
            State::Stopped => {
                // Shut down cleanly, because repairing the open segment requires the journal marker
                // that is written on shutdown.
                if self.kind == Kind::OpenSegment {
                    stop_node(&mut experiment.cluster, 1).await;
                }
                experiment.cluster.node(1).kill();
                experiment.corrupt_file(self, foreign);
                if let Err(outcome) = experiment.restart().await {
                    experiment.restart().await.expect_err("the second start must fail too");
                    experiment.rebuild().await;
                    return outcome;
                }
            }
        }
        experiment.use_file(self.kind).await;
        let has_socket = self.kind != Kind::AdminSocket || self.state == State::Stopped;
        let is_repaired = has_socket && scrub(&experiment.cluster, 1).await > 0;
        experiment.keys.assert_at(&experiment.cluster, 1).await;

        assert_eq!(experiment.restart().await, Ok(()), "restart after the repair");
        assert_eq!(scrub(&experiment.cluster, 1).await, 0, "some corruption remained");
        experiment.keys.assert_at(&experiment.cluster, 1).await;
        experiment.cluster.check_no_node_exited().unwrap();
        if is_repaired { Outcome::Repaired } else { Outcome::Harmless }
    }
}

impl Experiment {
    pub(super) async fn start(disk: Option<Btrfs>, keys: Keys) -> Experiment {
        let cluster = prepare(disk.as_slice(), |spec| {
            spec.behaviour.command_bytes_max = 16 << 10;
            spec.behaviour.segment_bytes = 64 << 10;
            // Speeds up the first election. No cell depends on which node is the leader.
            spec.behaviour.silence_ms = 600;
            // Only a node with leases has the file `longest_lease_us`.
            spec.behaviour.reads = config::Reads::Lease;
        });
        let mut experiment = Experiment { cluster, disk, keys, older: Contents::new() };
        experiment.skip("1000000.1.1.1.0");
        let skipped = experiment.content(1, Kind::Skipped);
        experiment.skip("2000000.1.1.1.0");
        start_nodes(&mut experiment.cluster, &[1, 2, 3]).await;
        experiment.take_snapshots().await;
        // Wait for this file, which the node writes on a background thread.
        file_of(&experiment.cluster, 1, Kind::LeaderChanges);
        experiment.older = experiment.contents();
        experiment.older.insert(Kind::Skipped, skipped);
        for kind in [Kind::PreviousSnapshot, Kind::SpareSnapshot] {
            experiment.older.insert(kind, experiment.content(1, Kind::NewestSnapshot));
        }

        stop_node(&mut experiment.cluster, 1).await;
        experiment.restart().await.unwrap();
        experiment.take_snapshots().await;
        experiment.take_snapshots().await;
        // Save the older contents of the closed and the open segment, then add writes to both. The
        // older contents lack these writes, and no snapshot covers them.
        experiment.older.insert(Kind::ClosedSegment, experiment.content(1, Kind::OpenSegment));
        experiment.fill_segment().await;
        experiment.older.insert(Kind::OpenSegment, experiment.content(1, Kind::OpenSegment));
        for _ in 0..6 {
            experiment.write_to_journal().await;
        }
        experiment
    }

    /// Returns the content of one file of each kind on n1. The socket's content is empty.
    pub(super) fn contents(&self) -> Contents {
        let files = data_dir::list(&self.cluster.nodes[0].data_dir());
        let read = |(kind, path)| (kind, fs::read(path).unwrap_or_default());
        let mut contents = Contents::from_iter(files.into_iter().map(read));
        // The node creates spare segments only while it is idle, so there may be none yet.
        contents.insert(Kind::SpareSegment, self.content(1, Kind::SpareSegment));
        contents
    }

    fn content(&self, id: u32, kind: Kind) -> Vec<u8> {
        // Retry, because the node may be renaming a spare file at this moment.
        test_support::wait::blocking::eventually("a file", || {
            fs::read(file_of(&self.cluster, id, kind)).ok()
        })
    }

    fn skip(&self, position: &str) {
        for node in &self.cluster.nodes {
            node.command(&format!("skip {position}")).unwrap();
        }
    }

    /// Makes n1 and n2 write snapshots at different slots.
    async fn take_snapshots(&mut self) {
        for id in [2, 1] {
            self.keys.write(&self.cluster, id, 1).await;
            take_snapshot(&self.cluster, id).await;
        }
    }

    /// Writes a key and waits until it is in n1's journal, since a quorum can form without n1.
    async fn write_to_journal(&mut self) {
        self.keys.write(&self.cluster, 1, 1).await;
        let (data_dir, key) = (self.cluster.node(1).data_dir(), self.keys.newest_name());
        until("the key in the journal", async || {
            let files = data_dir::list(&data_dir);
            let segments = [files.get(&Kind::OpenSegment), files.get(&Kind::ClosedSegment)];
            segments.into_iter().flatten().any(|path| offset_of(path, &key).is_some())
        })
        .await;
    }

    async fn fill_segment(&mut self) {
        let open = file_of(&self.cluster, 1, Kind::OpenSegment);
        while file_of(&self.cluster, 1, Kind::OpenSegment) == open {
            self.write_to_journal().await;
        }
    }

    /// Pauses n1 so that its writes do not race with the injected corruption.
    async fn pause(&mut self) {
        self.cluster.node(1).pause();
        let threads = format!("/proc/{}/task", self.cluster.node(1).pid().unwrap());
        until("all threads are stopped", async || {
            fs::read_dir(&threads).unwrap().flatten().all(|thread| {
                fs::read_to_string(thread.path().join("stat")).is_ok_and(|it| it.contains(") T "))
            })
        })
        .await;
    }

    fn corrupt_file(&self, Cell { state, kind, corruption }: Cell, foreign: &Contents) {
        let path = file_of(&self.cluster, 1, kind);
        match corruption {
            Corruption::BitFlip => flip_bit(&path, middle_of(&path)),
            Corruption::Truncated => {
                let file = File::options().write(true).open(&path).unwrap();
                file.set_len(middle_of(&path) as u64).unwrap();
            }
            Corruption::Removed => fs::remove_file(path).unwrap(),
            // A running node maps this file, so its block cannot be evicted from the page cache.
            Corruption::Unreadable if (state, kind) == (State::Running, Kind::Applying) => {
                self.disk.as_ref().unwrap().flip_bit_in_image(&path, middle_of(&path))
            }
            Corruption::Unreadable => {
                self.disk.as_ref().unwrap().make_unreadable(&path, middle_of(&path))
            }
            Corruption::Stale => fs::write(path, &self.older[&kind]).unwrap(),
            Corruption::OtherNode => fs::write(path, self.content(2, kind)).unwrap(),
            Corruption::OtherCluster => fs::write(path, &foreign[&kind]).unwrap(),
        }
    }

    /// Makes n1 use its file of this kind by sending it writes. Corruption in a spare file can only
    /// surface once the node reuses that file.
    async fn use_file(&mut self, kind: Kind) {
        match kind {
            // 60 keys fill four journal segments, so the node uses up all its spare segments.
            Kind::SpareSegment => self.keys.write(&self.cluster, 1, 60).await,
            Kind::SpareSnapshot => self.take_snapshots().await,
            _ => self.keys.write(&self.cluster, 1, 1).await,
        }
    }

    /// Kills and restarts n1. Waits until it is serving and connected to both peers. If it exits
    /// instead, returns the matching `Outcome` as the error.
    async fn restart(&mut self) -> Result<(), Outcome> {
        let node = self.cluster.node(1);
        node.kill();
        fs::remove_file(node.log_path()).unwrap();
        node.start().unwrap();
        until("n1 serves or exits", async || {
            let Some(status) = node.status().await else { return node.has_exited() };
            let peer_count = status.peers.iter().filter(|peer| peer.connected).count();
            peer_count == 2 && status.leader.is_some() && status.cannot_serve.is_none()
        })
        .await;
        let Some(exit) = node.exit_status() else { return Ok(()) };
        let output = last_lines(&node.log_path(), 20);
        let code = if node.data_dir().join("identity").exists() { 74 } else { 4 };
        assert!(exit.code() == Some(code) && output.contains("member rebuild"), "{exit}: {output}");
        Err(if output.contains("is fenced") { Outcome::Fenced } else { Outcome::Refused })
    }

    /// Replaces n1 with an empty node with a new id, as `paxosctl member rebuild` does.
    async fn rebuild(&mut self) {
        self.cluster.node(1).kill();
        let new = self.cluster.prepare_additional_node().unwrap();
        self.cluster.node(new.id).start().unwrap();
        self.change_members(&member_args("add", &new), |it| it.member(new.id).is_some()).await;
        self.change_members(&["replace", "n1", &new.name], |it| it.is_voter(new.id)).await;
        // Stop n3, so that a write needs the new node to reach a quorum.
        stop_node(&mut self.cluster, 3).await;
        self.keys.write(&self.cluster, new.id, 1).await;
        self.keys.assert_at(&self.cluster, new.id).await;
    }

    async fn change_members(
        &mut self,
        words: &[impl AsRef<str>],
        is_done: impl Fn(&Configuration) -> bool,
    ) {
        until("the membership change", async || {
            let leader = self.cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
            // If the leader changes, a request can take effect even though it reported a failure.
            member(&self.cluster, leader, words).is_ok()
                || is_done(&status_of(&self.cluster, leader).await.configuration)
        })
        .await;
    }
}
