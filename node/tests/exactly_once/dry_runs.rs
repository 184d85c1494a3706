//! Tests of the dry run of a postponed write: a write that exceeds its initial step budget is first
//! tried on a copy of the store, in a background task. Each test controls when these tasks run.

use config::Behaviour;
use node::data::clients::ClientId;
use node::data::{BackgroundTask, Data, Hold};

use super::chunks::upstream::settle;
use super::cluster::Cluster;
use super::reroutes::rig::Rig;
use super::upstreams::Upstream;
use super::waiting::run_commands;

/// Lua code that needs more steps than a write gets on its first attempt.
const LONG: &str = "for i=1,4e6 do end";
const ENDLESS: &str = "while 1 do end";

fn behaviour() -> Behaviour {
    Behaviour { steps_max: 6_000_000, store_bytes_max: 2 << 20, ..Behaviour::default() }
}

fn as_argument(code: &str) -> String {
    code.replace(' ', "\t")
}

fn eval(code: &str) -> String {
    format!("EVAL {} 0", as_argument(code))
}

fn long_set() -> String {
    eval(&format!("{LONG} redis.call('SET','k','old') return redis.call('INCR','n')"))
}

/// A follower with a direct client.
struct Fixture {
    cluster: Cluster,
    leader: usize,
    index: usize,
    client: ClientId,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::with(behaviour())
    }

    fn with(behaviour: Behaviour) -> Fixture {
        let (mut cluster, leader) = Cluster::with_behaviour(behaviour);
        cluster.holds_tasks = true;
        let index = (leader + 1) % 3;
        run_commands(&mut cluster, index, "DEL nothing");
        let client = cluster.client(index);
        Fixture { cluster, leader, index, client }
    }

    fn data(&mut self) -> &mut Data {
        &mut self.cluster.nodes[self.index].data
    }

    fn send(&mut self, lines: &str) {
        self.cluster.send(self.index, self.client, lines);
    }

    fn replies(&mut self) -> String {
        self.cluster.replies(self.index, self.client)
    }

    fn run_commands(&mut self, lines: &str) -> String {
        run_commands(&mut self.cluster, self.index, lines)
    }

    #[track_caller]
    fn task(&mut self) -> BackgroundTask {
        self.cluster.wait(50);
        self.data().begin_task().expect("a task is pending")
    }

    fn finish(&mut self, task: BackgroundTask) {
        self.data().finish_task(task.run());
        self.cluster.wait(50);
    }
}

#[test]
#[ignore = "slow"]
pub(crate) fn each_limit_rejects_a_postponed_write_without_a_log_entry() {
    for (code, error) in [
        (ENDLESS, "it ran too long"),
        ("for i=1,99 do redis.call('SETRANGE',i,1e6,'x') end", "working memory"),
        ("redis.call('SETRANGE','s',2e6,'x')", "'maxmemory'"),
        ("redis.call('SETRANGE','s',1e8,'x')", "maximum allowed size"),
    ] {
        let code = format!("{LONG} {code}");
        let library = format!("#!lua name=l\nredis.register_function('f',function() {code} end)");
        for request in [eval(&code), "FCALL f 0".into(), format!("MULTI; {}; EXEC", eval(&code))] {
            let mut rig = Rig::with(behaviour());
            assert_eq!(rig.ask_directly(&format!("FUNCTION LOAD {}", as_argument(&library))), "$l");
            let reply_via_log = rig.ask_directly(&format!("{request}; PING"));
            assert!(reply_via_log.contains(error), "{reply_via_log}");
            // A transaction from a gateway needs an extra log entry, because the stores decline its
            // first attempt, which is sent as a single chunk.
            let entry_counts = [1, if request.starts_with("MULTI") { 2 } else { 1 }];
            for (ask, entry_count) in [Rig::ask_directly, Rig::ask].into_iter().zip(entry_counts) {
                let slot = rig.cluster.nodes[rig.leader].first_unapplied();
                let dry_run_count = held_count(&rig);
                assert_eq!(format!("{} +PONG", ask(&mut rig, &request)), reply_via_log);
                assert_eq!(held_count(&rig), dry_run_count + 1, "{request}");
                assert_eq!(
                    rig.cluster.nodes[rig.leader].first_unapplied().0,
                    slot.0 + entry_count,
                    "{request}"
                );
            }
        }
    }
}

/// Returns the number of requests, on all nodes, that have been held for a dry run.
fn held_count(rig: &Rig) -> u64 {
    rig.cluster.nodes.iter().map(|node| node.data.counts.held[Hold::DryRun as usize]).sum()
}

#[test]
#[ignore = "slow"]
pub(crate) fn transaction_of_many_short_scripts_needs_no_dry_run() {
    let script = eval("for i=1,5e4 do end return redis.call('INCR','n')");
    for ask in [Rig::ask_directly, Rig::ask] {
        for (count, expected) in [(100, ":99 :100"), (600, "it ran too long")] {
            let mut rig = Rig::with(behaviour());
            let scripts = format!("{script}; ").repeat(count);
            let replies = ask(&mut rig, &format!("MULTI; {scripts}EXEC"));
            assert!(replies.contains(expected), "{replies}");
            assert_eq!(held_count(&rig), 0);
        }
    }
}

#[test]
pub(crate) fn requests_of_a_direct_client_wait_behind_its_postponed_script() {
    let mut fixture = Fixture::new();
    fixture.send(&long_set());
    fixture.send("INCR n; GET k");
    let task = fixture.task();
    assert_eq!(fixture.run_commands("INCR n"), ":1");
    fixture.finish(task);
    assert_eq!(fixture.replies(), ":2 :3 $old");
}

#[test]
#[ignore = "slow"]
fn postponed_write_in_parts_survives_a_new_leader_and_a_snapshot() {
    let mut fixture = Fixture::with(Behaviour { store_bytes_max: 0, ..behaviour() });
    let script = eval("for i=1,1e7 do end return redis.call('INCR','n')");
    fixture.send(&format!("{script} {}", "x".repeat(1_100_000)));
    let task = fixture.task();
    let Fixture { cluster, leader, index, .. } = &mut fixture;
    cluster.partition(*index);
    run_commands(cluster, *leader, "INCR n");
    cluster.transfer_snapshot(*leader, *index);
    cluster.heal();
    cluster.make_leader((*index + 1) % 3);
    cluster.wait(6_000);
    fixture.finish(task);
    assert_eq!(fixture.replies(), ":2");
}

#[test]
pub(crate) fn write_that_becomes_endless_after_its_dry_run_gets_a_busy_error() {
    let mut fixture = Fixture::new();
    fixture.send(&eval(&format!("if not redis.call('GET','k') then {ENDLESS} end")));
    fixture.run_commands("SET k v");
    let task = fixture.task();
    fixture.run_commands("DEL k");
    fixture.finish(task);
    let reply = fixture.replies();
    assert!(reply.starts_with("-BUSY"), "{reply}");
}

#[test]
#[ignore = "slow"]
pub(crate) fn script_of_a_disconnected_client_never_overwrites_a_newer_write() {
    type Disconnect = fn(&mut Data, ClientId);
    let reset: Disconnect = Data::close;
    let end_input: Disconnect = |data, id| data.clients.table.close_after_replies(id);
    let quit: Disconnect = |data, id| data.clients.table.dismiss_after_replies(id);
    let unseen: Disconnect = |_, _| ();
    let increments = |count| vec!["INCR n"; count].join("; ");
    for (following, disconnect, sum) in [
        (String::new(), reset, "$-1"),
        (String::new(), end_input, "$1"),
        (increments(1), reset, "$2"),
        (increments(1), end_input, "$2"),
        (increments(3_000), reset, "$3001"),
        ("QUIT".into(), quit, "$1"),
        // The node stops reading after these requests, so it does not see the disconnect.
        (increments(17_000), unseen, "$17001"),
        ("BLPOP q 0".into(), unseen, "$1"),
    ] {
        for has_started in [false, true] {
            let mut fixture = Fixture::new();
            let client = fixture.client;
            fixture.send(&long_set());
            let task = has_started.then(|| fixture.task());
            if !following.is_empty() {
                fixture.send(&following);
            }
            disconnect(fixture.data(), client);
            fixture.cluster.wait(100);
            fixture.run_commands("SET k new");
            if let Some(task) = task.or_else(|| fixture.data().begin_task()) {
                fixture.finish(task);
            }
            assert_eq!(
                fixture.run_commands("GET k; GET n"),
                format!("$new {sum}"),
                "{following:.20}"
            );
            assert!(fixture.data().clients.table.get(client).is_none_or(|it| !it.drops_replies));
        }
    }
}

#[test]
fn script_is_not_executed_if_its_client_closes_after_a_wait() {
    let mut fixture = Fixture::new();
    let client = fixture.client;
    fixture.send(&long_set());
    let task = fixture.task();
    fixture.cluster.wait(100);
    fixture.data().clients.table.close_after_replies(client);
    fixture.run_commands("SET k new");
    fixture.finish(task);
    assert_eq!(fixture.run_commands("GET k; GET n"), "$new $-1");
}

#[test]
pub(crate) fn dry_run_is_canceled_when_its_upstream_closes_or_its_chunk_is_settled() {
    let ends: [fn(&mut Fixture, Upstream); 3] = [
        |fixture, upstream| fixture.data().close(upstream.id),
        |fixture, upstream| fixture.data().clients.table.close_after_replies(upstream.id),
        |fixture, _| assert_eq!(settle(&mut fixture.cluster, fixture.leader, 1), "end"),
    ];
    for end in ends {
        let mut fixture = Fixture::new();
        let upstream = Upstream::with_session(&mut fixture.cluster, fixture.index);
        upstream.send_chunk(&mut fixture.cluster, 1, &long_set());
        let task = fixture.task();
        end(&mut fixture, upstream);
        fixture.cluster.wait(100);
        assert!(!fixture.data().has_scripts_on_copies());
        fixture.finish(task);
        assert_eq!(fixture.run_commands("GET k"), "$-1");
    }
}

#[test]
pub(crate) fn long_read_does_not_wait_for_endless_scripts() {
    for name in ["EVAL", "EVAL_RO"] {
        let mut fixture = Fixture::new();
        fixture.run_commands(&format!("RPUSH list{}", " x".repeat(20_000)));
        for _ in 0..5 {
            let greedy = fixture.cluster.client(fixture.index);
            fixture.cluster.send(
                fixture.index,
                greedy,
                &format!("{name} {} 0", as_argument(ENDLESS)),
            );
        }
        fixture.cluster.wait(50);
        let _scripts = Vec::from_iter(std::iter::from_fn(|| fixture.data().begin_task()));
        fixture.send("LRANGE list 0 -1");
        let task = fixture.task();
        fixture.finish(task);
        assert!(fixture.replies().starts_with("*20000"));
    }
}

#[test]
fn scripts_on_store_copies_are_rejected_if_memory_is_low() {
    let read = format!("EVAL_RO {} 0", as_argument(LONG));
    for request in [long_set(), format!("MULTI; {}; EXEC", long_set()), read] {
        let mut fixture = Fixture::new();
        fixture.send(&request);
        let task = fixture.task();
        fixture.send("GET k");
        fixture.data().reject_scripts_on_copies();
        fixture.finish(task);
        let replies = fixture.replies();
        assert!(replies.contains("OOM") && replies.ends_with("$-1"), "{replies}");
    }
}
