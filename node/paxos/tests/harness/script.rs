//! Scripts: human-readable cluster scenarios, with the cluster's output recorded below each step.
//!
//! A script is a list of blocks. Each block consists of commands, a `---` line, the output, and a
//! blank line. Nothing happens without a command: messages stay in the network until a command
//! delivers or drops them, and time advances only in `run` and `advance_time`.
//!
//! ```text
//! cluster nodes=3 learners=1 spares=1 strategy=highest-id window=4 chunk=1 disk=manual leader=1
//!   lease=100 speeds=890000,1110000     100 ms leases; each node's clock speed in ppm
//!   no_lease=2,3                        nodes that do not participate in leases
//!   stay_if_slow=1                      nodes that remain leader even when they are slow
//!   highest-id=2,3                      only these nodes use the highest-id strategy
//!   node_leases=100,50,50               each node's configured lease length, in ms
//!   max_store_version=1,1,2             the newest store version that each node supports
//!   priority=2:5                        priority of n2; the other nodes have 0
//!   timing=wan delay=100 slow=3:150     longer timeouts; message delay in `run`, in ms; extra delay
//!                                       for messages to and from n3, in ms
//!   bandwidth=12500                     bandwidth of each link in bytes per ms; applies to large
//!                                       messages, which are sent one at a time
//! campaign 2               n2 starts phase 1
//! propose 1 x              a client writes x at n1
//! propose 1 x bytes=9000   a client writes x, padded to this many bytes
//! read 1                   a client reads at n1
//! change 1 add 4 name=a replaces=2 | promote 4 | remove 4 | replace 1 4 | voters 3,4  at leader n1
//! change 1 settings lease=60 drift=25 store=2
//! deliver accept from=1 to=2,3      deliver the matching messages, in order
//! deliver accepted twice            deliver each matching message twice
//! drop accepted to=1                drop the matching messages that are in flight
//! deliver accept to=2 slot=4        match only Accept and Accepted messages for that slot
//! settle                   deliver and fsync until nothing is left to do
//! sync 2                   (disk=manual) fsync everything that n2 has written
//! cut 1-2 1>3 | isolate 3 | heal    cut links in both directions or in one
//! lose accepted to=1       drop the matching messages whenever they are sent, until `heal`
//! lose snapshot            no snapshot arrives, as if it were very large or the link very slow
//! slow 1 25                messages to and from n1 take 25 ms longer, until `heal`
//! lossy 1 20               20% of messages to and from n1 block their link until TCP resends them
//! starve 1 98              n1 gets no CPU for 98 of every 100 ms
//! work 1 900 5000          every ms, n1 uses 900 µs of CPU time and sends 5000 bytes
//! crash 1 keep=0 | start 1          keep: number of unsynced groups that survive
//! start 1 max_store_version=2       start a binary that supports store version 2
//! snapshot 1               n1 writes a snapshot and trims its log
//! corrupt_snapshot 1       n1's newest snapshot becomes unreadable
//! discard_store 1          n1 drops its store before it loads a peer's snapshot
//! disable_accepts 2        n2 cannot accept entries, as if its disk were full or stalled
//! enable_accepts 2         n2 can accept entries again
//! pause 1 | resume 1 | disconnect 2 1
//! send_missing 3 1         n1 asks n3 for the entries that it is missing, and n3 sends them
//! forge 3 1                an attacker with n3's key tells n1 that a forged write is chosen
//! catch_up 1 4             an operator tells n1 to catch up from n4, which need not be a member
//! run 300ms                advance time with ticks, messages (1 ms) and fsyncs; show only events
//! advance_time 30ms        advance only the clocks
//! tick 1                   n1 handles a tick
//! read_store 1             the first step of a leased read: n1 reads its store
//! check_lease 1            the second step: n1 checks that it still holds the lease
//! follower_read 3          a client reads at a follower, which asks the leader
//! transfer 1 2             n1 transfers leadership to n2 (if omitted: to the best node)
//! status                   show each node's promise, entries and chosen slots
//! expect leader 3          report a violation unless n3 is the only leader
//! expect follower 1        ... unless there is exactly one leader, and it is not n1
//! expect no_leader         ... unless there is no leader
//! expect ballots 2         ... unless at most 2 ballots have been started so far
//! expect acknowledged 4    ... unless 4 batches are acknowledged and none is lost
//! expect running 1         ... unless n1 is running, because it is still needed
//! expect removed 1         ... unless n1 has stopped, because it was removed
//! expect waiting 1 2       ... unless at most 2 of n1's batches are waiting for a reply
//! expect failovers 2 1     ... unless n2 has counted 1 unplanned election since it started
//! expect converged         ... unless all members have applied all chosen entries
//! ```

mod expect;
mod pattern;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use paxos::{
    Change, ClusterSettings, ElectionStrategy, Envelope, Member, Message, NodeId, Rejection,
    ResourceUsage, Settings, Timing, Value,
};

use super::chance::Chance;
use super::cluster::{Cluster, LeasedRead};
use super::describe;
use super::harness_bug::HarnessBug;
use pattern::Pattern;

const MS: u64 = 1_000;
/// Maximum size of a small message. Larger messages use a separate connection, which sends them one
/// at a time, as in the real node.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// The timeouts of the `wan` preset, for high-latency networks.
const WAN: Timing = Timing {
    heartbeat_us: 100 * MS,
    silence_us: 1_000 * MS,
    silence_jitter_us: 300 * MS,
    takeover_rank_us: 75 * MS,
    phase1_us: 1_200 * MS,
    phase1_us_max: 5_000 * MS,
    resend_us: 600 * MS,
    stalled_us: 2_000 * MS,
};

/// One block of a script: its commands, and their output.
#[derive(Debug)]
pub struct Block {
    pub commands: Vec<String>,
    pub output: Vec<String>,
}

pub fn parse(text: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut block = Block { commands: Vec::new(), output: Vec::new() };
    let mut in_output = false;
    for line in text.lines().chain([""]) {
        if line == "---" {
            in_output = true;
        } else if line.is_empty() && in_output {
            blocks.push(std::mem::replace(
                &mut block,
                Block { commands: Vec::new(), output: Vec::new() },
            ));
            in_output = false;
        } else if in_output {
            block.output.push(line.to_owned());
        } else {
            block.commands.push(line.to_owned());
        }
    }
    if block.commands.iter().any(|line| !line.is_empty()) {
        blocks.push(block);
    }
    blocks
}

/// Runs the blocks in order and returns them with their new output. Stops at the first safety
/// violation, and returns that too.
pub fn play(blocks: &[Block], bug: Option<HarnessBug>) -> (Vec<Block>, Option<String>) {
    let mut interpreter = Interpreter::new(bug);
    let mut played = Vec::new();
    for block in blocks {
        for command in &block.commands {
            let words: Vec<&str> = command.split_whitespace().collect();
            if words.first().is_some_and(|word| !word.starts_with('#')) {
                interpreter.command(&words);
            }
        }
        let mut output = interpreter.take_lines();
        let violation =
            interpreter.cluster.as_ref().and_then(|cluster| cluster.checker.violation.clone());
        if let Some(violation) = &violation {
            output.push(format!("VIOLATION: {violation}"));
        }
        played.push(Block { commands: block.commands.clone(), output });
        if violation.is_some() {
            return (played, violation);
        }
    }
    (played, None)
}

pub fn write(blocks: &[Block]) -> String {
    let mut text = String::new();
    for block in blocks {
        for line in block.commands.iter().chain([&"---".to_owned()]).chain(&block.output) {
            text.push_str(line);
            text.push('\n');
        }
        text.push('\n');
    }
    text.truncate(text.trim_end().len());
    text.push('\n');
    text
}

struct Interpreter {
    cluster: Option<Cluster>,
    /// Messages in flight, in the order sent, each with its send time in microseconds.
    network: Vec<(u64, Envelope)>,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Patterns for the messages that the network drops, until the script runs `heal`.
    lost: Vec<Pattern>,
    paused: BTreeSet<NodeId>,
    syncs_automatically: bool,
    /// Message delay during the `run` script command, in microseconds.
    delay_us: u64,
    /// Extra delay for messages to and from certain nodes, in microseconds.
    slow_us: BTreeMap<NodeId, u64>,
    loss_percent: BTreeMap<NodeId, u64>,
    /// The time until which each link is blocked by the retransmission of a lost packet.
    held_until_us: BTreeMap<(NodeId, NodeId), u64>,
    chance: Chance,
    starved_percent: BTreeMap<NodeId, u64>,
    work_per_ms: BTreeMap<NodeId, ResourceUsage>,
    /// Bandwidth of a link for large messages, in bytes per millisecond. `None` means no limit.
    bandwidth_bytes_per_ms: Option<u64>,
    /// Time until which each link is busy with large messages.
    busy_until_us: BTreeMap<(NodeId, NodeId), u64>,
    /// Leased reads for which the leader has read its store but has not yet checked its lease.
    leased_reads: Vec<LeasedRead>,
    bug: Option<HarnessBug>,
}

impl Interpreter {
    fn new(bug: Option<HarnessBug>) -> Interpreter {
        Interpreter {
            cluster: None,
            network: Vec::new(),
            cut: BTreeSet::new(),
            lost: Vec::new(),
            paused: BTreeSet::new(),
            syncs_automatically: true,
            delay_us: 0,
            slow_us: BTreeMap::new(),
            loss_percent: BTreeMap::new(),
            held_until_us: BTreeMap::new(),
            chance: Chance::new(0),
            starved_percent: BTreeMap::new(),
            work_per_ms: BTreeMap::new(),
            bandwidth_bytes_per_ms: None,
            busy_until_us: BTreeMap::new(),
            leased_reads: Vec::new(),
            bug,
        }
    }

    fn cluster(&mut self) -> &mut Cluster {
        self.cluster.as_mut().expect("a script must start with the `cluster` command")
    }

    fn take_lines(&mut self) -> Vec<String> {
        self.cluster
            .as_mut()
            .map(|cluster| cluster.trace.lines.drain(..).collect())
            .unwrap_or_default()
    }

    fn print_line(&mut self, line: String) {
        self.cluster().trace.line(|| line);
    }

    fn command(&mut self, words: &[&str]) {
        let node = |at: usize| NodeId(words[at].parse().expect("a node id"));
        match words[0] {
            "cluster" => self.create_cluster(words),
            "campaign" => {
                let id = node(1);
                self.cluster().take_over(id);
            }
            "propose" => match words.last().and_then(|word| word.strip_prefix("bytes=")) {
                // Pad with spaces, because trailing spaces are not shown in the output.
                Some(bytes) => {
                    let text = words[2..words.len() - 1].join(" ");
                    let blanks = number(bytes, "") as usize - text.len();
                    self.propose(node(1), &(text + &" ".repeat(blanks)));
                }
                None => self.propose(node(1), &words[2..].join(" ")),
            },
            "read" => match self.cluster().read(node(1)) {
                Some(Ok(read)) if self.cluster().is_read_pending(node(1), read) => {
                    self.print_line(format!("{} starts read {}", node(1), read.0));
                }
                Some(Ok(_)) => {}
                Some(Err(rejection)) => self.print_rejection(node(1), rejection),
                None => self.print_line(format!("{} is down", node(1))),
            },
            "deliver" => self.deliver(words, true),
            "drop" => self.deliver(words, false),
            "settle" => self.settle(),
            "sync" => {
                let id = node(1);
                self.sync(id);
            }
            "cut" => words[1..].iter().for_each(|link| self.cut_link(link)),
            "isolate" => {
                for other in self.cluster().ids() {
                    self.cut.extend([(node(1), other), (other, node(1))]);
                }
            }
            "lose" => self.lost.push(Pattern::parse(&words[1..])),
            "slow" => drop(self.slow_us.insert(node(1), MS * number(words[2], ""))),
            "lossy" => drop(self.loss_percent.insert(node(1), number(words[2], ""))),
            "starve" => drop(self.starved_percent.insert(node(1), number(words[2], ""))),
            "work" => {
                let [cpu_us, network_bytes] = [2, 3].map(|at| number(words[at], ""));
                self.work_per_ms.insert(node(1), ResourceUsage { cpu_us, network_bytes });
            }
            "heal" => {
                self.cut.clear();
                self.lost.clear();
                self.slow_us.clear();
                self.loss_percent.clear();
                self.starved_percent.clear();
            }
            "crash" => {
                let keep = words.get(2).map_or(0, |word| number(word, "keep="));
                self.cluster().crash(node(1), keep as usize);
                self.network.retain(|(_, envelope)| envelope.to != node(1));
            }
            "start" => {
                if let Some(can) = words.get(2) {
                    let newest = number(can, "max_store_version=") as u32;
                    self.cluster().node(node(1)).settings.store_version_newest = newest;
                }
                self.cluster().start(node(1));
            }
            "snapshot" => {
                let snapshot = self.cluster().snapshot(node(1)).expect("a running node");
                self.cluster().snapshot_synced(node(1), snapshot);
            }
            "discard_store" => self.cluster().give_up_store(node(1)),
            "corrupt_snapshot" => self.cluster().corrupt_newest_snapshot(node(1)),
            "disable_accepts" => self.cluster().set_can_accept(node(1), false),
            "enable_accepts" => self.cluster().set_can_accept(node(1), true),
            "pause" => drop(self.paused.insert(node(1))),
            "resume" => drop(self.paused.remove(&node(1))),
            // `send_missing 3 1`: n1 asks n3 for the chosen entries that n1 is missing. A real node
            // does this when it has learned no new entries for some time.
            "send_missing" => {
                let first_unchosen =
                    self.cluster().replica(node(2)).expect("a running node").first_unchosen();
                let message = Message::CatchUp { first_unchosen };
                self.cluster().deliver(Envelope { from: node(2), to: node(1), message });
            }
            "forge" => {
                let first =
                    self.cluster().replica(node(2)).expect("a running node").first_unchosen();
                let payload = b"forged".as_slice().into();
                let values = vec![Value::Batch { id: paxos::BatchId::default(), payload }];
                let message = Message::Chosen { first, values };
                self.cluster().deliver(Envelope { from: node(1), to: node(2), message });
            }
            "catch_up" => {
                let (id, peer) = (node(1), node(2));
                self.cluster().request_catch_up(id, peer);
            }
            "change" => self.change(node(1), &words[2..]),
            "disconnect" => self.cluster().disconnected(node(1), node(2)),
            "run" => self.run(number(words[1].trim_end_matches("ms"), "")),
            "advance_time" => {
                self.cluster().time_us += MS * number(words[1].trim_end_matches("ms"), "")
            }
            "tick" => {
                let id = node(1);
                self.cluster().tick(id);
            }
            "read_store" => match self.cluster().leased_read(node(1)) {
                Some(leased_read) => {
                    self.leased_reads.push(leased_read);
                    self.print_line(format!("{} reads its store", node(1)));
                }
                None => self.print_line(format!("{} cannot start a leased read", node(1))),
            },
            "check_lease" => {
                let of_node = |leased_read: &mut LeasedRead| leased_read.node == node(1);
                for leased_read in self.leased_reads.extract_if(.., of_node).collect::<Vec<_>>() {
                    self.cluster().finish_leased_read(leased_read);
                }
            }
            "follower_read" => match self.cluster().read_at_follower(node(1)) {
                Some(Ok(read)) => {
                    self.print_line(format!("{} starts follower read {}", node(1), read.0))
                }
                Some(Err(rejection)) => self.print_rejection(node(1), rejection),
                None => self.print_line(format!("{} is down", node(1))),
            },
            "transfer" => {
                let to = words.get(2).map(|_| node(2));
                match self.cluster().transfer_leadership(node(1), to) {
                    Some(Ok(to)) => {
                        self.print_line(format!("{} starts a leadership transfer to {to}", node(1)))
                    }
                    Some(Err(rejection)) => {
                        self.print_line(format!("{} rejects the transfer: {rejection:?}", node(1)));
                    }
                    None => self.print_line(format!("{} is down", node(1))),
                }
            }
            "status" => self.status(),
            "expect" => self.expect(&words[1..]),
            other => panic!("unknown command: {other}"),
        }
        self.collect_sent();
    }

    fn create_cluster(&mut self, words: &[&str]) {
        let option = |name: &str| words.iter().find_map(|word| word.strip_prefix(name));
        let value =
            |name: &str, default: u64| option(name).map_or(default, |word| number(word, ""));
        let sizes =
            (value("nodes=", 3) as u32, value("learners=", 0) as u32, value("spares=", 0) as u32);
        let mut cluster = Cluster::new(sizes, |id| {
            let mut settings = Settings::new(id, 0, u64::from(id.0));
            let is_listed = |name: &str| {
                let is_own = |node: &str| number(node, "") == u64::from(id.0);
                option(name).is_some_and(|list| list.split(',').any(is_own))
            };
            settings.takes_part_in_leases = !is_listed("no_lease=");
            settings.leave_slow_leader = !is_listed("stay_if_slow=");
            let own = |name: &str, default: u64| {
                let of_each = option(name).and_then(|list| list.split(',').nth(id.0 as usize - 1));
                of_each.map_or(default, |text| number(text, ""))
            };
            settings.lease_terms.lease_us = MS * own("node_leases=", value("lease=", 0));
            settings.store_version_newest = own("max_store_version=", 1) as u32;
            if option("timing=") == Some("wan") {
                settings.timing = WAN;
            }
            let preferred = option("priority=").and_then(|text| text.split_once(':'));
            let is_preferred =
                preferred.is_some_and(|(node, _)| number(node, "") == u64::from(id.0));
            settings.priority = preferred
                .filter(|_| is_preferred)
                .map_or(0, |(_, priority)| number(priority, "") as u32);
            settings.limits.window_slots = value("window=", 256);
            settings.limits.window_bytes = value("window_bytes=", 16 << 20) as usize;
            settings.limits.chunk_bytes = value("chunk=", 256 << 10) as usize;
            if option("strategy=") == Some("highest-id") || is_listed("highest-id=") {
                settings.election = ElectionStrategy::HighestId;
            }
            settings
        });
        for node in cluster.nodes.values_mut() {
            node.segment_groups = value("segment=", usize::MAX as u64) as usize;
        }
        let speeds = option("speeds=").unwrap_or_default().split(',');
        for (node, speed) in cluster.nodes.values_mut().zip(speeds.filter(|text| !text.is_empty()))
        {
            node.clock.speed_ppm = number(speed, "");
        }
        cluster.bug = self.bug;
        cluster.trace.enabled = true;
        for id in cluster.ids() {
            cluster.start(id);
        }
        cluster.trace.lines.clear();
        self.cluster = Some(cluster);
        if let Some(leader) = option("leader=") {
            let leader = NodeId(number(leader, "") as u32);
            self.cluster().take_over(leader);
            self.collect_sent();
            self.settle();
            self.cluster().trace.lines.clear();
            self.print_line(format!("{leader} leads"));
        }
        self.syncs_automatically = option("disk=") != Some("manual");
        self.delay_us = MS * value("delay=", 0);
        self.bandwidth_bytes_per_ms = option("bandwidth=").map(|bytes| number(bytes, ""));
        let slow = option("slow=").and_then(|text| text.split_once(':'));
        self.slow_us
            .extend(slow.map(|(node, ms)| (NodeId(number(node, "") as u32), MS * number(ms, ""))));
    }

    fn propose(&mut self, id: NodeId, payload: &str) {
        match self.cluster().propose(id, payload) {
            Some(Ok(_)) => {}
            Some(Err(rejection)) => self.print_rejection(id, rejection),
            None => self.print_line(format!("{id} is down")),
        }
    }

    fn change(&mut self, id: NodeId, words: &[&str]) {
        let node = |at: usize| NodeId(number(words[at], "") as u32);
        let change = match words[0] {
            // `add 4 name=n2 replaces=2`: the new node 4 is called n2 and will replace node 2.
            "add" => {
                let option = |prefix| words.iter().find_map(|word| word.strip_prefix(prefix));
                let name = option("name=").unwrap_or_default().to_owned();
                let in_place_of = option("replaces=").map(|id| NodeId(number(id, "") as u32));
                let member = Member { name, ..Member::default() };
                let newest = self.cluster().node(node(1)).settings.store_version_newest;
                let store_version = Some(newest);
                Change::Add { node: node(1), member, in_place_of, store_version }
            }
            "promote" => Change::Promote(node(1)),
            "remove" => Change::Remove(node(1)),
            "replace" => Change::Replace { old: node(1), new: node(2) },
            "voters" => Change::Voters(
                words[1].split(',').map(|id| NodeId(number(id, "") as u32)).collect(),
            ),
            "settings" => {
                let rule = |name: &str| {
                    let text = words.iter().find_map(|word| word.strip_prefix(name))?;
                    Some(number(text, ""))
                };
                Change::Settings(ClusterSettings {
                    lease_us: rule("lease=").map(|lease_ms| MS * lease_ms),
                    drift_percent: rule("drift=").map(|percent| percent as u32),
                    store_version: rule("store=").map(|version| version as u32),
                })
            }
            other => panic!("unknown change: {other}"),
        };
        match self.cluster().change(id, &change) {
            Some(Ok(_)) => {}
            Some(Err(rejection)) => {
                self.print_line(format!("{id} rejects the change: {rejection}"))
            }
            None => self.print_line(format!("{id} is down")),
        }
    }

    fn print_rejection(&mut self, id: NodeId, rejection: Rejection) {
        let why = match rejection {
            Rejection::NotLeading { leader: Some(leader) } => format!("the leader is {leader}"),
            Rejection::NotLeading { leader: None } => "no leader known".to_owned(),
            Rejection::WindowFull => "the window is full".to_owned(),
        };
        self.print_line(format!("{id} rejects the request: {why}"));
    }

    fn status(&mut self) {
        let mut lines = Vec::new();
        let cluster = self.cluster();
        for (id, node) in &cluster.nodes {
            let Some(process) = &node.process else {
                let gone = if node.has_tombstone { "removed" } else { "down" };
                lines.push(format!("{id} {gone}"));
                continue;
            };
            let replica = &process.replica;
            let role = match (replica.leading(), replica.preparing()) {
                (Some(ballot), _) => format!("leads {ballot}"),
                (None, Some(ballot)) => format!("prepares {ballot}"),
                (None, None) => "follows".to_owned(),
            };
            let book = cluster.checker.journal_state(*id);
            let entries =
                book.entries.range(replica.first_kept()..).map(|(slot, (accepted, value))| {
                    let known = *slot < replica.first_unchosen();
                    let how =
                        if known { "chosen".to_owned() } else { describe::accepted(*accepted) };
                    format!("{slot}:{}@{how}", describe::value(value))
                });
            let entries: Vec<String> = entries.collect();
            lines.push(format!(
                "{id} {role}, promised {}, first_unchosen {} [{}]",
                replica.promised(),
                replica.first_unchosen(),
                entries.join(", ")
            ));
        }
        lines.into_iter().for_each(|line| self.print_line(line));
    }
}

fn number(text: &str, prefix: &str) -> u64 {
    let digits = text.strip_prefix(prefix).unwrap_or(text);
    digits.parse().unwrap_or_else(|_| panic!("not a number: {text}"))
}
