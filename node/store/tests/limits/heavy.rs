//! Tests heavy but legitimate requests, under the default limits of a node with 256 MiB.

use super::*;

const SMALL_NODE: Limits = Limits {
    data_bytes_max: 64 << 20,
    value_bytes_max: 8 << 20,
    steps_max: 0,
    working_bytes: 16 << 20,
};

fn move_jobs(jobs: impl Iterator<Item = usize>) -> CommandBuf {
    transaction(jobs.flat_map(|job| {
        [command(&format!("LREM from 0 {job}")), command(&format!("RPUSH to {job}"))]
    }))
}

/// Lowers the data limit to the current data size.
fn make_full(node: &mut Node, working_bytes: u64) {
    let data_bytes_max = node.store.memory_bytes() as u64;
    node.store.set_limits(Limits { data_bytes_max, working_bytes, ..SMALL_NODE });
}

#[test]
#[ignore = "slow"]
fn transaction_moves_400_of_200_000_jobs_or_none() {
    let mut node = Node::new(SMALL_NODE);
    node.run_line(&format!("RPUSH from {}", numbered("#", 200_000)));
    let request = move_jobs(100_000..100_400);

    let mut limited = node.clone();
    limited.store.set_limits(Limits { steps_max: 1_000_000, ..SMALL_NODE });
    assert_eq!(limited.rejection(&request), Some(Limit::Steps));
    assert_eq!(limited.store.state_hash(), node.store.state_hash());

    node.run(&request);
    assert_eq!(
        [node.run_line("LLEN from"), node.run_line("LLEN to")],
        [199_600, 400].map(Reply::Integer)
    );
}

#[test]
fn infinite_scripts_share_their_steps_and_later_transactions_stay_atomic() {
    const STEPS: usize = 10_000_000;
    let mut node = Node::new(Limits { steps_max: STEPS as u64, ..SMALL_NODE });
    node.run_line(&format!("RPUSH from {}", numbered("#", 5_000)));
    let endless = script("while true do end");
    let steps: usize = (0..50).map(|_| node.apply(&endless, 0).cost.steps).sum();
    assert!((STEPS..2 * STEPS).contains(&steps), "{steps}");

    node.run(&move_jobs(1..2));
    assert!(node.apply(&move_jobs(2..200), 1_000).reply.starts_with(b"-BUSY"));
    assert_eq!(node.run_line("LLEN to"), Reply::Integer(1));
    node.slot += 1;
    node.run(&move_jobs(2..200));
}

#[test]
fn long_requests_that_finish_take_no_steps_from_others_in_their_entry() {
    let long = script("for i = 1, 1e6 do end");
    let steps_max = Node::new(SMALL_NODE).apply(&long, 0).cost.steps as u64 + 100;
    let mut node = Node::new(Limits { steps_max, ..SMALL_NODE });
    for _ in 0..20 {
        node.run(&long);
    }
}

/// PITFALLS 67: a short transaction can request gigabytes of replies.
#[test]
fn data_is_not_deleted_if_the_reply_is_too_long() {
    let mut node = Node::new(SMALL_NODE);
    node.run(&script("for i = 1, 20 do redis.call('RPUSH', 'l', ('x'):rep(1e6)) end"));
    for request in [transaction(["LRANGE l 0 -1", "DEL l"].map(command)), command("LPOP l 20")] {
        assert_eq!(node.rejection(&request), Some(Limit::Reply));
    }
    assert_eq!(node.run_line("LLEN l"), Reply::Integer(20));
}

#[test]
#[ignore = "slow"]
fn undo_log_does_not_retain_a_chunk_for_each_push() {
    for call in ["'RPUSH', 'k', i", "'XADD', 'k', '*', 'f', i", "'HINCRBY', 'k', i % 100, 1"] {
        let mut node =
            Node::new(Limits { data_bytes_max: 4 << 20, working_bytes: 4 << 20, ..SMALL_NODE });
        node.run(&script(&format!("for i = 1, 50000 do redis.call({call}) end")));
    }
}

#[test]
#[ignore = "slow"]
fn undo_log_stays_small_while_a_transaction_cycles_through_many_keys() {
    let write = |number| command(&format!("HSET h{} {number} {number:030}", number % 1_000));
    Node::new(SMALL_NODE).run(&transaction((0..100_000).map(write)));
}

#[test]
fn full_store_renames_and_empties_a_large_key_but_does_not_copy_it() {
    let mut node = Node::new(SMALL_NODE);
    node.run_line(&format!("ZADD k {}", numbered("# #", 50_000)));
    make_full(&mut node, 1 << 20);
    for line in ["ZUNIONSTORE out 1 k", "COPY k out", "SORT k"] {
        assert!(node.apply(&command(line), 1_000).reply.starts_with(b"-OOM"), "{line}");
    }
    node.run_line("RENAME k old");
    assert_eq!(node.run_line("ZREMRANGEBYSCORE old -inf inf"), Reply::Integer(50_000));
}

#[test]
#[ignore = "slow"]
fn workers_drain_a_full_store_while_producers_are_rejected() {
    let add = script(
        "local id = redis.call('INCR', 'id') redis.call('HSET', id, 'data', ('x'):rep(500))
         redis.call('LPUSH', 'wait', id) redis.call('LTRIM', 'wait', 0, 1e6)",
    );
    let take = script(
        "redis.call('XADD', 'events', '*', 'event', 'active')
         redis.call('SET', 'lock' .. redis.call('RPOPLPUSH', 'wait', 'active'), 'me', 'PX', 999)",
    );
    let finish =
        script("local id = redis.call('RPOP', 'active') redis.call('DEL', id, 'lock' .. id)");
    let mut node = Node::new(SMALL_NODE);
    for _ in 0..5_000 {
        node.run(&add);
    }
    make_full(&mut node, 16 << 20);
    assert_eq!(node.rejection(&add), Some(Limit::Data));
    let adds_and_trims = script(
        "redis.call('APPEND', 'text', ('x'):rep(500)) redis.call('LPUSH', 'log', 1, 2)
         redis.call('LTRIM', 'log', 0, 0)",
    );
    assert!((0..5_000).any(|_| node.rejection(&adds_and_trims).is_some()));

    let taken = (0..5_000).take_while(|_| node.rejection(&take).is_none()).count();
    assert!((500..5_000).contains(&taken), "the reserve lasted for {taken} jobs");
    for job in 0..5_000 {
        if job >= taken {
            node.run(&take);
        }
        node.run(&finish);
    }
    assert_eq!(node.run_line("EXISTS wait active"), Reply::Integer(0));
    node.run(&add);
}

/// Laravel's queue uses such a script to move delayed jobs to the ready list when they are due.
#[test]
#[ignore = "slow"]
fn script_moves_20_000_due_jobs_of_1_kb() {
    let mut node = Node::new(SMALL_NODE);
    let job = format!("# {0}#{0}", "x".repeat(500));
    node.run_line(&format!("ZADD delayed {}", numbered(&job, 20_000)));
    node.run(&script(
        "local due = redis.call('ZRANGEBYSCORE', 'delayed', '-inf', 'inf')
         redis.call('ZREMRANGEBYRANK', 'delayed', 0, #due - 1)
         for first = 1, #due, 100 do redis.call('RPUSH', 'ready', unpack(due, first, first + 99)) end",
    ));
    assert_eq!(node.run_line("LLEN ready"), Reply::Integer(20_000));
}

/// Copying a value into a reply must cost steps. Otherwise an infinite loop of such calls would run
/// for hours before hitting the step limit.
#[test]
fn script_is_charged_for_replies_even_if_they_are_discarded() {
    let mut node = Node::new(Limits { steps_max: 1_000_000, ..SMALL_NODE });
    node.run_line("SETRANGE b 999999 x");
    // The second command detects its invalid expire time only after it has copied the value.
    for call in ["'GET', 'b'", "'GETEX', 'b', 'EX', 0"] {
        node.slot += 1;
        let copies = script(&format!("for i = 1, 50 do redis.pcall({call}) end"));
        assert_eq!(node.rejection(&copies), Some(Limit::Steps), "{call}");
    }
}

#[test]
fn script_gets_less_memory_if_a_member_is_small() {
    let keeps_40_mb = script("local s, t = ('x'):rep(1e5), {} for i = 1, 400 do t[i] = s .. i end");
    assert_eq!(Node::new(Limits::default()).rejection(&keeps_40_mb), None);
    assert_eq!(Node::new(SMALL_NODE).rejection(&keeps_40_mb), Some(Limit::Memory));
}
