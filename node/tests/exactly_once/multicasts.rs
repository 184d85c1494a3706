//! Tests of subscribers that share a gateway's multicast connection. Each of them gets every
//! message once and in order, whichever of its two connections is slow or breaks.

use gateway_core::Socket;

use super::cluster::as_text;
use super::reroutes::rig::{Direction, Rig};

/// A rig whose client and two workers have joined a multicast connection.
struct Subscribers {
    rig: Rig,
    /// The client's own upstream connection.
    own: Socket,
    multicast: Socket,
}

impl Subscribers {
    fn new() -> Subscribers {
        Subscribers::after("SUBSCRIBE news")
    }

    fn after(lines: &str) -> Subscribers {
        let mut rig = Rig::new();
        let own = rig.upstreams()[0];
        rig.add_worker(lines);
        rig.add_worker(lines);
        rig.send(lines);
        rig.run_ticks(3);
        assert_eq!(rig.ask_directly("PUBLISH news 0"), ":3");
        rig.run_ticks(3);
        rig.received.clear();
        rig.workers.values_mut().for_each(Vec::clear);
        let [_, _, _, multicast] = rig.upstreams()[..] else { panic!("no multicast connection") };
        Subscribers { rig, own, multicast }
    }

    fn publish(&mut self, payloads: &[&str]) {
        let lines = Vec::from_iter(payloads.iter().map(|it| format!("PUBLISH news {it}")));
        self.rig.ask_directly(&lines.join("; "));
    }

    fn assert_all_receive(&mut self, payloads: &[&str]) {
        assert!(self.rig.replies() == messages(payloads));
        for received in self.rig.workers.values_mut() {
            assert!(as_text(std::mem::take(received)) == messages(payloads));
        }
    }
}

fn messages(payloads: &[&str]) -> String {
    Vec::from_iter(payloads.iter().map(|it| format!("*3 $message $news ${it}"))).join(" ")
}

/// Too long for a multicast connection.
fn long_payload() -> String {
    "v".repeat(20_000)
}

#[test]
fn message_for_three_subscribers_uses_only_the_multicast_connection() {
    let mut subscribers = Subscribers::new();
    subscribers.rig.delayed = subscribers.rig.upstreams()[..3].to_vec();
    assert_eq!(subscribers.rig.ask_directly("PUBLISH news 1; PUBLISH news 2"), ":3 :3");
    subscribers.assert_all_receive(&["1", "2"]);
    // Acknowledgments keep it in use.
    let payload = "v".repeat(10_000);
    for _ in 0..3 {
        subscribers.publish(&[payload.as_str(); 30]);
        subscribers.assert_all_receive(&[payload.as_str(); 30]);
    }
}

#[test]
pub(crate) fn reply_does_not_overtake_an_earlier_message() {
    let mut subscribers = Subscribers::new();
    subscribers.rig.delayed = vec![subscribers.multicast];
    subscribers.publish(&["1"]);
    subscribers.rig.send("PING");
    subscribers.rig.run_ticks(2);
    subscribers.rig.delayed.clear();
    assert_eq!(subscribers.rig.replies(), messages(&["1"]) + " *2 $pong $");
}

#[test]
pub(crate) fn multicast_does_not_overtake_the_messages_before_a_join() {
    let mut subscribers = Subscribers::new();
    subscribers.rig.ask("PING");
    subscribers.publish(&["1"]);
    subscribers.rig.await_bytes(1);
    subscribers.rig.delayed = vec![subscribers.own];
    subscribers.publish(&["2"]);
    subscribers.rig.run_ticks(2);
    subscribers.publish(&["3"]);
    subscribers.rig.run_ticks(1);
    subscribers.rig.delayed.clear();
    subscribers.assert_all_receive(&["1", "2", "3"]);
}

#[test]
pub(crate) fn long_message_keeps_its_place_between_short_ones() {
    let (mut subscribers, long) = (Subscribers::new(), long_payload());
    subscribers.publish(&["1", &long, "2"]);
    subscribers.assert_all_receive(&["1", &long, "2"]);
}

#[test]
pub(crate) fn messages_arrive_once_wherever_the_multicast_connection_breaks() {
    let long = long_payload();
    for bytes in (0..200).step_by(33) {
        let mut subscribers = Subscribers::new();
        subscribers.rig.delayed = subscribers.rig.upstreams()[..3].to_vec();
        subscribers.publish(&["1", "2", &long, "3"]);
        subscribers.rig.break_after(Direction::FromNode, bytes);
        subscribers.rig.step();
        assert!(subscribers.rig.breaks.is_empty());
        subscribers.rig.delayed.clear();
        subscribers.assert_all_receive(&["1", "2", &long, "3"]);
    }
}

#[test]
fn subscriber_resumes_if_the_multicast_connection_is_silent() {
    let mut subscribers = Subscribers::new();
    subscribers.rig.delayed = vec![subscribers.multicast];
    subscribers.publish(&["1"]);
    subscribers.rig.send("PING");
    subscribers.rig.run_ticks(10);
    assert_eq!(subscribers.rig.replies(), messages(&["1"]) + " *2 $pong $");
}

#[test]
fn subscriber_that_is_killed_with_its_multicast_connection_does_not_resume() {
    let Subscribers { mut rig, own, multicast } = Subscribers::new();
    rig.delayed = vec![own];
    rig.kill(multicast);
    rig.kill(own);
    rig.step();
    rig.delayed.clear();
    rig.ask_directly("PUBLISH news 1");
    assert_eq!((rig.replies(), rig.is_closed), (String::new(), true));
    for received in rig.workers.into_values() {
        assert_eq!(as_text(received), messages(&["1"]));
    }
}

#[test]
pub(crate) fn subscriber_that_is_killed_while_it_waits_for_a_switch_does_not_resume() {
    let Subscribers { mut rig, own, multicast } = Subscribers::new();
    rig.delayed = vec![own, multicast];
    rig.send("PING");
    rig.step();
    rig.kill(own);
    rig.delayed = vec![multicast];
    rig.step();
    rig.delayed.clear();
    rig.run_ticks(10);
    assert!(rig.is_closed);
}

#[test]
pub(crate) fn backlog_of_a_slow_subscriber_stays_on_the_node() {
    let (mut subscribers, payload) = (Subscribers::new(), "v".repeat(10_000));
    subscribers.rig.set_client_reads(false);
    for _ in 0..30 {
        subscribers.publish(&[payload.as_str(); 10]);
        subscribers.rig.step();
    }
    assert!(subscribers.rig.memory_bytes() < 3 << 19);
    subscribers.rig.set_client_reads(true);
    subscribers.assert_all_receive(&[payload.as_str(); 300]);
}

#[test]
pub(crate) fn burst_for_a_slow_subscriber_stays_on_the_node() {
    let (mut subscribers, payload) = (Subscribers::new(), "v".repeat(10_000));
    subscribers.rig.set_client_reads(false);
    subscribers.rig.delayed = vec![subscribers.own];
    subscribers.publish(&[payload.as_str(); 300]);
    subscribers.rig.step();
    assert!(subscribers.rig.memory_bytes() < 1 << 20);
    subscribers.rig.delayed.clear();
    subscribers.rig.set_client_reads(true);
    subscribers.assert_all_receive(&[payload.as_str(); 300]);
}

#[test]
fn redirected_invalidation_reaches_a_subscriber_that_has_joined() {
    let mut subscribers = Subscribers::after("HELLO 3; SUBSCRIBE news");
    let rig = &mut subscribers.rig;
    let (target, tracker) = (rig.client_id(subscribers.own), rig.cluster.client(rig.leader));
    let lines = format!("CLIENT TRACKING ON REDIRECT {}; GET k", target.0);
    rig.cluster.ask(rig.leader, tracker, &lines);
    rig.ask_directly("SET k 1");
    rig.run_ticks(1);
    assert!(String::from_utf8_lossy(&rig.received).contains("invalidate"));
}
