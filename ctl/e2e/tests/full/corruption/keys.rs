//! Writes numbered keys, and checks that a node has all of them.

use redis_client::resp::Reply;
use redis_client::{Client, Target};

use e2e::local_cluster::{TestCluster, call};

/// Each write fills about one disk block.
const VALUE_BYTES: usize = 4000;

/// The keys whose writes a cluster has acknowledged.
pub(super) struct Keys {
    prefix: &'static str,
    count: usize,
}

impl Keys {
    pub(super) fn new(prefix: &'static str) -> Keys {
        Keys { prefix, count: 0 }
    }

    pub(super) fn name(&self, number: usize) -> String {
        format!("{}:{number:05}", self.prefix)
    }

    pub(super) fn newest_name(&self) -> String {
        self.name(self.count - 1)
    }

    /// Writes `count` new keys through node `id`, each in its own slot.
    pub(super) async fn write(&mut self, cluster: &TestCluster, id: u32, count: usize) {
        let mut client = client_of(cluster, id);
        for _ in 0..count {
            let name = self.name(self.count);
            let reply = call(&mut client, &[b"SET", name.as_bytes(), &value(self.count)]).await;
            assert_eq!(reply, Reply::Simple("OK".to_owned()));
            self.count += 1;
        }
    }

    /// Checks that node `id` has all the written keys and no others. Each node serves reads from
    /// its local store, so this checks that node's copy.
    pub(super) async fn assert_at(&self, cluster: &TestCluster, id: u32) {
        let mut client = client_of(cluster, id);
        for number in 0..self.count {
            let name = self.name(number);
            let reply = call(&mut client, &[b"GET", name.as_bytes()]).await;
            assert!(reply == Reply::Bulk(value(number).into()), "n{id} has lost {name}");
        }
        let count = call(&mut client, &[b"DBSIZE"]).await;
        assert_eq!(count, Reply::Integer(self.count as i64), "n{id} has other keys too");
    }
}

fn value(number: usize) -> Vec<u8> {
    format!("{number:05}").repeat(VALUE_BYTES / 5).into_bytes()
}

/// Returns a client that connects only to node `id`.
pub(super) fn client_of(cluster: &TestCluster, id: u32) -> Client {
    Client::new(Target::open(vec![cluster.spec.listen(id).client.to_string()]), 0)
}
