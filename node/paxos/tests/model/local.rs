//! The states of individual nodes in a model, and the effects of calls on them. The replica code
//! runs only once for each pair of state and call; the result is memoized.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, Hash};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use paxos::{
    Accepted, Ballot, Configuration, Envelope, Heartbeat, Member, Message, NodeId, Note, OnDisk,
    Output, Position, ReadId, Record, Replica, Role, Settings, Slot, Value,
};

use super::bounds::Bounds;
use super::fingerprint::{FastHash, Fingerprint, IdentityHasher};
use super::network::{Network, canonical, healthy_heartbeat};

/// Length of a time step.
const STEP_US: u64 = 10_000;
/// Time at which a model starts.
const START_US: u64 = 1_000_000;
/// A timeout longer than any simulated time, so that it never expires during a search.
const NEVER_US: u64 = 1 << 40;

/// An event that the search applies to a single node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    Deliver(u16),
    /// Another node reports the value that is chosen in this slot.
    Learn(u64, u16),
    TakeOver,
    /// Propose the batch with this number.
    Propose(u8),
    /// Propose the configuration change with this number.
    Change(u8),
    /// Start the quorum read with this number.
    Read(u8),
    /// The node's disk stops syncing.
    Hang,
    /// The node stops, and restarts with this many of its unsynced records.
    Crash(u8),
    /// The node sends a heartbeat to all peers.
    SendHeartbeat,
    /// One time step passes.
    AdvanceTime,
    TransferLeadership(u32),
    /// Discards the contents of the node's disk. Used once no more power failures can happen,
    /// because the node will then never read its disk again.
    ForgetDisk,
    /// Tells the node that no ballot higher than this one will start.
    SetLastBallot(Ballot),
}

/// The effect of a call.
#[derive(Debug, Default)]
pub struct Step {
    /// The node's state after the call, as an index into `StateTable`'s node states.
    pub node: u32,
    /// The messages that the node sent during the call, as indices into `Network`.
    pub sent: Vec<u16>,
    /// Slots that the node declared chosen, each with an index into `StateTable`'s values.
    pub declared: Vec<(Slot, u16)>,
    /// Quorum reads that can be served now, each with the slot that must be applied first.
    pub served: Vec<(u8, Slot)>,
    /// Number of elections that the node started. The new ballot that a leader starts after a
    /// configuration change does not count as one.
    pub elections_started: u8,
    /// Slots for which the leader has just counted a quorum of votes, each with the configuration
    /// number of the leader's ballot.
    pub tallied: Vec<(Slot, u32)>,
    /// Whether the node sent a heartbeat that requests a lease. If so, the search increments the
    /// numbers of the leader's older heartbeats, because it numbers heartbeats backward, with 1 for
    /// the newest.
    pub sent_heartbeat: bool,
}

/// Frequently needed properties of a node's state, computed once per state.
#[derive(Clone, Copy, Debug, Default)]
pub struct View {
    pub promised: Ballot,
    pub preparing: Option<Ballot>,
    pub leading: Option<Ballot>,
    pub first_unchosen: Slot,
    pub last_slot: Slot,
    pub is_voter: bool,
    pub hung: bool,
    pub unsynced: u8,
    /// The ballot under which a read that starts now would be served, provided that the node holds
    /// that ballot's lease.
    pub reads_under: Option<Ballot>,
    /// The ballot under which the node holds a lease now.
    pub leased: Option<Ballot>,
    /// Whether the node has already sent a heartbeat at the current time, in which case the search
    /// does not let it send another.
    pub has_just_sent_heartbeat: bool,
}

/// The state that a restart would find on disk.
#[derive(Clone, Debug, Default, Hash)]
struct Disk {
    promised: Ballot,
    entries: BTreeMap<Slot, (Accepted, Value)>,
    configuration: Option<Configuration>,
}

impl Disk {
    /// Applies a record in the same way as `Replica::start`.
    fn apply(&mut self, record: &Record) {
        match record {
            Record::Promised(ballot) => self.promised = self.promised.max(*ballot),
            Record::Accepted { slot, ballot, value } => {
                self.promised = self.promised.max(*ballot);
                let is_chosen =
                    self.entries.get(slot).is_some_and(|(held, _)| *held == Accepted::Chosen);
                if !is_chosen {
                    self.entries.insert(*slot, (Accepted::Under(*ballot), value.clone()));
                }
            }
            Record::Chosen { slot, value } => {
                self.entries.insert(*slot, (Accepted::Chosen, value.clone()));
            }
            Record::ChosenRange { from, below } => {
                for (_, (accepted, _)) in self.entries.range_mut(*from..(*below).max(*from)) {
                    *accepted = Accepted::Chosen;
                }
            }
            Record::TrimmedBelow(_) => {}
            Record::Configuration(known) => {
                let held = self.configuration.as_ref().map_or(0, |held| held.number);
                if known.number > held {
                    self.configuration = Some(known.clone());
                }
            }
        }
    }

    fn records(&self) -> Vec<Record> {
        let promised = [Record::Promised(self.promised)];
        let entries = self.entries.iter().map(|(slot, (accepted, value))| {
            let (slot, value) = (*slot, value.clone());
            match *accepted {
                Accepted::Under(ballot) => Record::Accepted { slot, ballot, value },
                Accepted::Chosen => Record::Chosen { slot, value },
            }
        });
        let configuration = self.configuration.clone().map(Record::Configuration);
        promised.into_iter().chain(entries).chain(configuration).collect()
    }
}

#[derive(Clone, Debug)]
struct Node {
    replica: Replica,
    /// `None` if the node will never restart, so that the contents of its disk no longer matter.
    disk: Option<Disk>,
    unsynced: Vec<Record>,
    hung: bool,
    /// If set, no ballot above this one will start.
    last: Option<Ballot>,
    incarnation: u64,
    written: u64,
    now_us: u64,
    /// Sequence number of the node's newest heartbeat.
    sequence: u64,
    /// Time at which the node sent its newest heartbeat.
    beat_us: u64,
    view: View,
}

/// Interns everything that the search has found: node states, messages, values, and the effects of
/// calls.
#[derive(Debug)]
pub struct StateTable {
    pub bounds: Bounds,
    pub network: Network,
    nodes: Vec<Node>,
    by_fingerprint: HashMap<u128, u32, BuildHasherDefault<IdentityHasher>>,
    values: Vec<Value>,
    known: HashMap<(u32, Call), u32, FastHash>,
    steps: Vec<Option<Result<Step, String>>>,
}

impl StateTable {
    pub fn new(bounds: Bounds) -> StateTable {
        StateTable {
            bounds,
            network: Network::default(),
            nodes: Vec::new(),
            by_fingerprint: HashMap::default(),
            values: Vec::new(),
            known: HashMap::default(),
            steps: Vec::new(),
        }
    }

    pub fn view(&self, node: u32) -> &View {
        &self.nodes[node as usize].view
    }

    pub fn replica(&self, node: u32) -> &Replica {
        &self.nodes[node as usize].replica
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub fn call_count(&self) -> usize {
        self.steps.len()
    }

    pub fn value(&self, number: u16) -> &Value {
        &self.values[usize::from(number)]
    }

    /// Returns how many of a ballot's most recent heartbeats may be in flight.
    pub fn heartbeats_in_flight_max(&self) -> u64 {
        self.bounds.leases.as_ref().map_or(1, |leases| leases.heartbeats)
    }

    /// Returns the index of this node's initial state.
    pub fn initial_state(&mut self, id: NodeId) -> u32 {
        let disk = (self.bounds.crashes > 0).then(Disk::default);
        let node = self.start(id, disk, 1, START_US);
        self.intern(node)
    }

    /// Returns the effect of this call on this node, or `None` if the call is not possible.
    pub fn call(&mut self, node: u32, call: Call) -> Option<&Result<Step, String>> {
        let index = match self.known.get(&(node, call)) {
            Some(index) => *index,
            None => {
                let step = self.run(node, call);
                self.steps.push(step);
                let index = self.steps.len() as u32 - 1;
                self.known.insert((node, call), index);
                index
            }
        };
        self.steps[index as usize].as_ref()
    }

    fn run(&mut self, number: u32, call: Call) -> Option<Result<Step, String>> {
        let node = self.nodes[number as usize].clone();
        let promised = node.view.promised;
        // The replica panics if one of its invariants is violated.
        let stepped = catch_unwind(AssertUnwindSafe(|| self.step(node, call)));
        let (node, step) = match stepped {
            Err(_) => return Some(Err("the replica panicked".to_owned())),
            Ok(step) => step?,
        };
        let promise_decreased =
            !matches!(call, Call::Crash(_)) && node.replica.promised() < promised;
        let mut step = match step {
            Ok(_) if promise_decreased => {
                return Some(Err(format!("the promise decreased from {promised}")));
            }
            Ok(step) => step,
            Err(violation) => return Some(Err(violation)),
        };
        step.node = self.intern(node);
        Some(Ok(step))
    }

    fn step(&mut self, mut node: Node, call: Call) -> Option<(Node, Result<Step, String>)> {
        let (id, now) = (node.replica.id(), node.now());
        let mut output = Output::default();
        match call {
            Call::Deliver(number) => {
                let mut envelope = self.network.get(number).clone();
                match &mut envelope.message {
                    Message::Grant { sequence, .. } => {
                        *sequence = (node.sequence + 1).checked_sub(*sequence)?;
                    }
                    // The node has promised a higher ballot, so it would reject this heartbeat.
                    // However, its disk is hung, so it may lose that promise when it restarts. The
                    // heartbeat can only have an effect after such a restart, so do not deliver it
                    // yet.
                    Message::Heartbeat(Heartbeat { leading, requests_grant: true, .. })
                        if node.hung && leading.unwrap_or_default() < node.view.promised =>
                    {
                        return None;
                    }
                    _ => {}
                }
                let led = node.replica.leading().is_some();
                node.replica.step(now, envelope, &mut output);
                // The node would only queue this message until a lease expires. Skip it for now,
                // because the search also delivers it after the lease has expired.
                if !led && output.notes.iter().any(|note| matches!(note, Note::Queued { .. })) {
                    return None;
                }
            }
            Call::Learn(slot, value) => {
                let from = NodeId(if id.0 == 1 { 2 } else { 1 });
                let values = vec![self.value(value).clone()];
                let message = Message::Chosen { first: Slot(slot), values };
                node.replica.step(now, Envelope { from, to: id, message }, &mut output);
            }
            Call::TakeOver => {
                node.replica.take_over(now, &mut output);
                if node.replica.preparing().is_none() && node.replica.leading().is_none() {
                    return None;
                }
            }
            Call::Propose(batch) => {
                let payload = Bytes::from(vec![b'a' + batch]);
                node.replica.propose(now, payload, &mut output).ok()?;
            }
            Call::Change(number) => {
                let change = self.bounds.change(number)?;
                node.replica.change(now, &change, &mut output).ok()?;
            }
            Call::Read(read) => {
                node.replica.read(now, ReadId(u64::from(read)), &mut output).ok()?;
            }
            Call::Hang => node.hung = true,
            Call::Crash(kept) => {
                let mut disk = node.disk.take().unwrap_or_default();
                node.unsynced.iter().take(usize::from(kept)).for_each(|record| disk.apply(record));
                let last = node.last;
                node = self.start(id, Some(disk), node.incarnation + 1, node.now_us);
                node.last = last;
            }
            Call::SendHeartbeat => node.replica.tick(now, &mut output),
            Call::AdvanceTime => {
                let rates = self.bounds.leases.as_ref().map_or(&[][..], |leases| leases.rates);
                let rate = rates.get(id.0 as usize - 1).copied().unwrap_or(10);
                node.now_us += STEP_US * rate / 10;
            }
            Call::TransferLeadership(to) => {
                node.replica.transfer_leadership(now, Some(NodeId(to)), &mut output).ok()?;
            }
            Call::ForgetDisk => node.disk = None,
            Call::SetLastBallot(ballot) => node.last = Some(ballot),
        }
        let step = self.process_output(&mut node, output);
        Some((node, step))
    }

    /// Handles the output of one replica call, as a real node's event loop does. Messages that need
    /// no fsync are sent first. Then the records are synced, and the messages that depend on them
    /// are sent. If the disk is hung, the records stay unsynced and those messages are withheld.
    fn process_output(&mut self, node: &mut Node, mut output: Output) -> Result<Step, String> {
        let mut step = Step::default();
        let mut is_after_change = false;
        let mut leads = node.view.leading.unwrap_or_default().configuration;
        let mut is_synced = false;
        loop {
            for (slot, value) in output.applicable.drain(..) {
                step.declared.push((slot, self.value_number(value)));
            }
            step.served.extend(output.reads.drain(..).map(|(read, slot)| (read.0 as u8, slot)));
            for note in output.notes.drain(..) {
                match note {
                    Note::ConfigurationKnown { .. } => is_after_change = true,
                    Note::Preparing { .. } if !is_after_change => step.elections_started += 1,
                    Note::Elected { ballot, .. } => leads = ballot.configuration,
                    Note::Tallied { slot, .. } => step.tallied.push((slot, leads)),
                    _ => {}
                }
            }
            for envelope in output.now.drain(..) {
                self.send(node, envelope, &mut step)?;
            }
            let records = std::mem::take(&mut output.records);
            if is_synced && records.is_empty() {
                break;
            }
            node.written += records.len() as u64;
            if node.hung {
                node.unsynced.extend(records);
                break;
            }
            if let Some(disk) = &mut node.disk {
                records.iter().for_each(|record| disk.apply(record));
            }
            node.replica.durable(node.now(), Position(node.written), &mut output);
            is_synced = true;
        }
        self.send_chosen_below(node, &mut step)?;
        step.sent.sort_unstable();
        step.sent.dedup();
        Ok(step)
    }

    fn send(&mut self, node: &mut Node, envelope: Envelope, step: &mut Step) -> Result<(), String> {
        match &envelope.message {
            Message::Promise { ballot, .. } => {
                let known = node.replica.configuration().number;
                if ballot.configuration > known {
                    let id = node.replica.id();
                    return Err(format!(
                        "{id} promised {ballot}, but only knows configuration {known}"
                    ));
                }
            }
            Message::Heartbeat(heartbeat) => {
                node.sequence = node.sequence.max(heartbeat.sequence);
                if heartbeat.requests_grant {
                    node.beat_us = node.now_us;
                    step.sent_heartbeat = true;
                }
            }
            _ => {}
        }
        let leases = self.bounds.leases.is_some();
        if let Some(envelope) = canonical(envelope, node.sequence, leases)
            && envelope.to.0 <= self.bounds.nodes()
        {
            step.sent.push(self.network.number(envelope));
        }
        Ok(())
    }

    /// Sends a heartbeat that contains the leader's current `chosen_below`. The real leader may
    /// send a heartbeat at any time, so this is valid behavior.
    fn send_chosen_below(&mut self, node: &Node, step: &mut Step) -> Result<(), String> {
        if !self.bounds.hints || node.replica.leading().is_none() {
            return Ok(());
        }
        let mut node = node.clone();
        let mut output = Output::default();
        for peer in (1..=self.bounds.nodes()).map(NodeId) {
            node.replica.connected(node.now(), peer, &mut output);
        }
        for envelope in output.now.drain(..) {
            let chosen_below = match &envelope.message {
                Message::Heartbeat(heartbeat) => heartbeat.chosen_below,
                _ => Slot::ZERO,
            };
            if chosen_below > Slot::FIRST {
                self.send(&mut node, envelope, step)?;
            }
        }
        Ok(())
    }

    fn start(&self, id: NodeId, disk: Option<Disk>, incarnation: u64, now_us: u64) -> Node {
        let role = |learners: bool| Member {
            role: if learners { Role::Learner } else { Role::Voter },
            ..Member::default()
        };
        let voters = self.bounds.voters.iter().map(|id| (NodeId(*id), role(false)));
        let learners = self.bounds.learners.iter().map(|id| (NodeId(*id), role(true)));
        let configuration =
            Configuration { members: voters.chain(learners).collect(), ..Configuration::default() };
        let mut settings = Settings::new(id, u64::from(id.0) << 8 | incarnation, 0);
        settings.lease_terms.lease_us =
            self.bounds.leases.as_ref().map_or(0, |leases| leases.steps * STEP_US);
        // The search decides when things happen, so disable all timeouts.
        settings.timing.heartbeat_us = 0;
        settings.timing.silence_us = NEVER_US;
        settings.timing.silence_jitter_us = 0;
        settings.timing.phase1_us = NEVER_US;
        settings.timing.phase1_us_max = NEVER_US;
        settings.timing.resend_us = NEVER_US;
        settings.timing.stalled_us = NEVER_US;
        let lease_us = settings.lease_terms.lease_us;
        let records = disk.as_ref().map(Disk::records).unwrap_or_default();
        let on_disk = OnDisk { records, ..OnDisk::default() };
        let now = paxos::Now { mono_us: now_us, wall_ms: 1 };
        let mut output = Output::default();
        let mut replica = Replica::start(settings, configuration, on_disk, now, &mut output);
        // Simulate a heartbeat from each peer, because a node rejects a configuration change if it
        // has not heard from its peers.
        let mut sequence = 0;
        for peer in (1..=self.bounds.nodes()).map(NodeId).filter(|peer| *peer != id) {
            replica.connected(now, peer, &mut output);
            let sent_sequence = output.now.iter().find_map(|envelope| match &envelope.message {
                Message::Heartbeat(heartbeat) if envelope.to == peer => Some(heartbeat.sequence),
                _ => None,
            });
            let Some(echo) = sent_sequence else { continue };
            sequence = echo;
            let heartbeat = Heartbeat { sequence: 1, echo, lease_us, ..healthy_heartbeat(peer) };
            let message = Message::Heartbeat(heartbeat);
            replica.step(now, Envelope { from: peer, to: id, message }, &mut output);
        }
        let written = output.records.len() as u64;
        replica.durable(now, Position(written), &mut output);
        Node {
            replica,
            disk,
            unsynced: Vec::new(),
            hung: false,
            last: None,
            incarnation,
            written,
            now_us,
            sequence,
            beat_us: 0,
            view: View::default(),
        }
    }

    fn intern(&mut self, mut node: Node) -> u32 {
        let mut fingerprint = Fingerprint::default();
        node.replica.id().hash(&mut fingerprint);
        let reduced = self.bounds.reduced;
        node.replica.hash_state(node.last.is_none(), &mut fingerprint);
        (&node.disk, &node.unsynced, node.hung, node.last).hash(&mut fingerprint);
        if self.uses_batch_ids() || !reduced {
            node.incarnation.hash(&mut fingerprint);
        }
        match &self.bounds.leases {
            Some(leases) if reduced => {
                let has_transfers = leases.releases > 0;
                node.replica.hash_leases(node.now(), node.last, has_transfers, &mut fingerprint);
            }
            Some(_) => node.replica.hash_leases_in_full(node.now(), &mut fingerprint),
            None => {}
        }
        let nodes = &mut self.nodes;
        *self.by_fingerprint.entry(fingerprint.finish_u128()).or_insert_with(|| {
            node.view = node.compute_view();
            nodes.push(node);
            nodes.len() as u32 - 1
        })
    }

    /// Returns true if the messages of this model can contain batch ids, because it has client
    /// batches or configuration changes. A batch id includes the incarnation of the process.
    fn uses_batch_ids(&self) -> bool {
        self.bounds.batches > 0 || !self.bounds.changes.is_empty()
    }

    fn value_number(&mut self, value: Value) -> u16 {
        let at = self.values.iter().position(|known| *known == value);
        let at = at.unwrap_or_else(|| {
            self.values.push(value);
            self.values.len() - 1
        });
        u16::try_from(at).expect("a model has too many distinct values")
    }
}

impl Node {
    fn now(&self) -> paxos::Now {
        paxos::Now { mono_us: self.now_us, wall_ms: 1 }
    }

    fn compute_view(&self) -> View {
        let replica = &self.replica;
        let reads_under = replica.lease_read_ballot();
        View {
            promised: replica.promised(),
            preparing: replica.preparing(),
            leading: replica.leading(),
            first_unchosen: replica.first_unchosen(),
            last_slot: replica.last_slot().unwrap_or(Slot::ZERO),
            is_voter: replica.configuration().is_voter(replica.id()),
            hung: self.hung,
            unsynced: self.unsynced.len() as u8,
            reads_under,
            leased: reads_under.filter(|ballot| replica.holds_lease(self.now(), *ballot)),
            has_just_sent_heartbeat: self.beat_us == self.now_us,
        }
    }
}
