//! Tests that what a migration reports matches the actual state of the target.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

use bytes::BytesMut;
use redis_client::resp::{self, Reply};

use super::blocking::unblock;
use super::servers::{Cluster, INSTALLED, Redis};

/// Returns the command that loads a library with one function.
fn load(library: &str, function: &str) -> String {
    format!(
        "FUNCTION LOAD REPLACE \"#!lua name={library}\\n\
         redis.register_function('{function}', function() return '{library}' end)\"\n"
    )
}

#[test]
fn libraries_that_only_the_target_has_are_deleted_with_consent_or_named() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(1)) else { return };
    let url = &*redis.url;
    redis.call(&load("old", "f"));
    cluster.ctl(&["export", url, "--delete"]).expect(2).prints("function libraries: old?");
    let output = cluster.ctl(&["export", url, "--delete", "--dry-run"]).expect(0);
    output.prints("deleted on the target: old");
    for [url, option] in [[url, "--replace"], [&format!("{url}/1"), "--delete"]] {
        for mode in ["--dry-run", "--yes"] {
            let output = cluster.ctl(&["export", url, option, mode]).expect(0);
            output.prints("keeps its own function libraries: old");
        }
    }
    assert_eq!(redis.call("FCALL f 0"), "old");

    cluster.call(&load("renamed", "f"));
    let following = cluster.follow(&["export", url, "--delete", "--follow", "--yes"]);
    redis.call(&load("late", "g"));
    following.cut_over().prints("keeps its own function libraries: late;");
    assert_eq!(redis.call("FCALL f 0\nFCALL g 0"), "renamed late");
    redis.call("ACL SETUSER default -function|load");
    cluster.ctl(&["export", url, "--replace", "--skip-unsupported"]).expect(0);
    assert_eq!(redis.call("FCALL f 0"), "renamed", "an identical library is kept");

    let import = ["import", url, "--delete", "--skip-unsupported", "--yes"];
    redis.call("FUNCTION FLUSH\nACL SETUSER default -function");
    cluster.ctl(&import).expect(0).prints("keeps its own function libraries: renamed");
    redis.call("ACL SETUSER default +function");
    cluster.ctl(&import).expect(0);
    assert_eq!(cluster.call("FUNCTION LIST"), "");
}

#[test]
fn target_keeps_no_old_version_of_skipped_data() {
    let redis = Redis::start(INSTALLED, "--proto-max-bulk-len 1mb");
    let (Some(redis), cluster) = (redis, Cluster::start(1)) else { return };
    let export = |more: &[&'static str]| [&["export", &redis.url, "--replace"], more].concat();
    redis.call(&load("own", "taken"));
    cluster.call(&(load("lib", "f") + "SET grows small\nSELECT 2\nSET grows small"));
    let following = cluster.follow(&export(&["--follow", "--skip-unsupported"]));
    cluster.call(&(load("lib", "taken") + "SELECT 2\nSETRANGE grows 1100000 x"));
    let output = following.cut_over();
    assert_eq!(redis.call("GET grows\nSELECT 2\nEXISTS grows"), "small OK 0");
    assert_eq!(redis.call("FUNCTION LIST LIBRARYNAME lib\nFCALL taken 0"), "own");
    output.prints("skipped keys and libraries: 2").never_prints("the target matches the source");

    redis.call("SELECT 2\nSET grows earlier");
    cluster
        .ctl(&export(&["--dry-run"]))
        .expect(7)
        .prints("--skip-unsupported deletes them from the target");
    cluster.ctl(&export(&[])).expect(2);
    assert_eq!(redis.call("SELECT 2\nGET grows"), "OK earlier");
    cluster.ctl(&export(&["--skip-unsupported"])).expect(0);
    assert_eq!(redis.call("SELECT 2\nEXISTS grows"), "OK 0");
}

/// Runs a proxy that imitates another version, and returns its URL. It reports the version stored in
/// the key `version`, and an expiry time for every set member named `brief`.
fn other_version(redis: SocketAddr) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(redis).unwrap();
            let (from, to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            thread::spawn(move || forward_requests(from, to));
            thread::spawn(move || io::copy(&mut server, &mut client));
        }
    });
    url
}

fn forward_requests(mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
    const INFO: &str = "local info = redis.call('INFO', unpack(ARGV)) \
        return (info:gsub('redis_version:[%d.]+', redis.call('GET', 'version')))";
    const DEADLINES: &str = "assert(ARGV[2] == 'MEMBERS') local all = {} \
        for i = 1, ARGV[3] do all[i] = ARGV[3 + i] == 'brief' and 9999999999999 or -1 end return all";
    let (mut input, mut piece) = (BytesMut::new(), [0; 4_096]);
    while let Ok(length @ 1..) = client.read(&mut piece) {
        input.extend(&piece[..length]);
        let mut output = BytesMut::new();
        while let Some(Reply::Array(request)) = resp::take(&mut input).unwrap() {
            let mut words = Vec::from_iter(request.iter().map(|word| match word {
                Reply::Bulk(bytes) => &bytes[..],
                other => panic!("{other:?} is not a bulk string"),
            }));
            for (name, script) in [("INFO", INFO), ("SPEXPIRETIME", DEADLINES)] {
                if words[0] == name.as_bytes() {
                    words.splice(..1, ["EVAL_RO", script, "0"].map(str::as_bytes));
                }
            }
            resp::encode(&mut output, &words);
        }
        server.write_all(&output)?;
    }
    server.shutdown(Shutdown::Both)
}

#[test]
fn source_newer_than_the_tested_versions_is_rejected_unless_allowed() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(1)) else { return };
    let url = other_version(redis.address);
    let import = |version: &str, option| {
        redis.call(&format!("SET version \"{version}\""));
        cluster.ctl(&["import", &url, option])
    };
    let valkey = |version| format!(r"redis_version:7.2.4\r\nvalkey_version:{version}");
    import("redis_version:8.12.9", "--dry-run").expect(0).never_prints("only tested");
    import(&valkey("9.2.3"), "--dry-run").expect(0).never_prints("only tested");
    import(&valkey("10.0.0"), "--dry-run").expect(7).prints("Valkey 10.0.0, but migration is only");
    import("redis_version:8.14.0", "--yes").expect(7).prints("--allow-newer-source");
    assert_eq!(cluster.call("DBSIZE"), "0");
    let output = import("redis_version:8.14.0", "--allow-newer-source").expect(0);
    output.prints("Redis 8.14.0, but migration is only tested");
}

#[test]
fn source_whose_scripts_ignore_the_block_is_not_reported_as_blocked() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(1)) else { return };
    let url = other_version(redis.address);
    let import = ["import", &url, "--follow", "--yes"];
    let dry_run = |version: &str| {
        redis.call(&format!("SET version redis_version:{version}"));
        cluster.ctl(&[&import[..], &["--dry-run"]].concat())
    };
    dry_run("6.2.6").expect(0).prints("except those of scripts");
    let output = cluster.follow(&import).cut_over();
    unblock(&output, None);
    output.prints("now rejects writes, except those of scripts");
    cluster.call("FLUSHALL");

    let mut following = cluster.follow(&import);
    redis.call("EVAL return 0");
    following.press_enter();
    following.end().expect(7).prints("ignore the block").never_prints("now rejects writes");
    dry_run("6.0.16").expect(7).prints("--no-block-source");
    for version in ["6.0.17", "6.2.7"] {
        dry_run(version).expect(0).never_prints("ignore the block");
    }
}

#[test]
fn set_whose_members_expire_is_not_copied_without_their_deadlines() {
    let (Some(redis), cluster) = (Redis::start(INSTALLED, ""), Cluster::start(1)) else { return };
    let url = other_version(redis.address);
    redis.call("SET version redis_version:8.12.0\nSADD plain a b\nSADD bans a brief");
    let reason = "\"bans\": the target does not support set member expiry";
    let import = |more: &[&str]| cluster.ctl(&[&["import", &url], more].concat());
    import(&[]).expect(2).prints(reason);
    import(&["--dry-run"]).expect(7).prints(reason);
    import(&["--skip-unsupported", "--yes"]).expect(0).prints(reason);
    assert_eq!(cluster.call("SCARD plain\nEXISTS bans"), "2 0");
}
