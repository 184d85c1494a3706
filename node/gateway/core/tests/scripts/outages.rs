//! Tests of writes and pops whose clients cannot wait. `node/tests/exactly_once` has more.

use resp::gateway::{Capabilities, Frame, Roster};

use crate::harness::{Harness, MEMORY_BYTES_MAX};

#[test]
fn only_voters_make_a_majority() {
    for (connected, is_outage) in [(vec![4, 5], true), (vec![2], false)] {
        let mut harness = Harness::new(&["n1"]);
        harness.set_members(&[1, 2, 3, 4, 5]);
        for status in harness.nodes.values_mut() {
            (status.roster, status.learners) = (Some(Roster::default()), vec![4, 5]);
        }
        harness.run_ticks(3);
        harness.nodes.retain(|address, _| address == "n1");
        let status = harness.nodes.get_mut("n1").unwrap();
        (status.serves, status.roster) = (false, Some(Roster { connected, ..Roster::default() }));
        harness.run_ticks(10);
        let client = harness.gateway.accept();
        harness.send(client, "INCR n");
        harness.run_ticks(25);
        assert_eq!(harness.is_closed(client), is_outage);
    }
}

/// Only nodes with these capabilities name their pops.
fn with_pops() -> Harness {
    let mut harness = Harness::new(&["n1"]);
    harness.nodes.values_mut().for_each(|status| status.capabilities = Capabilities::BASIC);
    harness.run_ticks(1);
    harness
}

#[test]
fn client_whose_element_can_be_put_back_is_evicted_before_a_larger_one() {
    let mut harness = with_pops();
    let [(served, first), (waiting, second)] = [1, 2].map(|session| {
        let client = harness.gateway.accept();
        harness.send(client, "BLPOP q 0");
        harness.expect(&format!("link; open {session}"), &[Frame::End]);
        harness.expect(&format!("chunk {session}.1+0; BLPOP q 0"), &[]);
        (client, harness.upstream().0)
    });
    let (reply, mut frame) = (vec![b'*'; MEMORY_BYTES_MAX * 3 / 4], Vec::new());
    Frame::Executed(&reply).put(&mut frame);
    harness.reply(first, &[Frame::Executed(&reply), Frame::End]);
    harness.receive(second, &frame[..MEMORY_BYTES_MAX / 3]);
    assert_eq!([served, waiting].map(|client| harness.is_closed(client)), [false, true]);
}

#[test]
fn pop_is_put_back_although_its_reply_exceeds_the_memory_limit() {
    let mut harness = with_pops();
    let client = harness.gateway.accept();
    harness.send(client, "BLPOP q 0");
    let (reply, mut frame) = (vec![b'*'; 2 * MEMORY_BYTES_MAX], Vec::new());
    Frame::Executed(&reply).put(&mut frame);
    harness.expect("link; open 1", &[Frame::End]);
    // The first reply closes the client, and the second one must not close its stand-in.
    for requests in ["chunk 1.1+0; BLPOP q 0", "link; settle 1.1"] {
        harness.expect(requests, &[]);
        let (upstream, _) = harness.upstream();
        harness.receive(upstream, &frame[..frame.len() - 1]);
        harness.run_ticks(3);
    }
    assert!(harness.is_closed(client));
    harness.expect("link; settle 1.1 0..0", &[Frame::End]);
    let (upstream, _) = harness.upstream();
    assert!(harness.sent_on(upstream).starts_with("PutBack"));
}
