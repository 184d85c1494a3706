//! Tests changes that happen at a specific step of a migration. The tests drive the migration
//! in-process, between two Redis servers.

use std::cell::RefCell;
use std::pin::Pin;

use migration::{
    AcceptedLosses, BlockSource, Endpoint, Error, Event, ExistingKeys, Operator, Plan, Summary,
};

use super::servers::{INSTALLED, Redis};

/// A scripted `Operator` that calls the wrapped function with the name of each migration step. The
/// step `stop` is the last moment before the applications are stopped for the cutover.
pub(super) struct Script<'a>(pub(super) &'a dyn Fn(&str));

impl Operator for Script<'_> {
    fn notify(&self, event: Event<'_>) {
        match event {
            Event::Progress { phase, done: 0, .. } => self.0(phase),
            Event::Blocked { .. } => self.0("blocked"),
            Event::FinalCheck => self.0("check"),
            Event::Warning(text) => self.0(text),
            _ => {}
        }
    }

    fn allows_overwrite(&self, _: bool, _: usize, _: usize, _: &[String]) -> bool {
        false
    }

    fn has_stopped_applications(&self) -> Option<bool> {
        self.0("stop");
        Some(true)
    }

    fn wants_to_watch(&self) -> bool {
        false
    }

    fn cancelled(&self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(std::future::pending())
    }
}

pub(super) struct Pair {
    pub(super) source: Redis,
    pub(super) target: Redis,
    pub(super) plan: Plan,
}

impl Pair {
    pub(super) fn start() -> Option<Pair> {
        Pair::of(INSTALLED)
    }

    fn of(name: &str) -> Option<Pair> {
        let (source, target) = (Redis::start(name, "")?, Redis::start(name, "")?);
        let endpoint = |redis: &Redis| Endpoint {
            name: redis.url.clone(),
            address: redis.address.to_string(),
            tls: None,
            tls_name: None,
            auth_args: Vec::new(),
            cli_options: Vec::new(),
            database: None,
        };
        let plan = Plan {
            recovery: None,
            source: endpoint(&source),
            target: endpoint(&target),
            pattern: None,
            existing: ExistingKeys::Refuse,
            skips_unsupported: false,
            follows: true,
            block: BlockSource::Never,
            copies_keyspace_events: true,
            accepted: AcceptedLosses::default(),
        };
        Some(Pair { source, target, plan })
    }

    /// Runs the migration, and sends the commands in `lines` to `server` when it reaches `step`.
    pub(super) async fn run(
        &self,
        step: &str,
        server: &Redis,
        lines: &str,
    ) -> Result<Summary, Error> {
        let script = |reached: &str| {
            assert!(!reached.starts_with("an application is still writing"), "{lines}: {reached}");
            if reached == step {
                server.call(lines);
            }
        };
        migration::run(&self.plan, &Script(&script)).await
    }

    pub(super) fn fill(&self) {
        self.target.call("FLUSHALL\nFUNCTION FLUSH");
        self.source.call(
            "FLUSHALL\nMSET a 1 b 2\nSETRANGE large 100000 x\nXADD s 1 f v\nXGROUP CREATE s g 0\n\
             FUNCTION LOAD REPLACE \"#!lua name=lib\\nredis.register_function('f', function() end)\"",
        );
    }

    #[track_caller]
    pub(super) fn assert_equal(&self, case: &str) {
        let lines = "DEBUG DIGEST\nFUNCTION LIST\n\
                     EVAL \"return redis.call('EXISTS', 's') == 1 and redis.call('XINFO', 'GROUPS', 's')\" 0";
        assert_eq!(self.target.call(lines), self.source.call(lines), "{case}");
    }
}

#[tokio::test]
async fn each_kind_of_change_at_the_source_arrives_with_tracking_and_with_events() {
    let Some(pair) = Pair::start() else { return };
    for setup in ["PING", "ACL SETUSER default -client\nCONFIG SET notify-keyspace-events EA"] {
        pair.source.call(setup);
        for lines in [
            "DEL a\nRPUSH a x\nRENAME b c\nEXPIRE c 1000\nAPPEND large y\nSELECT 7\nSET b 7",
            "XREADGROUP GROUP g c STREAMS s >\nFUNCTION FLUSH",
            "FLUSHALL\nSET new 1",
            "SWAPDB 0 3",
        ] {
            for step in ["copying", "stop"] {
                pair.fill();
                pair.run(step, &pair.source, lines).await.unwrap();
                pair.assert_equal(&format!("{setup}, {step}: {lines}"));
            }
        }
    }
}

#[tokio::test]
async fn source_without_notifications_cannot_be_followed_but_is_compared() {
    let Some(mut pair) = Pair::start() else { return };
    pair.source.call("ACL SETUSER default -client -memory -config");
    pair.fill();
    assert!(matches!(pair.run("", &pair.source, "").await, Err(Error::CannotFollow(_))));
    pair.plan.follows = false;
    pair.run("comparing", &pair.source, "SET new 1\nDEL a").await.unwrap();
    pair.assert_equal("without change notifications");
}

#[tokio::test]
async fn wrong_copy_is_repaired_and_one_that_stays_wrong_is_an_error() {
    let Some(pair) = Pair::start() else { return };
    for step in ["comparing", "stop"] {
        pair.fill();
        pair.run(step, &pair.target, "EXPIRE b 1000").await.unwrap();
        pair.assert_equal(step);
    }

    pair.fill();
    assert!(matches!(pair.run("stop", &pair.target, "FLUSHALL").await, Err(Error::MarkerChanged)));

    // On this target `RPUSH` is really `LPUSH`, so every list is copied in reverse order.
    let target = Redis::start(INSTALLED, "--rename-command RPUSH old --rename-command LPUSH RPUSH");
    let mut pair = Pair { target: target.unwrap(), ..pair };
    pair.plan.target.address = pair.target.address.to_string();
    let result = pair.run("stop", &pair.source, "RPUSH list a b").await;
    assert!(matches!(&result, Err(Error::TargetIsBusy(key)) if key.contains("list")), "{result:?}");
}

#[tokio::test]
async fn expiry_and_other_databases_do_not_count_as_writes() {
    let Some(mut pair) = Pair::of("valkey-9") else { return };
    let expiring = "EVAL \"for i = 1, 3000 do redis.call('SET', i, i, 'PX', i) \
                    redis.call('HSET', -i, 'a', 1, 'b', 1) redis.call('HPEXPIRE', -i, i, 'FIELDS', 1, 'b') end\" 0";
    pair.run("stop", &pair.source, expiring).await.unwrap();

    pair.fill();
    pair.plan.source.database = Some(0);
    pair.plan.target.database = Some(0);
    pair.run("check", &pair.source, "SELECT 1\nSET a other").await.unwrap();
}

#[tokio::test]
async fn application_that_is_still_running_is_detected_and_its_write_is_copied() {
    let Some(pair) = Pair::of("redis-8.8") else { return };
    for (key, write) in [
        ("new", "SET new 1"),
        ("a", "DEL a"),
        ("queue", "RPUSH queue job\nLPOP queue"),
        ("b", "PEXPIREAT b 9999999999001"),
        ("h", "HINCRBY h n 1\nHDEL h brief"),
        ("s", "XREADGROUP GROUP g c STREAMS s >"),
    ] {
        pair.fill();
        pair.source.call("PEXPIREAT b 9999999999000");
        let steps = RefCell::new(String::new());
        let script = |step: &str| {
            match (step, steps.borrow().contains("check")) {
                ("stop", false) if key == "h" => {
                    pair.source.call("HSET h n 1\nHSETEX h PX 900 FIELDS 1 brief 1");
                }
                ("check", false) => _ = pair.source.call(write),
                _ => {}
            }
            *steps.borrow_mut() += &format!("{step}. ");
        };
        migration::run(&pair.plan, &Script(&script)).await.unwrap();
        let steps = steps.take();
        assert!(
            steps.contains(&format!("still writing to the key {key:?}. stop. check. the source")),
            "{steps}"
        );
        pair.assert_equal(write);
    }
}

#[tokio::test]
async fn closed_idle_connections_are_tolerated_but_eviction_aborts_the_migration() {
    let Some(mut pair) = Pair::start() else { return };
    pair.fill();
    pair.plan.source.database = Some(0);
    pair.plan.target.database = Some(2);
    pair.run("comparing", &pair.target, "CLIENT KILL TYPE normal").await.unwrap();
    assert_eq!(pair.target.call("DBSIZE\nSELECT 2\nDBSIZE"), "0 OK 4");

    pair.fill();
    pair.source.call("EXPIRE a 1000");
    let evict = "CONFIG SET maxmemory-policy volatile-lru maxmemory 1\nCONFIG SET maxmemory 0";
    let result = pair.run("check", &pair.target, evict).await;
    assert!(
        matches!(&result, Err(Error::Unsuitable(_, why)) if why.contains("evicted")),
        "{result:?}"
    );
}

#[tokio::test]
async fn keys_outside_the_migration_are_untouched() {
    let Some(mut pair) = Pair::start() else { return };
    pair.plan.existing = ExistingKeys::Replace;
    pair.plan.pattern = Some("app:*".to_owned());
    pair.source.call("MSET app:1 new app:2 new other new");
    pair.target.call("MSET app:1 own app:3 own other own\nSELECT 1\nSET app:1 own");
    let summary = pair.run("stop", &pair.source, "MSET app:1 newer other newer\nDEL app:2").await;
    assert_eq!(summary.unwrap().kept, 2);
    let found = pair.target.call("DBSIZE\nMGET app:1 app:3 other\nSELECT 1\nGET app:1");
    assert_eq!(found, "3 newer own own OK own");
}

#[tokio::test]
async fn missing_key_created_concurrently_by_an_application_is_not_replaced() {
    let Some(mut pair) = Pair::start() else { return };
    pair.plan.existing = ExistingKeys::Keep;
    pair.source.call("MSET a old b old");
    assert_eq!(pair.run("copying", &pair.target, "SET a new").await.unwrap().keys, 1);
    assert_eq!(pair.target.call("DBSIZE\nMGET a b"), "2 new old");
}
