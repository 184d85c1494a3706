//! A randomized test in which clients on all nodes maintain caches, as described in the client
//! guide, while other clients write and nodes fail.

use std::collections::{BTreeMap, VecDeque};

use node::data::BackgroundTask;
use node::data::clients::ClientId;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use store::resp::Reply;

use super::{LONG_GET, ask, begin_long_read, tracker};
use crate::exactly_once::cluster::{Cluster, id_of};

const STREAM: &str = "k:stream";
/// The `CLIENT TRACKING ON` options to test, one per client. The client with `REDIRECT` uses RESP2.
const OPTIONS: [&str; 5] = ["", " NOLOOP", " OPTIN", " BCAST PREFIX k", " REDIRECT"];

/// What a client does with a reply.
enum Use {
    Ignore,
    /// Caches the reply, or the first reply of a transaction.
    Cache(String),
    /// Removes a key that the client itself wrote, because `NOLOOP` suppresses the invalidation.
    Remove(String),
    CacheAndRemove {
        read: String,
        written: String,
    },
}

struct CachingClient {
    index: usize,
    options: &'static str,
    id: ClientId,
    /// With `REDIRECT`, the connection that receives the invalidations.
    target: Option<ClientId>,
    /// What to do with the reply to each pending request, oldest first.
    uses: VecDeque<Use>,
    cache: BTreeMap<String, Reply>,
}

fn random_key(random: &mut SmallRng) -> String {
    format!("k{}", random.random_range(0..30))
}

/// Returns the replies that have arrived, each paired with a flag that is true for a RESP3 push.
fn receive(cluster: &mut Cluster, index: usize, id: ClientId) -> Vec<(bool, Reply)> {
    let mut bytes = cluster.nodes[index].data.clients.table.get_mut(id).unwrap().take_replies();
    let (mut replies, mut start) = (Vec::new(), 0);
    while start < bytes.len() {
        let is_push = bytes[start] == b'>';
        if is_push {
            bytes[start] = b'*';
        }
        let mut rest = &bytes[start..];
        replies.push((is_push, Reply::take(&mut rest).expect("a complete reply")));
        start = bytes.len() - rest.len();
    }
    replies
}

fn has_room(cluster: &Cluster, index: usize, id: ClientId) -> bool {
    cluster.nodes[index].data.clients.table.has_room(id)
}

impl CachingClient {
    fn connect(cluster: &mut Cluster, index: usize, options: &'static str) -> CachingClient {
        let on = format!("CLIENT TRACKING ON{options}");
        let (id, target) = if options == " REDIRECT" {
            let (id, target) = (cluster.client(index), cluster.client(index));
            assert!(ask(cluster, index, target, "SUBSCRIBE __redis__:invalidate").ends_with(":1"));
            assert_eq!(ask(cluster, index, id, &format!("{on} {}", target.0)), "+OK");
            (id, Some(target))
        } else {
            (tracker(cluster, index, &on), None)
        };
        CachingClient { index, options, id, target, uses: VecDeque::new(), cache: BTreeMap::new() }
    }

    fn is_closed(&self, cluster: &Cluster) -> bool {
        self.target.into_iter().chain([self.id]).any(|id| cluster.is_closing(self.index, id))
    }

    fn request(&mut self, cluster: &mut Cluster, command: &str, reply_use: Use) {
        cluster.send(self.index, self.id, command);
        self.uses.push_back(reply_use);
    }

    /// Reads a key in one of several ways. Like a real cache, it never reads a key that is already
    /// cached.
    fn read(&mut self, cluster: &mut Cluster, random: &mut SmallRng) {
        let variant = random.random_range(0..6);
        let key = if variant == 5 { STREAM.to_owned() } else { random_key(random) };
        if self.cache.contains_key(&key) || !has_room(cluster, self.index, self.id) {
            return;
        }
        let written = random_key(random);
        let write = format!("SET {written} {}", random.random::<u32>());
        if variant == 1 {
            // Send a write first, so that the read is executed in the same batch.
            self.request(cluster, &write, Use::Remove(written.clone()));
        }
        if self.options == " OPTIN" {
            self.request(cluster, "CLIENT CACHING YES", Use::Ignore);
        }
        let command = match variant {
            0 | 1 => format!("GET {key}"),
            2 => {
                for command in ["MULTI", &format!("GET {key}"), &write] {
                    self.request(cluster, command, Use::Ignore);
                }
                return self.request(cluster, "EXEC", Use::CacheAndRemove { read: key, written });
            }
            3 => format!("EVAL return(redis.call('get',ARGV[1])) 0 {key}"),
            4 => format!("{LONG_GET} {key}"),
            _ => format!("XREAD BLOCK 100 STREAMS {key} 0"),
        };
        self.request(cluster, &command, Use::Cache(key));
    }

    fn receive(&mut self, cluster: &mut Cluster) {
        // A real client may read its two connections in either order. Read the invalidations first,
        // which is the harder case because they can overtake replies.
        if let Some(target) = self.target {
            for (_, message) in receive(cluster, self.index, target) {
                self.invalidate(&message);
            }
        }
        for (is_push, reply) in receive(cluster, self.index, self.id) {
            if is_push {
                self.invalidate(&reply);
            } else {
                self.use_reply(reply);
            }
        }
    }

    fn use_reply(&mut self, reply: Reply) {
        let written = match (self.uses.pop_front().expect("each reply has a request"), reply) {
            (Use::Remove(written), _) => written,
            (Use::CacheAndRemove { read, written }, Reply::Array(replies)) => {
                self.cache.insert(read, replies[0].clone());
                written
            }
            // Errors and timeouts are not cached.
            (Use::Cache(key), Reply::Null | Reply::NullArray) if key == STREAM => return,
            (Use::Cache(key), reply) if !reply.is_error() => {
                self.cache.insert(key, reply);
                return;
            }
            _ => return,
        };
        if self.options == " NOLOOP" {
            self.cache.remove(&written);
        }
    }

    fn invalidate(&mut self, message: &Reply) {
        let Reply::Array(parts) = message else { panic!("{message:?}") };
        let is_invalid = |key: &String| match parts.last() {
            Some(Reply::Array(keys)) => keys.contains(&Reply::bulk(key)),
            Some(Reply::Null) => true,
            _ => panic!("{message:?}"),
        };
        self.cache.retain(|key, _| !is_invalid(key));
        // With `REDIRECT`, an invalidation can arrive before the reply that it invalidates, so that
        // reply must not be cached.
        for reply_use in self.uses.iter_mut().filter(|_| self.target.is_some()) {
            if let Use::Cache(read) | Use::CacheAndRemove { read, .. } = reply_use
                && is_invalid(read)
            {
                *reply_use = Use::Ignore;
            }
        }
    }

    /// Compares each cached value with a fresh read. Returns the number of values checked.
    fn check(&self, cluster: &mut Cluster, leader: usize) -> usize {
        assert!(self.uses.is_empty(), "a request has no reply");
        let probe = cluster.client(leader);
        cluster.send(leader, probe, if self.target.is_some() { "HELLO 2" } else { "HELLO 3" });
        for key in self.cache.keys() {
            let read =
                if key == STREAM { format!("XREAD STREAMS {key} 0") } else { format!("GET {key}") };
            cluster.send(leader, probe, &read);
        }
        cluster.wait(10);
        let replies = receive(cluster, leader, probe).into_iter().skip(1).map(|(_, reply)| reply);
        let stored = BTreeMap::from_iter(self.cache.keys().cloned().zip(replies));
        assert_eq!(self.cache, stored, "a cache is stale: TRACKING ON{}", self.options);
        cluster.nodes[leader].data.close(probe);
        stored.len()
    }
}

fn random_write(random: &mut SmallRng) -> String {
    let (key, other, value) = (random_key(random), random_key(random), random.random::<u32>());
    match random.random_range(0..200) {
        0 => "FLUSHDB".to_owned(),
        1 => "SWAPDB 0 1".to_owned(),
        2..20 => format!("DEL {key}"),
        20..40 => format!("PEXPIRE {key} {}", random.random_range(1..900)),
        40..60 => format!("APPEND {key} x"),
        60..80 => format!("RENAME {key} {other}"),
        80..100 => format!("EVAL redis.call('set',ARGV[1],ARGV[2]) 0 {key} {value}"),
        100..115 => format!("XADD {STREAM} * f {value}"),
        115..130 => format!("DEL {STREAM}"),
        _ => format!("SET {key} {value}"),
    }
}

/// Runs the clients for 0.8 s and injects one fault.
fn work(cluster: &mut Cluster, clients: &mut [CachingClient], random: &mut SmallRng) {
    let writers = [0, 1, 2].map(|index| cluster.client(index));
    let (fault, victim) = (random.random_range(0..3), random.random_range(0..3));
    let mut long_reads: [Option<BackgroundTask>; 3] = Default::default();
    for step in 0..160 {
        match (step, fault, cluster.current_leader()) {
            (20, 0, Some(leader)) => {
                let now = cluster.now(leader);
                let _ = cluster.nodes[leader].transfer_leadership(now, Some(id_of(victim)));
            }
            (20, _, _) => cluster.partition(victim),
            (120, 2, Some(leader)) if is_far_behind(cluster, victim, leader) => {
                cluster.transfer_snapshot(leader, victim);
                cluster.heal();
            }
            (120, _, _) => cluster.heal(),
            _ => {}
        }
        let index = random.random_range(0..3);
        if has_room(cluster, index, writers[index]) {
            cluster.send(index, writers[index], &random_write(random));
        }
        for client in clients.iter_mut() {
            client.receive(cluster);
            if random.random_ratio(1, 6) {
                client.read(cluster, random);
            }
        }
        for (index, long_read) in long_reads.iter_mut().enumerate() {
            if let Some(read) = long_read.take_if(|_| random.random_ratio(1, 4)) {
                cluster.nodes[index].data.finish_task(read.run());
            }
            *long_read = long_read.take().or_else(|| begin_long_read(cluster, index));
        }
        cluster.step();
    }
    for (index, long_read) in long_reads.into_iter().enumerate() {
        if let Some(read) = long_read {
            cluster.nodes[index].data.finish_task(read.run());
        }
    }
}

fn is_far_behind(cluster: &Cluster, index: usize, leader: usize) -> bool {
    cluster.nodes[index].first_unapplied().0 + 10 < cluster.nodes[leader].first_unapplied().0
}

#[test]
#[ignore = "slow"]
pub(crate) fn caches_match_the_store_once_writes_and_faults_stop() {
    let (mut checked_count, mut closed_count) = (0, 0);
    for seed in 0..3 {
        let (mut cluster, mut random) = (Cluster::with_follower().0, SmallRng::seed_from_u64(seed));
        let mut clients = Vec::new();
        for index in 0..15 {
            clients.push(CachingClient::connect(&mut cluster, index % 3, OPTIONS[index / 3]));
        }
        for _ in 0..4 {
            work(&mut cluster, &mut clients, &mut random);
            cluster.wait(1_500);
            let leader = cluster.leader();
            for client in &mut clients {
                client.receive(&mut cluster);
                if !client.is_closed(&cluster) {
                    checked_count += client.check(&mut cluster, leader);
                    continue;
                }
                for id in client.target.into_iter().chain([client.id]) {
                    cluster.nodes[client.index].data.close(id);
                }
                let options = OPTIONS.choose(&mut random).expect("there are options");
                *client = CachingClient::connect(&mut cluster, client.index, options);
                closed_count += 1;
            }
        }
    }
    assert!(checked_count > 100 && closed_count > 0, "{checked_count} and {closed_count}");
}
