//! The protocol's safety checks, which run after every step of a simulated cluster.
//!
//! The checker never queries a replica for its state. It records what each disk holds, both written
//! and durable. The durable votes alone determine which value is chosen, even if no node knows it
//! yet. The checker compares every message and action of a replica with these records, so it
//! detects a violation at the step that causes it, long before two stores diverge.
//!
//! These invariants are checked after every step:
//! - A ballot proposes at most one value per slot. At most one value is chosen per slot.
//! - An acceptor accepts nothing below its own promise. A promise never decreases, not even across
//!   a restart.
//! - A node sends a Promise, an Accepted or a Learned only once its content is durable. It sends a
//!   Prepare or an Accept only once its own ballot is durable. A Promise reports every durable
//!   entry.
//! - A node reports or applies an entry as chosen only if it is chosen. It applies all chosen
//!   entries in order, exactly once.
//! - A ballot is started by only one process, and is elected at most once. A leader sends nothing
//!   more under its ballot once its own acceptor has promised a higher one.
//! - A batch is proposed in only one slot. An acknowledged batch is chosen. A batch that was
//!   reported as not executed is never chosen.
//! - Votes under a ballot count only in slots where the ballot's configuration is in effect. A
//!   configuration is proposed only if all lower slots are chosen, and its ballot proposes nothing
//!   above it. A node promises a ballot only if the ballot's configuration is on its disk. A
//!   removed node stops only once a quorum can work without it.
//! - A read reflects everything that was acknowledged, or seen by another read, before it started.

mod sent;

use std::collections::{BTreeMap, BTreeSet};

use paxos::{
    Accepted, Ballot, BatchId, Configuration, Heartbeat, Message, NodeId, Note, PromisedEntry,
    Record, Slot, Value,
};

use super::describe;

/// The state of a node according to its journal. The checker keeps one `JournalState` for all
/// written records, and one for only the durable records.
#[derive(Clone, Debug, Default)]
pub struct JournalState {
    pub promised: Ballot,
    pub entries: BTreeMap<Slot, (Accepted, Value)>,
    /// Number of the newest configuration in the journal.
    pub configuration: u32,
}

#[derive(Clone, Debug)]
struct NodeState {
    written: JournalState,
    durable: JournalState,
    /// The node's synced snapshot covers all slots below this one.
    snapshot_below: Slot,
    /// Number of the configuration in the node's synced snapshot.
    snapshot_configuration: u32,
    /// Highest ballot in a Promise that the node has sent.
    sent_promise: Ballot,
    /// The ballot that the node had promised at the end of the previous replica call.
    promised_before: Ballot,
    applied_below: Slot,
    /// The checker has verified that all entries below this slot are chosen and durable on this
    /// node. If the node later syncs a record for a lower slot, this field moves back to the
    /// record's slot, so that the checker verifies the entry again.
    learned_below: Slot,
}

#[derive(Debug)]
pub struct Checker {
    /// All chosen configurations by number. Number 0 is the initial configuration.
    configurations: Vec<Configuration>,
    /// The slot in which each ballot proposed a configuration.
    configuration_slots: BTreeMap<Ballot, Slot>,
    proposed: BTreeMap<(Slot, Ballot), Value>,
    slot_of: BTreeMap<BatchId, Slot>,
    /// For each slot and ballot, the nodes that have synced the proposed entry to disk. Learners
    /// are included, but their votes do not count.
    votes: BTreeMap<(Slot, Ballot), BTreeSet<NodeId>>,
    chosen: BTreeMap<Slot, Value>,
    /// For each slot, the hash of the store after applying it, as reported by the first node to
    /// apply it.
    hashes: BTreeMap<Slot, u64>,
    node_state: BTreeMap<NodeId, NodeState>,
    /// For each ballot, the incarnation number of the process that started it. A node gets a new
    /// incarnation number on every restart.
    started_ballots: BTreeMap<Ballot, u64>,
    elected: BTreeSet<Ballot>,
    /// For each ballot, the highest `chosen_below` that its leader has sent. With this value, the
    /// leader reports that all lower slots are chosen. The checker has already verified that
    /// report.
    hinted: BTreeMap<Ballot, Slot>,
    acknowledged: BTreeMap<BatchId, Slot>,
    lost: BTreeSet<BatchId>,
    /// A read that starts now must reflect all entries up to this slot.
    read_floor: Slot,
    /// The newest store version that each node's binary supports.
    store_versions: BTreeMap<NodeId, u32>,
    pub violation: Option<String>,
}

impl Checker {
    pub fn new(configuration: Configuration, nodes: impl Iterator<Item = NodeId>) -> Checker {
        let fresh = NodeState {
            written: JournalState::default(),
            durable: JournalState::default(),
            snapshot_below: Slot::FIRST,
            snapshot_configuration: 0,
            sent_promise: Ballot::ZERO,
            promised_before: Ballot::ZERO,
            applied_below: Slot::FIRST,
            learned_below: Slot::FIRST,
        };
        Checker {
            configurations: vec![configuration],
            configuration_slots: BTreeMap::new(),
            proposed: BTreeMap::new(),
            slot_of: BTreeMap::new(),
            votes: BTreeMap::new(),
            chosen: BTreeMap::new(),
            hashes: BTreeMap::new(),
            node_state: nodes.map(|node| (node, fresh.clone())).collect(),
            started_ballots: BTreeMap::new(),
            elected: BTreeSet::new(),
            hinted: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            lost: BTreeSet::new(),
            read_floor: Slot::ZERO,
            store_versions: BTreeMap::new(),
            violation: None,
        }
    }

    pub fn fail(&mut self, text: String) {
        self.violation.get_or_insert(text);
    }

    /// Returns the value that a quorum of disks holds for `slot` under one ballot, if there is one.
    pub fn chosen(&self, slot: Slot) -> Option<&Value> {
        self.chosen.get(&slot)
    }

    pub fn chosen_count(&self) -> usize {
        self.chosen.len()
    }

    pub fn last_chosen(&self) -> Slot {
        self.chosen.last_key_value().map_or(Slot::ZERO, |(slot, _)| *slot)
    }

    pub fn acknowledged_count(&self) -> usize {
        self.acknowledged.len()
    }

    pub fn lost_count(&self) -> usize {
        self.lost.len()
    }

    /// Returns the number of ballots for which a node has sent a Prepare or an Accept.
    pub fn started_ballot_count(&self) -> usize {
        self.started_ballots.len()
    }

    pub fn durable(&self, node: NodeId) -> &JournalState {
        &self.node_state[&node].durable
    }

    pub fn journal_state(&self, node: NodeId) -> &JournalState {
        &self.node_state[&node].written
    }

    fn node_state(&mut self, node: NodeId) -> &mut NodeState {
        self.node_state.get_mut(&node).expect("all nodes are registered at construction")
    }

    /// Call this when `node` has appended these records to its journal as one group.
    pub fn written(&mut self, node: NodeId, records: &[Record]) {
        for record in records {
            match record {
                Record::Promised(ballot) => self.written_promise(node, *ballot),
                Record::Accepted { slot, ballot, value } => {
                    self.written_accept(node, *slot, *ballot, value);
                }
                Record::Chosen { slot, value } => self.check_chosen(node, *slot, value),
                Record::ChosenRange { from, below } => self.written_range(node, *from, *below),
                Record::Configuration(configuration) => {
                    let known = self.configurations.get(configuration.number as usize);
                    if known != Some(configuration) {
                        let number = configuration.number;
                        self.fail(format!(
                            "{node} wrote configuration {number}, which is not chosen"
                        ));
                    }
                }
                Record::TrimmedBelow(below) => {
                    let snapshot_below = self.node_state(node).snapshot_below;
                    if *below > snapshot_below {
                        self.fail(format!(
                            "{node} trimmed below slot {below}, but its snapshot only covers slots \
                             below {snapshot_below}"
                        ));
                    }
                }
            }
            self.node_state(node).written.apply(record);
        }
    }

    fn written_promise(&mut self, node: NodeId, ballot: Ballot) {
        let promised = self.node_state(node).written.promised;
        if ballot < promised {
            self.fail(format!("{node} wrote promise {ballot} after promising {promised}"));
        }
    }

    fn written_accept(&mut self, node: NodeId, slot: Slot, ballot: Ballot, value: &Value) {
        let journal_state = &self.node_state(node).written;
        let promised = journal_state.promised;
        let held = journal_state.entries.get(&slot).cloned();
        if ballot < promised {
            self.fail(format!(
                "{node} accepted slot {slot} under {ballot} after promising {promised}"
            ));
        }
        if let Some((Accepted::Chosen, previous)) = held
            && previous != *value
        {
            self.fail(format!(
                "{node} overwrote the chosen value in slot {slot} with a different one"
            ));
        }
        self.check_proposal(slot, ballot, value);
    }

    /// Checks that a ballot proposes only one value per slot, and that a batch is proposed in only
    /// one slot.
    fn check_proposal(&mut self, slot: Slot, ballot: Ballot, value: &Value) {
        if let Some(previous) = self.proposed.get(&(slot, ballot)) {
            if previous != value {
                let (previous, value) = (describe::value(previous), describe::value(value));
                self.fail(format!(
                    "slot {slot} has two values under {ballot}: {previous} and {value}"
                ));
            }
            return;
        }
        self.proposed.insert((slot, ballot), value.clone());
        self.check_configuration_proposal(slot, ballot, value);
        if let Some(id) = value.batch_id() {
            let first = *self.slot_of.entry(id).or_insert(slot);
            if first != slot {
                let value = describe::value(value);
                self.fail(format!(
                    "batch {value} was proposed in both slot {first} and slot {slot}"
                ));
            }
        }
        if self.hinted.get(&ballot).is_some_and(|hinted| slot < *hinted) {
            self.check_reported(ballot, slot);
        }
    }

    fn check_chosen(&mut self, node: NodeId, slot: Slot, value: &Value) {
        let text = match self.chosen.get(&slot) {
            Some(chosen) if chosen == value => return,
            Some(chosen) => format!("but {} is chosen", describe::value(chosen)),
            None => "but nothing is chosen there".to_owned(),
        };
        let value = describe::value(value);
        self.fail(format!("{node} considers {value} chosen in slot {slot}, {text}"));
    }

    fn written_range(&mut self, node: NodeId, from: Slot, below: Slot) {
        let journal_state = &self.node_state[&node].written;
        let wrong = from.until(below).find(|slot| {
            let held = journal_state.entries.get(slot).map(|(_, value)| value);
            held.is_none() || held != self.chosen.get(slot)
        });
        if let Some(slot) = wrong {
            self.fail(format!(
                "{node} marked the slots from {from} up to {below} as chosen, but its journal does \
                 not hold the chosen value of slot {slot}"
            ));
        }
    }

    /// Call this when these records of `node` are synced.
    pub fn synced(&mut self, node: NodeId, records: &[Record]) {
        for record in records {
            let node_state = self.node_state(node);
            node_state.durable.apply(record);
            if let Some(slot) = record.slot() {
                node_state.learned_below = node_state.learned_below.min(slot);
            }
            if let Record::Accepted { slot, ballot, value } = record {
                self.vote(node, *slot, *ballot, value);
            }
        }
    }

    fn vote(&mut self, node: NodeId, slot: Slot, ballot: Ballot, value: &Value) {
        self.votes.entry((slot, ballot)).or_default().insert(node);
        self.choose();
        if let Some(chosen) = self.chosen.get(&slot)
            && chosen != value
            && self.is_quorum(slot, ballot)
        {
            let (chosen, value) = (describe::value(chosen), describe::value(value));
            self.fail(format!("slot {slot}: {chosen} was chosen, and then {value} under {ballot}"));
        }
        if !self.chosen.contains_key(&slot) || !self.is_quorum(slot, ballot) {
            return;
        }
        if value.batch_id().is_some_and(|id| self.lost.contains(&id)) {
            let value = describe::value(value);
            self.fail(format!(
                "batch {value} was reported lost, but was then chosen in slot {slot}"
            ));
        }
    }

    /// Returns the configuration in effect for `slot`. The result is reliable only if all lower
    /// slots are chosen.
    fn configuration_at(&self, slot: Slot) -> &Configuration {
        let is_earlier = |configuration: &&Configuration| configuration.slot < slot;
        self.configurations
            .iter()
            .rev()
            .find(is_earlier)
            .expect("configuration 0 is in effect initially")
    }

    /// Returns true if a quorum of voters has written the entry of `slot` under `ballot` to disk.
    /// Returns false if the ballot's configuration is not in effect for this slot.
    fn is_quorum(&self, slot: Slot, ballot: Ballot) -> bool {
        let in_effect = self.configuration_at(slot);
        let votes = self.votes.get(&(slot, ballot));
        let count =
            votes.map_or(0, |votes| votes.iter().filter(|n| in_effect.is_voter(**n)).count());
        ballot.configuration == in_effect.number && count >= in_effect.quorum_size()
    }

    /// Finds newly chosen entries in slot order. The configuration in effect for a slot is known
    /// only when all lower slots are chosen.
    fn choose(&mut self) {
        loop {
            let slot = self.last_chosen().next();
            let mut votes = self.votes.range((slot, Ballot::ZERO)..(slot.next(), Ballot::ZERO));
            let found = votes.find(|((_, ballot), _)| self.is_quorum(slot, *ballot));
            let Some((&(_, ballot), _)) = found else { return };
            let value = self.proposed[&(slot, ballot)].clone();
            if let Value::Configuration { configuration, .. } = &value {
                if configuration.number as usize != self.configurations.len()
                    || configuration.slot != slot
                {
                    let number = configuration.number;
                    self.fail(format!("slot {slot}: configuration {number} is out of order"));
                }
                self.check_store_version(configuration);
                self.configurations.push(configuration.clone());
            }
            self.chosen.insert(slot, value);
        }
    }

    /// Call this when `node` starts a binary that supports store versions up to `newest`.
    pub fn set_supported_store_version(&mut self, node: NodeId, newest: u32) {
        self.store_versions.insert(node, newest);
    }

    /// Checks that the store version never decreases and that every member supports it.
    fn check_store_version(&mut self, configuration: &Configuration) {
        let (number, next) = (configuration.number, configuration.store_version);
        let previous = self.configuration().store_version;
        if next < previous {
            self.fail(format!(
                "configuration {number} lowers the store version from {previous} to {next}"
            ));
        }
        let cannot = |id: &&NodeId| self.store_versions.get(id).is_none_or(|can| *can < next);
        if let Some(node) = configuration.members.keys().find(cannot) {
            let text =
                format!("configuration {number}: {node} does not support store version {next}");
            self.fail(text);
        }
    }

    /// Checks that a lease grant has the length set by its ballot's configuration.
    fn check_grant_length(&mut self, from: NodeId, ballot: Ballot, length_us: u64) {
        let configuration = self.configurations.get(ballot.configuration as usize);
        let terms = configuration.and_then(|configuration| configuration.lease_terms);
        if let Some(terms) = terms
            && terms.lease_us != length_us
        {
            self.fail(format!(
                "{from} granted {ballot} a lease of {length_us} µs, but its configuration \
                 specifies {}",
                terms.lease_us
            ));
        }
    }

    /// Checks the rules for a new configuration: a leader proposes it only if all lower slots are
    /// chosen, and then proposes nothing in higher slots under the same ballot.
    fn check_configuration_proposal(&mut self, slot: Slot, ballot: Ballot, value: &Value) {
        let stop = self.configuration_slots.get(&ballot).copied();
        if let Some(stop) = stop.filter(|stop| slot > *stop) {
            self.fail(format!(
                "{ballot} proposed in slot {slot}, above its new configuration in slot {stop}"
            ));
        }
        if matches!(value, Value::Configuration { .. }) {
            self.configuration_slots.insert(ballot, slot);
            let last = self.last_chosen();
            if slot > last.next() {
                self.fail(format!(
                    "{ballot} proposed a configuration in slot {slot}, but slots are only chosen \
                     up to {last}"
                ));
            }
        }
    }

    /// Returns the newest chosen configuration.
    pub fn configuration(&self) -> &Configuration {
        self.configurations.last().expect("configuration 0 always exists")
    }

    /// Call this when `node` reports that configuration `number` has removed it, and that it may
    /// stop now.
    pub fn removed(&mut self, node: NodeId, number: u32) {
        let Some(configuration) = self.configurations.get(number as usize) else {
            return self.fail(format!(
                "{node} stopped because of configuration {number}, which is not chosen"
            ));
        };
        if self.configurations.last().is_some_and(|newest| newest.contains(node)) {
            return self.fail(format!("{node} stopped as if removed, but it is still a member"));
        }
        let knows = |voter: &NodeId| self.node_state[voter].configuration() >= number;
        let known = configuration.voters().filter(knows).count();
        if configuration.contains(node) || known < configuration.quorum_size() {
            self.fail(format!(
                "{node} stopped, but only {known} voters have configuration {number} on disk"
            ));
        }
    }

    /// Call this when `node` restarts after a power failure. Its unsynced records are lost.
    pub fn restarted(&mut self, node: NodeId, applied_below: Slot) {
        let node_state = self.node_state(node);
        node_state.written = node_state.durable.clone();
        node_state.promised_before = node_state.durable.promised;
        node_state.applied_below = applied_below;
    }

    /// Call this when a snapshot of `node` that covers all slots below `below` is synced.
    pub fn snapshot_synced(&mut self, node: NodeId, below: Slot, configuration: u32) {
        let node_state = self.node_state(node);
        node_state.snapshot_configuration = node_state.snapshot_configuration.max(configuration);
        node_state.snapshot_below = node_state.snapshot_below.max(below);
    }

    /// Call this when the newest snapshot of `node` has become unreadable. The node falls back to
    /// its older snapshot, which covers all slots below `below`.
    pub fn snapshot_corrupted(&mut self, node: NodeId, below: Slot, configuration: u32) {
        let node_state = self.node_state(node);
        node_state.snapshot_below = below;
        node_state.snapshot_configuration = configuration;
    }

    /// Call this when `node` has loaded a snapshot into its running store.
    pub fn installed(&mut self, node: NodeId, below: Slot) {
        self.node_state(node).applied_below = below;
    }

    /// Call this when the store of `node` has applied an entry. `hash` is the hash of its new
    /// state.
    pub fn applied(&mut self, node: NodeId, slot: Slot, value: &Value, hash: u64) {
        let expected = self.node_state(node).applied_below;
        if slot != expected {
            self.fail(format!("{node} applied slot {slot}, expected slot {expected}"));
        }
        self.node_state(node).applied_below = slot.next();
        self.check_chosen(node, slot, value);
        let first = *self.hashes.entry(slot).or_insert(hash);
        if first != hash {
            self.fail(format!("the store of {node} diverged from the others after slot {slot}"));
        }
    }

    /// Call this when a client has received the reply to its batch.
    pub fn acknowledged(&mut self, id: BatchId, slot: Slot) {
        if self.acknowledged.insert(id, slot).is_some() {
            self.fail(format!("slot {slot}: a batch was acknowledged twice"));
        }
        self.read_floor = self.read_floor.max(slot);
    }

    /// Call this when a client was told that its batch was not executed.
    pub fn lost(&mut self, id: BatchId) {
        self.lost.insert(id);
        let Some(slot) = self.slot_of.get(&id).copied() else {
            return; // The batch is a configuration change that was never proposed.
        };
        if self.chosen.get(&slot).is_none_or(|chosen| chosen.batch_id() == Some(id)) {
            self.fail(format!(
                "a batch was reported lost, but no other value is chosen in slot {slot}"
            ));
        }
    }

    /// Returns the last slot that a read starting now must reflect.
    pub fn read_floor(&self) -> Slot {
        self.read_floor
    }

    /// Call this when a read is served. `floor` is the last slot that was acknowledged when the
    /// read started, `slot` is the slot for which the read had to wait, and `seen` is the last slot
    /// in its result.
    pub fn read_served(&mut self, node: NodeId, floor: Slot, slot: Slot, seen: Slot) {
        if slot < floor {
            self.fail(format!(
                "{node} served a read at slot {slot}, but slot {floor} was acknowledged before the \
                 read started"
            ));
        }
        self.read_floor = self.read_floor.max(seen);
    }

    /// Call this when `node` holds a lease and its store has applied all slots below
    /// `applied_below`.
    pub fn holds_lease(&mut self, node: NodeId, applied_below: Slot) {
        if applied_below <= self.read_floor {
            let floor = self.read_floor;
            self.fail(format!(
                "{node} holds a lease but has not applied slot {floor}, which was acknowledged"
            ));
        }
    }

    pub fn noted(&mut self, node: NodeId, note: &Note) {
        if let Note::Elected { ballot, .. } = note
            && !self.elected.insert(*ballot)
        {
            self.fail(format!("{node} was elected twice under {ballot}"));
        }
    }
}

impl NodeState {
    /// Returns the number of the newest configuration on the node's disk.
    fn configuration(&self) -> u32 {
        self.durable.configuration.max(self.snapshot_configuration)
    }
}

impl JournalState {
    fn apply(&mut self, record: &Record) {
        match record {
            Record::Promised(ballot) => self.promised = self.promised.max(*ballot),
            Record::Accepted { slot, ballot, value } => {
                self.promised = self.promised.max(*ballot);
                self.entries.insert(*slot, (Accepted::Under(*ballot), value.clone()));
            }
            Record::Chosen { slot, value } => {
                self.entries.insert(*slot, (Accepted::Chosen, value.clone()));
            }
            // Keep trimmed entries in `entries`, so that the checker can detect a Promise that
            // fails to report an accepted entry because it was trimmed.
            Record::ChosenRange { .. } | Record::TrimmedBelow(_) => {}
            Record::Configuration(configuration) => {
                self.configuration = self.configuration.max(configuration.number);
            }
        }
    }
}
