//! The checker for a [`Record`]. It verifies that:
//!
//! - Each element is delivered at most once, and is only lost if a pop loses its connection.
//! - No pop times out early. At the end, no client is blocked on a non-empty queue.
//! - Each subscriber receives the messages on its channels exactly once, in the same order as all
//!   others, and without gaps. Only a disconnected subscriber may miss the last messages.

use std::collections::BTreeSet;

use super::{Element, GATEWAY, Message, Outcome, Pop, Queue, Record, Round, Subscriber};

/// The tolerated clock drift: a node's clock may run this many percent faster than the clock that
/// timestamps the history.
const DRIFT_PERCENT: u64 = 10;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Finding {
    /// A definite violation, which no later reply can resolve.
    #[error("{0}")]
    Violation(String),
    /// A reply or message is missing. This becomes a violation if it persists in the absence of
    /// faults.
    #[error("{0}")]
    Overdue(String),
}

use Finding::{Overdue, Violation};

impl Record {
    /// Checks the recorded history of pushes, pops and messages. Call [`Record::record_remaining`]
    /// first. Each finding starts with the violated guarantee, followed by a colon.
    pub fn check(&self) -> Result<(), Finding> {
        if let Some(description) = &self.impossible_reply {
            return Err(Violation(format!("impossible reply: {description}")));
        }
        for (number, round) in self.rounds.iter().enumerate() {
            round.check_timeouts(number)?;
            round.check_elements(number)?;
        }
        for (number, subscriber) in self.subscribers.iter().enumerate() {
            self.check_sequence(number, subscriber)?;
        }
        self.check_agreement()?;
        let receivers = self.count_receivers()?;
        for (number, subscriber) in self.subscribers.iter().enumerate() {
            self.check_gaps(number, subscriber, &receivers)?;
        }
        for (number, round) in self.rounds.iter().enumerate() {
            round.check_waiters(number)?;
        }
        let is_waiting = self.publishes.iter().any(|it| it.request.is_waiting())
            || self.subscribers.iter().any(|it| it.request.is_waiting());
        match is_waiting {
            true => Err(Overdue("a request has no reply: a PUBLISH or a subscription".to_owned())),
            false => Ok(()),
        }
    }

    /// Checks that a subscriber received no message twice or out of order.
    fn check_sequence(&self, number: usize, subscriber: &Subscriber) -> Result<(), Finding> {
        let (mut seen, mut newest) = (BTreeSet::new(), 0);
        for &message in &subscriber.messages {
            let request = &self.publishes[message].request;
            let got = || format!("subscriber {number} got message {message}");
            if !seen.insert(message) {
                return Err(Violation(format!("a message was delivered twice: {}", got())));
            }
            if request.is_rejected() {
                return Err(Violation(format!("a rejected message was delivered: {}", got())));
            }
            newest = newest.max(message);
            if request.is_done() && request.ended_ns < self.publishes[newest].request.invoked_ns {
                return Err(Violation(format!(
                    "messages are out of order: {} after {newest}",
                    got()
                )));
            }
        }
        Ok(())
    }

    /// Compares each pair of subscribers on the channels they share. From their first common
    /// message on, they must receive the same messages until one sequence ends.
    fn check_agreement(&self) -> Result<(), Finding> {
        let mut spans = Vec::new();
        for (number, Subscriber { messages, .. }) in self.subscribers.iter().enumerate() {
            if let (Some(lowest), Some(highest)) = (messages.iter().min(), messages.iter().max()) {
                spans.push((*lowest..=*highest, number));
            }
        }
        spans.sort_by_key(|(span, _)| *span.start());
        for (index, (span, one)) in spans.iter().enumerate() {
            let later = spans[index + 1..].iter();
            for (_, other) in later.take_while(|(later, _)| later.start() <= span.end()) {
                let (ours, theirs) = (
                    self.messages_on_common_channels(*one, *other),
                    self.messages_on_common_channels(*other, *one),
                );
                if let Some((our, their)) = first_difference(&ours, &theirs) {
                    return Err(Violation(format!(
                        "subscribers have a gap or different orders: subscriber {one} got message \
                         {our} where subscriber {other} got {their}"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Returns the messages that subscriber `one` received on channels that `other` also subscribes
    /// to.
    fn messages_on_common_channels(&self, one: usize, other: usize) -> Vec<Message> {
        let channels = self.subscribers[other].subscription.channels;
        let messages = self.subscribers[one].messages.iter().copied();
        messages.filter(|message| channels.contains(&self.publishes[*message].channel)).collect()
    }

    /// Returns how many subscribers received each message, and checks that the `PUBLISH` reply
    /// counted all directly connected ones. The reply may be higher, because it includes
    /// subscribers whose connections were closing. It may omit a subscriber behind a gateway, which
    /// might have been in the middle of a reroute.
    fn count_receivers(&self) -> Result<Vec<usize>, Finding> {
        let mut receivers = vec![0; self.publishes.len()];
        let mut direct = receivers.clone();
        for subscriber in &self.subscribers {
            for message in &subscriber.messages {
                receivers[*message] += 1;
                direct[*message] += usize::from(subscriber.request.node != GATEWAY);
            }
        }
        for (message, (publish, got)) in self.publishes.iter().zip(&direct).enumerate() {
            if let Outcome::Done(count) = publish.request.outcome
                && count < *got
            {
                return Err(Violation(format!(
                    "PUBLISH counted too few subscribers: {count} for message {message}, but {got} \
                     got it"
                )));
            }
        }
        Ok(receivers)
    }

    /// Checks that the subscriber missed no message published after its subscription was confirmed.
    fn check_gaps(
        &self,
        number: usize,
        subscriber: &Subscriber,
        receivers: &[usize],
    ) -> Result<(), Finding> {
        if !subscriber.request.is_done() {
            return Ok(());
        }
        let got = BTreeSet::from_iter(subscriber.messages.iter().copied());
        let confirmed_ns = subscriber.request.ended_ns;
        let first = self.publishes.partition_point(|it| it.request.invoked_ns <= confirmed_ns);
        let newest = got.last().copied().unwrap_or(0);
        let end = if subscriber.is_connected { self.publishes.len() } else { newest };
        for (message, publish) in self.publishes[..end].iter().enumerate().skip(first) {
            let request = &publish.request;
            if got.contains(&message)
                || !subscriber.subscription.channels.contains(&publish.channel)
            {
                continue;
            }
            let missed = || format!("subscriber {number} missed message {message}");
            if request.is_done() && request.ended_ns < self.publishes[newest].request.invoked_ns {
                return Err(Violation(format!(
                    "a subscriber has a gap: {}, but got {newest}",
                    missed()
                )));
            }
            if subscriber.is_connected && (request.is_done() || receivers[message] > 0) {
                return Err(Overdue(format!("a connected subscriber has a gap: {}", missed())));
            }
        }
        Ok(())
    }
}

/// Aligns two sequences at their first common message. Returns the first pair of messages that
/// differ.
fn first_difference(ours: &[Message], theirs: &[Message]) -> Option<(Message, Message)> {
    let first_common = |one: &[Message], other: &[Message]| {
        let other = BTreeSet::from_iter(other);
        one.iter().position(|message| other.contains(message))
    };
    let (our_start, their_start) = (first_common(ours, theirs)?, first_common(theirs, ours)?);
    let before = our_start.min(their_start);
    let mut pairs = ours[our_start - before..].iter().zip(&theirs[their_start - before..]);
    pairs.find(|(our, their)| our != their).map(|(our, their)| (*our, *their))
}

impl Round {
    fn check_timeouts(&self, number: usize) -> Result<(), Finding> {
        for Pop { queues, timeout_ms, request } in &self.pops {
            if request.outcome != Outcome::Done(None) {
                continue;
            }
            let waited_ms = (request.ended_ns - request.invoked_ns).div_ceil(1_000_000);
            if *timeout_ms == 0 || waited_ms * (100 + DRIFT_PERCENT) / 100 + 1 < *timeout_ms {
                return Err(Violation(format!(
                    "a pop timed out too early: after {waited_ms} ms on {}, with a timeout of \
                     {timeout_ms} ms",
                    queues[0].key(number)
                )));
            }
        }
        Ok(())
    }

    /// Traces each element from its push to the client that popped it, or to the end of the run.
    fn check_elements(&self, number: usize) -> Result<(), Finding> {
        // Each pop with an unknown outcome may explain one missing element. Pops that wait on fewer
        // queues are matched to missing elements first.
        let mut unknown =
            Vec::from_iter(self.pops.iter().filter(|it| it.request.outcome == Outcome::Unknown));
        unknown.sort_by_key(|pop| pop.queues.len());
        let mut moved = BTreeSet::new();
        for queue in Queue::ALL {
            let seen = self.seen_in(queue, number)?;
            let mut missing = Vec::new();
            let mut entered = if queue == Queue::First { moved.clone() } else { BTreeSet::new() };
            missing.extend(entered.difference(&seen).copied());
            for (element, push) in self.pushes.iter().enumerate() {
                if push.queue != queue || push.request.is_rejected() {
                    continue;
                }
                entered.insert(element);
                let is_certain = push.request.is_done() || self.is_in(Queue::First, element);
                if is_certain && !seen.contains(&element) {
                    missing.push(element);
                }
            }
            let key = queue.key(number);
            if let Some(element) = seen.difference(&entered).next() {
                return Err(Violation(format!(
                    "an unexpected element appeared: {element} in {key}"
                )));
            }
            for element in &missing {
                let Some(index) = unknown.iter().position(|pop| pop.queues.contains(&queue)) else {
                    let text = format!("an element was lost: {element} of {key}");
                    return Err(if self.has_waiter(queue) {
                        Overdue(text)
                    } else {
                        Violation(text)
                    });
                };
                unknown.remove(index);
            }
            if queue == Queue::Source {
                moved.extend(self.taken_from(queue).chain(missing));
            }
        }
        Ok(())
    }

    /// Returns the elements that clients popped from a queue or that remain in it.
    fn seen_in(&self, queue: Queue, number: usize) -> Result<BTreeSet<Element>, Finding> {
        let mut seen = BTreeSet::new();
        for element in self.taken_from(queue).chain(self.remaining_in(queue)) {
            if !seen.insert(element) {
                let key = queue.key(number);
                return Err(Violation(format!("an element was doubled: {element} of {key}")));
            }
        }
        Ok(seen)
    }

    fn is_in(&self, queue: Queue, element: Element) -> bool {
        self.taken_from(queue).chain(self.remaining_in(queue)).any(|other| other == element)
    }

    fn has_waiter(&self, queue: Queue) -> bool {
        self.pops.iter().any(|pop| pop.request.is_waiting() && pop.queues.contains(&queue))
    }

    fn check_waiters(&self, number: usize) -> Result<(), Finding> {
        if let Some((queue, _)) = self.remaining.iter().find(|(queue, _)| self.has_waiter(*queue)) {
            let key = queue.key(number);
            return Err(Overdue(format!("a client is blocked on a non-empty queue: {key}")));
        }
        let is_waiting = self.pushes.iter().any(|push| push.request.is_waiting())
            || self.pops.iter().any(|pop| pop.request.is_waiting() && pop.timeout_ms > 0);
        match is_waiting {
            true => Err(Overdue(format!("a request has no reply: in round {number}"))),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
