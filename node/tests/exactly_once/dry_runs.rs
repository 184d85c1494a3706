//! Tests of what happens during the dry run of a postponed write. Each test controls when the
//! background tasks run.

use config::Behaviour;
use node::data::clients::ClientId;
use node::data::{BackgroundTask, Data, Hold};

use super::chunks::upstream::settle;
use super::cluster::Cluster;
use super::reroutes::rig::Rig;
use super::upstreams::Upstream;
use super::waiting::tell;

/// Lua code that needs more steps than a write gets on its first attempt.
const LONG: &str = "for i=1,4e6 do end";
const ENDLESS: &str = "while 1 do end";

fn behaviour() -> Behaviour {
    Behaviour { steps_max: 6_000_000, store_bytes_max: 2 << 20, ..Behaviour::default() }
}

fn as_word(code: &str) -> String {
    code.replace(' ', "\t")
}

fn eval(code: &str) -> String {
    format!("EVAL {} 0", as_word(code))
}

fn long_set() -> String {
    eval(&format!("{LONG} redis.call('SET','k','old') return redis.call('INCR','n')"))
}

/// A follower with a direct client.
struct Scene {
    cluster: Cluster,
    leader: usize,
    place: usize,
    client: ClientId,
}

impl Scene {
    fn new() -> Scene {
        Scene::with(behaviour())
    }

    fn with(behaviour: Behaviour) -> Scene {
        let (mut cluster, leader) = Cluster::with_behaviour(behaviour);
        cluster.holds_tasks = true;
        let place = (leader + 1) % 3;
        tell(&mut cluster, place, "DEL nothing");
        let client = cluster.client(place);
        Scene { cluster, leader, place, client }
    }

    fn data(&mut self) -> &mut Data {
        &mut self.cluster.nodes[self.place].data
    }

    fn send(&mut self, lines: &str) {
        self.cluster.send(self.place, self.client, lines);
    }

    fn replies(&mut self) -> String {
        self.cluster.replies(self.place, self.client)
    }

    fn tell(&mut self, lines: &str) -> String {
        tell(&mut self.cluster, self.place, lines)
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
            assert_eq!(rig.tell(&format!("FUNCTION LOAD {}", as_word(&library))), "$l");
            let of_log = rig.tell(&format!("{request}; PING"));
            assert!(of_log.contains(error), "{of_log}");
            // A transaction from a gateway takes an extra entry, because the stores first decline
            // it as a whole.
            let entry_counts = [1, if request.starts_with("MULTI") { 2 } else { 1 }];
            for (ask, entry_count) in [Rig::tell, Rig::ask].into_iter().zip(entry_counts) {
                let slot = rig.cluster.nodes[rig.leader].first_unapplied();
                let dry_run_count = held_count(&rig);
                assert_eq!(format!("{} +PONG", ask(&mut rig, &request)), of_log);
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

/// Returns how many requests have waited for their dry run.
fn held_count(rig: &Rig) -> u64 {
    rig.cluster.nodes.iter().map(|node| node.data.counts.held[Hold::DryRun as usize]).sum()
}

#[test]
#[ignore = "slow"]
pub(crate) fn transaction_of_many_short_scripts_needs_no_dry_run() {
    let script = eval("for i=1,5e4 do end return redis.call('INCR','n')");
    for ask in [Rig::tell, Rig::ask] {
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
    let mut scene = Scene::new();
    scene.send(&long_set());
    scene.send("INCR n; GET k");
    let task = scene.task();
    assert_eq!(scene.tell("INCR n"), ":1");
    scene.finish(task);
    assert_eq!(scene.replies(), ":2 :3 $old");
}

#[test]
#[ignore = "slow"]
fn postponed_write_in_parts_survives_a_new_leader_and_a_snapshot() {
    let mut scene = Scene::with(Behaviour { store_bytes_max: 0, ..behaviour() });
    let script = eval("for i=1,1e7 do end return redis.call('INCR','n')");
    scene.send(&format!("{script} {}", "x".repeat(1_100_000)));
    let task = scene.task();
    let Scene { cluster, leader, place, .. } = &mut scene;
    cluster.cut_off(*place);
    tell(cluster, *leader, "INCR n");
    cluster.transfer_snapshot(*leader, *place);
    cluster.heal();
    cluster.make_lead((*place + 1) % 3);
    cluster.wait(6_000);
    scene.finish(task);
    assert_eq!(scene.replies(), ":2");
}

#[test]
pub(crate) fn write_that_turns_endless_after_its_dry_run_gets_busy() {
    let mut scene = Scene::new();
    scene.send(&eval(&format!("if not redis.call('GET','k') then {ENDLESS} end")));
    scene.tell("SET k v");
    let task = scene.task();
    scene.tell("DEL k");
    scene.finish(task);
    let reply = scene.replies();
    assert!(reply.starts_with("-BUSY"), "{reply}");
}

#[test]
#[ignore = "slow"]
pub(crate) fn script_of_a_client_that_has_left_never_overwrites_a_newer_write() {
    type Leave = fn(&mut Data, ClientId);
    let reset: Leave = Data::close;
    let end_input: Leave = |data, id| data.clients.table.close_after_replies(id);
    let quit: Leave = |data, id| data.clients.table.dismiss_after_replies(id);
    let unseen: Leave = |_, _| ();
    let increments = |count| vec!["INCR n"; count].join("; ");
    for (behind, leave, sum) in [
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
        for has_begun in [false, true] {
            let mut scene = Scene::new();
            let client = scene.client;
            scene.send(&long_set());
            let task = has_begun.then(|| scene.task());
            if !behind.is_empty() {
                scene.send(&behind);
            }
            leave(scene.data(), client);
            scene.cluster.wait(100);
            scene.tell("SET k new");
            if let Some(task) = task.or_else(|| scene.data().begin_task()) {
                scene.finish(task);
            }
            assert_eq!(scene.tell("GET k; GET n"), format!("$new {sum}"), "{behind:.20}");
            assert!(scene.data().clients.table.get(client).is_none_or(|it| !it.drops_replies));
        }
    }
}

#[test]
fn script_is_not_executed_if_its_client_closes_after_a_wait() {
    let mut scene = Scene::new();
    let client = scene.client;
    scene.send(&long_set());
    let task = scene.task();
    scene.cluster.wait(100);
    scene.data().clients.table.close_after_replies(client);
    scene.tell("SET k new");
    scene.finish(task);
    assert_eq!(scene.tell("GET k; GET n"), "$new $-1");
}

#[test]
pub(crate) fn dry_run_is_canceled_when_its_upstream_closes_or_its_chunk_is_settled() {
    let ends: [fn(&mut Scene, Upstream); 3] = [
        |scene, upstream| scene.data().close(upstream.id),
        |scene, upstream| scene.data().clients.table.close_after_replies(upstream.id),
        |scene, _| assert_eq!(settle(&mut scene.cluster, scene.leader, 1), "end"),
    ];
    for end in ends {
        let mut scene = Scene::new();
        let upstream = Upstream::with_session(&mut scene.cluster, scene.place);
        upstream.send_chunk(&mut scene.cluster, 1, &long_set());
        let task = scene.task();
        end(&mut scene, upstream);
        scene.cluster.wait(100);
        assert!(!scene.data().has_scripts_on_copies());
        scene.finish(task);
        assert_eq!(scene.tell("GET k"), "$-1");
    }
}

#[test]
pub(crate) fn long_read_does_not_wait_for_endless_scripts() {
    for name in ["EVAL", "EVAL_RO"] {
        let mut scene = Scene::new();
        scene.tell(&format!("RPUSH list{}", " x".repeat(20_000)));
        for _ in 0..5 {
            let greedy = scene.cluster.client(scene.place);
            scene.cluster.send(scene.place, greedy, &format!("{name} {} 0", as_word(ENDLESS)));
        }
        scene.cluster.wait(50);
        let _scripts = Vec::from_iter(std::iter::from_fn(|| scene.data().begin_task()));
        scene.send("LRANGE list 0 -1");
        let task = scene.task();
        scene.finish(task);
        assert!(scene.replies().starts_with("*20000"));
    }
}

#[test]
fn scripts_on_store_copies_are_rejected_if_memory_is_low() {
    let read = format!("EVAL_RO {} 0", as_word(LONG));
    for request in [long_set(), format!("MULTI; {}; EXEC", long_set()), read] {
        let mut scene = Scene::new();
        scene.send(&request);
        let task = scene.task();
        scene.send("GET k");
        scene.data().reject_scripts_on_copies();
        scene.finish(task);
        let replies = scene.replies();
        assert!(replies.contains("OOM") && replies.ends_with("$-1"), "{replies}");
    }
}
