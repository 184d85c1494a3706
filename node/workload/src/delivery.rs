//! A workload of blocking clients and Pub/Sub subscribers, with a checker for what they receive.
//! The simulator, the nemesis and `run --chaos` share the clients ([`Actor`]) and the checker
//! ([`Record::check`]).
//!
//! A run consists of many short *rounds*, each with its own keys and a few pushes and pops.
//! Isolating rounds keeps the check strict: a dropped connection can excuse a missing element only
//! in its own round, and a push from a later round cannot mask a missed wake-up. All rounds publish
//! to the same channels.
//!
//! After the last fault, a run ends as follows:
//! 1. Call [`Record::end`]. The actors stop sending new requests, but blocked clients and
//!    subscribers stay connected.
//! 2. Read all queues ([`Record::queue_read_commands`]) and run the checker. Repeat while it reports
//!    [`Finding::Overdue`], up to a time limit.
//! 3. Run [`Record::last_producer`], which sends something to every blocked client and subscriber.
//!    Repeat step 2.

mod actor;
mod check;
mod effects;
mod load;

pub use actor::Actor;
pub use check::Finding;
pub use effects::Effect;
pub use load::Actors;

use crate::routes::Route;

/// Used in place of a node index for an actor that connects through a gateway.
pub const GATEWAY: usize = usize::MAX;

const CHANNELS: [&str; 3] = ["w:news:a", "w:news:b", "w:sport"];

fn route_to(node: usize) -> Route {
    if node == GATEWAY { Route::Gateway } else { Route::Direct }
}

/// One of a round's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    /// A list from which `BLMOVE` moves elements to `First`.
    Source,
    First,
    Second,
    Sorted,
    Stream,
}

impl Queue {
    const ALL: [Queue; 5] =
        [Queue::Source, Queue::First, Queue::Second, Queue::Sorted, Queue::Stream];

    fn key(self, round: usize) -> String {
        format!("w:{round}:{self:?}")
    }
}

/// Identifies a queue element by the index of its push within the round.
type Element = usize;
/// Identifies a message by the index of its `PUBLISH` in [`Record::publishes`].
type Message = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome<T> {
    /// The connection is open, and the reply has not arrived yet.
    Waiting,
    Done(T),
    /// The request was not executed.
    Rejected,
    /// The connection closed without a reply.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
struct Attempt<T> {
    node: usize,
    invoked_ns: u64,
    /// `u64::MAX` while the outcome is `Waiting`.
    ended_ns: u64,
    outcome: Outcome<T>,
}

impl<T> Attempt<T> {
    fn new(node: usize, invoked_ns: u64) -> Attempt<T> {
        Attempt { node, invoked_ns, ended_ns: u64::MAX, outcome: Outcome::Waiting }
    }

    fn end(&mut self, now_ns: u64, outcome: Outcome<T>) {
        self.ended_ns = now_ns;
        self.outcome = outcome;
    }

    fn is_done(&self) -> bool {
        matches!(self.outcome, Outcome::Done(_))
    }

    fn is_waiting(&self) -> bool {
        matches!(self.outcome, Outcome::Waiting)
    }

    fn is_rejected(&self) -> bool {
        matches!(self.outcome, Outcome::Rejected)
    }
}

#[derive(Clone, Debug)]
struct Push {
    queue: Queue,
    request: Attempt<()>,
}

#[derive(Clone, Debug)]
struct Pop {
    queues: &'static [Queue],
    /// 0 means no timeout.
    timeout_ms: u64,
    /// The result is `None` if the pop timed out.
    request: Attempt<Option<(Queue, Element)>>,
}

impl Pop {
    fn popped_element(&self) -> Option<(Queue, Element)> {
        match self.request.outcome {
            Outcome::Done(taken) => taken,
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Round {
    pushes: Vec<Push>,
    pops: Vec<Pop>,
    /// The elements left in the queues at the end of the run.
    remaining: Vec<(Queue, Element)>,
}

impl Round {
    /// Returns the elements that clients popped from `queue`.
    fn taken_from(&self, queue: Queue) -> impl Iterator<Item = Element> {
        let taken = self.pops.iter().filter_map(Pop::popped_element);
        taken.filter(move |(from, _)| *from == queue).map(|(_, element)| element)
    }

    fn remaining_in(&self, queue: Queue) -> impl Iterator<Item = Element> {
        self.remaining.iter().filter(move |(place, _)| *place == queue).map(|(_, element)| *element)
    }
}

#[derive(Clone, Debug)]
struct Publish {
    channel: &'static str,
    /// The `PUBLISH` request. Its result is the subscriber count.
    request: Attempt<usize>,
}

#[derive(Clone, Copy, Debug)]
struct Subscription {
    is_pattern: bool,
    /// The channels or patterns passed to the command.
    names: &'static str,
    /// The channels that `names` matches.
    channels: &'static [&'static str],
}

/// One connection with one subscription.
#[derive(Clone, Debug)]
struct Subscriber {
    subscription: Subscription,
    request: Attempt<()>,
    is_connected: bool,
    messages: Vec<Message>,
    last_message_ns: u64,
}

/// The history of everything the actors sent and received. All times come from one clock.
#[derive(Clone, Debug, Default)]
pub struct Record {
    rounds: Vec<Round>,
    /// In invocation order.
    publishes: Vec<Publish>,
    subscribers: Vec<Subscriber>,
    /// A description of the first reply that was impossible for its command, if there was one.
    impossible_reply: Option<String>,
    is_ending: bool,
}

impl Record {
    /// Stops the actors from sending new requests.
    pub fn end(&mut self) {
        self.is_ending = true;
    }
}
