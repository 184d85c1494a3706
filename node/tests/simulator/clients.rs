//! The simulated clients. They speak RESP over connections that may close, follow redirects, and
//! record every request and reply. A client never retries a command with an unknown outcome.
//! Requests are generated in `request_generator.rs`.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use paxos::{Ballot, NodeId};
use redis_client::resp::{self, Reply};
use workload::history::{Action, Operation, Outcome, Response};
use workload::random_commands::{CommandGenerator, Sample};
use workload::{commands, encodings};

use super::broken::Broken;
use super::coverage::{Coverage, Rare};
use super::machine::Connection;
use super::plan::Plan;
use super::setup::node_at;

/// Allowed error in a key's lifetime, in percent. In runs with clock drift, the drift of the
/// leader's clock is allowed in addition.
const TTL_ERROR_PERCENT: u64 = 1;
/// Maximum drift of the clocks from true time, in percent, in runs with drift.
const DRIFT_PERCENT: u64 = 9;
/// Allowed rounding error in a key's lifetime, because times in the log are whole milliseconds.
const ROUNDING_US: u64 = 2_000;

/// Maximum number of writes with an unknown outcome on one group of keys (see [`key_group`]). After
/// that, clients only read these keys.
const UNKNOWN_MAX: usize = 8;

/// What a client connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Node(NodeId),
    Gateway(usize),
}

pub struct Client {
    pub number: u32,
    pub server: Server,
    pub connection: Option<Connection>,
    unread: BytesMut,
    pub(super) pending: VecDeque<PendingRequest>,
    /// Number of replies received so far. When a timeout fires, the client compares this count with
    /// its value when the timer was set. If the count is unchanged, the reply is overdue.
    pub replies: u64,
    /// The watched key, and the value that the client read from it.
    pub(super) watched: Option<(Bytes, Option<Bytes>)>,
    /// Whether this connection has sent `WATCH` and no `EXEC` after it.
    pub(super) watching: bool,
    /// When the client sent its last requests.
    pub sent_us: u64,
    /// Whether this client frequently switches nodes and sends more reads than writes.
    pub roams: bool,
    /// For each counter key, the last value that a command on this connection returned.
    seen: BTreeMap<Bytes, u64>,
    /// Whether a write in the current pipeline was rejected.
    was_rejected: bool,
}

/// A request that is awaiting its reply.
pub(super) struct PendingRequest {
    pub(super) kind: RequestKind,
    pub(super) argv: Vec<Vec<u8>>,
}

#[derive(Clone, Debug)]
pub(super) enum RequestKind {
    /// A command outside a transaction, with its index in the history of all recorded commands.
    Recorded(usize),
    SetWithTtl {
        key: String,
        ttl_ms: u64,
        invoked_us: u64,
    },
    ReadWithTtl {
        key: String,
        invoked_us: u64,
    },
    Watch,
    /// The read of the watched key, with its index in the history.
    ReadWatched(usize),
    /// `MULTI` or a command queued after `MULTI`, with the expected reply.
    Queue(&'static str),
    /// An `EXEC`: its index in the history, whether it may be aborted, and the value of the watched
    /// key.
    Exec {
        history_index: usize,
        may_abort: bool,
        guard: Option<Option<Bytes>>,
    },
    /// A random command, or the `EXEC` of several random commands. It is not recorded in the
    /// history.
    Varied {
        request: Sample,
        may_abort: bool,
    },
}

/// A key that a client has successfully set with a TTL.
pub(super) struct Deadline {
    ttl_ms: u64,
    /// The earliest and the latest time at which the key may have been set.
    set_us: (u64, u64),
}

/// All clients, and what they observed.
#[derive(Default)]
pub struct Clients {
    pub all: Vec<Client>,
    pub history: Vec<Operation>,
    /// Number of successful operations in the history.
    pub acknowledged_count: usize,
    pub coverage: Coverage,
    pub variety: CommandGenerator,
    pub violation: Option<String>,
    pub broken: Option<Broken>,
    pub(super) deadlines: BTreeMap<String, Deadline>,
    ttl_error_percent: u64,
    /// The nodes' `hold_ms` setting, converted to µs: how long a node holds a request before
    /// rejecting it with a timeout.
    hold_us: u64,
    /// Time at which the clients last noticed a leader change or a new fault.
    steady_since_us: u64,
    /// The leader's ballot and the number of faults at `steady_since_us`.
    steady_under: (Option<Ballot>, usize),
    /// Number of writes with an unknown outcome, for each group of keys (see [`key_group`]).
    unknown: BTreeMap<String, usize>,
    pub(super) values: u64,
}

/// What a client does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// The client waits for more replies.
    Wait,
    /// The client pauses briefly, then sends new requests.
    Think,
    /// The client connects to another node.
    SwitchTo(Option<NodeId>),
}

impl Clients {
    /// Creates the clients. If `plan.roaming` is set, every second client frequently switches
    /// nodes.
    pub fn new(plan: &Plan, broken: Option<Broken>) -> Clients {
        let client = |number| Client {
            number,
            server: Server::Node(NodeId(1)),
            connection: None,
            unread: BytesMut::new(),
            pending: VecDeque::new(),
            replies: 0,
            watched: None,
            watching: false,
            sent_us: 0,
            roams: plan.roaming && number % 2 == 1,
            seen: BTreeMap::new(),
            was_rejected: false,
        };
        let drift_percent = if plan.drift { DRIFT_PERCENT } else { 0 };
        Clients {
            broken,
            all: (0..plan.clients).map(client).collect(),
            hold_us: plan.behaviour.hold_ms * 1_000,
            ttl_error_percent: TTL_ERROR_PERCENT + drift_percent,
            ..Clients::default()
        }
    }

    /// Records the current leader and the number of faults so far. The simulation calls this before
    /// each reply.
    pub fn note_leader(&mut self, time_us: u64, leader: Option<Ballot>, faults: usize) {
        if self.steady_under != (leader, faults) {
            (self.steady_under, self.steady_since_us) = ((leader, faults), time_us);
        }
    }

    // ---- replies ------------------------------------------------------------------------------

    /// Handles bytes that a client receives.
    pub fn receive(&mut self, index: usize, time_us: u64, bytes: &[u8]) -> Next {
        self.all[index].unread.extend_from_slice(bytes);
        let mut switch = None;
        loop {
            let client = &mut self.all[index];
            let reply = match resp::take(&mut client.unread) {
                Ok(Some(reply)) => reply,
                Ok(None) => break,
                Err(error) => {
                    self.violation = Some(format!("client {index} got an invalid reply ({error})"));
                    return Next::Wait;
                }
            };
            client.replies += 1;
            let Some(pending) = client.pending.pop_front() else {
                self.violation = Some(format!("client {index} got a reply without a request"));
                return Next::Wait;
            };
            self.check_order(index, &pending.kind, &reply);
            self.check_counter(index, &pending.kind, &reply);
            self.check_timeout(self.all[index].server, self.all[index].sent_us, time_us, &reply);
            if let Some(to) = self.handle_reply(index, time_us, &pending, &reply) {
                switch = Some(to.or(switch.flatten()));
            }
        }
        match (self.all[index].pending.is_empty(), switch) {
            (false, _) => Next::Wait,
            (true, None) => Next::Think,
            (true, Some(to)) => Next::SwitchTo(to),
        }
    }

    /// PITFALLS 110: after a write is rejected, later commands in the same pipeline must not be
    /// executed. The only exception is a write rejected because of a full disk.
    fn check_order(&mut self, index: usize, kind: &RequestKind, reply: &Reply) {
        let action = match kind {
            RequestKind::Recorded(history_index) | RequestKind::ReadWatched(history_index) => {
                &self.history[*history_index].action
            }
            RequestKind::ReadWithTtl { .. } => &Action::Get,
            RequestKind::Varied { request, .. } if request.is_read() => &Action::Get,
            RequestKind::SetWithTtl { .. }
            | RequestKind::Exec { .. }
            | RequestKind::Varied { .. } => &Action::Incr,
            RequestKind::Watch | RequestKind::Queue(_) => return,
        };
        let is_read = *action == Action::Get;
        let client = &mut self.all[index];
        match reply.error_code() {
            Some("MOVED" | "TRYAGAIN" | "CLUSTERDOWN") => client.was_rejected |= !is_read,
            Some(_) => {}
            None if client.was_rejected => {
                self.violation = Some(format!("{kind:?} got {reply:?} after a rejected write"));
            }
            None => {}
        }
        // After a transaction that contains `SELECT`, the node stops reading the connection until
        // it has replied. The commands that follow therefore count as a new pipeline.
        let pauses = matches!(kind, RequestKind::Varied { request, .. } if request.has_select());
        client.was_rejected &= !client.pending.is_empty() && !pauses;
    }

    /// The commands on one connection are executed in order, even if they are pipelined, so a
    /// connection never sees a counter decrease.
    fn check_counter(&mut self, index: usize, kind: &RequestKind, reply: &Reply) {
        let RequestKind::Recorded(history_index) = kind else { return };
        let Operation { key, action, .. } = &self.history[*history_index];
        let count = match commands::response(key, action, reply) {
            _ if !key.starts_with(b"counter") => return,
            Some(Response::Number(count)) => count as u64,
            Some(Response::Value(Some(text))) => {
                String::from_utf8_lossy(&text).parse().expect("a counter is a number")
            }
            Some(Response::Value(None)) => 0,
            _ => return,
        };
        let before = self.all[index].seen.insert(key.clone(), count).unwrap_or(0);
        if count < before + u64::from(*action == Action::Incr) {
            self.violation = Some(format!(
                "{action:?} on {key:?} returned {count}, but an earlier command returned {before}"
            ));
        }
    }

    /// Checks that a request is rejected only after its timeout. A leader change alone must not
    /// cause an error.
    pub fn check_timeout(&mut self, server: Server, sent_us: u64, time_us: u64, reply: &Reply) {
        if let Server::Gateway(_) = server {
            self.violation = forbidden_error(reply).or(self.violation.take());
            return;
        }
        let Reply::Error(text) = reply else { return };
        let is_timeout = matches!(reply.error_code(), Some("CLUSTERDOWN" | "TRYAGAIN"));
        if is_timeout && !text.contains("was removed") && !self.has_waited(sent_us, time_us, 0) {
            self.violation = Some(format!("a request was rejected before its timeout: {text}"));
        }
    }

    /// Returns true if a request sent at `sent_us` has waited at least `hold_ms` (the nodes'
    /// request timeout) and at least `least_us`, as measured by the fastest clock that a node can
    /// have.
    pub fn has_waited(&self, sent_us: u64, time_us: u64, least_us: u64) -> bool {
        let waited_us = time_us - sent_us;
        waited_us * (101 + DRIFT_PERCENT) / 100 >= self.hold_us.max(least_us)
    }

    /// Handles one reply. Returns `None` if the client stays connected to its node, or
    /// `Some(target)` if it must switch nodes. `target` is the node that the reply redirects to, if
    /// any.
    fn handle_reply(
        &mut self,
        index: usize,
        time_us: u64,
        pending: &PendingRequest,
        reply: &Reply,
    ) -> Option<Option<NodeId>> {
        if let Some(word) = reply.error_code() {
            let rare = match (word, &pending.kind) {
                (_, RequestKind::Varied { request, .. }) if request.expects(word) => {
                    self.check_varied(request, reply);
                    return None;
                }
                ("MOVED", _) => Rare::Moved,
                ("CLUSTERDOWN" | "TRYAGAIN" | "BUSY", _) => Rare::Overdue,
                ("OOM", _) => Rare::FullDiskRejected,
                ("EXECABORT", RequestKind::Exec { .. } | RequestKind::Varied { .. }) => {
                    Rare::TransactionRejected
                }
                (_, RequestKind::Varied { request, .. }) => {
                    self.check_varied(request, reply);
                    return None;
                }
                _ => {
                    self.violation = Some(format!("{:?} got the reply {reply:?}", pending.kind));
                    return None;
                }
            };
            self.coverage.count(rare);
            let client = &mut self.all[index];
            match pending.kind {
                RequestKind::Recorded(history_index) => {
                    self.history[history_index].outcome = Outcome::Failed
                }
                RequestKind::ReadWatched(history_index) => {
                    self.history[history_index].outcome = Outcome::Failed;
                    client.watched = None;
                }
                RequestKind::Exec { history_index, .. } => {
                    self.history[history_index].outcome = Outcome::Failed
                }
                _ => {}
            }
            return Some(reply.moved_to().and_then(node_at));
        }
        match &pending.kind {
            RequestKind::Recorded(history_index) => self.done(time_us, *history_index, reply),
            RequestKind::SetWithTtl { key, ttl_ms, invoked_us } => {
                let deadline = Deadline { ttl_ms: *ttl_ms, set_us: (*invoked_us, time_us) };
                self.deadlines.insert(key.clone(), deadline);
            }
            RequestKind::ReadWithTtl { key, invoked_us } => {
                self.check_ttl(time_us, key, *invoked_us, reply)
            }
            RequestKind::Watch => {}
            RequestKind::Varied { may_abort: true, .. } if *reply == Reply::Nil => {}
            RequestKind::Varied { request, .. } => self.check_varied(request, reply),
            RequestKind::ReadWatched(history_index) => {
                self.done(time_us, *history_index, reply);
                let Operation { key, outcome, .. } = &self.history[*history_index];
                if let Outcome::Ok(Response::Value(value)) = outcome {
                    self.all[index].watched = Some((key.clone(), value.clone()));
                }
            }
            RequestKind::Queue(expected) => {
                if *reply != Reply::Simple((*expected).to_owned()) {
                    self.violation = Some(format!("expected {expected}, got {reply:?}"));
                }
            }
            RequestKind::Exec { history_index, may_abort, guard } => match reply {
                Reply::Nil if *may_abort => {
                    self.coverage.count(Rare::TransactionAborted);
                    self.history[*history_index].outcome = Outcome::Failed;
                }
                _ => {
                    self.coverage.count(Rare::TransactionDone);
                    self.done(time_us, *history_index, reply);
                    let outcome = &mut self.history[*history_index].outcome;
                    if let (Outcome::Ok(Response::All(results)), Some(held)) = (outcome, guard) {
                        results.insert(0, Response::Value(held.clone()));
                    }
                }
            },
        }
        None
    }

    fn check_varied(&mut self, request: &Sample, reply: &Reply) {
        match self.variety.record_reply(request, reply) {
            Ok(()) => self.coverage.count(Rare::VariedDone),
            Err(text) => self.violation = Some(text),
        }
    }

    fn done(&mut self, time_us: u64, history_index: usize, reply: &Reply) {
        let operation = &mut self.history[history_index];
        operation.returned_ns = time_us * 1_000;
        let result = match (&operation.action, reply) {
            // The history may record the earlier read of the watched key as the first action of an
            // `EXEC`. The `EXEC` reply contains no result for that read, so skip it.
            (Action::All(actions), Reply::Array(replies)) if actions.len() > replies.len() => {
                let pending = actions[actions.len() - replies.len()..].to_vec();
                commands::response(&operation.key, &Action::All(pending), reply)
            }
            (action, reply) => commands::response(&operation.key, action, reply),
        };
        match result {
            Some(result) => {
                operation.outcome = Outcome::Ok(result);
                self.acknowledged_count += 1;
                self.coverage
                    .add(Rare::EncodedDone, encodings::of(&operation.key).is_some().into());
            }
            None => {
                let action = &operation.action;
                self.violation = Some(format!("{action:?} got the reply {reply:?}"));
            }
        }
    }

    /// Checks that a key lived for its TTL, measured in simulated time rather than by a node's
    /// clock. The key may live longer if there was a leader change or a fault in the meantime.
    fn check_ttl(&mut self, time_us: u64, key: &str, invoked_us: u64, reply: &Reply) {
        let Deadline { ttl_ms, set_us: (set_from_us, set_until_us) } = self.deadlines[key];
        let error_us = ttl_ms * 10 * self.ttl_error_percent + ROUNDING_US;
        if *reply == Reply::Nil {
            self.coverage.count(Rare::Expired);
            let lived_us = time_us - set_from_us;
            if invoked_us >= set_until_us && lived_us + error_us < ttl_ms * 1_000 {
                self.violation = Some(format!(
                    "{key} had a TTL of {ttl_ms} ms but expired within {lived_us} µs"
                ));
            }
            return;
        }
        self.coverage.count(Rare::NotYetExpired);
        let lived_us = invoked_us.saturating_sub(set_until_us);
        let is_steady = self.steady_since_us <= set_from_us;
        if is_steady && lived_us > ttl_ms * 1_000 + error_us {
            self.violation = Some(format!(
                "{key} had a TTL of {ttl_ms} ms but still existed after {lived_us} µs"
            ));
        }
    }

    /// Handles a closed connection or a client timeout. The pending requests now have an unknown
    /// outcome. Returns the pending writes, so that a client with the `ResendsBlindly` bug can
    /// resend them.
    pub fn lose_connection(&mut self, index: usize) -> Vec<Vec<Vec<u8>>> {
        self.forget_connection(index);
        let client = &mut self.all[index];
        if !client.pending.is_empty() {
            self.coverage.count(Rare::ClosedWithPendingRequests);
        }
        let mut unknown = Vec::new();
        for pending in std::mem::take(&mut client.pending) {
            let (RequestKind::Recorded(history_index)
            | RequestKind::ReadWatched(history_index)
            | RequestKind::Exec { history_index, .. }) = pending.kind
            else {
                continue;
            };
            // A read without a reply has no result and changes nothing, so the checker can ignore
            // it.
            if self.history[history_index].action == Action::Get {
                self.history[history_index].outcome = Outcome::Failed;
                continue;
            }
            let (key, _) = self.history[history_index].steps()[0];
            let of = key_group(key);
            *self.unknown.entry(of).or_default() += 1;
            if let RequestKind::Recorded(_) = pending.kind {
                unknown.push(pending.argv);
            }
        }
        unknown
    }

    /// Clears all state that belongs to the client's connection.
    pub fn forget_connection(&mut self, index: usize) {
        let client = &mut self.all[index];
        client.connection = None;
        client.unread.clear();
        client.watched = None;
        client.watching = false;
        client.was_rejected = false;
        client.seen.clear();
    }

    /// Returns false if the key's group has too many writes with an unknown outcome. Each such
    /// write doubles the work of the linearizability checker.
    pub(super) fn may_write(&self, key: &Bytes) -> bool {
        self.unknown.get(&key_group(key)).is_none_or(|unknown| *unknown < UNKNOWN_MAX)
    }

    /// Returns true if the client's oldest request is a long script that the client may abandon,
    /// leaving its outcome unknown. Abandoned scripts may use only half of [`UNKNOWN_MAX`]; the
    /// rest is reserved for unknown outcomes caused by faults.
    pub fn may_abandon_long_script(&self, index: usize) -> bool {
        let Some(PendingRequest { kind: RequestKind::Recorded(history_index), .. }) =
            self.all[index].pending.front()
        else {
            return false;
        };
        let Operation { key, action, .. } = &self.history[*history_index];
        *action == Action::Incr
            && key.ends_with(encodings::LONG.as_bytes())
            && self.unknown.get(&key_group(key)).is_none_or(|unknown| *unknown < UNKNOWN_MAX / 2)
    }

    pub fn waits(&self, index: usize) -> bool {
        !self.all[index].pending.is_empty()
    }

    /// Returns the arguments of the oldest request without a reply.
    pub fn first_pending(&self, index: usize) -> Option<&[Vec<u8>]> {
        self.all[index].pending.front().map(|pending| &pending.argv[..])
    }
}

/// Returns a violation message if `reply` is an error that a gateway's client must never see.
pub fn forbidden_error(reply: &Reply) -> Option<String> {
    let Reply::Error(text) = reply else { return None };
    let is_rejection = matches!(reply.error_code(), Some("MOVED" | "TRYAGAIN" | "CLUSTERDOWN"));
    is_rejection.then(|| format!("a gateway client got an error: {text}"))
}

/// Returns the name of the key's group. Each group is checked separately. Keys with the same number
/// form one group, because transactions use them together. Each `text` key is a group of its own.
pub(super) fn key_group(key: &Bytes) -> String {
    let key = String::from_utf8_lossy(key);
    match key.starts_with("text") {
        true => key.into_owned(),
        false => key.matches(char::is_numeric).collect(),
    }
}
