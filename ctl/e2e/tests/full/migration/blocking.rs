//! Tests that the source rejects writes from the cutover on, and when it must not.

use std::cell::RefCell;
use std::fs;
use std::io::Write;
use std::pin::Pin;
use std::process::Command;

use migration::{BlockSource, Error, Event, Operator};
use tokio::sync::Notify;

use super::races::{Pair, Script};
use super::servers::{Cluster, Following, INSTALLED, Redis};
use crate::lab_harness::CommandOutput;

const SETTINGS: &str = "CONFIG GET min-replicas-to-write\nCONFIG GET min-replicas-max-lag";

pub(super) fn is_blocked(redis: &Redis) -> bool {
    redis.call("DEL absent").starts_with("NOREPLICAS")
}

/// Runs each `redis-cli` command that `output` suggests, with `password` in the environment.
pub(super) fn unblock(output: &CommandOutput, password: Option<&str>) {
    for command in output.stderr.split('`').filter(|it| it.starts_with("redis-cli ")) {
        let mut shell = Command::new("sh");
        shell.args(["-c", command]).envs(password.map(|it| ("REDISCLI_AUTH", it)));
        CommandOutput::of(shell.output().unwrap()).expect(0).never_prints("ERR");
    }
}

#[test]
fn block_is_the_default_survives_a_restart_and_the_printed_command_undoes_it() {
    // A lag of 0 disables `min-replicas-to-write`, so this server accepts writes.
    let mut users = tempfile::NamedTempFile::new().unwrap();
    writeln!(users, "user ann on >secret ~* &* +@all").unwrap();
    let file = format!(
        "min-replicas-to-write 2\nmin-replicas-max-lag 0\naclfile {}",
        users.path().display()
    );
    let (Some(mut redis), cluster) = (Redis::with_file(&file), Cluster::start(1)) else { return };
    let before = redis.call(SETTINGS);
    redis.call("SET k v");
    let url = format!("redis://ann@{}", redis.address);
    let command = |words: &[&str]| {
        let mut command = cluster.command(words);
        command.env("REDISCLI_AUTH", "secret");
        command
    };
    let run = |words: &[&str]| CommandOutput::of(command(words).output().unwrap());
    run(&["import", &url, "--follow", "--dry-run"]).expect(0).prints("will reject writes");
    let following = Following::start(command(&["import", &url, "--follow", "--yes"]));
    assert_eq!(redis.call(SETTINGS), before);
    let import = following.cut_over().prints("--user ann").never_prints("secret");
    assert!(is_blocked(&redis));
    redis.restart();
    assert!(is_blocked(&redis));

    run(&["export", &url, "--delete", "--dry-run"]).expect(7).prints("an import blocked it");
    let export = run(&["export", &url, "--delete", "--follow", "--yes"]).expect(7);
    let suggestion = |it: &CommandOutput| {
        it.stderr.split('`').find(|it| it.starts_with("redis-cli ")).unwrap().to_owned()
    };
    assert_eq!(suggestion(&export), suggestion(&import));
    unblock(&import, Some("secret"));
    redis.restart();
    assert_eq!(redis.call(SETTINGS), before);
    let export = cluster.follow(&["export", &redis.url, "--delete", "--follow", "--yes"]);
    export.cut_over().prints("the source still accepts writes");
    assert_eq!(redis.call("GET k"), "v");
}

/// A module that only registers its name.
const MODULE: &str = r#"int RedisModule_OnLoad(void **context) {
    void (*describe)(void *, const char *, int, int);
    ((int (*)(const char *, void *)) *context)("RedisModule_SetModuleAttribs", &describe);
    describe(context, "tiny", 1, 1);
    return 0;
}"#;

#[test]
fn configuration_file_is_not_rewritten_if_the_server_might_not_start_again() {
    let (directory, cluster) = (tempfile::tempdir().unwrap(), Cluster::start(1));
    let path = |name| directory.path().join(name).display().to_string();
    fs::write(path("tiny.c"), MODULE).unwrap();
    let compile = ["-shared", "-fPIC", "-o", &path("tiny.so"), &path("tiny.c")];
    CommandOutput::of(Command::new("cc").args(compile).output().unwrap()).expect(0);
    // An export adds these flags, and then tries to save them.
    cluster.call("CONFIG SET notify-keyspace-events Ex");
    for line in [
        &format!("loadmodule {}", path("tiny.so")),
        "user ann on >secret ~* +@all",
        "user default on nopass ~* &* +@all -keys",
    ] {
        fs::write(path("included.conf"), line).unwrap();
        let include = format!("include {}", path("included.conf"));
        let Some(redis) = Redis::with_file(&include) else { return };
        let import = cluster.follow(&["import", &redis.url, "--follow"]).cut_over();
        assert!(is_blocked(&redis));
        unblock(&import, None);
        let export = cluster.ctl(&["export", &redis.url]).expect(0);
        let file = fs::read_to_string(redis.directory.path().join("redis.conf")).unwrap();
        assert_eq!(file.trim(), include, "{line}");
        import.prints("unblocks it");
        export.prints("resets notify-keyspace-events");
    }
}

#[test]
fn source_that_cannot_be_blocked_or_is_shared_needs_an_explicit_choice() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(1)) else { return };
    redis.call("SET k v\nSELECT 1\nSET other v");
    let database = format!("{}/0", redis.url);
    for (permissions, source, why) in [
        ("-config|set", &[&*redis.url][..], "cannot be blocked"),
        ("-config", &[&redis.url], "cannot be blocked"),
        ("+config", &[&redis.url, "--match", "k*"], "keys that are not migrated"),
        ("+config", &[&database], "keys that are not migrated"),
    ] {
        redis.call(&format!("ACL SETUSER default {permissions}"));
        let import = |more: &[&'static str]| [&["import", "--yes"], source, more].concat();
        cluster.ctl(&import(&["--dry-run"])).expect(0).prints(why);
        cluster.ctl(&import(&["--follow", "--dry-run"])).expect(7).prints(why);
        cluster.ctl(&import(&["--follow"])).expect(7).prints(why).prints("--no-block-source");
        assert_eq!(cluster.call("DBSIZE"), "0");
        cluster.follow(&import(&["--follow", "--no-block-source"])).cut_over();
        assert_eq!(cluster.call("GET k\nFLUSHALL"), "v OK");
        assert!(!is_blocked(&redis));
    }

    redis.call("SELECT 1\nFLUSHDB");
    let mut following = cluster.follow(&["import", &database, "--follow"]);
    redis.call("SELECT 1\nSET late v");
    following.press_enter();
    following.end().expect(7).prints("keys that are not migrated");
    assert!(!is_blocked(&redis));
    let output =
        cluster.follow(&["import", &database, "--follow", "--block-source", "--yes"]).cut_over();
    output.prints("a restart of").prints("unblocks it");
    assert!(is_blocked(&redis));
}

#[tokio::test]
async fn last_write_before_the_block_is_copied_and_a_later_one_is_rejected() {
    let Some(mut pair) = Pair::start() else { return };
    pair.plan.block = BlockSource::IfFullyMigrated;
    let replies = RefCell::new(Vec::new());
    let script = |step: &str| {
        if ["stop", "blocked", "check"].contains(&step) {
            replies.borrow_mut().push(pair.source.call("INCR n"));
        }
    };
    migration::run(&pair.plan, &Script(&script)).await.unwrap();
    let replies = replies.take();
    let codes = Vec::from_iter(replies.iter().flat_map(|it| it.split(' ').next()));
    assert_eq!(codes, ["1", "NOREPLICAS", "NOREPLICAS"]);
    assert_eq!(pair.target.call("GET n"), "1");
}

/// An operator who presses Ctrl-C as soon as the source is blocked.
struct Cancelling(Notify);

impl Operator for Cancelling {
    fn notify(&self, event: Event<'_>) {
        if let Event::Blocked { .. } = event {
            self.0.notify_one();
        }
    }

    fn allows_overwrite(&self, _: bool, _: usize, _: usize, _: &[String]) -> bool {
        true
    }

    fn has_stopped_applications(&self) -> Option<bool> {
        Some(true)
    }

    fn wants_to_watch(&self) -> bool {
        false
    }

    fn cancelled(&self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(self.0.notified())
    }
}

#[tokio::test]
async fn failed_or_cancelled_cutover_leaves_the_source_as_it_was() {
    let Some(mut pair) = Pair::start() else { return };
    pair.plan.block = BlockSource::IfFullyMigrated;
    pair.source.call("CONFIG SET min-replicas-max-lag 0 min-replicas-to-write 3");
    let before = pair.source.call(SETTINGS);
    pair.fill();
    let result = migration::run(&pair.plan, &Cancelling(Notify::new())).await;
    assert!(matches!(result, Err(Error::Cancelled)), "{result:?}");
    assert_eq!(pair.source.call(SETTINGS), before);

    pair.fill();
    let result = pair.run("check", &pair.target, "FLUSHALL").await;
    assert!(matches!(result, Err(Error::MarkerChanged)), "{result:?}");
    assert_eq!(pair.source.call(SETTINGS), before);

    pair.fill();
    let result = pair.run("check", &pair.source, "CONFIG SET min-replicas-to-write 0").await;
    let is_reported =
        matches!(&result, Err(Error::Unsuitable(_, it)) if it.contains("writes again"));
    assert!(is_reported, "{result:?}");

    // Applications may have switched after the run that set this block, as release 0.4 does it.
    pair.fill();
    pair.source.call("CONFIG SET min-replicas-max-lag 10 min-replicas-to-write 99");
    let result = pair.run("check", &pair.target, "FLUSHALL").await;
    assert!(matches!(result, Err(Error::MarkerChanged)), "{result:?}");
    assert!(is_blocked(&pair.source));
}
