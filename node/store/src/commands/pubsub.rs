//! Publish and subscribe. A message goes through the log, so all subscribers see the same order. Each
//! node delivers it to its own clients.
//!
//! The store knows only how many subscribers each node has for each name, because a script can store
//! the reply of `PUBLISH`. These numbers are in a hidden database:
//!
//! | key | value |
//! |---|---|
//! | the id of a node | an empty string with a deadline: the *lease* of the numbers of this node |
//! | the id of a node, and a [`Topic`] | a hash from each name to its number of subscribers |

use std::collections::BTreeSet;

use super::prelude::*;
use crate::activity::CallLog;
use crate::glob;
use crate::keyspace::{Form, Publication, SUBSCRIBERS, Topic};
use crate::resp::{Command, CommandBuf};
use crate::spec::{ConnectionEffect, Handler, SubscriptionChange, container, help};
use crate::state::{Applying, Store};

const PUBLISHES: &str = "pubsub loading stale fast @pubsub";
const SUBSCRIBES: &str = "pubsub noscript loading stale @pubsub";
const ASKS: &str = "pubsub loading stale @pubsub";
const SHARD_CHANNELS: &[Keys] = &[keys(1, -1, 1, "not_key")];

const fn subscription(name: &'static str, topic: Topic, subscribes: bool) -> Spec {
    let handler = Handler::Subscription(SubscriptionChange { topic, subscribes });
    Spec::new(name, if subscribes { -2 } else { -1 }, SUBSCRIBES, handler)
        .with_effect(ConnectionEffect::Changes)
        .for_subscribers()
}

/// Strangers may subscribe only to the events of Sentinel. The node checks their names.
pub(super) const COMMANDS: &[Spec] = &[
    subscription("psubscribe", Topic::Pattern, true).for_strangers(),
    Spec { publishes: true, ..write("publish", 3, PUBLISHES, publish) },
    container("pubsub", PUBSUB),
    subscription("punsubscribe", Topic::Pattern, false).for_strangers(),
    Spec { publishes: true, ..write("spublish", 3, PUBLISHES, spublish) }
        .keys_at(&[key(1, "not_key")]),
    subscription("ssubscribe", Topic::ShardChannel, true).keys_at(SHARD_CHANNELS),
    subscription("subscribe", Topic::Channel, true).for_strangers(),
    subscription("sunsubscribe", Topic::ShardChannel, false).keys_at(SHARD_CHANNELS),
    subscription("unsubscribe", Topic::Channel, false).for_strangers(),
];

const PUBSUB: &[Spec] = &[
    read("pubsub|channels", -2, ASKS, |args, view, reply| list(Topic::Channel, args, view, reply)),
    help("pubsub|help", "loading stale"),
    read("pubsub|numpat", 2, ASKS, numpat),
    read("pubsub|numsub", -2, ASKS, |args, view, reply| numsub(Topic::Channel, args, view, reply)),
    read("pubsub|shardchannels", -2, ASKS, |args, view, reply| {
        list(Topic::ShardChannel, args, view, reply)
    }),
    read("pubsub|shardnumsub", -2, ASKS, |args, view, reply| {
        numsub(Topic::ShardChannel, args, view, reply)
    }),
];

/// A pattern that needs more comparisons for a channel does not match it. So one subscriber cannot make
/// all messages fail.
const MATCH_STEPS_MAX: usize = 1 << 14;
/// This many comparisons cost one step of the command.
const COMPARISONS_PER_STEP: usize = 32;

/// The log command with which a node changes its numbers of subscribers, and renews their lease. No
/// client can write it into the log, because a node never proposes the `SUBSCRIBE` of a client.
pub struct SubscriberUpdate(CommandBuf);

impl SubscriberUpdate {
    pub const NAME: &[u8] = b"SUBSCRIBE";
    /// The numbers of a node count for this long after its last update, in log time.
    pub const LEASE_MS: u64 = 30_000;
    const RESETS: &[u8] = b"reset";

    /// If `resets` is true, the numbers of the node begin at zero.
    pub fn new(resets: bool) -> SubscriberUpdate {
        SubscriberUpdate(CommandBuf::of([Self::NAME, if resets { Self::RESETS } else { b"keep" }]))
    }

    /// Counts one subscriber more or less.
    pub fn push(&mut self, change: SubscriptionChange, name: &[u8]) {
        self.0.push(&[change.topic as u8, change.subscribes.into()]);
        self.0.push(name);
    }

    pub fn as_command(&self) -> Command<'_> {
        self.0.as_command()
    }
}

impl Store {
    /// Applies a [`SubscriberUpdate`] of a node. Returns false, and changes nothing for this node, if
    /// the update builds on numbers whose lease has ended.
    pub fn update_subscribers(
        &mut self,
        applying: Applying,
        node: u32,
        update: Command<'_>,
    ) -> bool {
        self.begin_command(applying, 0, &CallLog::default());
        let (mut words, node) = (update.words_after(1), node.to_be_bytes());
        let resets = words.next() == Some(SubscriberUpdate::RESETS);
        let is_over = |lease: &&Record| {
            self.has_expired(lease.expires()) || (resets && lease.key() == node.as_slice())
        };
        for ended in Vec::from_iter(leases(self).filter(is_over).map(|it| it.key().to_vec())) {
            self.keyspace.remove(SUBSCRIBERS, &ended);
            for topic in Topic::ALL {
                self.keyspace.remove(SUBSCRIBERS, &numbers_key(&ended, topic));
            }
        }
        if !resets && self.keyspace.find(SUBSCRIBERS, &node).is_none() {
            return false;
        }
        let expires = ExpiresAt::at_log_ms(self.time_ms() + SubscriberUpdate::LEASE_MS);
        let lease = Record::new(Parts { key: &node, value: b"", form: Form::Raw, expires });
        self.keyspace.put(SUBSCRIBERS, &node, lease);
        while let Ok([&[topic, subscribes], name]) = words.words() {
            let Some(&topic) = Topic::ALL.get(usize::from(topic)) else { break };
            let key = numbers_key(&node, topic);
            let edited = self.keyspace.edit((SUBSCRIBERS, &key), Kind::Hash, |numbers| {
                let before = numbers.view().get(name).map_or(0, number);
                match if subscribes == 1 { before + 1 } else { before.saturating_sub(1) } {
                    0 => numbers.remove(name),
                    after => numbers.set(name, &(after as u32).to_le_bytes()),
                }
            });
            assert!(edited.is_ok(), "the numbers of subscribers are not in a hash");
        }
        true
    }
}

fn leases(store: &Store) -> impl Iterator<Item = &Record> {
    let records = store.keyspace.database(SUBSCRIBERS).table.iter_from(0);
    records.map(|(_, record)| record).filter(|record| !record.expires().is_never())
}

fn numbers_key(node: &[u8], topic: Topic) -> Vec<u8> {
    [node, &[topic as u8]].concat()
}

fn number(bytes: &[u8]) -> usize {
    bytes.try_into().map_or(0, u32::from_le_bytes) as usize
}

/// Returns the numbers of each node whose lease has not ended.
fn numbers(view: View<'_>, topic: Topic) -> impl Iterator<Item = Collection<'_>> {
    let is_valid = move |lease: &&Record| !lease.expires().has_passed(view.now_ms(), 0);
    leases(view.store).filter(is_valid).filter_map(move |lease| {
        let record = view.store.keyspace.find(SUBSCRIBERS, &numbers_key(lease.key(), topic))?;
        record.collection(Kind::Hash).ok()
    })
}

fn subscriber_count(view: View<'_>, topic: Topic, name: &[u8]) -> Outcome<usize> {
    view.spend(8 + name.len() / STEP_BYTES)?;
    Ok(numbers(view, topic).filter_map(|numbers| numbers.get(name)).map(number).sum())
}

fn matches(view: View<'_>, pattern: &[u8], channel: &[u8]) -> Outcome<bool> {
    let mut steps = MATCH_STEPS_MAX;
    let matches = glob::matches(pattern, channel, &mut steps).unwrap_or(false);
    view.spend(1 + (MATCH_STEPS_MAX - steps + pattern.len()) / COMPARISONS_PER_STEP)?;
    Ok(matches)
}

/// `PUBLISH channel message`
fn publish(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    send(Topic::Channel, args, db, reply)
}

/// `SPUBLISH shardchannel message`. Patterns do not apply to it.
fn spublish(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    send(Topic::ShardChannel, args, db, reply)
}

fn send(topic: Topic, mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let ([channel, payload], db) = (args.words()?, db.open()?);
    let view = db.view();
    let mut count = subscriber_count(view, topic, channel)?;
    let mut patterns = BTreeSet::new();
    if topic == Topic::Channel {
        for [pattern, subscribers] in numbers(view, Topic::Pattern).flat_map(Collection::iter) {
            if matches(view, pattern, channel)? {
                count += number(subscribers);
                patterns.insert(pattern);
            }
        }
    }
    reply.count(count);
    if count > 0 {
        let patterns = patterns.into_iter().map(Box::from).collect();
        let message =
            Publication { topic, channel: channel.into(), payload: payload.into(), patterns };
        db.store.keyspace.publish(message);
    }
    Ok(())
}

/// Returns the names that have a subscriber.
fn names(view: View<'_>, topic: Topic) -> Outcome<BTreeSet<&[u8]>> {
    view.spend(4 * numbers(view, topic).map(Collection::len).sum::<usize>())?;
    Ok(numbers(view, topic).flat_map(Collection::iter).map(|[name, _]| name).collect())
}

/// `PUBSUB CHANNELS [pattern]` and `PUBSUB SHARDCHANNELS [pattern]`
fn list(
    topic: Topic,
    mut args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let pattern = args.next().unwrap_or(b"*");
    args.end()?;
    let view = view.open()?;
    let (start, mut count) = (reply.len_bytes(), 0);
    for name in names(view, topic)? {
        if matches(view, pattern, name)? {
            reply.bulk(name);
            count += 1;
        }
    }
    reply.insert_array(start, count);
    Ok(())
}

/// `PUBSUB NUMPAT`
fn numpat(_: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    reply.count(names(view.open()?, Topic::Pattern)?.len());
    Ok(())
}

/// `PUBSUB NUMSUB [channel …]` and `PUBSUB SHARDNUMSUB [shardchannel …]`
fn numsub(
    topic: Topic,
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let view = view.open()?;
    reply.array(2 * args.len());
    for name in args {
        reply.bulk(name);
        reply.count(subscriber_count(view, topic, name)?);
    }
    Ok(())
}
