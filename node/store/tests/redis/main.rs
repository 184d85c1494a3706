//! Differential tests: sends the same random commands to the store and to a real `redis-server`,
//! and compares the replies. Each data type has a file with a [`compare::Grammar`].
//! `node/tests/redis_equivalence` does the same for an entire node, covering connections,
//! transactions, strings and expiration.

#[path = "../../../tests/addresses.rs"]
mod addresses;
mod compare;
#[expect(dead_code, reason = "the node's tests use the rest")]
#[path = "../../../tests/redis_equivalence/frames.rs"]
mod frames;
#[expect(dead_code, reason = "the node's tests use the rest")]
#[path = "../../../tests/redis_equivalence/real.rs"]
mod real;
#[path = "../../../tests/repeat.rs"]
mod repeat;

mod acl;
mod bitmap;
mod differences;
mod dump;
mod events;
mod functions;
mod geo;
mod hash;
mod hyperloglog;
mod keys;
mod list;
mod scripting;
mod set;
mod sort;
mod sorted_set;
mod stream;
mod stream_queues;
mod stream_retries;
mod string;
