//! Blocked clients and subscribers, and the check of what they get. The simulator, the nemesis and
//! `run --chaos` use the same clients ([`Actor`]) and the same check ([`Record::check`]).
//!
//! A run has many short *rounds*. Each round has its own keys, and a few pushes and pops. So a lost
//! connection excuses only an element of its own round, and no later push hides a missed wake-up.
//! All rounds publish to the same channels.
//!
//! A run ends in these steps, after the last fault:
//! 1. [`Record::end`]: the actors send no new requests. Waiters and subscribers stay connected.
//! 2. Read all queues ([`Record::reads`]), and check. Repeat this while the finding is
//!    [`Finding::Overdue`], up to a time limit.
//! 3. [`Record::last_producer`] gives something to each waiter and subscriber. Repeat step 2.

mod actor;
mod check;
mod effects;
mod load;

pub use actor::Actor;
pub use check::Finding;
pub use effects::Effect;
pub use load::Actors;

use crate::routes::Route;

/// Takes the place of the number of a node, for an actor behind a gateway.
pub const GATEWAY: usize = usize::MAX;

const CHANNELS: [&str; 3] = ["w:news:a", "w:news:b", "w:sport"];

fn route_to(node: usize) -> Route {
    if node == GATEWAY { Route::Gateway } else { Route::Direct }
}

/// One of the keys of a round.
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

/// The index of a push in its round.
type Element = usize;
/// The index of a `PUBLISH` in the record.
type Message = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome<T> {
    /// The connection is open, and the reply has not come yet.
    Waiting,
    Done(T),
    /// The request was not executed.
    Refused,
    /// The connection has ended without a reply.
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

    fn is_refused(&self) -> bool {
        matches!(self.outcome, Outcome::Refused)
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
    /// 0 for no limit.
    timeout_ms: u64,
    /// The result is `None` if the pop has timed out.
    request: Attempt<Option<(Queue, Element)>>,
}

impl Pop {
    fn taken(&self) -> Option<(Queue, Element)> {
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
    /// The elements that were in the queues at the end.
    left: Vec<(Queue, Element)>,
}

impl Round {
    /// Returns the elements that clients have got from a queue.
    fn taken_from(&self, queue: Queue) -> impl Iterator<Item = Element> {
        let taken = self.pops.iter().filter_map(Pop::taken);
        taken.filter(move |(from, _)| *from == queue).map(|(_, element)| element)
    }

    fn left_in(&self, queue: Queue) -> impl Iterator<Item = Element> {
        self.left.iter().filter(move |(place, _)| *place == queue).map(|(_, element)| *element)
    }
}

#[derive(Clone, Debug)]
struct Publish {
    channel: &'static str,
    /// The result is the number of subscribers.
    request: Attempt<usize>,
}

#[derive(Clone, Copy, Debug)]
struct Subscription {
    is_pattern: bool,
    /// The arguments of the command.
    names: &'static str,
    /// The channels that the names cover.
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

/// Everything that the actors have sent and received. All times come from one clock.
#[derive(Clone, Debug, Default)]
pub struct Record {
    rounds: Vec<Round>,
    /// In the order in which they were sent.
    publishes: Vec<Publish>,
    subscribers: Vec<Subscriber>,
    /// The first reply that is impossible for its command.
    strange: Option<String>,
    is_ending: bool,
}

impl Record {
    /// From now on, the actors send no new requests.
    pub fn end(&mut self) {
        self.is_ending = true;
    }
}
