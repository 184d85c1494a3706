//! Confirms reads for the data thread. A leader that holds a lease passes the lease to the data thread.
//! Otherwise each group of reads needs a *round*: a leader asks a quorum whether it is still the
//! leader, or a follower asks the leader for the *read index*, a slot at or above every write that
//! was acknowledged before the round started. A gateway runs its own rounds, for which the data
//! threads only need to know the ballot.

use paxos::{Ballot, Envelope, Message, Now, ReadId, Slot};
use rules::rule;
use store::resp::gateway::BallotId;

use super::Consensus;
use super::log_time::PAUSE_US;
use crate::exchange::{Event, Leadership, Lease};

#[derive(Debug, Default)]
pub(super) struct ReadRounds {
    /// The latest read confirmation round requested by the data thread, if it has not started yet.
    pub(super) requested: Option<u64>,
    /// A random offset added to a round's number to form its id, so that a late reply to a request
    /// from before a restart is not mistaken for a current one.
    first_id: u64,
    last_begun: u64,
    /// The latest round that is closed: no read is waiting for it or for any earlier round.
    last_closed: u64,
    /// The highest log time that the current leader has sent with a read index.
    leader_clock_ms: u64,
}

impl ReadRounds {
    pub(super) fn new(random: u64) -> ReadRounds {
        ReadRounds { first_id: random >> 1, ..ReadRounds::default() }
    }

    /// If `envelope` is the reply to a read round in progress, records the leader's clock from it.
    pub(super) fn note_clock(&mut self, envelope: &Envelope) {
        if let Message::ReadFrom { read, clock_ms, .. } = envelope.message
            && (self.last_closed + 1..=self.last_begun).contains(&read.wrapping_sub(self.first_id))
        {
            self.leader_clock_ms = self.leader_clock_ms.max(clock_ms);
        }
    }
}

fn id_of(Ballot { configuration, round, node }: Ballot) -> BallotId {
    BallotId(u128::from(configuration) << 96 | u128::from(round) << 32 | u128::from(node.0))
}

impl Consensus {
    /// Returns `Some` if this node is the leader and the data thread has every chosen slot.
    pub(super) fn leadership(&self, now: Now) -> Option<Leadership> {
        let (ballot, needed_count) = self.replica.tentative_read()?;
        let is_current = self.serving_leader(now) == Some(ballot)
            && self.log.next == self.replica.first_unchosen();
        Some(Leadership {
            ballot: id_of(ballot),
            needed_count: needed_count as u32,
            clock: self.log_time.clock.filter(|_| is_current)?,
            clock_until_us: rule!(PausedClockStampsNoRead, now.mono_us + PAUSE_US, instead_of = !0),
        })
    }

    /// A node follows a leader only after it has passed fencing, so a stale disk confirms nothing.
    pub(super) fn confirmed_ballot(&self, now: Now) -> Option<BallotId> {
        self.serving_leader(now).filter(|ballot| self.replica.confirms(*ballot)).map(id_of)
    }

    /// Returns this node's lease, if it is the leader and may serve reads locally.
    pub(super) fn lease(&self, now: Now) -> Option<Lease> {
        let ballot = self.serving_leader(now).filter(|leader| leader.node == self.replica.id())?;
        let until_us = now.mono_us + self.replica.lease_remaining_us(now);
        let clock = self.log_time.clock.filter(|_| self.replica.holds_lease(now, ballot))?;
        Some(Lease { until_us, clock })
    }

    /// Starts the read confirmation round requested by the data thread. Returns false if none was
    /// requested.
    pub(super) fn begin_round(&mut self, now: Now) -> bool {
        let Some(round) = self.rounds.requested.take() else { return false };
        self.rounds.last_begun = round;
        let id = ReadId(self.rounds.first_id + round);
        let has_begun = match self.serving_leader(now) {
            Some(leader) if leader.node == self.replica.id() => {
                self.replica.read(now, id, &mut self.output).is_ok()
            }
            Some(_) => self.replica.read_at_follower(now, id, &mut self.output).is_ok(),
            None => false,
        };
        if !has_begun {
            self.notify_data(Event::RoundRejected(round));
        }
        true
    }

    /// Reports the results of read rounds to the data thread. Each confirmation is queued after all
    /// slots up to its read index.
    pub(super) fn end_rounds(
        &mut self,
        now: Now,
        confirmed: Vec<(ReadId, Slot)>,
        rejected: Vec<ReadId>,
    ) {
        let clock_ms = self.log_time_ms(now).unwrap_or(self.rounds.leader_clock_ms);
        for (id, index) in confirmed {
            let round = id.0 - self.rounds.first_id;
            // The slot at the read index has been delivered to the data thread by now, unless
            // delivery stopped because the log requires a newer release.
            self.notify_data(match index < self.log.next {
                true => Event::RoundConfirmed { round, clock_ms },
                false => Event::RoundRejected(round),
            });
        }
        for id in rejected {
            self.notify_data(Event::RoundRejected(id.0 - self.rounds.first_id));
        }
    }

    pub(super) fn forget_rounds_up_to(&mut self, round: u64) {
        self.rounds.last_closed = self.rounds.last_closed.max(round);
        self.replica.forget_reads_at_follower(ReadId(self.rounds.first_id + round));
    }

    /// Discards the read rounds in progress, so that the data thread restarts its pending reads. Call
    /// this before delivering a new leader's first entry.
    pub(super) fn restart_rounds(&mut self) {
        self.forget_rounds_up_to(self.rounds.last_begun);
        self.rounds.leader_clock_ms = 0;
        self.notify_data(Event::NewLeader);
    }
}
