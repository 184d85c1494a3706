//! Pub/Sub commands. Messages go through the log, so all subscribers see them in the same order.
//! Each node delivers them to its own clients. Subscriber counts are kept in
//! `state/subscribers.rs`.

use std::collections::BTreeSet;

use super::prelude::*;
use crate::keyspace::{Form, SUBSCRIBERS, Topic};
use crate::resp::{Command, CommandBuf};
use crate::spec::{ConnectionEffect, Handler, SubscriptionChange, container, help};
use crate::state::subscribers::{
    counts_key, decode_count, leases, matches, node_counts, publication, subscriber_count,
};
use crate::state::{Applying, Store};

const PUBLISHES: &str = "pubsub loading stale fast @pubsub";
const SUBSCRIBES: &str = "pubsub noscript loading stale @pubsub";
const QUERIES: &str = "pubsub loading stale @pubsub";
const SHARD_CHANNELS: &[Keys] = &[keys(1, -1, 1, "not_key")];

const fn subscription(name: &'static str, topic: Topic, subscribes: bool) -> Spec {
    let handler = Handler::Subscription(SubscriptionChange { topic, subscribes });
    Spec::new(name, if subscribes { -2 } else { -1 }, SUBSCRIBES, handler)
        .with_effect(ConnectionEffect::Changes)
        .for_subscribers()
}

/// Unauthenticated clients may subscribe only to Sentinel events. The node checks the channel
/// names.
pub(super) const COMMANDS: &[Spec] = &[
    subscription("psubscribe", Topic::Pattern, true).for_unauthenticated(),
    Spec { publishes: true, ..write("publish", 3, PUBLISHES, publish) },
    container("pubsub", PUBSUB),
    subscription("punsubscribe", Topic::Pattern, false).for_unauthenticated(),
    Spec { publishes: true, ..write("spublish", 3, PUBLISHES, spublish) }
        .keys_at(&[key(1, "not_key")]),
    subscription("ssubscribe", Topic::ShardChannel, true).keys_at(SHARD_CHANNELS),
    subscription("subscribe", Topic::Channel, true).for_unauthenticated(),
    subscription("sunsubscribe", Topic::ShardChannel, false).keys_at(SHARD_CHANNELS),
    subscription("unsubscribe", Topic::Channel, false).for_unauthenticated(),
];

const PUBSUB: &[Spec] = &[
    read("pubsub|channels", -2, QUERIES, |args, view, reply| {
        list(Topic::Channel, args, view, reply)
    }),
    help("pubsub|help", "loading stale"),
    read("pubsub|numpat", 2, QUERIES, numpat),
    read("pubsub|numsub", -2, QUERIES, |args, view, reply| {
        numsub(Topic::Channel, args, view, reply)
    }),
    read("pubsub|shardchannels", -2, QUERIES, |args, view, reply| {
        list(Topic::ShardChannel, args, view, reply)
    }),
    read("pubsub|shardnumsub", -2, QUERIES, |args, view, reply| {
        numsub(Topic::ShardChannel, args, view, reply)
    }),
];

/// The log command that a node uses to update its subscriber counts and renew the lease that keeps
/// those counts valid. A client cannot forge it, because a node never proposes a client's
/// `SUBSCRIBE`.
pub struct SubscriberUpdate(CommandBuf);

impl SubscriberUpdate {
    pub const NAME: &[u8] = b"SUBSCRIBE";
    /// A node's subscriber counts stay valid for this long after its last update, in log time.
    pub const LEASE_MS: u64 = 30_000;
    const RESETS: &[u8] = b"reset";

    /// If `resets` is true, the node's counts restart from zero.
    pub fn new(resets: bool) -> SubscriberUpdate {
        SubscriberUpdate(CommandBuf::of([Self::NAME, if resets { Self::RESETS } else { b"keep" }]))
    }

    /// Increments or decrements the subscriber count for `name`.
    pub fn push(&mut self, change: SubscriptionChange, name: &[u8]) {
        self.0.push(&[change.topic as u8, change.subscribes.into()]);
        self.0.push(name);
    }

    pub fn as_command(&self) -> Command<'_> {
        self.0.as_command()
    }
}

impl Store {
    /// Applies a node's [`SubscriberUpdate`]. If the update is incremental but the node's lease has
    /// expired, its earlier counts are gone, so this ignores the update and returns false.
    pub fn update_subscribers(
        &mut self,
        applying: Applying,
        node: u32,
        update: Command<'_>,
    ) -> bool {
        self.begin_command(applying);
        let (mut words, node) = (update.words_after(1), node.to_be_bytes());
        let resets = words.next() == Some(SubscriberUpdate::RESETS);
        let is_obsolete = |lease: &&Record| {
            self.has_expired(lease.expires()) || (resets && lease.key() == node.as_slice())
        };
        for lease_key in
            Vec::from_iter(leases(self).filter(is_obsolete).map(|it| it.key().to_vec()))
        {
            self.keyspace.remove(SUBSCRIBERS, &lease_key);
            for topic in Topic::ALL {
                self.keyspace.remove(SUBSCRIBERS, &counts_key(&lease_key, topic));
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
            let key = counts_key(&node, topic);
            let edited = self.keyspace.edit(
                (SUBSCRIBERS, &key),
                Kind::Hash,
                &Budget::unlimited(),
                |numbers| {
                    let before = numbers.view().get(name).map_or(0, decode_count);
                    match if subscribes == 1 { before + 1 } else { before.saturating_sub(1) } {
                        0 => numbers.remove(name),
                        after => numbers.set(name, &(after as u32).to_le_bytes()),
                    }
                },
            );
            assert!(edited.is_ok(), "the subscriber counts are not stored in a hash");
        }
        true
    }
}

/// `PUBLISH channel message`
fn publish(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    send(Topic::Channel, args, db, reply)
}

/// `SPUBLISH shardchannel message`. Pattern subscriptions do not match shard channels.
fn spublish(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    send(Topic::ShardChannel, args, db, reply)
}

fn send(topic: Topic, mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let ([channel, payload], db) = (args.words()?, db.open()?);
    match publication(db.view(), topic, channel, payload)? {
        Some((message, count)) => {
            db.store.keyspace.publish(message);
            reply.count(count);
        }
        None => {
            db.store.publish_unmatched(topic, channel, payload);
            reply.count(0);
        }
    }
    Ok(())
}

/// Returns the channels or patterns that have at least one subscriber.
fn subscribed_names(view: View<'_>, topic: Topic) -> Outcome<BTreeSet<&[u8]>> {
    let mut names = BTreeSet::new();
    for [name, _] in node_counts(view, topic).flat_map(Collection::iter) {
        view.spend(TREE_STEPS)?;
        view.budget().hold_map_entry()?;
        names.insert(name);
    }
    Ok(names)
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
    for name in subscribed_names(view, topic)? {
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
    reply.count(subscribed_names(view.open()?, Topic::Pattern)?.len());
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
