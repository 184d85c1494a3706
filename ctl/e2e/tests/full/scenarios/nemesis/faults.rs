//! The faults: how each is injected and healed, and the evidence that it had an effect. A fault
//! without evidence says nothing about the cluster, so it fails the run.

use std::fmt;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::Duration;

use ctl::verification::faults::{FIRST_GROUP_OFFSET, Fault, partition_links};
use rand::Rng;
use redis_client::{Client, CommandResult};
use rustix::process::{Pid, Signal, kill_process};

use super::fleet::{DISK, Fleet, SOON, keeps_history};
use test_support::wait::blocking::within;

/// Returns the faults that may be injected while `fault` is active.
fn second_faults(fault: Fault) -> &'static [Fault] {
    match fault {
        Fault::LeaderInMinority | Fault::LeaderInMajority | Fault::Ring | Fault::Bridge => {
            &[Fault::PauseLeader, Fault::PauseFollower, Fault::KillLeader, Fault::KillFollower]
        }
        Fault::LeaderDeaf | Fault::LeaderMute | Fault::FullLeader => &[Fault::KillFollower],
        Fault::Loss => &[Fault::KillLeader, Fault::PauseLeader],
        Fault::KillFollower => &[Fault::PauseLeader, Fault::Transfer, Fault::Grow],
        Fault::PauseFollower => &[Fault::KillLeader, Fault::Transfer, Fault::Replace],
        // The cluster uses the nodes' wall clocks only during an election, so trigger one while a
        // clock is wrong.
        Fault::Clock => &[Fault::KillLeader, Fault::PauseLeader, Fault::Transfer],
        _ => &[],
    }
}

/// An observation, and whether it proves that the fault had an effect.
pub(crate) struct Evidence {
    pub(crate) had_effect: bool,
    pub(crate) what: String,
}

impl Evidence {
    pub(crate) fn of(had_effect: bool, what: String) -> Evidence {
        Evidence { had_effect, what }
    }
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.had_effect { "" } else { "NOT PROVEN: " }, self.what)
    }
}

/// An active fault, with the data needed to heal it.
enum Active {
    Killed(Vec<u32>),
    Paused {
        node: u32,
        process: i32,
    },
    Cut(Vec<u32>),
    Full {
        nodes: Vec<u32>,
        all: bool,
    },
    /// A fault that the node injects into itself; see [`super::chaos`].
    Chaos(u32),
    /// A fault that needs no healing, such as a membership change.
    Over,
}

impl Fleet {
    /// Injects one fault, or two overlapping faults, and heals them. Returns the faults and the
    /// evidence.
    pub(crate) fn inject(&mut self, fault: Fault) -> (Vec<Fault>, Vec<Evidence>) {
        let (mut faults, active, mut evidence) = self.begin(fault);
        let second_faults = second_faults(fault);
        let lasts = !matches!(active, Active::Over);
        let mut injects_second = lasts && !second_faults.is_empty() && self.rng.random_bool(0.5);
        if injects_second {
            self.wait(500..1_500);
            // Inject the second fault only if there is still a leader. For example, if the network
            // is a ring of six nodes, each node reaches only two others, and there is no quorum.
            injects_second = within(Duration::from_secs(5), || self.leader()).is_some();
        }
        if injects_second {
            let second_fault = second_faults[self.rng.random_range(0..second_faults.len())];
            let (done, second, seen) = self.begin(second_fault);
            faults.extend(done);
            evidence.extend(seen);
            self.hold(second_fault, &second);
            evidence.extend(self.end(second));
        } else {
            self.hold(fault, &active);
        }
        evidence.extend(self.end(active));
        (faults, evidence)
    }

    /// Injects one fault, and heals it when `meanwhile` returns.
    pub(crate) fn inject_alone(
        &mut self,
        fault: Fault,
        meanwhile: impl FnOnce() -> Evidence,
    ) -> Vec<Evidence> {
        let (active, mut evidence) = self.begin_lasting_fault(fault);
        evidence.push(meanwhile());
        evidence.extend(self.end(active));
        evidence
    }

    fn hold(&mut self, fault: Fault, active: &Active) {
        match (fault, active) {
            (_, Active::Over) => {}
            // Pause the node for longer than the lease and the election timeout.
            (Fault::PauseLeader | Fault::PauseFollower, _) => self.wait(1_000..5_000),
            (_, Active::Killed(_)) => self.wait(100..2_500),
            _ => self.wait(1_500..4_000),
        }
    }

    fn wait(&mut self, milliseconds: std::ops::Range<u64>) {
        std::thread::sleep(Duration::from_millis(self.rng.random_range(milliseconds)));
    }

    /// Starts a fault. A membership change may require another change first, so this returns all
    /// the faults that were actually injected.
    fn begin(&mut self, fault: Fault) -> (Vec<Fault>, Active, Vec<Evidence>) {
        match fault {
            Fault::Transfer => (vec![fault], Active::Over, self.transfer()),
            Fault::DamagedDisk => (vec![fault], Active::Over, self.corrupt_journal()),
            Fault::Grow | Fault::Shrink | Fault::RemoveLeader | Fault::Replace => {
                let (done, evidence) = self.change_members(fault);
                (done, Active::Over, evidence)
            }
            _ => {
                let (active, evidence) = self.begin_lasting_fault(fault);
                (vec![fault], active, evidence)
            }
        }
    }

    /// Starts a fault that lasts until the test heals it.
    fn begin_lasting_fault(&mut self, fault: Fault) -> (Active, Vec<Evidence>) {
        let (leader, others) = self.leader_and_voters();
        let all: Vec<u32> = std::iter::once(leader).chain(others.iter().copied()).collect();
        match fault {
            Fault::KillLeader => self.kill(vec![leader]),
            Fault::KillFollower => self.kill(vec![others[0]]),
            Fault::KillAll => self.kill(self.running.iter().copied().collect()),
            Fault::PauseLeader => self.pause(leader),
            Fault::PauseFollower => self.pause(others[0]),
            Fault::LeaderSilent => {
                self.silence(leader);
                let seen = self.is_silent(leader);
                (Active::Cut(vec![leader]), vec![seen])
            }
            Fault::Loss => {
                let percent = self.rng.random_range(5..25);
                self.drop_packets(&all, percent);
                (Active::Cut(all), Vec::new())
            }
            Fault::FullLeader => self.fill(vec![leader], false),
            Fault::FullAll => self.fill(self.running.iter().copied().collect(), true),
            Fault::SlowLeader => (Active::Chaos(leader), self.slow_leader(leader)),
            Fault::SlowFollower => (Active::Chaos(others[0]), self.slow_follower(others[0])),
            Fault::Clock => {
                let node = all[self.rng.random_range(0..all.len())];
                (Active::Chaos(node), vec![self.shift_clock(node)])
            }
            _ => (Active::Cut(self.cut(&partition_links(fault, &all))), Vec::new()),
        }
    }

    fn end(&mut self, active: Active) -> Vec<Evidence> {
        match active {
            Active::Over => Vec::new(),
            Active::Cut(nodes) => self.heal_network(&nodes),
            Active::Killed(nodes) => {
                nodes.iter().for_each(|node| self.start(*node));
                let up = within(SOON, || nodes.iter().all(|n| self.connects(*n)).then_some(()));
                vec![Evidence::of(up.is_some(), format!("{nodes:?} are listening again"))]
            }
            Active::Paused { node, process } => {
                let state = state_of(process);
                signal(process, Signal::CONT);
                self.paused.remove(&node);
                let resumed = within(SOON, || (state_of(process) != Some('T')).then_some(()));
                let had_effect = state == Some('T') && resumed.is_some();
                vec![Evidence::of(had_effect, format!("n{node} was paused and resumed"))]
            }
            Active::Full { nodes, all } => self.free_space(&nodes, all),
            Active::Chaos(node) => vec![self.heal(node)],
        }
    }

    fn kill(&mut self, nodes: Vec<u32>) -> (Active, Vec<Evidence>) {
        let processes: Vec<_> = nodes.iter().map(|node| self.process(*node)).collect();
        for process in processes.iter().flatten() {
            signal(*process, Signal::KILL);
        }
        let gone = |node: &u32| self.process(*node).is_none() && self.is_connection_refused(*node);
        let ended = within(SOON, || nodes.iter().all(gone).then_some(()));
        let had_effect = processes.iter().all(Option::is_some) && ended.is_some();
        let evidence = format!("{nodes:?}: processes {processes:?} are gone, connections refused");
        self.running.retain(|node| !nodes.contains(node));
        (Active::Killed(nodes), vec![Evidence::of(had_effect, evidence)])
    }

    /// Kills a voter, corrupts a byte of its oldest segment, and restarts it. It must repair the
    /// file.
    fn corrupt_journal(&mut self) -> Vec<Evidence> {
        let (leader, others) = self.leader_and_voters();
        let first = self.rng.random_bool(0.5).then_some(leader);
        let mut voters = first.into_iter().chain(others).chain([leader]);
        let node = voters.find(|id| !keeps_history(*id)).expect("there are at least three voters");
        // Wait for a journal marker, the record that lets a node start even if earlier records are
        // corrupt. Without one, the node would correctly require an operator.
        let (host, directory) = (self.all[&node].host.clone(), self.all[&node].data_dir());
        let oldest = format!("ls {directory}/journal/segment-* | head -n 1");
        self.eventually("a marker", || self.wait_for_marker(node));
        let (killed, mut evidence) = self.kill(vec![node]);
        let change =
            format!("printf X | dd bs=1 seek={FIRST_GROUP_OFFSET} conv=notrunc of=$({oldest})");
        self.shell(&host, &change);
        evidence.extend(self.end(killed));
        let repaired = within(SOON, || {
            Some(self.statuses().get(&node)?.scrub).filter(|it| it.repaired_count > 0)
        });
        evidence.push(Evidence::of(repaired.is_some(), format!("n{node} repaired its journal")));
        evidence
    }

    /// Waits until the node has written a journal marker, and has recorded that the slots before
    /// that marker are chosen.
    fn wait_for_marker(&self, node: u32) -> Option<()> {
        let chosen = || Some(self.statuses().get(&node)?.chosen_slot);
        for pause_ms in [1_200, 400, 400] {
            let before = chosen()?;
            std::thread::sleep(Duration::from_millis(pause_ms));
            within(SOON, || chosen().filter(|slot| *slot > before))?;
        }
        Some(())
    }

    fn pause(&mut self, node: u32) -> (Active, Vec<Evidence>) {
        let Some(process) = self.process(node) else {
            return (Active::Over, vec![Evidence::of(false, format!("n{node} is not running"))]);
        };
        signal(process, Signal::STOP);
        self.paused.insert(node);
        let stopped = within(SOON, || (state_of(process) == Some('T')).then_some(()));
        let evidence = Evidence::of(stopped.is_some(), format!("n{node} is in state T"));
        (Active::Paused { node, process }, vec![evidence])
    }

    /// Fills the disks of these nodes completely. A node may reclaim space by deleting old files,
    /// so [`Fleet::free_space`] first keeps refilling the disks until the nodes report them as
    /// full.
    fn fill(&mut self, nodes: Vec<u32>, all: bool) -> (Active, Vec<Evidence>) {
        let mut evidence = Vec::new();
        for node in &nodes {
            let output = self.fill_disk(*node);
            let had_effect = output.contains("No space left");
            evidence
                .push(Evidence::of(had_effect, format!("no space left on the disk of n{node}")));
        }
        (Active::Full { nodes, all }, evidence)
    }

    fn fill_disk(&self, node: u32) -> String {
        let command =
            format!("dd if=/dev/zero of=$(mktemp {DISK}/filler.XXXXXX) bs=16k 2>&1 || true");
        self.shell(&self.all[&node].host, &command)
    }

    /// Waits until the nodes notice that their disks are full, then frees the space and waits until
    /// they accept writes again.
    fn free_space(&mut self, nodes: &[u32], all: bool) -> Vec<Evidence> {
        let mut evidence = Vec::new();
        let mut client = Client::new(self.target(), 0);
        let noticed = within(SOON, || {
            nodes.iter().for_each(|node| drop(self.fill_disk(*node)));
            let statuses = self.statuses();
            if !all {
                let is_full = |node| statuses.get(node).is_some_and(|status| status.disk_is_full);
                return nodes.iter().all(is_full).then_some("the nodes report full disks");
            }
            // The clients keep sending writes that do not grow the data set, such as deletions.
            // Those are still journaled and can fill the small journals within seconds, after which
            // no node can be the leader.
            let is_stopped = statuses.values().all(|status| status.leader.is_none())
                && statuses.values().any(|status| status.journal_is_blocked);
            if is_stopped {
                return Some("the journals have no space even for deletions");
            }
            // If this write is rejected, all disks are full. As long as one node has space, it
            // becomes the leader and accepts the write.
            let set = self.runtime.block_on(client.call(&[b"SET", b"grows", b"x"]));
            (set == CommandResult::Rejected("OOM".into())).then_some("a SET is rejected with -OOM")
        });
        evidence.push(match noticed {
            Some(what) => Evidence::of(true, what.to_owned()),
            None => Evidence::of(
                false,
                format!("the full disks have an effect:\n{}\n", self.describe()),
            ),
        });
        if !all {
            evidence.extend(nodes.iter().map(|node| self.await_other_leader(*node)));
        }
        for node in nodes {
            self.shell(&self.all[node].host, &format!("rm -f {DISK}/filler.*"));
        }
        let recovered = within(SOON, || {
            let statuses = self.statuses();
            let fine = |node| statuses.get(node).is_some_and(|status| status.can_accept);
            nodes.iter().all(fine).then_some(())
        });
        let what = format!("{nodes:?} accept writes when there is space again");
        evidence.push(Evidence::of(recovered.is_some(), what));
        evidence
    }

    /// Waits until a node with free space is the leader and accepts a write. This can take over a
    /// minute: if the leader with the full disk tries to step down and no other node can take over,
    /// that leader waits a minute before trying again.
    fn await_other_leader(&self, full: u32) -> Evidence {
        let mut client = Client::new(self.target(), 0);
        let new_leader = within(2 * SOON, || {
            let leader = self.leader().filter(|leader| leader.id != full)?.id;
            let set = client.call(&[b"SET", b"grows", b"x"]);
            matches!(self.runtime.block_on(set), CommandResult::Done(_)).then_some(leader)
        });
        let what = match new_leader {
            Some(leader) => format!("n{leader} is now the leader, and accepts a SET"),
            None => {
                format!(
                    "the disk of n{full} is full, but no other node became the leader and accepted \
                     a SET"
                )
            }
        };
        Evidence::of(new_leader.is_some(), what)
    }

    fn connects(&self, node: u32) -> bool {
        let within = Duration::from_millis(500);
        TcpStream::connect_timeout(&self.all[&node].client(), within).is_ok()
    }

    fn is_connection_refused(&self, node: u32) -> bool {
        let within = Duration::from_millis(500);
        let tried = TcpStream::connect_timeout(&self.all[&node].client(), within);
        tried.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    }

    /// Checks that the node is running, but neither accepts nor refuses a connection.
    fn is_silent(&self, node: u32) -> Evidence {
        let within = Duration::from_millis(300);
        let tried = TcpStream::connect_timeout(&self.all[&node].client(), within);
        let silent = tried.is_err_and(|error| error.kind() == ErrorKind::TimedOut);
        let had_effect = silent && self.process(node).is_some();
        Evidence::of(had_effect, format!("n{node} is running, and connecting to it times out"))
    }
}

fn signal(process: i32, signal: Signal) {
    let process = Pid::from_raw(process).expect("a pid is positive");
    kill_process(process, signal).expect("signal a lab process");
}

/// Returns the state of a process as the kernel shows it: `R`, `S`, `T`, …
fn state_of(process: i32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}
