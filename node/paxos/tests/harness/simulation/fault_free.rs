//! The recovery phase after a simulation's last fault: what must work again, and how soon.

use paxos::{ElectionStrategy, NodeId};

use super::{Event, OBSERVATION_US, RECOVERY_US_MAX, SECOND, Simulation};

impl Simulation {
    pub(super) fn stop_faults(&mut self) {
        let now_us = self.cluster.time_us;
        self.cluster.trace.line(|| format!("---- faults stop at {now_us} µs"));
        self.fault_free = true;
        self.cut.clear();
        // Heal all links and drop the messages in flight. Also drop pending disconnect
        // notifications, which a pause may have delayed by seconds.
        self.queue
            .retain(|_, event| !matches!(event, Event::Deliver(_) | Event::Disconnected { .. }));
        self.last_arrival_us.clear();
        // Handle all delayed events now: paused nodes resume, and hung fsyncs complete.
        let is_held_up = |event: &Event| {
            matches!(event, Event::SyncCompleted { .. })
                || event.handling_node().is_some_and(|node| self.paused_until.contains_key(&node))
        };
        let held_up: Vec<(u64, u64)> =
            self.queue.iter().filter(|(_, event)| is_held_up(event)).map(|(key, _)| *key).collect();
        for key in held_up {
            let event = self.queue.remove(&key).expect("the key was just found");
            self.queue.insert((now_us, key.1), event);
        }
        self.paused_until.clear();
        self.suspended.clear();
        for id in self.cluster.ids() {
            if !self.cluster.is_up(id) {
                self.start(id);
            }
            self.cluster.set_can_accept(id, true);
        }
        if self.plan.change_every_us > 0 {
            self.after(SECOND, Event::Introduce);
        }
    }

    /// Makes each node with an outdated configuration fetch newer entries from a voter of the
    /// newest configuration. A removed node that knows none of the current members is stopped
    /// instead, as with `member import`, because those members would reject its connections.
    pub(super) fn introduce(&mut self) {
        let newest = self.cluster.checker.configuration().clone();
        let voters: Vec<NodeId> = newest.voters().collect();
        for id in self.cluster.members() {
            let Some(replica) = self.cluster.replica(id) else { continue };
            let known = replica.configuration();
            let number = known.number;
            if replica.is_removed() && !known.members.keys().any(|node| newest.contains(*node)) {
                self.cluster.trace.line(|| format!("{id} is stopped by an operator"));
                self.cluster.write_tombstone(id, number);
            } else if number < newest.number {
                let voter = *self.chance.pick(&voters);
                self.cluster.request_catch_up(id, voter);
            }
        }
        self.after(SECOND / 2, Event::Introduce);
    }

    /// Checks that there is a leader and that it gets a new batch chosen.
    pub(super) fn expect_progress(&mut self) {
        let begun_us = self.cluster.time_us;
        let before = self.cluster.checker.last_chosen();
        let acknowledged = self.cluster.checker.acknowledged_count();
        self.run_while(|simulation| {
            let checker = &simulation.cluster.checker;
            let progress =
                checker.last_chosen() > before && checker.acknowledged_count() > acknowledged;
            !progress && simulation.cluster.time_us < begun_us + RECOVERY_US_MAX
        });
        if self.cluster.time_us >= begun_us + RECOVERY_US_MAX {
            let leaders = self.cluster.leaders();
            self.cluster.checker.fail(format!(
                "no new batch was chosen within {} s of the last fault; leaders: {leaders:?}",
                RECOVERY_US_MAX / SECOND
            ));
        }
    }

    /// Returns whether a client of a deposed leader is still waiting for the outcome of its batch.
    pub(super) fn has_undecided_batch(&self) -> bool {
        self.cluster.nodes.values().filter_map(|node| node.process.as_ref()).any(|process| {
            let leading = process.replica.leading();
            process.pending.values().any(|ballot| leading != Some(*ballot))
        })
    }

    /// Stops the clients, and checks that all members learn all entries and that all waiting
    /// clients get a reply. As an exception, clients keep writing while a deposed leader's batch is
    /// undecided, because its outcome is known only once some value is chosen in its slot.
    pub(super) fn expect_convergence(&mut self) {
        self.are_clients_active = false;
        let begun_us = self.cluster.time_us;
        self.run_while(|simulation| {
            !simulation.is_settled() && simulation.cluster.time_us < begun_us + RECOVERY_US_MAX
        });
        self.recovery_us = self.cluster.time_us - self.plan.faults_us;
        if self.cluster.time_us >= begun_us + RECOVERY_US_MAX {
            let states: Vec<String> = self
                .cluster
                .nodes
                .iter()
                .filter_map(|(id, node)| {
                    let process = node.process.as_ref()?;
                    Some(format!(
                        "{id} applied below {}, {} batches and {} reads pending",
                        process.store.applied_below,
                        process.pending.len(),
                        process.reads.len()
                    ))
                })
                .collect();
            self.cluster.checker.fail(format!(
                "not recovered {} s after the last fault; chosen up to slot {}: {}",
                RECOVERY_US_MAX / SECOND,
                self.cluster.checker.last_chosen(),
                states.join("; ")
            ));
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        let waits = |id: &NodeId| {
            self.cluster
                .process(*id)
                .is_some_and(|process| !process.pending.is_empty() || !process.reads.is_empty())
        };
        let candidates =
            self.cluster.ids().into_iter().filter_map(|id| self.cluster.replica(id)?.preparing());
        let leaders = self.cluster.leaders();
        let configuration = self.cluster.checker.configuration();
        let members = self.cluster.members();
        let is_right = |leader: NodeId| {
            self.plan.strategy != ElectionStrategy::HighestId
                || Some(leader) == configuration.voters().max()
        };
        // Whether all removed nodes have learned of their removal and stopped.
        let are_gone = members.iter().all(|id| configuration.contains(*id));
        let follows_leader = |id: &NodeId| {
            self.cluster
                .replica(*id)
                .and_then(|replica| replica.working_leader(self.cluster.now(*id)))
                == leaders.first().map(|(leader, _)| *leader)
        };
        let promised = members.iter().filter_map(|id| self.cluster.replica(*id));
        let highest_promise = promised.map(|replica| replica.promised()).max();
        let is_transferring = |(leader, _): &(NodeId, _)| {
            self.cluster
                .replica(*leader)
                .is_some_and(|replica| replica.is_transferring_leadership())
        };
        are_gone
            && !leaders.iter().any(is_transferring)
            && candidates.count() == 0
            && highest_promise == leaders.first().map(|(_, ballot)| *ballot)
            && leaders.len() == 1
            && is_right(leaders[0].0)
            && members.iter().all(follows_leader)
            && self.cluster.has_converged()
            && !members.iter().any(waits)
    }

    /// Checks that a healthy leader is not replaced (PITFALLS 20).
    pub(super) fn expect_stable_leader(&mut self) {
        let leaders = self.cluster.leaders();
        let end_us = self.cluster.time_us + OBSERVATION_US;
        self.run_while(|simulation| simulation.cluster.time_us < end_us);
        let later = self.cluster.leaders();
        if leaders != later {
            self.cluster
                .checker
                .fail(format!("a healthy leader was replaced: {leaders:?}, now {later:?}"));
        }
    }
}
