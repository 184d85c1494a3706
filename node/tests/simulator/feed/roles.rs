//! What each feed client sends, and what it must receive.

use std::collections::BTreeSet;

use bytes::Bytes;
use redis_client::resp::Reply;

pub const COUNT_KEY: &str = "feed:count";
/// The writer's script. It contains no spaces, because commands are split on spaces here.
const SCRIPT: &str = "local\tn=redis.call('INCR',KEYS[1]);\
    redis.call('XADD',KEYS[2],'MAXLEN',500,n..'-0','n',n);\
    redis.call('PUBLISH','feed:news',n);\
    return(n)";
/// How many times the subscriber receives each number: once through its channel subscription, and
/// once through each of its two patterns.
const NAME_COUNT: usize = 3;

/// Bounds on the latest number that the feed's writer has written: at least `acknowledged`, and at
/// most `sent_count`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Written {
    acknowledged: u64,
    sent_count: u64,
}

#[derive(Debug)]
pub enum Role {
    Writer,
    Subscriber {
        /// An upper bound on the feed's latest number when the subscriptions took effect. All
        /// higher numbers must be delivered.
        subscribed_at: Option<u64>,
        /// The last number received, and the channel and patterns through which it has arrived so
        /// far.
        last: Option<(u64, BTreeSet<Bytes>)>,
    },
    Reader {
        sent_at: u64,
        /// The stream id that the `$` in `XREAD` resolved to, as the node first reported it to the
        /// gateway.
        blocked_at: Option<u64>,
    },
    Cache {
        is_tracking: bool,
        cached: Option<u64>,
    },
}

impl Role {
    pub fn all() -> [Role; 4] {
        [
            Role::Writer,
            Role::Subscriber { subscribed_at: None, last: None },
            Role::Reader { sent_at: 0, blocked_at: None },
            Role::Cache { is_tracking: false, cached: None },
        ]
    }

    /// Returns the next commands. Each has one reply.
    pub fn next_commands(&mut self, written: &mut Written) -> Vec<String> {
        let lines: &[&str] = match self {
            Role::Writer => {
                written.sent_count += 1;
                return vec![format!("EVAL {SCRIPT} 2 {COUNT_KEY} feed:stream")];
            }
            Role::Subscriber { subscribed_at: None, .. } => {
                &["SUBSCRIBE feed:news", "PSUBSCRIBE feed:*", "PSUBSCRIBE feed:n*"]
            }
            // A request moves a subscriber off its multicast connection.
            Role::Subscriber { .. } if written.sent_count % 16 == 15 => &["PING"],
            Role::Reader { .. } => {
                *self = Role::Reader { sent_at: written.acknowledged, blocked_at: None };
                &["XREAD COUNT 1 BLOCK 0 STREAMS feed:stream $"]
            }
            Role::Cache { is_tracking: false, .. } => &["HELLO 3", "CLIENT TRACKING ON"],
            Role::Cache { cached: None, .. } => return vec![format!("GET {COUNT_KEY}")],
            Role::Subscriber { .. } | Role::Cache { .. } => &[],
        };
        lines.iter().map(|line| (*line).to_owned()).collect()
    }

    /// Checks a reply or a push. Returns true for a reply to a command and false for a push, or an
    /// error that names the violated guarantee.
    pub fn receive(&mut self, reply: &Reply, written: &mut Written) -> Result<bool, &'static str> {
        let items = if let Reply::Array(items) = reply { &items[..] } else { &[] };
        match (self, items) {
            (Role::Writer, _) => {
                let possible = written.acknowledged + 1..=written.sent_count;
                written.acknowledged = last_number(reply);
                if !possible.contains(&written.acknowledged) {
                    return Err("a script was lost or doubled");
                }
            }
            (Role::Subscriber { subscribed_at, .. }, [_, _, Reply::Integer(count)]) => {
                *subscribed_at = (*count as usize == NAME_COUNT).then_some(written.sent_count);
            }
            (Role::Subscriber { .. }, [Reply::Bulk(kind), _]) if kind == "pong" => {}
            (Role::Subscriber { subscribed_at: None, .. }, _) => return Ok(false),
            (Role::Subscriber { subscribed_at: Some(at), last }, [_, Reply::Bulk(name), ..]) => {
                let number = last_number(reply);
                let (due, names) = last.get_or_insert((number.min(*at + 1), BTreeSet::new()));
                if names.len() == NAME_COUNT {
                    *due += 1;
                    names.clear();
                }
                if number != *due || !names.insert(name.clone()) {
                    return Err("a subscriber has a gap or a duplicate");
                }
                return Ok(false);
            }
            (Role::Subscriber { .. }, _) => return Err("impossible reply"),
            (Role::Reader { sent_at, blocked_at }, _) => {
                let number = last_number(reply);
                if number <= *sent_at || blocked_at.is_some_and(|at| number != at + 1) {
                    return Err("a reader did not get the next entry");
                }
            }
            (Role::Cache { cached, .. }, [Reply::Bulk(kind), _]) if kind == "invalidate" => {
                *cached = None;
                return Ok(false);
            }
            (Role::Cache { is_tracking: true, cached }, _) => *cached = Some(last_number(reply)),
            (Role::Cache { is_tracking, .. }, _) => *is_tracking = items.is_empty(),
        }
        Ok(true)
    }

    /// Whether this client is up to date, given that `newest` is the feed's latest number.
    pub fn is_current(&self, newest: u64) -> bool {
        match self {
            Role::Writer => false,
            Role::Subscriber { last: Some((number, names)), .. } => {
                *number == newest && names.len() == NAME_COUNT
            }
            Role::Subscriber { subscribed_at, .. } => *subscribed_at >= Some(newest),
            Role::Reader { blocked_at, .. } => *blocked_at == Some(newest),
            Role::Cache { cached, .. } => *cached == Some(newest),
        }
    }
}

/// Returns the number at the end of a reply, or 0.
pub fn last_number(reply: &Reply) -> u64 {
    match reply {
        Reply::Integer(number) => *number as u64,
        Reply::Bulk(text) => String::from_utf8_lossy(text).parse().unwrap_or(0),
        Reply::Array(items) => items.last().map_or(0, last_number),
        _ => 0,
    }
}
