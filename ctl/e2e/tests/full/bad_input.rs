//! Tests invalid input on every port, as well as corrupt and full disks. A node must report a clear
//! error instead of using invalid input or corrupt data, keep serving other clients, and lose no
//! data.

mod full_disks;

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use crate::show;
use ctl::local::{LocalCluster, last_lines};
use e2e::binaries::node_binary;
use e2e::local_cluster::{
    APP, PASSWORD, TIMEOUT, TestCluster, User, call, copy_dir, current_leader, resident_bytes,
    start, start_with_users, status_of,
};
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use redis_client::Client;
use redis_client::resp::Reply;
use tempfile::TempDir;
use test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Sends `bytes` and returns the reply and whether the node closed the connection. Reads until the
/// node closes the connection or sends nothing for a few seconds.
async fn exchange(address: SocketAddr, bytes: &[u8]) -> (String, bool) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The write may fail, because a node may reject the input and close the connection before it
    // has read everything.
    let _ = stream.write_all(bytes).await;
    let mut reply = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        let timeout = if reply.is_empty() { TIMEOUT } else { Duration::from_secs(3) };
        match tokio::time::timeout(timeout, stream.read(&mut chunk)).await {
            Err(_) => return (String::from_utf8_lossy(&reply).into_owned(), false),
            Ok(Ok(0) | Err(_)) => return (String::from_utf8_lossy(&reply).into_owned(), true),
            Ok(Ok(count)) => reply.extend_from_slice(&chunk[..count]),
        }
    }
}

/// Writes and reads a key through the cluster, to check that other clients are served.
async fn assert_cluster_serves(cluster: &TestCluster, token: &str) {
    let mut client = Client::new(cluster.target(), 0);
    let key = format!("served:{token}");
    let stored = call(&mut client, &[b"SET", key.as_bytes(), token.as_bytes()]).await;
    assert_eq!(stored, Reply::Simple("OK".into()));
    let read = call(&mut client, &[b"GET", key.as_bytes()]).await;
    assert_eq!(read, Reply::Bulk(token.to_owned().into()));
}

/// Checks that the leader has not changed.
async fn assert_still_leader(cluster: &TestCluster, leader: u32) {
    until("the same leader", async || current_leader(cluster).await == Some(leader)).await;
}

#[tokio::test]
async fn malformed_requests_get_a_protocol_error() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let address = cluster.node(leader).listen.client;
    for bytes in [
        &b"*1\r\n+PING\r\n"[..],
        b"*x\r\n",
        b"*-7\r\n*3000000000\r\n",
        b"*1\r\n$-5\r\n",
        b"*1\r\n$abc\r\n",
        b"*2\r\n$4\r\nPING\r\n:5\r\n",
        b"*1\r\n$99999999999999999999\r\n",
    ] {
        let shown = bytes.escape_ascii().to_string();
        let (reply, closed) = exchange(address, bytes).await;
        assert!(reply.contains("-ERR Protocol error"), "the reply to {shown} was {reply:?}");
        assert!(closed, "{shown}: the node must close the connection");
    }
    let (reply, closed) = exchange(address, b"NOSUCHCOMMAND a b\r\nPING\r\n").await;
    assert!(reply.starts_with("-ERR unknown command") && reply.ends_with("+PONG\r\n"), "{reply}");
    assert!(!closed, "the node must not close the connection");
    assert_cluster_serves(&cluster, "malformed").await;
    assert_still_leader(&cluster, leader).await;
}

/// PITFALLS 42: a client announces a value of 512 MiB. The node must reject the command, and must
/// not allocate memory for the announced size.
#[tokio::test]
async fn header_of_512_mib_allocates_no_memory() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let address = cluster.node(leader).listen.client;
    let pid = cluster.node(leader).pid().unwrap();
    let before = resident_bytes(pid);
    let header = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\n";
    let mut held = Vec::new();
    for _ in 0..20 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(header).await.unwrap();
        let _ = stream.write_all(&[b'x'; 64 << 10]).await;
        held.push(stream);
    }
    assert_cluster_serves(&cluster, "huge").await;
    let grown = resident_bytes(pid).saturating_sub(before);
    assert!(grown < 256 << 20, "20 headers of 512 MiB made the node grow by {grown} bytes");
    let (reply, _) = exchange(address, header).await;
    assert!(reply.starts_with("-ERR"), "{reply:?}");
}

/// Many connections to the client, peer and HTTP ports send half a frame and then go silent. They
/// must not delay other clients.
#[tokio::test]
async fn incomplete_frames_delay_no_other_client() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let listen = cluster.node(leader).listen.clone();
    let mut held = Vec::new();
    for _ in 0..50 {
        for (address, half) in [
            (listen.client, &b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$10\r\nabc"[..]),
            (listen.peer, b"\0\0\0"),
            (listen.http, b"GET /met"),
        ] {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(half).await.unwrap();
            held.push(stream);
        }
    }
    assert_cluster_serves(&cluster, "half").await;
    // The node's HTTP endpoints still respond.
    status_of(&cluster, leader).await;
    assert_eq!(cluster.wait_until_caught_up(TIMEOUT).await.unwrap(), leader);
}

#[tokio::test]
async fn random_bytes_on_the_peer_port_cause_no_leader_change() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let ballot = status_of(&cluster, leader).await.ballot;
    let mut rng = SmallRng::seed_from_u64(82);
    for round in 0..60 {
        let node = round % 3 + 1;
        let mut bytes = vec![0; 1 + 97 * round as usize];
        rng.fill_bytes(&mut bytes);
        let mut stream = TcpStream::connect(cluster.node(node).listen.peer).await.unwrap();
        let _ = stream.write_all(&bytes).await;
    }
    assert_cluster_serves(&cluster, "random").await;
    assert_eq!(cluster.wait_until_caught_up(TIMEOUT).await.unwrap(), leader);
    assert_eq!(status_of(&cluster, leader).await.ballot, ballot, "the leader must not change");
}

/// Opens 10 000 idle connections. Other clients must still be served. The file descriptor limit is
/// raised to twice that number, because the node reserves some descriptors for other purposes.
#[tokio::test]
async fn clients_are_served_alongside_ten_thousand_idle_connections() {
    const IDLE: usize = 10_000;
    if !crate::allow_open_files(2 * IDLE as u64) {
        return;
    }

    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let address = cluster.node(leader).listen.client;
    let pid = cluster.node(leader).pid().unwrap();
    let before = resident_bytes(pid);
    let mut idle = Vec::with_capacity(IDLE);
    for _ in 0..IDLE {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    assert_cluster_serves(&cluster, "idle").await;
    let each = resident_bytes(pid).saturating_sub(before) / IDLE as u64;
    show(&format!("{IDLE} idle connections cost the node {each} bytes each"));
    // Check that a sample of the idle connections, spread from first to last, still works.
    for stream in idle.iter_mut().step_by(997) {
        stream.write_all(b"PING\r\n").await.unwrap();
        let mut reply = [0; 7];
        tokio::time::timeout(TIMEOUT, stream.read_exact(&mut reply)).await.unwrap().unwrap();
        assert_eq!(&reply, b"+PONG\r\n");
    }
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn connection_beyond_the_limit_gets_an_error() {
    let mut cluster = start(1, |spec| spec.behaviour.connections_max = 4).await;
    let address = cluster.node(1).listen.client;
    let mut held = Vec::new();
    for _ in 0..4 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"PING\r\n").await.unwrap();
        let mut reply = [0; 7];
        stream.read_exact(&mut reply).await.unwrap();
        held.push(stream);
    }
    let (reply, closed) = exchange(address, b"").await;
    assert!(reply.starts_with("-ERR max number of clients reached") && closed, "{reply:?}");
    drop(held);
    until("a new connection after others were closed", async || {
        exchange(address, b"PING\r\n").await.0 == "+PONG\r\n"
    })
    .await;
}

/// PITFALLS 66: the leader must accept a value at the size limit. It must reject a larger value
/// without proposing it.
#[tokio::test]
async fn value_above_the_limit_is_rejected_and_never_retried() {
    const MOST: usize = 1 << 20;
    let cluster = start(3, |spec| spec.behaviour.command_bytes_max = MOST as u64).await;
    let mut client = Client::new(cluster.target(), 0);
    let fits = vec![b'x'; MOST - 200];
    assert_eq!(call(&mut client, &[b"SET", b"big", &fits]).await, Reply::Simple("OK".into()));
    let result = client.call(&[b"SET", b"big", &vec![b'y'; MOST + 1]]).await;
    assert!(!matches!(result, redis_client::CommandResult::Done(_)), "{result:?}");
    assert_cluster_serves(&cluster, "too big").await;
    let mut client = Client::new(cluster.target(), 0);
    assert_eq!(call(&mut client, &[b"GET", b"big"]).await, Reply::Bulk(fits.into()));
}

#[tokio::test]
async fn commands_before_authentication_are_rejected() {
    let password = "c0ffee00c0ffee00c0ffee00c0ffee00c0ffee00c0ffee00c0ffee00c0ffee00";
    let mut cluster =
        start_with_users(3, &[APP, User { name: "reader", password, rules: "~* +@read" }]).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let address = cluster.node(leader).listen.client;

    let (reply, _) = exchange(address, b"SET k v\r\nGET k\r\nFLUSHALL\r\nCLUSTER NODES\r\n").await;
    let rejections: Vec<&str> = reply.lines().collect();
    assert!(rejections.iter().all(|line| line.starts_with("-NOAUTH")), "{reply}");
    assert_eq!(rejections.len(), 4, "{reply}");
    let (reply, _) = exchange(address, b"AUTH app wrong\r\nGET k\r\n").await;
    assert!(reply.starts_with("-WRONGPASS") && reply.contains("\r\n-NOAUTH"), "{reply}");
    // DESIGN §7: a node accepts only short commands before authentication.
    let long = [&b"*2\r\n$4\r\nAUTH\r\n$65536\r\n"[..], &vec![b'x'; 65536], b"\r\n"].concat();
    let (reply, closed) = exchange(address, &long).await;
    assert!(closed && !reply.starts_with('+'), "{reply}");

    let mut target = cluster.target();
    target.credentials = Some(("app".into(), PASSWORD.into()));
    let mut app = Client::new(target.clone(), 0);
    assert_eq!(call(&mut app, &[b"SET", b"k", b"v"]).await, Reply::Simple("OK".into()));
    target.credentials = Some(("reader".into(), password.into()));
    let mut reader = Client::new(target, leader as usize - 1);
    assert_eq!(call(&mut reader, &[b"GET", b"k"]).await, Reply::Bulk("v".into()));
    let rejected = redis_client::CommandResult::Rejected("NOPERM".into());
    assert_eq!(reader.call(&[b"SET", b"k", b"w"]).await, rejected);
    assert_eq!(call(&mut app, &[b"GET", b"k"]).await, Reply::Bulk("v".into()));
}

/// Starts the node, waits for it to exit with an error, and returns the tail of its output.
async fn refuses_to_start(cluster: &mut TestCluster, id: u32) -> String {
    let node = cluster.node(id);
    let _ = fs::remove_file(node.log_path());
    node.start().unwrap();
    until("the node exits", async || cluster.node(id).has_exited()).await;
    let node = cluster.node(id);
    let status = node.exit_status().expect("the node exited on its own");
    let output = last_lines(&node.log_path(), 10);
    assert!(!status.success(), "the exit code must not be 0: {output}");
    assert!(!output.contains("panicked"), "the node must exit with an error, not panic: {output}");
    output
}

/// PITFALLS 8, 9, 27, 58: a node must reject a data directory that is unreadable or belongs to
/// another node, while the other nodes keep running. Once the correct directory is restored, the
/// node must catch up.
#[tokio::test]
async fn wrong_data_directory_is_rejected() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let victim = leader % 3 + 1;
    let other = victim % 3 + 1;
    let data = cluster.node(victim).data_dir();
    let kept = data.with_file_name("kept");
    cluster.node(victim).kill();
    fs::rename(&data, &kept).unwrap();

    // First case: a directory that was never formatted.
    let output = refuses_to_start(&mut cluster, victim).await;
    assert!(output.contains("format") && output.contains(data.to_str().unwrap()), "{output}");

    // Second case: the data of another node. The id on the disk differs from the id in node.toml.
    copy_dir(&cluster.node(other).data_dir(), &data);
    let output = refuses_to_start(&mut cluster, victim).await;
    assert!(
        output.contains(&format!("{other}")) && output.contains(&format!("{victim}")),
        "{output}"
    );
    fs::remove_dir_all(&data).unwrap();

    // Third case: a file instead of a directory. (Missing permissions cannot be tested here,
    // because root may read everything.)
    fs::write(&data, b"somebody's file").unwrap();
    let output = refuses_to_start(&mut cluster, victim).await;
    assert!(output.contains(data.to_str().unwrap()), "{output}");
    assert_eq!(fs::read(&data).unwrap(), b"somebody's file", "the node must not change the file");
    fs::remove_file(&data).unwrap();

    // Fourth case: the node's own data, but with one flipped bit in the file `identity`.
    copy_dir(&kept, &data);
    let identity = data.join("identity");
    let mut bytes = fs::read(&identity).unwrap();
    bytes[10] ^= 1;
    fs::write(&identity, &bytes).unwrap();
    let output = refuses_to_start(&mut cluster, victim).await;
    assert!(output.contains("identity"), "{output}");
    assert_eq!(fs::read(&identity).unwrap(), bytes, "the node must not change the corrupt file");
    fs::remove_dir_all(&data).unwrap();

    assert_cluster_serves(&cluster, "wrong data").await;
    fs::rename(&kept, &data).unwrap();
    cluster.node(victim).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// PITFALLS 8 and 27: a node's disk was reformatted, so the node has forgotten its promises. Its
/// votes would be unsafe, so its peers must reject it.
#[tokio::test]
async fn reformatted_node_is_rejected_by_its_peers() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    assert_cluster_serves(&cluster, "before").await;
    let victim = leader % 3 + 1;
    cluster.node(victim).kill();
    let data = cluster.node(victim).data_dir();
    let kept = data.with_file_name("kept");
    fs::rename(&data, &kept).unwrap();
    cluster.node(victim).command("format").unwrap();
    cluster.node(victim).start().unwrap();
    // Wait long enough for many heartbeats. The rejected node may exit. If it is still running, it
    // must not know of a leader or any chosen entry.
    tokio::time::sleep(Duration::from_secs(2)).await;
    if let Some(status) = cluster.node(victim).status().await {
        assert_eq!(status.leader, None, "its peers accepted it: {status:?}");
        assert_eq!(status.chosen_slot, 0, "it received chosen entries");
    }
    assert_still_leader(&cluster, leader).await;
    assert_cluster_serves(&cluster, "with an impostor").await;
    cluster.node(victim).kill();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&kept, &data).unwrap();
    cluster.node(victim).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// PITFALLS 76: a node from another cluster runs at the address of one of this cluster's members.
/// Both sides must reject the peer connection.
#[tokio::test]
async fn node_of_another_cluster_is_rejected() {
    let mut cluster = start(3, |_| ()).await;
    let leader = cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    let victim = leader % 3 + 1;
    cluster.node(victim).kill();

    // The other cluster has the same addresses and node ids, but a different UUID and different
    // keys.
    let foreign_dir = TempDir::new().unwrap();
    let mut foreign_spec = cluster.spec.clone();
    foreign_spec.dir = foreign_dir.path().to_owned();
    let mut foreign = LocalCluster::prepare(foreign_spec).unwrap();
    foreign.node(victim).start().unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    // The foreign node is running, but knows of no leader and no chosen entry.
    let status = status_of(&foreign, victim).await;
    assert_eq!((status.leader, status.chosen_slot), (None, 0), "its peers accepted it");
    assert_still_leader(&cluster, leader).await;
    assert_cluster_serves(&cluster, "with a foreigner").await;
    foreign.node(victim).kill();

    cluster.node(victim).start().unwrap();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
}

/// `paxos-node` must reject an invalid settings file, and name the file in the error.
#[test]
fn invalid_settings_are_rejected_with_their_file_name() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("node.toml");
    for text in ["", "schema = 1\nnonsense = true\n", "not toml at all"] {
        fs::write(&path, text).unwrap();
        let mut node = std::process::Command::new(node_binary());
        let output = node.arg("--config").arg(&path).arg("--check").output().unwrap();
        let result = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{text:?} was accepted");
        assert!(result.contains("node.toml") && !result.contains("panicked"), "{result}");
    }
}
