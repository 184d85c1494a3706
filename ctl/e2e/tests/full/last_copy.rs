//! Tests a forked history with real nodes: the cluster resumes from a stale disk while the only
//! node that has the newest writes is down. When that node returns, it saves its state to a file,
//! from which the operator recovers the lost writes by following `last-copy.md`.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::process::{Command, Stdio};

use crate::inventory::paxosctl;
use crate::make_target::{checkout, free_base_port};
use ctl::local::{metric, spawn_child};
use e2e::binaries::{node_binary, paxosctl_binary};
use e2e::local_cluster::{TIMEOUT, TestCluster, call, copy_dir, start, status_of};
use monitoring::health::{ClusterStatus, Expectations, Health, evaluate};
use monitoring::sample::{Reading, Sample, Target, Via};
use redis_client::Client;
use redis_client::resp::Reply;
use test_support::wait::until;

const KEYS: i64 = 100;

async fn write(cluster: &TestCluster, prefix: &str, count: i64, value: &[u8]) {
    let mut client = Client::new(cluster.target(), 0);
    for number in 0..count {
        let key = format!("{prefix}:{number}");
        let reply = call(&mut client, &[b"SET", key.as_bytes(), value]).await;
        assert_eq!(reply, Reply::Simple("OK".into()));
    }
}

/// Returns a cluster with a forked history: n1 and n3 have continued without the acknowledged keys
/// `user:*`. n2, the only node that has those keys, has just been restarted.
async fn forked_cluster() -> TestCluster {
    let mut cluster = start(3, |spec| {
        // `paxosctl -i DIRECTORY` expects the nodes at this address.
        (spec.address, spec.base_port) = (Ipv4Addr::LOCALHOST.into(), free_base_port());
        spec.behaviour.snapshot_every_bytes = 1 << 20;
        spec.behaviour.segment_bytes = 64 << 10;
        spec.behaviour.window_bytes = 1 << 20;
        spec.behaviour.command_bytes_max = 16 << 10;
    })
    .await;
    let data = cluster.node(1).data_dir();
    let copy = data.with_file_name("copy");
    cluster.node(3).kill();
    cluster.node(1).kill();
    copy_dir(&data, &copy);
    cluster.node(1).start().unwrap();

    write(&cluster, "user", KEYS, b"acknowledged").await;
    cluster.node(1).kill();
    cluster.node(2).kill();
    fs::remove_dir_all(&data).unwrap();
    copy_dir(&copy, &data);

    cluster.node(1).start().unwrap();
    cluster.node(3).start().unwrap();
    write(&cluster, "later", 900, &[b'v'; 8 << 10]).await;
    cluster.node(3).kill();
    cluster.node(3).start().unwrap();
    status_of(&cluster, 3).await;

    cluster.node(2).start().unwrap();
    until("n1 is fenced", async || cluster.node(1).has_exited()).await;
    cluster
}

/// Waits until n2 has caught up, and returns the path of the file in which n2 saved its state from
/// before the fork.
async fn saved_file(cluster: &TestCluster) -> String {
    write(cluster, "last", 1, b"available").await;
    let slot = status_of(cluster, 3).await.applied_slot;
    until("n2 has caught up", async || status_of(cluster, 2).await.applied_slot >= slot).await;
    status_of(cluster, 2).await.last_copy_file.expect("n2 reports no saved state")
}

/// Returns the cluster status that `paxosctl status` would derive from the two running nodes.
async fn cluster_status(cluster: &TestCluster) -> ClusterStatus {
    let mut samples = Vec::new();
    for id in [2, 3] {
        let status = status_of(cluster, id).await;
        let target = Target { node: status.name.clone(), id, host: "".into(), http: "".into() };
        samples.push(Sample { target, outcome: Ok(Reading { status, via: Via::Http }) });
    }
    evaluate(&samples.into(), &Expectations::default())
}

/// Returns the arguments of the guide's command that starts with `paxosctl VERB`.
fn command_of_guide(verb: &str) -> String {
    let guide = fs::read_to_string(checkout().join("deploy/manual/recover.md")).unwrap();
    let mut commands = guide.lines().filter_map(|line| line.strip_prefix("paxosctl "));
    let command = commands.find(|command| command.starts_with(verb)).expect(verb);
    command.split(" #").next().unwrap().trim().replace('\'', "")
}

async fn existing_user_keys(cluster: &TestCluster) -> Reply {
    let keys = Vec::from_iter((0..KEYS).map(|number| format!("user:{number}")));
    let words =
        Vec::from_iter([&b"EXISTS"[..]].into_iter().chain(keys.iter().map(|it| it.as_bytes())));
    call(&mut Client::new(cluster.target(), 0), &words).await
}

#[tokio::test]
async fn keys_lost_in_a_fork_are_imported_from_the_saved_state() {
    let mut cluster = forked_cluster().await;
    let file = saved_file(&cluster).await;
    assert_eq!(existing_user_keys(&cluster).await, Reply::Integer(0));
    let http = cluster.spec.listen(2).http;
    assert_eq!(metric(http, "paxos_last_copy_saved").await, Some(1.0));
    let status = cluster_status(&cluster).await;
    assert_ne!(status.verdict, Health::Unavailable);
    let hint = status.problems.iter().map(ToString::to_string).find(|hint| hint.contains(&file));
    assert!(hint.is_some_and(|hint| hint.contains("may hold")), "{:?}", status.problems);

    // The operator moves the file to another machine. The warning clears without a restart.
    let home = tempfile::tempdir().unwrap();
    fs::copy(&file, home.path().join("last-copy.paxos")).unwrap();
    fs::remove_file(&file).unwrap();
    until("the warning clears", async || status_of(&cluster, 2).await.last_copy_file.is_none())
        .await;
    assert_eq!(metric(http, "paxos_last_copy_saved").await, Some(0.0));

    let port = free_base_port();
    let mut run = Command::new(paxosctl_binary());
    run.args(command_of_guide("run").split(' ')).args(["--base-port", &port.to_string()]);
    run.arg("--binary").arg(node_binary()).current_dir(&home);
    run.stdout(Stdio::null()).stderr(Stdio::null());
    let _run = spawn_child(run).unwrap();
    until("the gateway listens", async || TcpStream::connect(("127.0.0.1", port + 3)).is_ok())
        .await;
    cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    let import = command_of_guide("import")
        .replace("last-copy.paxos", home.path().join("last-copy.paxos").to_str().unwrap())
        .replace("mine.toml", cluster.dir.path().to_str().unwrap());
    paxosctl(&Vec::from_iter(import.split(' '))).expect(0);
    assert_eq!(existing_user_keys(&cluster).await, Reply::Integer(KEYS));
    let value = call(&mut Client::new(cluster.target(), 0), &[b"GET", b"user:99"]).await;
    assert_eq!(value, Reply::Bulk("acknowledged".into()));
}

/// n2 is killed just after it has rejected its stale peer, while it is still waiting for witnesses
/// and before its event loop has run. After a restart, it must still save its state to a file.
#[tokio::test]
async fn node_that_is_killed_right_after_the_rejection_still_saves_its_state() {
    let mut cluster = forked_cluster().await;
    cluster.node(2).kill();
    let snapshots = cluster.node(2).data_dir().join("snapshots");
    let names = Vec::from_iter(fs::read_dir(snapshots).unwrap().map(|it| it.unwrap().file_name()));
    // Accept either the stale-peer marker or the last-copy file, because on a busy machine the node
    // may write the latter before it is killed.
    let is_evidence = |name: &str| name == "stale-peer-1" || name.starts_with("last-copy-");
    assert!(names.iter().any(|name| is_evidence(name.to_str().unwrap())), "{names:?}");
    cluster.node(2).start().unwrap();
    let file = saved_file(&cluster).await;
    let checked = cluster.node(2).command(&format!("backup check {file}")).unwrap();
    let checked: api::backup::CheckedBackup = serde_json::from_str(&checked).unwrap();
    assert_eq!(checked.facts.keys, KEYS as u64);
}
