//! The recovery phase of a run. After the last fault, the cluster runs undisturbed and must be
//! fully working again within a time limit.

use std::collections::BTreeSet;

use bytes::Bytes;
use config::Election;
use paxos::NodeId;
use workload::history::{Action, Operation};

use super::SECOND;
use super::simulation::{Event, Simulation};

/// Maximum time from the last fault until everything works again.
pub(super) const RECOVERY_US_MAX: u64 = 20 * SECOND;
/// How long the recovered cluster is observed. Its leader must not change during this time.
const OBSERVE_US: u64 = SECOND;
/// Long enough for several heartbeats, after which every node knows the state of the others.
const HEARTBEATS_US: u64 = SECOND / 5;

impl Simulation {
    pub(super) fn run_recovery_phase(&mut self) {
        self.end_faults();
        self.await_starts();
        if !self.await_lost_slots() {
            // The cluster cannot recover its lost slots, so the final reads are skipped. Clear the
            // flag so that an inconclusive linearizability check does not count as a failure.
            self.is_recovering = false;
            return;
        }
        self.expect_progress();
        self.expect_repairs();
        self.clients_enabled = false;
        self.expect("the nodes have not caught up", |simulation| simulation.has_converged());
        self.recovery_us = self.time_us.saturating_sub(self.plan.faults_us);
        self.expect("some requests have no reply", |simulation| simulation.is_settled());
        self.check_feed();
        self.check_actors();
        if !self.plan.has_single_faults {
            self.run_experiment();
        }
        self.read_everything();
        self.expect("not all keys expired", |simulation| {
            simulation.up().all(|(_, process)| process.node.data.store.stats().expiring == 0)
        });
        // Some hash fields expire at an absolute wall-clock time. Skip this check if a wall clock
        // may have jumped far back, which would delay their expiry.
        if !self.plan.wild_wall_clock {
            self.expect("not all fields expired", |simulation| {
                simulation.up().all(|(_, it)| it.node.data.store.stats().expiring_fields == 0)
            });
        }
        self.expect_stable_leader();
        self.expect(
            "a gateway still holds state for a disconnected client",
            Simulation::gateways_leak_no_clients,
        );
    }

    fn end_faults(&mut self) {
        self.trace(|| "---- recovery".to_owned());
        self.is_recovering = true;
        self.end_rounds();
        self.cut.clear();
        self.heal_gateways();
        // All peer connections are recreated at the start of the recovery phase. Frames in flight
        // on the old ones are lost.
        self.queue.retain(|_, event| !matches!(event, Event::Deliver { .. } | Event::Stop { .. }));
        self.last_arrival_us.clear();
        self.bulk_free_us.clear();
        let now_us = self.time_us;
        let is_delayed = |event: &Event| {
            matches!(
                event,
                Event::Sync { .. } | Event::DataIteration { .. } | Event::Iteration { .. }
            ) || event.target_node().is_some_and(|node| self.paused_until_us.contains_key(&node))
        };
        let delayed: Vec<(u64, u64)> =
            self.queue.iter().filter(|(_, event)| is_delayed(event)).map(|(key, _)| *key).collect();
        for key in delayed {
            let event = self.queue.remove(&key).expect("the key was just found");
            self.queue.insert((now_us, key.1), event);
        }
        for id in self.ids() {
            self.wake(id);
            self.restore_current_dir(id);
            // Some faults make a disk fail only after a few more operations. If such a failure is
            // still pending, cut the node's power now, so that nothing fails during recovery.
            let machine = &self.machines[&id];
            if machine.doomed || machine.sync_fails {
                self.power_cut(id);
            }
            self.restore_space(id);
            self.restore_speed(id);
            // A process that was told to stop may still be running. Stop it now. It is restarted
            // below, like all other nodes.
            if self.machines[&id].process.as_ref().is_some_and(|process| process.is_stopping) {
                self.finish(id);
            }
            self.start(id);
        }
        self.close_dead_connections();
        if self.plan.spares > 0 {
            self.after(SECOND, Event::Introduce);
        }
    }

    pub(super) fn await_starts(&mut self) {
        self.expect("a node is still waiting for witnesses", |simulation| {
            simulation.machines.values().all(|machine| machine.handshaking.is_none())
        });
    }

    pub(super) fn up(&self) -> impl Iterator<Item = (NodeId, &super::machine::Process)> {
        self.machines.iter().filter_map(|(id, machine)| Some((*id, machine.process.as_ref()?)))
    }

    /// Waits until there is a leader and clients get replies again.
    fn expect_progress(&mut self) {
        let before = self.clients.acknowledged_count;
        let chosen = self.checker.first_unchosen();
        self.expect("no progress", |simulation| {
            simulation.checker.first_unchosen() > chosen
                && simulation.clients.acknowledged_count > before
        });
    }

    /// Runs the simulation until `holds` returns true. If this takes longer than `RECOVERY_US_MAX`,
    /// the run fails with the message `otherwise`.
    pub(super) fn expect(&mut self, otherwise: &str, holds: impl Fn(&Simulation) -> bool) {
        self.expect_within(RECOVERY_US_MAX, otherwise, holds);
    }

    pub(super) fn expect_within(
        &mut self,
        bound_us: u64,
        otherwise: &str,
        holds: impl Fn(&Simulation) -> bool,
    ) {
        let end_us = self.time_us + bound_us;
        self.run_while(|simulation| simulation.time_us < end_us && !holds(simulation));
        if !self.has_violation() && !holds(self) {
            let seconds = bound_us / SECOND;
            self.fail_with_state(&format!("{otherwise}, {seconds} s after the last fault"));
        }
    }

    /// Fails the run with this message, followed by the state of all nodes.
    pub(super) fn fail_with_state(&mut self, text: &str) {
        self.checker.fail(format!("{text}: {}", self.describe_state()));
    }

    fn describe_state(&self) -> String {
        let nodes = self.up().map(|(id, process)| {
            let (node, replica) = (&process.node, &process.node.replica);
            format!(
                "{id} applied below {}, leading {:?}, {} waiting, full {}, {} expiring",
                node.first_unapplied(),
                replica.leading(),
                node.data.pending_count(),
                process.state.is_full(),
                node.data.store.stats().expiring,
            )
        });
        let waiting = (0..self.clients.all.len()).filter(|index| self.clients.waits(*index));
        let nodes: Vec<String> = nodes.collect();
        format!(
            "{}; chosen below {}; {} clients waiting",
            nodes.join("; "),
            self.checker.first_unchosen(),
            waiting.count()
        )
    }

    /// Returns true if there is exactly one leader, all running members follow it, and all have
    /// applied the same slots.
    pub(super) fn has_converged(&self) -> bool {
        let leaders = self.leaders();
        let [(leader, _)] = leaders[..] else { return false };
        let newest = self.checker.configuration();
        // A removed member must have learned of its removal and stopped.
        let is_removed = |(id, _): (NodeId, &super::machine::Process)| newest.removed.contains(&id);
        if self.up().any(is_removed) {
            return false;
        }
        let below = self.machines[&leader].process.as_ref().map(|up| up.node.first_unapplied());
        let is_caught_up = |(id, process): (NodeId, &super::machine::Process)| {
            let node = &process.node;
            Some(node.first_unapplied()) == below
                && node.replica.working_leader(self.now(id)) == Some(leader)
        };
        self.up().filter(|(id, _)| newest.contains(*id)).all(is_caught_up)
    }

    pub(super) fn is_settled(&self) -> bool {
        let mut clients = 0..self.clients.all.len();
        self.has_converged()
            && self.up().all(|(_, process)| process.is_quiet())
            && !clients.any(|index| self.clients.waits(index))
    }

    /// Reads every key once more. These final reads detect whether the last write to a key was
    /// lost.
    fn read_everything(&mut self) {
        let steps = self.clients.history.iter().flat_map(Operation::steps);
        let keys: BTreeSet<Bytes> = steps.map(|(key, _)| key.clone()).collect();
        for key in keys {
            let before = self.clients.acknowledged_count;
            for _ in 0..10 {
                if self.has_violation() || self.clients.acknowledged_count > before {
                    break;
                }
                self.ask_leader(&key, Action::Get);
                self.expect("a final read got no reply", |simulation| !simulation.clients.waits(0));
            }
            if !self.has_violation() && self.clients.acknowledged_count == before {
                self.checker.fail("a final read was rejected ten times".to_owned());
            }
        }
    }

    /// Checks that a healthy leader stays the leader. With `Election::HighestId`, the leader must
    /// be the voter with the highest id among the nodes that are up.
    fn expect_stable_leader(&mut self) {
        // If all disks were full, one node may notice free space before the others, which triggers
        // a leadership transfer to that node. Wait until no disk is full before checking for
        // stability.
        self.expect("a disk is still full", |simulation| {
            simulation.up().all(|(_, process)| !process.state.is_full())
        });
        let heard_us = self.time_us + HEARTBEATS_US;
        self.run_while(|simulation| simulation.time_us < heard_us);
        if self.plan.behaviour.election == Election::HighestId {
            self.expect("the voter with the highest id is not the leader", |simulation| {
                let newest = simulation.checker.configuration();
                let highest =
                    simulation.up().map(|(id, _)| id).filter(|id| newest.is_voter(*id)).max();
                simulation.leaders().iter().map(|(leader, _)| *leader).eq(highest)
            });
        }
        let leaders = self.leaders();
        let end_us = self.time_us + OBSERVE_US;
        self.run_while(|simulation| simulation.time_us < end_us);
        let later = self.leaders();
        if leaders != later {
            self.checker.fail(format!("a healthy leader was replaced: {leaders:?}, now {later:?}"));
        }
    }
}
