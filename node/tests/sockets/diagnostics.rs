//! Tests the commands that tools use to monitor and manage a node's clients.

use std::io::{Read, Write};

use super::{Cluster, ask, connect, read_line, text};
use crate::processes::Site;
use test_support::wait::blocking::until;

#[test]
#[ignore = "slow"]
fn monitor_on_a_follower_shows_all_writes_and_local_reads_but_no_password() {
    let cluster = Cluster::start(Site::format());
    let follower = cluster.client_address(cluster.follower());
    assert!(text(follower, "GET first").starts_with("$-1"));
    let mut monitor = connect(follower);
    monitor.write_all(b"MONITOR\r\nGET k\r\n").unwrap();
    assert_eq!(read_line(&mut monitor), "+OK\r\n");
    assert!(read_line(&mut monitor).starts_with("-ERR a monitor cannot run 'get'"));

    text(cluster.leader_address(), "GET elsewhere\r\nSET k 1");
    // The `GET` after `INCR` is executed twice, once to measure its cost and once in the write's
    // batch, but the monitor must show it only once.
    for requests in ["GET k", "INCR k\r\nGET k", "AUTH app secret", "MULTI\r\nDISCARD"] {
        text(follower, requests);
    }
    let leader = format!(r#"[0 n{}:0] "SET" "k" "1""#, cluster.leader);
    let (get, auth) = (r#""GET" "k""#, r#""AUTH" "(redacted)" "(redacted)""#);
    for end in [&leader, get, r#""INCR" "k""#, get, auth, r#""multi""#, r#""DISCARD""#] {
        let line = read_line(&mut monitor);
        assert!(line.trim_end().ends_with(end), "{line} instead of {end}");
    }
}

#[test]
#[ignore = "slow"]
fn monitor_that_does_not_read_is_closed() {
    let cluster = Cluster::start(Site::format());
    let leader = cluster.leader_address();
    let mut monitor = connect(leader);
    monitor.write_all(b"MONITOR\r\n").unwrap();
    assert_eq!(read_line(&mut monitor), "+OK\r\n");
    let echoes = format!("ECHO {}\r\n", "\u{1}".repeat(50_000)).repeat(10);
    until("a closed monitor", || {
        text(leader, &echoes);
        text(leader, "INFO stats").contains("evicted_clients:1")
    });
    monitor.read_to_end(&mut Vec::new()).expect("the connection is closed");
}

#[test]
#[ignore = "slow"]
fn info_and_slowlog_count_what_the_node_has_executed() {
    let cluster = Cluster::start(Site::format());
    let leader = cluster.leader_address();
    text(leader, "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 2");
    let slow = text(leader, "CONFIG SET requirepass secret\r\nSLOWLOG GET 1");
    assert!(slow.contains("(redacted)") && !slow.contains("secret"), "{slow}");
    text(leader, "CONFIG RESETSTAT");
    text(leader, "SET k v EX 1000\r\nSET short v PX 1\r\nMGET k k none\r\nINCR k\r\nGET");
    let slow = text(leader, "SLOWLOG GET");
    assert!(slow.starts_with("*2\r\n") && slow.contains("INCR") && slow.contains("MGET"), "{slow}");
    until("an expired key", || text(leader, "INFO").contains("expired_keys:1\r\n"));
    let info = text(leader, "INFO all");
    for part in [
        "keyspace_hits:2\r\nkeyspace_misses:1\r\n",
        "total_error_replies:2\r\n",
        "cmdstat_set:calls=2,",
        "cmdstat_get:calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0",
        "rejected_calls=0,failed_calls=1",
        "errorstat_ERR:count=2",
        "db0:keys=2,expires=1,avg_ttl=9",
        "used_cpu_user:",
    ] {
        assert!(info.contains(part), "{part}: {info}");
    }
    assert!(!info.contains("used_memory_rss:0"), "{info}");
    let bytes = |name| info.lines().find_map(|it| it.strip_prefix(name)?.parse::<f64>().ok());
    let percent = 100.0 * bytes("used_memory:").unwrap() / bytes("used_memory_peak:").unwrap();
    assert!(info.contains(&format!("used_memory_peak_perc:{percent:.2}%")), "{info}");
}

#[test]
#[ignore = "slow"]
fn read_whose_reply_exceeds_the_memory_for_all_clients_gets_an_error() {
    let mut site = Site::format();
    site.configs.iter_mut().for_each(|config| config.behaviour.clients_bytes_max = 4 << 20);
    let cluster = Cluster::start(site);
    text(cluster.leader_address(), "SETRANGE b 1000000 x");
    let reply = text(cluster.leader_address(), "MGET b b b b b");
    assert!(reply.starts_with("-ERR the reply would have more than 4194304"), "{reply:.80}");
}

#[test]
#[ignore = "slow"]
fn client_reply_suppresses_replies_and_client_kill_closes_connections() {
    let cluster = Cluster::start(Site::format());
    let follower = cluster.client_address(cluster.follower());
    let requests = "CLIENT REPLY OFF\r\nINCR n\r\nGET n\r\nNOSUCH\r\nCLIENT REPLY ON\r\n\
                    CLIENT REPLY SKIP\r\nINCR n\r\nINCR n";
    assert_eq!(text(follower, requests), "+OK\r\n:3\r\n");

    let mut victim = connect(follower);
    victim.write_all(b"CLIENT ID\r\n").unwrap();
    let id = read_line(&mut victim);
    let kill = format!("CLIENT KILL ID {}", &id[1..]);
    assert_eq!(ask(follower, kill.as_bytes()).unwrap(), ":1\r\n");
    assert_eq!(read_line(&mut victim), "");
    assert_eq!(ask(follower, kill.as_bytes()).unwrap(), ":0\r\n");
    // A client that kills its own connection gets its reply first.
    let replies = text(follower, "CLIENT KILL TYPE normal SKIPME no\r\nPING");
    assert!(replies.starts_with(':') && !replies.contains("PONG"), "{replies}");
}

#[test]
#[ignore = "slow"]
fn client_list_shows_watched_keys_and_maxage_closes_only_old_connections() {
    let cluster = Cluster::start(Site::format());
    let follower = cluster.client_address(cluster.follower());
    let mut old = connect(follower);
    old.write_all(b"CLIENT NO-TOUCH ON\r\nWATCH a b a\r\n").unwrap();
    assert_eq!(read_line(&mut old) + &read_line(&mut old), "+OK\r\n+OK\r\n");
    assert_eq!(text(follower, "CLIENT KILL MAXAGE 900"), ":0\r\n");
    let shown = text(follower, "CLIENT LIST\r\nINFO clients");
    for part in [" flags=T ", " watch=2 ", "watching_clients:1\r\n"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    until("an old connection", || {
        !text(follower, "CLIENT KILL MAXAGE 1\r\nCLIENT LIST").contains(" flags=T ")
    });
    assert_eq!(read_line(&mut old), "");
}

#[test]
#[ignore = "slow"]
fn all_nodes_report_the_same_shard() {
    let cluster = Cluster::start(Site::format());
    let shard = text(cluster.leader_address(), "CLUSTER MYSHARDID");
    assert!(shard.starts_with("$40\r\n"), "{shard}");
    assert_eq!(text(cluster.client_address(cluster.follower()), "CLUSTER MYSHARDID"), shard);
}
