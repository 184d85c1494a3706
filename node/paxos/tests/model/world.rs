//! One state of the search: every node's state, the messages that may still have an effect, and all
//! entries that any node has declared chosen.

use paxos::{Ballot, Envelope, Message, NodeId, Slot, Value};

use super::bounds::UNBOUNDED;
use super::fingerprint::Fingerprint;
use super::local::{Call, StateTable, Step};

const NODES_MAX: usize = 5;
const SLOTS_MAX: usize = 10;
const READS_MAX: usize = 3;
/// Marks a slot in which no entry is declared chosen.
const OPEN: u16 = u16::MAX;
/// Sentinel value. In `floors`, it means that the read is not in progress; in `hung`, that no disk
/// is hung.
const IDLE: u8 = u8::MAX;

/// An event that may happen next. Nodes are identified by their zero-based index, as a `u8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Deliver(u16),
    Learn(u8, u8),
    TakeOver(u8),
    Propose(u8),
    Change(u8),
    Read(u8),
    Hang(u8),
    Crash(u8, u8),
    SendHeartbeat(u8),
    /// One time step passes.
    AdvanceTime,
    TransferLeadership(u8, u8),
    /// The node reads its store now and checks its lease later.
    ReadStore(u8),
    /// A gateway begins a read, which will be valid if it is confirmed under this node's ballot.
    BeginTentativeRead(u8),
    /// The node replies to that read if it owns the ballot, and confirms the ballot otherwise.
    ReplyToGateway(u8),
}

/// A read whose quorum round a gateway runs. The nodes reply in any order, and at any later time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct TentativeRead {
    ballot: Ballot,
    /// The last slot that the result must include.
    floor: Slot,
    /// Bit n is set if the node with index n has confirmed the ballot.
    confirmed_by: u8,
    /// If the leader has replied with stale data, how many confirmations it has asked for.
    needed_count: Option<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    nodes: [u32; NODES_MAX],
    sent: Vec<u16>,
    declared: [u16; SLOTS_MAX],
    /// For each quorum read in progress, the last slot that its result must include.
    floors: [u8; READS_MAX],
    /// A leased read in progress: the index of a node that has read its store and will check its
    /// lease later, and the node's ballot at the time of the read. Recorded only if the store was
    /// missing a chosen entry, because only then can the read be stale.
    pending_read: Option<(u8, Ballot)>,
    tentative_read: Option<TentativeRead>,
    ballots: u8,
    batches: u8,
    changes: u8,
    reads: u8,
    crashes: u8,
    releases: u8,
    /// Number of heartbeats sent. Always 0 if the model does not limit them.
    heartbeats: u8,
    time_steps: u8,
    hung: u8,
}

impl World {
    pub fn new(table: &mut StateTable) -> World {
        let mut nodes = [0; NODES_MAX];
        for id in 1..=table.bounds.nodes() {
            nodes[id as usize - 1] = table.initial_state(NodeId(id));
        }
        World {
            nodes,
            sent: Vec::new(),
            declared: [OPEN; SLOTS_MAX],
            floors: [IDLE; READS_MAX],
            pending_read: None,
            tentative_read: None,
            ballots: 0,
            batches: 0,
            changes: 0,
            reads: 0,
            crashes: 0,
            releases: 0,
            heartbeats: 0,
            time_steps: 0,
            hung: IDLE,
        }
    }

    fn last_declared(&self) -> Slot {
        let last = self.declared.iter().rposition(|value| *value != OPEN);
        Slot(last.map_or(0, |at| at as u64 + 1))
    }

    pub fn declared(&self) -> usize {
        self.declared.iter().filter(|value| **value != OPEN).count()
    }

    pub fn leaders(&self, table: &StateTable) -> usize {
        self.node_indices(table).filter(|at| table.view(self.nodes[*at]).leading.is_some()).count()
    }

    pub fn leased(&self, table: &StateTable) -> usize {
        self.node_indices(table).filter(|at| table.view(self.nodes[*at]).leased.is_some()).count()
    }

    /// Returns a hash of the part of the state that clients and other nodes can see. A test uses it
    /// to compare the results of two searches.
    pub fn visible_state_hash(&self, table: &StateTable) -> u128 {
        let nodes = self.node_indices(table).map(|at| table.view(self.nodes[at]));
        let nodes: Vec<_> = nodes
            .map(|v| (v.promised, v.preparing, v.leading, v.leased, v.first_unchosen))
            .collect();
        let declared = self.declared.iter().filter(|value| **value != OPEN);
        let declared: Vec<&Value> = declared.map(|value| table.value(*value)).collect();
        let counted = (self.ballots, self.releases);
        Fingerprint::of(&(nodes, declared, counted))
    }

    fn node_indices(&self, table: &StateTable) -> std::ops::Range<usize> {
        0..table.bounds.nodes() as usize
    }

    pub fn actions(&self, table: &StateTable, actions: &mut Vec<Action>) {
        let bounds = &table.bounds;
        actions.clear();
        actions.extend(self.sent.iter().map(|number| Action::Deliver(*number)));
        for at in self.node_indices(table) {
            let view = table.view(self.nodes[at]);
            let index = at as u8;
            let slot = view.first_unchosen.0;
            if bounds.learning && self.declared[slot as usize - 1] != OPEN {
                actions.push(Action::Learn(index, slot as u8));
            }
            let proposes = match bounds.order.get(usize::from(self.ballots)) {
                Some(next) => *next == at as u32 + 1,
                None => bounds.order.is_empty() && bounds.proposers.contains(&(at as u32 + 1)),
            };
            if self.ballots < bounds.ballots && view.is_voter && proposes {
                actions.push(Action::TakeOver(index));
            }
            if self.crashes < bounds.crashes && self.hung == IDLE {
                actions.push(Action::Hang(index));
            }
            if self.hung == index {
                actions.extend((0..=view.unsynced).map(|kept| Action::Crash(index, kept)));
            }
            if self.tentative_read.is_some() {
                actions.push(Action::ReplyToGateway(index));
            } else if bounds.tentative_read {
                actions.push(Action::BeginTentativeRead(index));
            }
            if view.leading.is_none() {
                continue;
            }
            if self.batches < bounds.batches && view.last_slot.0 < bounds.last_slot {
                actions.push(Action::Propose(index));
            }
            if usize::from(self.changes) < bounds.changes.len() {
                actions.push(Action::Change(index));
            }
            if self.reads < bounds.reads {
                actions.push(Action::Read(index));
            }
            let Some(leases) = &bounds.leases else { continue };
            if !view.has_just_sent_heartbeat
                && (leases.heartbeats_max == UNBOUNDED || self.heartbeats < leases.heartbeats_max)
            {
                actions.push(Action::SendHeartbeat(index));
            }
            if self.releases < leases.releases {
                let others = self.node_indices(table).filter(|to| *to != at);
                actions.extend(others.map(|to| Action::TransferLeadership(index, to as u8)));
            }
            let misses = view.reads_under.is_some() && view.first_unchosen <= self.last_declared();
            if leases.delayed_lease_checks && self.pending_read.is_none() && misses {
                actions.push(Action::ReadStore(index));
            }
        }
        let time_steps = bounds.leases.as_ref().map_or(0, |leases| leases.time_steps_max);
        if time_steps == UNBOUNDED || self.time_steps < time_steps {
            actions.push(Action::AdvanceTime);
        }
    }

    /// Performs one action. Returns `None` if the action is not possible or exceeds a bound.
    pub fn step(&self, action: Action, table: &mut StateTable) -> Option<Result<World, String>> {
        let mut world = self.clone();
        let outcome = match action {
            Action::Deliver(number) => {
                let at = table.network.get(number).to.0 as usize - 1;
                world.call(at, Call::Deliver(number), table)
            }
            Action::Learn(at, slot) => {
                let value = self.declared[usize::from(slot) - 1];
                world.call(usize::from(at), Call::Learn(u64::from(slot), value), table)
            }
            Action::TakeOver(at) => world.call(usize::from(at), Call::TakeOver, table),
            Action::Propose(at) => {
                world.batches += 1;
                world.call(usize::from(at), Call::Propose(self.batches), table)
            }
            Action::Change(at) => {
                world.changes += 1;
                world.call(usize::from(at), Call::Change(self.changes), table)
            }
            Action::Read(at) => {
                world.reads += 1;
                world.floors[usize::from(self.reads)] = self.last_declared().0 as u8;
                world.call(usize::from(at), Call::Read(self.reads), table)
            }
            Action::Hang(at) => {
                world.hung = at;
                let hangs = world.call(usize::from(at), Call::Hang, table);
                // This is the model's last power failure. The other nodes will never read their
                // disks again, so their disk contents no longer matter.
                if self.crashes + 1 == table.bounds.crashes {
                    world.forget_disks(Some(usize::from(at)), table)?;
                }
                hangs
            }
            Action::Crash(at, kept) => {
                world.crashes += 1;
                world.hung = IDLE;
                let crashed = world.call(usize::from(at), Call::Crash(kept), table);
                if world.crashes == table.bounds.crashes {
                    world.forget_disks(None, table)?;
                }
                crashed
            }
            Action::SendHeartbeat(at) => {
                let is_counted =
                    table.bounds.leases.as_ref().is_some_and(|l| l.heartbeats_max != UNBOUNDED);
                world.heartbeats += u8::from(is_counted);
                world.call(usize::from(at), Call::SendHeartbeat, table)
            }
            Action::AdvanceTime => {
                let is_counted =
                    table.bounds.leases.as_ref().is_some_and(|l| l.time_steps_max != UNBOUNDED);
                world.time_steps += u8::from(is_counted);
                world.advance_time(table)
            }
            Action::TransferLeadership(at, to) => {
                world.releases += 1;
                world.call(usize::from(at), Call::TransferLeadership(u32::from(to) + 1), table)
            }
            Action::ReadStore(at) => {
                let ballot = table.view(self.nodes[usize::from(at)]).reads_under?;
                world.pending_read = Some((at, ballot));
                Some(Ok(()))
            }
            Action::BeginTentativeRead(at) => {
                // Only a node that is missing a chosen entry can return stale data. A ballot that
                // starts later is like one that is still in phase 1.
                let (view, floor) = (table.view(self.nodes[usize::from(at)]), self.last_declared());
                let ballot =
                    view.leading.or(view.preparing).filter(|_| view.first_unchosen <= floor)?;
                world.tentative_read =
                    Some(TentativeRead { ballot, floor, confirmed_by: 0, needed_count: None });
                Some(Ok(()))
            }
            Action::ReplyToGateway(at) => world.reply_to_gateway(at, table),
        };
        if let Err(violation) = outcome? {
            return Some(Err(violation));
        }
        if world.ballots > table.bounds.ballots {
            return None;
        }
        // Once the model's last allowed ballot has started, some node state can no longer have an
        // effect, so the search can ignore it. This does not apply to models with configuration
        // changes, where leaders start additional ballots that do not count toward the bound.
        let is_last = world.ballots == table.bounds.ballots && self.ballots < world.ballots;
        if is_last && table.bounds.changes.is_empty() && table.bounds.reduced {
            world.set_last_ballot(table)?;
        }
        if let Err(violation) = world.check_leases(table) {
            return Some(Err(violation));
        }
        if table.bounds.reduced {
            world.drop_dead_messages(table);
        }
        Some(Ok(world))
    }

    fn reply_to_gateway(&mut self, at: u8, table: &StateTable) -> Option<Result<(), String>> {
        let (replica, read) =
            (table.replica(self.nodes[usize::from(at)]), self.tentative_read.as_mut()?);
        let before = *read;
        if let Some((ballot, needed_count)) = replica.tentative_read()
            && ballot == read.ballot
            && replica.first_unchosen() <= read.floor
        {
            read.needed_count = Some(needed_count as u8);
        }
        read.confirmed_by |= u8::from(replica.confirms(read.ballot)) << at;
        if read.needed_count.is_some_and(|it| u32::from(it) <= read.confirmed_by.count_ones()) {
            let TentativeRead { ballot, floor, .. } = read;
            return Some(Err(format!(
                "a read that misses slot {floor} was confirmed under {ballot}"
            )));
        }
        (*read != before).then_some(Ok(()))
    }

    fn advance_time(&mut self, table: &mut StateTable) -> Option<Result<(), String>> {
        let before = self.nodes;
        for at in self.node_indices(table) {
            if let Err(violation) = self.call(at, Call::AdvanceTime, table)? {
                return Some(Err(violation));
            }
        }
        (self.nodes != before).then_some(Ok(()))
    }

    /// Tells all nodes that no further ballot will start. From then on, the search can ignore the
    /// exact numbers of their earlier ballots.
    fn set_last_ballot(&mut self, table: &mut StateTable) -> Option<()> {
        let promised = self.node_indices(table).map(|at| table.view(self.nodes[at]).promised);
        let last = promised.max()?;
        for at in self.node_indices(table) {
            self.call(at, Call::SetLastBallot(last), table)?.ok()?;
        }
        Some(())
    }

    fn forget_disks(&mut self, except: Option<usize>, table: &mut StateTable) -> Option<()> {
        if !table.bounds.reduced {
            return Some(());
        }
        for at in self.node_indices(table).filter(|at| Some(*at) != except) {
            self.call(at, Call::ForgetDisk, table)?.ok()?;
        }
        Some(())
    }

    fn call(
        &mut self,
        at: usize,
        call: Call,
        table: &mut StateTable,
    ) -> Option<Result<(), String>> {
        let step = match table.call(self.nodes[at], call)? {
            Ok(step) => step,
            Err(violation) => return Some(Err(format!("n{}: {violation}", at + 1))),
        };
        let Step { node, sent, declared, served, tallied, elections_started, sent_heartbeat } =
            step;
        let (node, elections_started, sent_heartbeat) =
            (*node, *elections_started, *sent_heartbeat);
        let (sent, declared, tallied) = (sent.clone(), declared.clone(), tallied.clone());
        for (read, slot) in served {
            let floor = std::mem::replace(&mut self.floors[usize::from(*read)], IDLE);
            if floor != IDLE && slot.0 < u64::from(floor) {
                return Some(Err(format!(
                    "a read was served at slot {slot}, but it must include slot {floor}"
                )));
            }
        }
        self.nodes[at] = node;
        self.ballots += elections_started;
        for (slot, value) in declared {
            let held = &mut self.declared[slot.0 as usize - 1];
            if *held != OPEN && *held != value {
                let (held, value) = (table.value(*held), table.value(value));
                return Some(Err(format!("slot {slot}: {held:?} was chosen, then {value:?}")));
            }
            *held = value;
        }
        for (slot, configuration) in tallied {
            let needed = self.configuration_at(slot, table);
            if configuration != needed {
                return Some(Err(format!(
                    "slot {slot} needs a ballot of configuration {needed}, not of {configuration}"
                )));
            }
        }
        if sent_heartbeat {
            self.age(at, table);
        }
        self.send(&sent, table)
    }

    /// Returns the configuration that is in effect for this slot.
    fn configuration_at(&self, slot: Slot, table: &StateTable) -> u32 {
        let below = self.declared.iter().take(slot.0 as usize - 1).filter(|value| **value != OPEN);
        let is_stop = |value: &&u16| matches!(table.value(**value), Value::Configuration { .. });
        below.filter(is_stop).count() as u32
    }

    /// Increments the age of a leader's earlier heartbeats, and of the grants that reply to them.
    /// Age is the number of heartbeats sent since.
    fn age(&mut self, at: usize, table: &mut StateTable) {
        let (own, oldest) = (NodeId(at as u32 + 1), table.heartbeats_in_flight_max());
        let mut sent = Vec::with_capacity(self.sent.len());
        for number in &self.sent {
            let Envelope { from, to, message } = table.network.get(*number);
            let is_own = match message {
                Message::Heartbeat(_) => *from == own,
                Message::Grant { .. } => *to == own,
                _ => false,
            };
            sent.extend(if is_own { table.network.aged(*number, oldest) } else { Some(*number) });
        }
        sent.sort_unstable();
        self.sent = sent;
    }

    fn send(&mut self, sent: &[u16], table: &mut StateTable) -> Option<Result<(), String>> {
        let at_once = table.bounds.leases.as_ref().is_some_and(|leases| !leases.late_grants);
        for &number in sent {
            let Envelope { to, message, .. } = table.network.get(number);
            let (to, is_grant) = (to.0 as usize - 1, matches!(message, Message::Grant { .. }));
            if is_grant && at_once {
                if let Some(Err(violation)) = self.call(to, Call::Deliver(number), table) {
                    return Some(Err(violation));
                }
                continue;
            }
            let Err(index) = self.sent.binary_search(&number) else { continue };
            if let Err(violation) = self.check_accept(number, table) {
                return Some(Err(violation));
            }
            self.sent.insert(index, number);
        }
        Some(Ok(()))
    }

    /// Checks a new Accept against these rules: a ballot proposes only one value per slot, proposes
    /// a new configuration only once all lower slots are chosen, and proposes nothing above that
    /// configuration.
    fn check_accept(&self, number: u16, table: &StateTable) -> Result<(), String> {
        let Message::Accept { ballot, slot, value, .. } = &table.network.get(number).message else {
            return Ok(());
        };
        let stops = |value: &Value| match value {
            Value::Configuration { configuration, .. } => {
                configuration.number > ballot.configuration
            }
            Value::Noop | Value::Batch { .. } => false,
        };
        let below = self.declared.iter().take(slot.0 as usize - 1);
        if stops(value) && below.into_iter().any(|value| *value == OPEN) {
            return Err(format!("{ballot} proposed a configuration in {slot}, above an open slot"));
        }
        for other in &self.sent {
            let Message::Accept { ballot: under, slot: held, value: other, .. } =
                &table.network.get(*other).message
            else {
                continue;
            };
            if under != ballot {
                continue;
            }
            if held == slot && other != value {
                return Err(format!(
                    "{ballot} proposed both {other:?} and {value:?} in slot {slot}"
                ));
            }
            if held < slot && stops(other) {
                return Err(format!(
                    "{ballot} proposed in slot {slot}, above its new configuration in {held}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that at most one node holds a lease, and that this node knows all chosen entries.
    /// Also checks that the lease does not confirm an earlier read that missed a chosen entry.
    fn check_leases(&self, table: &StateTable) -> Result<(), String> {
        if table.bounds.leases.is_none() {
            return Ok(());
        }
        let last = self.last_declared();
        let mut holder = None;
        for at in self.node_indices(table) {
            let view = table.view(self.nodes[at]);
            let Some(ballot) = view.leased else { continue };
            if view.first_unchosen <= last {
                let id = at + 1;
                return Err(format!(
                    "n{id} holds a lease under {ballot}, but is missing slot {last}"
                ));
            }
            if let Some(other) = holder.replace(ballot) {
                return Err(format!("two leases at the same time: under {other} and {ballot}"));
            }
            if let Some((index, under)) = self.pending_read
                && usize::from(index) == at
                && under == ballot
            {
                return Err(format!("n{} returned stale data for a read under {under}", at + 1));
            }
        }
        Ok(())
    }

    /// Removes messages that can no longer have an effect, so that states that differ only in such
    /// messages compare equal.
    fn drop_dead_messages(&mut self, table: &mut StateTable) {
        let mut sent = std::mem::take(&mut self.sent);
        let held = sent.clone();
        sent.retain(|number| !self.is_dead(*number, &held, table));
        self.sent = sent;
    }

    fn is_dead(&self, number: u16, sent: &[u16], table: &mut StateTable) -> bool {
        let Envelope { from, to, message } = table.network.get(number);
        let (from, to) = (from.0 as usize - 1, to.0 as usize - 1);
        let receiver = table.view(self.nodes[to]);
        let sender = table.view(self.nodes[from]);
        match message {
            // A Prepare has no effect if the acceptor has promised a higher ballot, or if the
            // candidate has stopped preparing. One exception: a Prepare that names a released
            // ballot can cancel a grant even if it is rejected.
            Message::Prepare { ballot, release, .. } => {
                let (promised, hung) = (receiver.promised, receiver.hung);
                let is_over = sender.preparing != Some(*ballot);
                let has_released = release.is_some();
                (promised > *ballot || promised == *ballot && is_over)
                    && (!has_released || !hung && self.does_nothing(number, sent, table))
            }
            Message::Promise { ballot, .. } => {
                receiver.preparing != Some(*ballot) || self.does_nothing(number, sent, table)
            }
            // An Accept has no effect if the acceptor has promised a higher ballot or already holds
            // the entry. Exception: if the acceptor's disk is hung, a power failure may still lose
            // the entry, after which the Accept would have an effect again.
            Message::Accept { ballot, .. } => {
                let (promised, hung) = (receiver.promised, receiver.hung);
                promised > *ballot
                    || promised == *ballot && !hung && self.does_nothing(number, sent, table)
            }
            Message::Accepted { ballot, .. } | Message::Confirmed { ballot, .. } => {
                receiver.leading != Some(*ballot) || self.does_nothing(number, sent, table)
            }
            Message::Confirm { ballot, .. } => {
                receiver.promised > *ballot || sender.leading != Some(*ballot)
            }
            // A heartbeat that requests a grant has no effect if the node has promised a higher
            // ballot. Any other heartbeat only reports that the entries below `chosen_below` are
            // chosen. It has no effect if the node already knows this, or if its delivery changes
            // nothing.
            Message::Heartbeat(heartbeat) => {
                let ballot = heartbeat.leading.unwrap_or_default();
                let (promised, hung) = (receiver.promised, receiver.hung);
                let known =
                    !heartbeat.requests_grant && receiver.first_unchosen >= heartbeat.chosen_below;
                known
                    || promised > ballot
                        && !hung
                        && (heartbeat.requests_grant || self.does_nothing(number, sent, table))
            }
            Message::Grant { ballot, .. } => {
                receiver.leading != Some(*ballot) || self.does_nothing(number, sent, table)
            }
            Message::Release { ballot, .. } => receiver.promised > *ballot,
            _ => false,
        }
    }

    /// Returns whether delivering this message would change nothing and produce no new message.
    fn does_nothing(&self, number: u16, sent: &[u16], table: &mut StateTable) -> bool {
        let to = table.network.get(number).to.0 as usize - 1;
        match table.call(self.nodes[to], Call::Deliver(number)) {
            None => false,
            Some(Err(_)) => false,
            Some(Ok(step)) => {
                step.node == self.nodes[to]
                    && step.declared.is_empty()
                    && step.sent.iter().all(|reply| sent.binary_search(reply).is_ok())
            }
        }
    }
}

pub fn describe(action: Action, table: &StateTable) -> String {
    let name = |at: u8| format!("n{}", at + 1);
    match action {
        Action::Deliver(number) => {
            let Envelope { from, to, message } = table.network.get(number);
            format!("{from} -> {to} {message:?}")
        }
        Action::Learn(at, slot) => format!("{} learns what is chosen in slot {slot}", name(at)),
        Action::TakeOver(at) => format!("{} starts a ballot", name(at)),
        Action::Propose(at) => format!("{} proposes a batch", name(at)),
        Action::Change(at) => format!("{} proposes a new configuration", name(at)),
        Action::Read(at) => format!("a quorum read starts at {}", name(at)),
        Action::Hang(at) => format!("the disk of {} stops syncing", name(at)),
        Action::Crash(at, kept) => {
            format!("{} restarts with {kept} of its unsynced records", name(at))
        }
        Action::SendHeartbeat(at) => format!("{} sends heartbeats", name(at)),
        Action::AdvanceTime => "time advances by one step".to_owned(),
        Action::TransferLeadership(at, to) => {
            format!("{} transfers leadership to {}", name(at), name(to))
        }
        Action::ReadStore(at) => format!("{} reads its store", name(at)),
        Action::BeginTentativeRead(at) => format!("a gateway sends a read to {}", name(at)),
        Action::ReplyToGateway(at) => format!("{} replies to the gateway", name(at)),
    }
}
