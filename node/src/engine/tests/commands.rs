//! Tests that rejected commands never enter the log.

use super::TestNode;
use crate::data::clients::ClientId;
use store::STORE_VERSION_NEWEST;

impl TestNode {
    /// Sends commands separated by `; `. Returns the replies, and whether a slot was used.
    fn run(&mut self, client: ClientId, lines: &str) -> (String, bool) {
        let before = self.engine.first_unapplied();
        for line in lines.split("; ") {
            self.submit(client, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
        self.run_until_idle();
        (self.read_text(client), self.engine.first_unapplied() > before)
    }
}

#[test]
fn invalid_write_does_not_enter_the_log() {
    let (mut node, client) = TestNode::single();
    for line in [
        "SET k v EX 0",
        "SETEX k x v",
        "GETEX k NX",
        "MSET a 1 b",
        "MSETNX a 1 b",
        "SETRANGE k -1 v",
        "DELEX k IFEQ",
        "INCRBY k x",
        "DECRBY k -9223372036854775808",
        "EXPIRE k 1 GT LT",
        "COPY k k",
        "FLUSHALL now",
    ] {
        let (reply, is_logged) = node.run(client, line);
        assert!(reply.starts_with("-ERR") && !is_logged, "{line}: {reply}");
    }
    assert_eq!(node.run(client, "SET k v"), ("+OK\r\n".to_owned(), true));
}

#[test]
fn command_of_a_later_store_version_is_rejected_on_arrival() {
    let (mut node, client) = TestNode::single();
    let lines = ["SETNEXT k", "MULTI; SET j v; SETNEXT k; EXEC"];
    let rejection = format!("-ERR 'setnext' needs store version {}", STORE_VERSION_NEWEST + 1);
    for line in lines {
        let (replies, is_logged) = node.run(client, line);
        assert!(replies.contains(&rejection) && !is_logged, "{line}: {replies}");
    }
    node.engine.data.store.set_version(STORE_VERSION_NEWEST + 1);
    for line in lines {
        let (replies, is_logged) = node.run(client, line);
        assert!(!replies.contains("-ERR") && is_logged, "{line}: {replies}");
    }
}

#[test]
fn select_in_a_transaction_takes_effect_only_if_it_is_executed() {
    let (mut node, client) = TestNode::single();
    let other = node.connect();
    node.run(client, "WATCH k");
    node.run(other, "SET k in0");
    let lines = "MULTI; SELECT 1; SET k in1; EXEC";
    assert!(node.run(client, lines).0.ends_with("*-1\r\n"));
    assert_eq!(node.run(client, "GET k").0, "$3\r\nin0\r\n");
    for line in lines.split("; ") {
        node.submit(client, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
    }
    assert!(
        !node.engine.data.clients.table.has_room(client),
        "the next request must wait until its database is known"
    );
    assert!(node.run(other, "GET k").0.ends_with("in0\r\n"));
    assert!(node.engine.data.clients.table.has_room(client));
    assert!(node.run(client, "GET k").0.ends_with("in1\r\n"));
}
