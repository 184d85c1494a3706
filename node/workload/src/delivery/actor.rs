//! Clients that push, pop, publish and subscribe: the commands they send and how they interpret the
//! replies. This module does no I/O and reads no clock.

use std::collections::VecDeque;

use bytes::Bytes;
use redis_client::resp::Reply;
use redis_client::{Command, error_code_of, is_transient};

use super::{
    Attempt, CHANNELS, Element, Outcome, Pop, Publish, Push, Queue, Record, Round, Subscriber,
    Subscription,
};
use crate::random_commands::RandomBelow;
use crate::routes::IncidentKind;

/// The [`Actor::stay_ms`] for actors that stay connected instead of disconnecting early.
const LONG_STAY_MS: u64 = 30_000;
const TIMEOUTS_MS: [u64; 6] = [0, 0, 0, 5, 30, 300];

/// The kinds of round. Each lists the sets of queues that its pops may block on.
const ROUNDS: [&[&[Queue]]; 4] = [
    &[&[Queue::First, Queue::Second], &[Queue::Second]],
    &[&[Queue::Source], &[Queue::First]],
    &[&[Queue::Sorted]],
    &[&[Queue::Stream]],
];

pub(super) const SUBSCRIPTIONS: [Subscription; 4] = [
    Subscription { is_pattern: false, names: "w:news:a", channels: &["w:news:a"] },
    Subscription {
        is_pattern: false,
        names: "w:news:b w:sport",
        channels: &["w:news:b", "w:sport"],
    },
    Subscription { is_pattern: true, names: "w:news:*", channels: &["w:news:a", "w:news:b"] },
    Subscription { is_pattern: true, names: "w:*", channels: &CHANNELS },
];

/// A command that an actor will send.
#[derive(Clone, Copy, Debug)]
enum Step {
    Push {
        round: usize,
        queue: Queue,
    },
    Pop {
        round: usize,
        queues: &'static [Queue],
        timeout_ms: u64,
    },
    CreateGroup {
        round: usize,
    },
    /// A push between `MULTI` and `EXEC`.
    Transaction {
        round: usize,
        queue: Queue,
    },
    /// A read that follows a write in the same pipeline.
    Read,
    Publish(&'static str),
    Subscribe(Subscription),
}

/// A command awaiting its reply, with the indexes that locate it in the [`Record`].
#[derive(Clone, Copy, Debug)]
enum Pending {
    Push {
        round: usize,
        index: usize,
    },
    Pop {
        round: usize,
        index: usize,
    },
    /// `MULTI`, or a command queued after it.
    Queueing,
    CreateGroup,
    Read,
    Publish(usize),
    /// A subscription. It stays pending after it is confirmed, because messages keep arriving on
    /// the connection.
    Subscribe(usize),
}

/// A client with one connection and a few requests. It stops at the first rejection and never
/// retries.
#[derive(Debug)]
pub struct Actor {
    /// The pause before each pipeline.
    pub think_ms: u64,
    /// How long the actor stays connected. It then closes its connection if [`Actor::may_leave`]
    /// allows it.
    pub stay_ms: u64,
    pipelines: VecDeque<Vec<Step>>,
    pending_requests: VecDeque<Pending>,
    /// Whether this is the final producer, which is the only actor that still sends requests after
    /// [`Record::end`].
    is_last: bool,
    has_failed: bool,
}

fn pick<T: Copy>(random_below: RandomBelow<'_>, items: &[T]) -> T {
    items[random_below(items.len() as u64) as usize]
}

impl Record {
    /// Starts a round and returns its actors. The caller connects each one to a random node.
    pub fn begin_round(&mut self, random_below: RandomBelow<'_>) -> Vec<Actor> {
        let (round, kinds_of_pops) = (self.rounds.len(), pick(random_below, &ROUNDS));
        self.rounds.push(Round::default());
        if kinds_of_pops[0] != [Queue::Stream] && random_below(6) == 0 {
            return (0..4).map(|_| Actor::busy_worker(round, kinds_of_pops[0])).collect();
        }
        let mut actors = Vec::new();
        for _ in 0..2 + random_below(3) {
            actors.push(Actor::worker(round, pick(random_below, kinds_of_pops), random_below));
        }
        for _ in 0..1 + random_below(2) {
            actors.push(Actor::producer(round, &kinds_of_pops.concat(), random_below));
        }
        if random_below(3) == 0 {
            let pipelines = vec![vec![Step::Subscribe(pick(random_below, &SUBSCRIPTIONS))]];
            let stay_ms = if random_below(2) == 0 { random_below(1_000) } else { LONG_STAY_MS };
            actors.push(Actor::new(pipelines, random_below(60), stay_ms));
        }
        actors
    }

    /// Returns an actor that pushes an element for each blocked client and publishes to each
    /// channel.
    pub fn last_producer(&self) -> Actor {
        let mut steps = Vec::from(CHANNELS.map(Step::Publish));
        for (round, Round { pops, .. }) in self.rounds.iter().enumerate() {
            let waiters = pops.iter().filter(|pop| pop.request.is_waiting());
            steps.extend(waiters.map(|pop| Step::Push { round, queue: pop.queues[0] }));
        }
        Actor { is_last: true, ..Actor::new(vec![steps], 0, LONG_STAY_MS) }
    }

    /// Returns the Redis commands that read all queues. Pass their replies to
    /// [`Record::record_remaining`].
    pub fn queue_read_commands(&self) -> Vec<Command> {
        let mut commands = Vec::new();
        for (round, queue) in self.used_queues() {
            let key = queue.key(round);
            match queue {
                Queue::Sorted => commands.push(parse_command(&format!("ZRANGE {key} 0 -1"))),
                Queue::Stream => {
                    commands.push(parse_command(&format!("XRANGE {key} - +")));
                    commands.push(parse_command(&format!("XPENDING {key} workers - + 1000")));
                }
                _ => commands.push(parse_command(&format!("LRANGE {key} 0 -1"))),
            }
        }
        commands
    }

    /// Records what is left in the queues, from the replies to [`Record::queue_read_commands`].
    pub fn record_remaining(&mut self, replies: &[Reply]) {
        self.rounds.iter_mut().for_each(|round| round.remaining.clear());
        let mut replies = replies.iter();
        let mut next = || items(replies.next().expect("each read has a reply"));
        for (round, queue) in self.used_queues() {
            let mut left = Vec::from_iter(next());
            if queue == Queue::Stream {
                // Reading a stream entry does not remove it, but marks it as pending. Only entries
                // that are not pending count as remaining.
                let pending = next();
                left.retain(|entry| {
                    pending.iter().all(|it| nested_item(it, &[0]) != nested_item(entry, &[0]))
                });
                left = left
                    .into_iter()
                    .map(|entry| nested_item(entry, &[1, 1]).unwrap_or(entry))
                    .collect();
            }
            for reply in left {
                match element(round, reply) {
                    Some(element) => self.rounds[round].remaining.push((queue, element)),
                    None => {
                        self.impossible_reply =
                            Some(format!("{} holds {reply:?}", queue.key(round)))
                    }
                }
            }
        }
    }

    fn used_queues(&self) -> Vec<(usize, Queue)> {
        let mut used = Vec::new();
        for (round, Round { pushes, .. }) in self.rounds.iter().enumerate() {
            let is_pushed = |queue| pushes.iter().any(|push| push.queue == queue);
            for queue in Queue::ALL {
                if is_pushed(queue) || (queue == Queue::First && is_pushed(Queue::Source)) {
                    used.push((round, queue));
                }
            }
        }
        used
    }
}

impl Round {
    /// Whether more elements may have entered a queue than clients have popped from it.
    fn may_be_nonempty(&self, queue: Queue) -> bool {
        let pushes = self.pushes.iter().filter(|it| it.queue == queue && !it.request.is_rejected());
        let moved = if queue == Queue::First { self.taken_from(Queue::Source).count() } else { 0 };
        pushes.count() + moved > self.taken_from(queue).count()
    }
}

impl Actor {
    fn new(pipelines: Vec<Vec<Step>>, think_ms: u64, stay_ms: u64) -> Actor {
        let (pipelines, pending_requests) = (pipelines.into(), VecDeque::new());
        Actor { think_ms, stay_ms, pipelines, pending_requests, is_last: false, has_failed: false }
    }

    fn worker(round: usize, queues: &'static [Queue], random_below: RandomBelow<'_>) -> Actor {
        let mut pipelines = Vec::new();
        if queues == [Queue::Stream] {
            pipelines.push(vec![Step::CreateGroup { round }]);
        }
        for _ in 0..1 + random_below(2) {
            let pop = Step::Pop { round, queues, timeout_ms: pick(random_below, &TIMEOUTS_MS) };
            pipelines.push(if random_below(4) == 0 { vec![pop, Step::Read] } else { vec![pop] });
        }
        // Some workers disconnect in the middle of the round.
        let stay_ms = if random_below(8) == 0 { random_below(100) } else { LONG_STAY_MS };
        Actor::new(pipelines, random_below(20), stay_ms)
    }

    /// Returns a worker that pushes and pops without pausing. Several such workers run in lockstep,
    /// so they share a gateway's upstream connections.
    fn busy_worker(round: usize, queues: &'static [Queue]) -> Actor {
        let push = vec![Step::Transaction { round, queue: queues[0] }, Step::Read];
        let pop = vec![Step::Pop { round, queues, timeout_ms: 30 }];
        // Each worker pops once more than it pushes.
        let pipelines = [&push, &pop, &push, &pop, &push, &pop, &pop].map(Vec::clone);
        Actor::new(pipelines.into(), 0, LONG_STAY_MS)
    }

    fn producer(round: usize, queues: &[Queue], random_below: RandomBelow<'_>) -> Actor {
        let mut pipelines = Vec::new();
        for _ in 0..1 + random_below(2) {
            let mut steps = vec![Step::Publish(pick(random_below, &CHANNELS))];
            for _ in 0..1 + random_below(2) {
                steps.push(Step::Push { round, queue: pick(random_below, queues) });
            }
            pipelines.push(steps);
        }
        // Some producers pause for seconds, so that they push during or after a fault on the nodes
        // where clients are blocked.
        let think_ms_max = pick(random_below, &[60, 60, 60, 60, 60, 1_000, 1_000, 8_000]);
        let think_ms = random_below(think_ms_max);
        Actor::new(pipelines, think_ms, LONG_STAY_MS)
    }

    /// Whether the actor expects more replies or messages before it sends again.
    pub fn is_waiting(&self) -> bool {
        !self.pending_requests.is_empty()
    }

    /// Whether any of this actor's requests was rejected or got no reply.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub fn is_subscribed(&self, record: &Record) -> bool {
        let Some(Pending::Subscribe(index)) = self.pending_requests.front() else { return false };
        record.subscribers[*index].request.is_done()
    }

    /// Whether a long-lived actor is waiting for a reply that must arrive even without another
    /// push.
    pub(super) fn is_owed_a_reply(&self, record: &Record) -> bool {
        match self.pending_requests.front() {
            _ if self.stay_ms < LONG_STAY_MS => false,
            Some(&Pending::Pop { round, index }) => record.rounds[round].pops[index].timeout_ms > 0,
            _ => self.is_waiting() && !self.is_subscribed(record),
        }
    }

    /// Returns the kind of incident to report if the connection is lost now.
    pub(super) fn incident_if_closed(&self) -> IncidentKind {
        match self.pending_requests.front() {
            Some(Pending::Pop { .. }) => IncidentKind::WaiterClosed,
            Some(Pending::Subscribe(_)) => IncidentKind::SubscriberClosed,
            _ => IncidentKind::UnknownOutcome,
        }
    }

    /// Whether the actor may disconnect. Returns false if the final check needs this connection.
    pub fn may_leave(&self, record: &Record) -> bool {
        match self.pending_requests.front() {
            _ if self.stay_ms < LONG_STAY_MS => true,
            Some(&Pending::Pop { round, index }) => {
                let round = &record.rounds[round];
                let mut queues = round.pops[index].queues.iter();
                !record.is_ending && !queues.any(|queue| round.may_be_nonempty(*queue))
            }
            _ => !(record.is_ending && self.is_subscribed(record)),
        }
    }

    /// Records and returns the actor's next pipeline of commands. On `None`, the caller should
    /// close the connection.
    pub fn send(&mut self, record: &mut Record, node: usize, now_ns: u64) -> Option<Vec<Command>> {
        if self.has_failed || (record.is_ending && !self.is_last) {
            return None;
        }
        let mut commands = Vec::new();
        for step in self.pipelines.pop_front()? {
            let (request, text) = record.begin(step, node, now_ns);
            if let Step::Transaction { .. } = step {
                self.pending_requests.extend([Pending::Queueing, Pending::Queueing, request]);
                commands.extend(["MULTI", text.as_str(), "EXEC"].map(parse_command));
            } else {
                self.pending_requests.push_back(request);
                commands.push(parse_command(&text));
            }
        }
        Some(commands)
    }

    pub fn receive(&mut self, record: &mut Record, now_ns: u64, reply: &Reply) {
        let Some(request) = self.pending_requests.pop_front() else {
            record
                .impossible_reply
                .get_or_insert(format!("a client got {reply:?} without a request"));
            return;
        };
        if rejection(reply).is_some() {
            self.has_failed = true;
            record.fail(request, now_ns, true);
        } else if record.record_reply(request, now_ns, reply).is_none() {
            record.impossible_reply.get_or_insert(format!("{request:?} got the reply {reply:?}"));
            self.has_failed = true;
            record.fail(request, now_ns, false);
        } else if let Pending::Subscribe(_) = request {
            self.pending_requests.push_front(request);
        }
    }

    /// Call this when the connection closes.
    pub fn close(&mut self, record: &mut Record, now_ns: u64) {
        self.has_failed |= self.is_waiting();
        for request in self.pending_requests.drain(..) {
            record.fail(request, now_ns, false);
        }
    }
}

impl<T> Attempt<T> {
    fn fail(&mut self, now_ns: u64, is_rejected: bool) {
        if self.is_waiting() {
            self.end(now_ns, if is_rejected { Outcome::Rejected } else { Outcome::Unknown });
        }
    }
}

impl Record {
    /// Records the start of a request. Returns a handle for matching its reply, and the Redis
    /// command text.
    fn begin(&mut self, step: Step, node: usize, now_ns: u64) -> (Pending, String) {
        match step {
            Step::Push { round, queue } | Step::Transaction { round, queue } => {
                let pushes = &mut self.rounds[round].pushes;
                let (key, index) = (queue.key(round), pushes.len());
                pushes.push(Push { queue, request: Attempt::new(node, now_ns) });
                let text = match queue {
                    Queue::Sorted => format!("ZADD {key} {index} {round}.{index}"),
                    Queue::Stream => format!("XADD {key} * element {round}.{index}"),
                    _ => format!("RPUSH {key} {round}.{index}"),
                };
                (Pending::Push { round, index }, text)
            }
            Step::Pop { round, queues, timeout_ms } => {
                let pops = &mut self.rounds[round].pops;
                pops.push(Pop { queues, timeout_ms, request: Attempt::new(node, now_ns) });
                (Pending::Pop { round, index: pops.len() - 1 }, pop_text(round, queues, timeout_ms))
            }
            Step::CreateGroup { round } => {
                let key = Queue::Stream.key(round);
                (Pending::CreateGroup, format!("XGROUP CREATE {key} workers 0 MKSTREAM"))
            }
            Step::Read => (Pending::Read, "EXISTS w:nothing".to_owned()),
            Step::Publish(channel) => {
                let index = self.publishes.len();
                self.publishes.push(Publish { channel, request: Attempt::new(node, now_ns) });
                (Pending::Publish(index), format!("PUBLISH {channel} {index}"))
            }
            Step::Subscribe(subscription) => {
                self.subscribers.push(Subscriber {
                    subscription,
                    request: Attempt::new(node, now_ns),
                    is_connected: true,
                    messages: Vec::new(),
                    last_message_ns: 0,
                });
                let name = if subscription.is_pattern { "PSUBSCRIBE" } else { "SUBSCRIBE" };
                let text = format!("{name} {}", subscription.names);
                (Pending::Subscribe(self.subscribers.len() - 1), text)
            }
        }
    }

    fn fail(&mut self, request: Pending, now_ns: u64, is_rejected: bool) {
        match request {
            Pending::Push { round, index } => {
                self.rounds[round].pushes[index].request.fail(now_ns, is_rejected);
            }
            Pending::Pop { round, index } => {
                self.rounds[round].pops[index].request.fail(now_ns, is_rejected);
            }
            Pending::Publish(index) => self.publishes[index].request.fail(now_ns, is_rejected),
            Pending::Subscribe(index) => {
                self.subscribers[index].request.fail(now_ns, is_rejected);
                self.subscribers[index].is_connected = false;
            }
            Pending::Queueing | Pending::CreateGroup | Pending::Read => {}
        }
    }

    /// Records a reply. Returns `None` if the reply is impossible for its command.
    fn record_reply(&mut self, request: Pending, now_ns: u64, reply: &Reply) -> Option<()> {
        match (request, reply) {
            (Pending::Push { round, index }, Reply::Integer(1..) | Reply::Bulk(_)) => {
                self.rounds[round].pushes[index].request.end(now_ns, Outcome::Done(()));
            }
            (Pending::Push { .. }, Reply::Array(replies)) if replies.len() == 1 => {
                self.record_reply(request, now_ns, &replies[0])?;
            }
            (Pending::Pop { round, index }, reply) => {
                let pop = &mut self.rounds[round].pops[index];
                let result = match reply {
                    Reply::Nil => None,
                    _ => Some(parse_pop_reply(round, pop.queues, reply)?),
                };
                pop.request.end(now_ns, Outcome::Done(result));
            }
            (Pending::Publish(index), Reply::Integer(count @ 0..)) => {
                self.publishes[index].request.end(now_ns, Outcome::Done(*count as usize));
            }
            (Pending::Subscribe(index), Reply::Array(items)) => {
                self.record_pubsub_reply(index, now_ns, items)?
            }
            (Pending::Queueing | Pending::CreateGroup, Reply::Simple(_))
            | (Pending::Read, Reply::Integer(0)) => {}
            (Pending::CreateGroup, _) if reply.error_code() == Some("BUSYGROUP") => {}
            _ => return None,
        }
        Some(())
    }

    /// Records a subscription confirmation or a Pub/Sub message for a subscriber.
    fn record_pubsub_reply(&mut self, index: usize, now_ns: u64, items: &[Reply]) -> Option<()> {
        let subscriber = &mut self.subscribers[index];
        match (text(items.first()?)?, items) {
            ("subscribe" | "psubscribe", _) if subscriber.messages.is_empty() => {
                subscriber.request.end(now_ns, Outcome::Done(()));
            }
            ("message" | "pmessage", [.., channel, payload]) if subscriber.request.is_done() => {
                let (channel, message) = (text(channel)?, text(payload)?.parse::<usize>().ok()?);
                let is_covered = subscriber.subscription.channels.contains(&channel);
                if self.publishes.get(message)?.channel != channel || !is_covered {
                    return None;
                }
                subscriber.messages.push(message);
                subscriber.last_message_ns = now_ns;
            }
            _ => return None,
        }
        Some(())
    }
}

/// Returns the error code if `reply` is an error that a fault can cause.
pub(super) fn rejection(reply: &Reply) -> Option<&str> {
    error_code_of(reply).filter(|word| is_transient(word) || *word == "EXECABORT")
}

fn pop_text(round: usize, queues: &[Queue], timeout_ms: u64) -> String {
    let keys = Vec::from_iter(queues.iter().map(|queue| queue.key(round))).join(" ");
    let seconds = timeout_ms as f64 / 1_000.0;
    match queues[0] {
        Queue::Source => format!("BLMOVE {keys} {} LEFT RIGHT {seconds}", Queue::First.key(round)),
        Queue::First | Queue::Second => format!("BLPOP {keys} {seconds}"),
        Queue::Sorted => format!("BZPOPMIN {keys} {seconds}"),
        Queue::Stream => {
            format!("XREADGROUP GROUP workers worker COUNT 1 BLOCK {timeout_ms} STREAMS {keys} >")
        }
    }
}

/// Extracts the queue and element from a pop's reply.
fn parse_pop_reply(round: usize, queues: &[Queue], reply: &Reply) -> Option<(Queue, Element)> {
    let (key, value) = match queues[0] {
        Queue::Source => return Some((Queue::Source, element(round, reply)?)),
        Queue::Stream => (nested_item(reply, &[0, 0])?, nested_item(reply, &[0, 1, 0, 1, 1])?),
        _ => (nested_item(reply, &[0])?, nested_item(reply, &[1])?),
    };
    let queue = queues.iter().find(|queue| text(key) == Some(&queue.key(round)))?;
    Some((*queue, element(round, value)?))
}

fn element(round: usize, reply: &Reply) -> Option<Element> {
    text(reply)?.strip_prefix(&format!("{round}."))?.parse().ok()
}

/// Returns the item at `indexes` in nested arrays.
fn nested_item<'a>(reply: &'a Reply, indexes: &[usize]) -> Option<&'a Reply> {
    indexes.iter().try_fold(reply, |array, index| items(array).get(*index))
}

fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) => items,
        _ => &[],
    }
}

fn text(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Bulk(bytes) => std::str::from_utf8(bytes).ok(),
        _ => None,
    }
}

fn parse_command(text: &str) -> Command {
    text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}
