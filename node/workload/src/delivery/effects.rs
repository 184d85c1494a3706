//! Coverage counters for blocked clients and subscribers. They show whether a run actually
//! exercised each scenario.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Outcome, Pop, Queue, Record, Round, route_to};
use crate::routes::Route;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// A `BLPOP` received an element that was pushed after the `BLPOP` was sent. The next three
    /// variants mean the same for `BLMOVE`, `BZPOPMIN` and `XREADGROUP`.
    WokenBlpop,
    WokenBlmove,
    WokenBzpopmin,
    WokenXreadgroup,
    /// The push that woke a client was sent to a different node than the pop.
    WokenFromOtherNode,
    /// A client stayed blocked because a client on another node got the element.
    LostRace,
    TimedOut,
    ChannelMessage,
    PatternMessage,
}

impl Effect {
    const ALL: [Effect; 9] = [
        Effect::WokenBlpop,
        Effect::WokenBlmove,
        Effect::WokenBzpopmin,
        Effect::WokenXreadgroup,
        Effect::WokenFromOtherNode,
        Effect::LostRace,
        Effect::TimedOut,
        Effect::ChannelMessage,
        Effect::PatternMessage,
    ];
}

impl Record {
    /// Returns a copy with only the pops and subscribers that used `route` (direct or gateway). The
    /// copy is incomplete, so use it only for statistics, not for checking.
    pub fn filter_by_route(&self, route: Route) -> Record {
        let mut record = self.clone();
        for round in &mut record.rounds {
            round.pops.retain(|pop| route_to(pop.request.node) == route);
        }
        record.subscribers.retain(|subscriber| route_to(subscriber.request.node) == route);
        record
    }

    /// Returns how often each tracked scenario ([`Effect`]) occurred, including zero counts.
    pub fn effects(&self) -> BTreeMap<Effect, u64> {
        let mut counts = BTreeMap::from(Effect::ALL.map(|effect| (effect, 0)));
        for round in &self.rounds {
            for effect in round.pops.iter().flat_map(|pop| round.effects_of(pop)) {
                *counts.entry(effect).or_default() += 1;
            }
        }
        for subscriber in &self.subscribers {
            let effect = match subscriber.subscription.is_pattern {
                true => Effect::PatternMessage,
                false => Effect::ChannelMessage,
            };
            *counts.entry(effect).or_default() += subscriber.messages.len() as u64;
        }
        counts
    }

    /// Returns the number of elements that clients popped.
    pub fn taken_count(&self) -> usize {
        self.pops().filter_map(Pop::popped_element).count()
    }

    pub fn message_count(&self) -> usize {
        self.subscribers.iter().map(|subscriber| subscriber.messages.len()).sum()
    }

    /// Returns the number of clients that blocked before `time_ns` and received an element after
    /// it.
    pub fn waiters_across(&self, time_ns: &Range<u64>) -> usize {
        let served =
            self.pops().filter(|pop| pop.popped_element().is_some()).map(|pop| pop.request);
        served.filter(|it| it.invoked_ns < time_ns.start && it.ended_ns > time_ns.end).count()
    }

    /// Returns the number of clients that subscribed before `time_ns` and received a message after
    /// it.
    pub fn subscribers_across(&self, time_ns: &Range<u64>) -> usize {
        let earlier = self.subscribers.iter().filter(|it| it.request.ended_ns < time_ns.start);
        earlier.filter(|subscriber| subscriber.last_message_ns > time_ns.end).count()
    }

    fn pops(&self) -> impl Iterator<Item = &Pop> {
        self.rounds.iter().flat_map(|round| &round.pops)
    }
}

impl Round {
    fn effects_of(&self, pop: &Pop) -> Vec<Effect> {
        if pop.request.outcome == Outcome::Done(None) {
            return vec![Effect::TimedOut];
        }
        let Some((queue, element)) = pop.popped_element() else { return Vec::new() };
        let is_later = |pushed_ns| pop.request.invoked_ns < pushed_ns;
        let Some(push) = self.pushes.get(element).filter(|it| is_later(it.request.invoked_ns))
        else {
            return Vec::new();
        };
        let mut effects = vec![match queue {
            Queue::Source => Effect::WokenBlmove,
            Queue::First | Queue::Second => Effect::WokenBlpop,
            Queue::Sorted => Effect::WokenBzpopmin,
            Queue::Stream => Effect::WokenXreadgroup,
        }];
        if push.request.node != pop.request.node {
            effects.push(Effect::WokenFromOtherNode);
        }
        let has_lost = |rival: &Pop| {
            rival.queues.contains(&queue)
                && rival.request.node != pop.request.node
                && rival.request.invoked_ns < push.request.invoked_ns
                && rival.request.ended_ns > pop.request.ended_ns
                && rival.request.is_done()
        };
        if self.pops.iter().any(has_lost) {
            effects.push(Effect::LostRace);
        }
        effects
    }
}
