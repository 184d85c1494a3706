//! Tests what `paxosctl logs` shows about recent activity.

use std::process::Command;

use test_support::wait::blocking::eventually;

use crate::clients::has_redis_cli;
use crate::migration::servers::Cluster;

/// Waits until the log lines that contain `text` account for `count` writes, and returns them.
fn lines_about(cluster: &Cluster, text: &str, count: u32) -> Vec<String> {
    let count_in = |line: &str| line.rsplit_once("count=").unwrap().1.parse::<u32>().unwrap();
    eventually(&format!("{count} times {text}"), || {
        let lines = cluster.ctl(&["logs", "--lines", "9999", "--grep", text]).expect(0).stdout;
        let is_complete = lines.lines().map(count_in).sum::<u32>() == count;
        is_complete.then(|| lines.lines().map(str::to_owned).collect())
    })
}

#[test]
fn flushes_and_slow_writes_are_logged_with_their_user_even_in_a_flood() {
    if !has_redis_cli() {
        return crate::skipped("slow write logging, because redis-cli is not installed");
    }
    let cluster = Cluster::start(1);
    cluster.call("CONFIG SET slowlog-log-slower-than -1\nINCR secret\nFLUSHALL");
    lines_about(&cluster, "flush databases=all user=\"default\" command=FLUSHALL took_ms=", 1);
    lines_about(&cluster, "slow write", 0);

    let added = cluster.ctl(&["user", "add", "ann", "--yes", "-o", "json"]).expect(0).json();
    let password = added["password"].as_str().unwrap();
    let call = |lines: &str| cluster.call(&format!("AUTH ann {password}\n{lines}"));
    // With this many clients, the gateway multiplexes them over shared upstream connections.
    let flood = |command: &str| {
        let port = cluster.gateway().port();
        let words = format!("-p {port} --user ann -a {password} -c 50 -n 500 {command}");
        let output = Command::new("redis-benchmark").args(words.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    call("CONFIG SET slowlog-log-slower-than 0");
    flood("SET secret secret");
    call("MULTI\nSET secret 1\nFLUSHDB\nEXEC");
    call("EVAL \"redis.call('SELECT', 3) redis.call('FLUSHDB')\" 1 secret");
    flood("FLUSHALL");
    assert!(call("CLIENT LIST").contains("gateway-shared"));
    lines_about(&cluster, "flush databases=0 user=\"ann\" command=MULTI", 1);
    lines_about(&cluster, "flush databases=3 user=\"ann\" command=EVAL", 1);
    for text in ["slow write user=\"ann\" command=SET", "flush databases=all user=\"ann\""] {
        assert!(lines_about(&cluster, text, 500).len() < 500);
    }
    assert_eq!(cluster.ctl(&["logs", "--grep", "secret"]).expect(0).stdout, "");
}

#[test]
fn since_accepts_durations_and_timestamps_and_reports_omitted_lines() {
    let cluster = Cluster::start(1);
    for _ in 0..3 {
        cluster.ctl(&["call", "FLUSHALL"]).expect(0);
    }
    let all = lines_about(&cluster, "flush databases", 3);
    let since = |time: &str, lines| {
        cluster.ctl(&["logs", "--grep", "flush databases", "--since", time, "--lines", lines])
    };
    let time = all[1].split(' ').nth(1).unwrap();
    let words = time.replace(['T', 'Z'], " ");
    for time in [time, &format!("{words}UTC"), &format!("{words}+0000 UTC")] {
        let output = since(time, "2").expect(0).never_prints("more lines");
        assert_eq!(Vec::from_iter(output.stdout.lines()), all[1..], "{time}");
    }
    for time in ["1h", "1d", "2d2h", &format!("{words}+0100 CET")] {
        let output = since(time, "1").expect(0).prints("n1 has more lines since that time");
        assert_eq!(output.stdout.trim_end(), all[2]);
    }
    since("yesterday", "1").expect(2).prints("expected a time such as 14:05");
    since("2999-01-01T00:00Z", "1").expect(2).prints("in the future");
}
