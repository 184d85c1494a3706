//! Tests with handwritten records. Each invalid record is paired with a similar valid one.

use super::super::actor::SUBSCRIPTIONS;
use super::super::{Attempt, CHANNELS, Publish, Push};
use super::*;
use Outcome::{Done, Rejected, Unknown, Waiting};
use Queue::{First, Second, Source};

const MS: u64 = 1_000_000;

fn request<T>(invoked_ms: u64, ended_ms: u64, outcome: Outcome<T>) -> Attempt<T> {
    Attempt { node: 0, invoked_ns: invoked_ms * MS, ended_ns: ended_ms * MS, outcome }
}

/// A pop without a timeout.
fn pop(queues: &'static [Queue], outcome: Outcome<Option<(Queue, Element)>>) -> Pop {
    Pop { queues, timeout_ms: 0, request: request(0, 50, outcome) }
}

fn took(queues: &'static [Queue], element: Element) -> Pop {
    pop(queues, Done(Some((queues[0], element))))
}

/// Returns the violated guarantee, or "ok".
fn verdict(record: &Record) -> String {
    let promise = |text: &str| text.split(':').next().unwrap().to_owned();
    match record.check() {
        Ok(()) => "ok".to_owned(),
        Err(Violation(text)) => promise(&text),
        Err(Overdue(text)) => format!("overdue, {}", promise(&text)),
    }
}

fn of_round(pushes: &[(Queue, Outcome<()>)], pops: &[Pop], left: &[(Queue, Element)]) -> String {
    let push = |&(queue, outcome)| Push { queue, request: request(1, 2, outcome) };
    let pushes = pushes.iter().map(push).collect();
    let round = Round { pushes, pops: pops.to_vec(), remaining: left.to_vec() };
    verdict(&Record { rounds: vec![round], ..Record::default() })
}

#[test]
fn element_is_delivered_at_most_once() {
    let (pushed, taken) = ([(First, Done(()))], took(&[First], 0));
    assert_eq!(of_round(&pushed, std::slice::from_ref(&taken), &[]), "ok");
    assert_eq!(of_round(&pushed, &[taken.clone(), taken.clone()], &[]), "an element was doubled");
    assert_eq!(of_round(&pushed, &[taken], &[(First, 0)]), "an element was doubled");
}

#[test]
fn rejected_push_has_no_effect_and_unknown_push_may_have_one() {
    assert_eq!(of_round(&[(First, Unknown)], &[], &[]), "ok");
    assert_eq!(of_round(&[(First, Unknown)], &[], &[(First, 0)]), "ok");
    assert_eq!(
        of_round(&[(First, Rejected)], &[], &[(First, 0)]),
        "an unexpected element appeared"
    );
    assert_eq!(
        of_round(&[(First, Unknown)], &[], &[(Second, 0)]),
        "an unexpected element appeared"
    );
}

#[test]
fn each_lost_element_needs_its_own_lost_connection() {
    let (lost, pushed) = ("an element was lost", [(First, Done(())), (Second, Done(()))]);
    let (both, first) = (pop(&[First, Second], Unknown), pop(&[First], Unknown));
    assert_eq!(of_round(&pushed, &[both.clone(), first.clone()], &[]), "ok");
    assert_eq!(of_round(&pushed, &[both], &[]), lost);
    assert_eq!(of_round(&pushed, &[first.clone(), first], &[]), lost);
    assert_eq!(of_round(&pushed[..1], &[pop(&[First], Rejected)], &[]), lost);
    assert_eq!(of_round(&pushed[..1], &[pop(&[First], Waiting)], &[]), format!("overdue, {lost}"));
}

#[test]
fn element_is_not_lost_when_blmove_loses_its_connection() {
    let (pushed, unknown) = ([(Source, Done(()))], [pop(&[Source], Unknown)]);
    assert_eq!(of_round(&pushed, &unknown, &[(First, 0)]), "ok");
    assert_eq!(of_round(&pushed, &[took(&[Source], 0), took(&[First], 0)], &[]), "ok");
    assert_eq!(of_round(&pushed, &unknown, &[]), "an element was lost");
    assert_eq!(of_round(&pushed, &[took(&[Source], 0)], &[]), "an element was lost");
    assert_eq!(of_round(&[(Source, Unknown)], &[], &[(First, 0)]), "an element was lost");
    let in_both = [(Source, 0), (First, 0)];
    assert_eq!(of_round(&pushed, &unknown, &in_both), "an unexpected element appeared");
}

#[test]
fn client_may_only_stay_blocked_on_empty_queues() {
    let (pushed, left) = ([(Second, Done(()))], [(Second, 0)]);
    assert_eq!(of_round(&pushed, &[pop(&[First], Waiting)], &left), "ok");
    assert_eq!(
        of_round(&pushed, &[pop(&[First, Second], Waiting)], &left),
        "overdue, a client is blocked on a non-empty queue"
    );
}

#[test]
fn pop_must_time_out_but_not_early() {
    let with =
        |timeout_ms, outcome| of_round(&[], &[Pop { timeout_ms, ..pop(&[First], outcome) }], &[]);
    assert_eq!(with(50, Done(None)), "ok");
    assert_eq!(with(70, Done(None)), "a pop timed out too early");
    assert_eq!(with(0, Done(None)), "a pop timed out too early");
    assert_eq!(with(50, Waiting), "overdue, a request has no reply");
}

/// Builds a record in which message `n` is published at `10 * n + 10` ms and its `PUBLISH` returns
/// 5 ms later. Each subscriber is subscribed to all channels, was confirmed before the first
/// message, and has since lost its connection.
fn published(outcomes: &[Outcome<usize>], received: &[&[Message]]) -> Record {
    let mut record = Record::default();
    for (at_ms, outcome) in (10..).step_by(10).zip(outcomes) {
        let request = request(at_ms, at_ms + 5, *outcome);
        record.publishes.push(Publish { channel: CHANNELS[0], request });
    }
    for messages in received {
        record.subscribers.push(Subscriber {
            subscription: SUBSCRIPTIONS[3],
            request: request(0, 1, Done(())),
            is_connected: false,
            messages: messages.to_vec(),
            last_message_ns: 0,
        });
    }
    record
}

#[test]
fn subscriber_gets_each_message_once_and_in_order() {
    let of = |messages| verdict(&published(&[Done(1), Done(1), Done(1), Rejected], &[messages]));
    assert_eq!(of(&[0, 1, 2]), "ok");
    assert_eq!(of(&[0]), "ok");
    assert_eq!(of(&[0, 1, 1]), "a message was delivered twice");
    assert_eq!(of(&[0, 2, 1]), "messages are out of order");
    assert_eq!(of(&[0, 2]), "a subscriber has a gap");
    assert_eq!(of(&[1, 2]), "a subscriber has a gap");
    assert_eq!(of(&[0, 1, 2, 3]), "a rejected message was delivered");
}

#[test]
fn subscriber_may_miss_messages_on_other_channels_or_before_its_confirmation() {
    let mut record = published(&[Done(1); 4], &[&[1, 3]]);
    record.subscribers[0].subscription = SUBSCRIPTIONS[0];
    record.publishes[2].channel = CHANNELS[1];
    assert_eq!(verdict(&record), "a subscriber has a gap");
    record.subscribers[0].request.ended_ns = 12 * MS;
    assert_eq!(verdict(&record), "ok");
}

#[test]
fn subscribers_agree_on_messages_with_unknown_outcomes() {
    let of = |one, other| verdict(&published(&[Unknown; 4], &[one, other]));
    let differ = "subscribers have a gap or different orders";
    assert_eq!(of(&[2, 0, 3], &[0, 3, 1]), "ok");
    assert_eq!(of(&[0, 1], &[1, 0]), differ);
    assert_eq!(of(&[0, 1, 2], &[0, 2]), differ);
    assert_eq!(of(&[0, 2], &[1, 2]), differ);
}

#[test]
fn subscriber_missing_the_last_message_must_be_disconnected() {
    for last in [Done(2), Unknown] {
        let mut record = published(&[Done(2), last], &[&[0], &[0, 1]]);
        assert_eq!(verdict(&record), "ok");
        record.subscribers[0].is_connected = true;
        assert_eq!(verdict(&record), "overdue, a connected subscriber has a gap");
    }
}

#[test]
fn publish_counts_every_receiver() {
    let of = |count| verdict(&published(&[Done(count)], &[&[0], &[0]]));
    assert_eq!(of(3), "ok");
    assert_eq!(of(1), "PUBLISH counted too few subscribers");
    let mut record = published(&[Done(1)], &[&[0], &[0]]);
    record.subscribers[0].request.node = GATEWAY;
    assert_eq!(verdict(&record), "ok");
}
