//! Simulates nodes whose disks are stale because they lost their newest records, and the handshakes
//! that every process performs at startup (DESIGN §3, "Fencing"). A stale node must be fenced
//! (barred from voting) if it can reach a witness, that is, a peer that saw the lost records. A
//! node whose disk is not stale must never be fenced.

use paxos::NodeId;

use super::MS;
use super::corruption::{HEADER_BYTES, files};
use super::coverage::Rare;
use super::simulation::{Event, Simulation};

const HANDSHAKE_INTERVAL_US: u64 = 5 * MS;

/// The ways in which a disk can become stale.
#[derive(Clone, Copy, Debug)]
enum Loss {
    StaleDirectory,
    StaleJournal,
    StaleStartCount,
    ErasedEnd,
}

const LOSSES: [Loss; 4] =
    [Loss::StaleDirectory, Loss::StaleJournal, Loss::StaleStartCount, Loss::ErasedEnd];

impl Simulation {
    /// Performs a starting node's handshakes with the members that it can reach. Depending on the
    /// results, the node keeps waiting for witnesses, starts running, or is fenced.
    pub(super) fn query_witnesses(&mut self, node: NodeId, nonce: u64) {
        let asking = self.machines[&node].handshaking.as_ref();
        let Some(process) = asking.filter(|it| it.nonce == nonce) else { return };
        for peer in Vec::from_iter(process.connections.fence.pending_witnesses()) {
            let is_late =
                self.replies_from_us.get(&(node, peer)).is_some_and(|at| *at > self.time_us);
            if self.can_shake_hands(node, peer) && !is_late {
                let _ = self.handshake(node, peer);
            }
        }
        let fence = &self.machines[&node]
            .handshaking
            .as_ref()
            .expect("the process is still handshaking")
            .connections
            .fence;
        if fence.wait_us(self.now(node).mono_us).is_some() {
            return self.after(HANDSHAKE_INTERVAL_US, Event::Handshake { node, nonce });
        }
        if self.current_dirs.contains_key(&node) {
            return self.check_stale_node(node, fence.reason().is_some());
        }
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        machine.process = machine.handshaking.take();
        self.after_start(node, nonce);
    }

    fn can_shake_hands(&self, node: NodeId, peer: NodeId) -> bool {
        self.machines[&peer].listening().is_some()
            && !self.paused_until_us.contains_key(&peer)
            && !self.cut.contains(&(node, peer))
            && !self.cut.contains(&(peer, node))
    }

    /// Delays the handshake replies to a node with a stale disk, so that they arrive in random
    /// order but before the node stops waiting for them.
    pub(super) fn delay_replies(&mut self, node: NodeId) {
        for peer in self.ids() {
            let delay_us = self.chance.below(self.machines[&node].witness_wait_us / 2);
            self.replies_from_us.insert((node, peer), self.time_us + delay_us);
        }
    }

    /// Checks a node with a stale disk once it has finished waiting for witnesses (peers that saw
    /// the lost records). If it reached no witness, it is not fenced and could lose writes, which
    /// is a documented limitation. The simulator therefore restores its up-to-date data directory
    /// before it votes. Half of the fenced nodes also restart with their up-to-date directory; the
    /// rest stay down.
    fn check_stale_node(&mut self, node: NodeId, is_fenced: bool) {
        let connections = &self.machines[&node]
            .handshaking
            .as_ref()
            .expect("the process is still handshaking")
            .connections;
        let is_witness = |peer: &NodeId| {
            let process = self.machines[peer].listening();
            connections.reaches(*peer)
                && self.can_shake_hands(node, *peer)
                && process
                    .is_some_and(|it| it.connections.considers_stale(&connections.hello(*peer)))
        };
        let witnesses = Vec::from_iter(self.ids().into_iter().filter(is_witness));
        if !is_fenced && !witnesses.is_empty() {
            return self
                .checker
                .fail(format!("{node} votes although {witnesses:?} know that its disk is stale"));
        }
        self.trace(|| format!("{node} is fenced: {is_fenced}, witnesses {witnesses:?}"));
        self.coverage.count(if is_fenced { Rare::Fenced } else { Rare::NoWitness });
        match (witnesses.len(), self.checker.configuration().voters().count()) {
            (1, 3) => self.coverage.count(Rare::OnlyWitnessOfThree),
            (1, 5) => self.coverage.count(Rare::OnlyWitnessOfFive),
            _ => {}
        }
        self.restore_current_dir(node);
        if is_fenced && self.chance.one_in(2) {
            self.machines.get_mut(&node).expect("the machine exists").refusal_reason =
                Some("it is fenced".to_owned());
        }
    }

    pub(super) fn restore_current_dir(&mut self, node: NodeId) {
        let Some(current) = self.current_dirs.remove(&node) else { return };
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        machine.kill();
        machine.restore(current);
        self.restore_space(node);
        self.after(MS, Event::Start { node });
    }

    pub(super) fn back_up(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        if machine.process.is_some() {
            machine.older_backup = Some(machine.backup());
        }
    }

    /// Cuts a node's power and makes its disk lose the newest records.
    pub(super) fn make_stale(&mut self, node: NodeId) {
        let Some(older) = self.machines[&node].older_backup.clone() else { return };
        if !self.prepare_data_loss(node) {
            return;
        }
        let loss = *self.chance.pick(&LOSSES);
        self.trace(|| format!("{node}: {loss:?}"));
        self.coverage.count(Rare::StaleDisk);
        let machine = self.machines.get_mut(&node).expect("the machine exists");
        self.current_dirs.insert(node, machine.backup());
        match loss {
            Loss::StaleDirectory => machine.restore(older),
            Loss::StaleJournal => machine.journal = older.journal.fork(),
            Loss::StaleStartCount => machine.started = older.started,
            Loss::ErasedEnd => {
                let Some(name) = files(&machine.journal).pop() else { return };
                let bytes = machine.journal.contents(&name);
                let end =
                    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
                let from = self.chance.between(HEADER_BYTES.min(end), end);
                machine.journal.overwrite(&name, from, &vec![0; (end - from) as usize]);
            }
        }
    }
}
