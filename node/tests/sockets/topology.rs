//! Tests what nodes report to clients about themselves and the leader.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::process::Command;

use super::{Cluster, ask, text, wait_for_leader};
use crate::processes::Site;
use test_support::wait::blocking::until;

/// Returns nine free addresses on `::1`, or `None` if the machine has no IPv6.
fn free_addresses() -> Option<Vec<SocketAddr>> {
    let listener = || TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).ok();
    let listeners = (0..9).map(|_| listener()).collect::<Option<Vec<_>>>()?;
    Some(listeners.iter().map(|listener| listener.local_addr().unwrap()).collect())
}

/// Client libraries load a script once, call it in transactions, and wait for a replica after
/// taking a lock.
#[test]
#[ignore = "slow"]
fn script_survives_a_failover_and_wait_finds_a_replica() {
    let mut cluster = Cluster::start(Site::format());
    let loaded = text(cluster.leader_address(), "SCRIPT LOAD \"return redis.call('incr', 'n')\"");
    let sha = loaded.lines().nth(1).unwrap().to_owned();
    cluster.nodes[cluster.leader as usize - 1] = None;
    let follower = cluster.client_address(cluster.follower());
    until("a new leader", || text(follower, "SET lock me") == "+OK\r\n");
    let requests = format!("MULTI\r\nEVALSHA {sha} 0\r\nEXEC\r\nWAIT 1 100\r\nWAITAOF 1 1 100");
    assert_eq!(text(follower, &requests), "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n:1\r\n*2\r\n:1\r\n:1\r\n");
    let requests = "MULTI\r\nEVAL \"return redis.call('incr', 'n')\" 0\r\nEXEC";
    assert_eq!(text(follower, requests), "+OK\r\n+QUEUED\r\n*1\r\n:2\r\n");
}

/// A node was restarted with different ports in `node.toml`, so its peers cannot reach it. The node
/// logs a warning until `member move` announces the new ports to the cluster.
#[test]
#[ignore = "slow"]
fn node_with_new_ports_logs_a_warning_until_it_is_moved() {
    let mut cluster = Cluster::start(Site::format());
    let moved = cluster.leader;
    let index = moved as usize - 1;
    let previous = cluster.client_address(moved);
    let listen = &mut cluster.site.configs[index].listen;
    for address in [&mut listen.client, &mut listen.peer, &mut listen.http] {
        address.set_port(address.port() + 100);
    }
    let listen = listen.clone();
    cluster.site.write_config(moved);
    cluster.nodes[index] = None;
    cluster.nodes[index] = Some(cluster.site.start(moved, &[]));
    let process = cluster.nodes[index].as_ref().unwrap();
    let warning =
        format!("listen.client = \"{}\", but the cluster has {previous} on record", listen.client);
    until("a warning", || process.stderr_log().contains(&warning));
    assert!(process.stderr_log().contains("paxosctl up"), "{}", process.stderr_log());

    let leader = wait_for_leader(&cluster.site);
    assert_ne!(leader, moved);
    let [id, peer, client, http] = [
        moved.to_string(),
        listen.peer.to_string(),
        listen.client.to_string(),
        listen.http.to_string(),
    ];
    let words = ["admin", "member", "move", &id, &peer, &client, &http];
    until("the change in the log", || {
        cluster.site.run_command(wait_for_leader(&cluster.site), &words).status.success()
    });
    until("the moved node as leader", || {
        let leader = wait_for_leader(&cluster.site);
        leader == moved || {
            cluster.site.run_command(leader, &["admin", "transfer", &id]);
            false
        }
    });
    let other = cluster.client_address(moved % 3 + 1);
    let expect = format!("{client}@{} master ", listen.peer.port());
    until("the new port as the master", || text(other, "CLUSTER NODES").contains(&expect));
}

/// These tests need the same leader throughout, but one slow fsync can cause a leader change. Other
/// tests could also take the free ports on `::1`.
mod alone_on_machine {
    use super::*;

    /// Each node must look like a master to plain clients and Sentinel clients, and must report the
    /// leader to cluster clients and Sentinel clients.
    #[test]
    #[ignore = "needs an idle machine"]
    fn follower_serves_plain_cluster_and_sentinel_clients_on_one_port() {
        let mut cluster = Cluster::start(Site::format());
        let (leader, follower) =
            (cluster.leader_address(), cluster.client_address(cluster.follower()));
        let has = |command: &str, parts: &[&str]| {
            let reply = text(follower, command);
            assert!(parts.iter().all(|part| reply.contains(part)), "{command}: {reply}");
        };
        has("INFO", &["redis_mode:standalone", "cluster_enabled:0", "role:master", "loading:0"]);
        has("HELLO 3", &["mode\r\n$10\r\nstandalone", "role\r\n$6\r\nmaster"]);
        has("ROLE", &["*3\r\n$6\r\nmaster"]);
        let requests = "READONLY\r\nSET k v\r\nGET k\r\nREADWRITE";
        assert_eq!(text(follower, requests), "+OK\r\n+OK\r\n$1\r\nv\r\n+OK\r\n");

        let host = leader.ip().to_string();
        let host = format!("${}\r\n{host}\r\n", host.len());
        has("CLUSTER SLOTS", &[&format!(":16383\r\n*4\r\n{host}:{}\r\n", leader.port())]);
        has("CLUSTER NODES", &[&format!("{leader}@{} master ", leader.port() + 1), "myself,slave"]);
        let master = || text(follower, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        let named = |address: SocketAddr| format!("*2\r\n{host}$4\r\n{}\r\n", address.port());
        assert_eq!(master(), named(leader));
        let others: Vec<u32> = (1..=3).filter(|id| *id != cluster.follower()).collect();
        for id in &others {
            let port = cluster.client_address(*id).port();
            has(
                "SENTINEL SENTINELS mymaster",
                &["*2\r\n*10\r\n", &format!("port\r\n$4\r\n{port}")],
            );
        }

        others.iter().for_each(|id| cluster.nodes[*id as usize - 1] = None);
        until("no master", || master() == "*-1\r\n");
    }

    /// With the `redirect` setting, a follower redirects clients to the leader instead of serving
    /// them. In a redirection, Redis writes IPv6 addresses without brackets, such as
    /// `MOVED 12182 ::1:6379`. Clients split the address at the last colon.
    #[test]
    #[ignore = "needs an idle machine"]
    fn ipv6_addresses_have_no_brackets_in_redirections() {
        let Some(addresses) = free_addresses() else {
            return eprintln!("skipped: this machine has no IPv6");
        };
        let mut site = Site::format_at(|index| addresses[index]);
        site.configs.iter_mut().for_each(|config| config.behaviour.redirect = true);
        let cluster = Cluster::start(site);
        let port = cluster.leader_address().port();
        assert!(text(cluster.leader_address(), "INFO").contains("cluster_enabled:1"));
        let follower = cluster.client_address(cluster.follower());
        assert_eq!(ask(follower, b"GET foo\r\n").unwrap(), format!("-MOVED 12182 ::1:{port}\r\n"));

        let follower_port = follower.port().to_string();
        let args = ["-c", "-h", "::1", "-p", &follower_port, "SET", "foo", "bar"];
        match Command::new("redis-cli").args(args).output() {
            Ok(output) => assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), "OK"),
            Err(error) => eprintln!("skipped: cannot run redis-cli: {error}"),
        }
    }
}
