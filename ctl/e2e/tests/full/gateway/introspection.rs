//! Tests that `CLIENT LIST`, `INFO` and related commands cover the clients of all gateways.

use std::process::{Command, Stdio};

use test_support::wait::blocking::until;

use super::process::{Client, Gateway};
use super::{gateway_at_leader, until_blocked};
use crate::make_target::free_base_port;
use crate::skipped;
use e2e::local_cluster::{APP, TIMEOUT, User, admin, start, start_with_users};

const LIMITED_PASSWORD: &str = "fedcba9876543210fedcba9876543210fedcba9876543210fedcba9876543210";

pub(super) fn reply_to(client: &mut Client, command: &str) -> String {
    client.send(&format!("{command}|PING"));
    client.read_through("+PONG")
}

/// Returns a field of the client with this name, or `None` unless it is listed exactly once.
fn field_of(operator: &mut Client, name: &str, prefix: &str) -> Option<String> {
    let list = reply_to(operator, "CLIENT LIST");
    let lines = Vec::from_iter(
        list.split(['\n', '|']).filter(|line| line.contains(&format!(" name={name} "))),
    );
    let [line] = lines[..] else { return None };
    line.split(' ').find_map(|field| field.strip_prefix(prefix)).map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread")]
async fn client_commands_cover_idle_and_blocked_clients_of_another_gateway() {
    let limited = User { name: "limited", password: LIMITED_PASSWORD, rules: "~* +@read +ping" };
    let mut cluster = start_with_users(3, &[APP, limited]).await;
    let (first_leader, workers) = gateway_at_leader(&mut cluster, "").await;
    let (_, other) = gateway_at_leader(&mut cluster, "").await;
    let mut operator = other.connect_authenticated();
    let mut clients: [Client; 10] = std::array::from_fn(|_| workers.connect_authenticated());
    for (index, client) in clients.iter_mut().enumerate() {
        client.call(&format!("CLIENT SETNAME worker{index}"), "+OK");
        if index < 5 {
            client.send("BZPOPMIN jobs 0");
        }
    }
    until_blocked(&cluster, 5).await;
    let await_all = |operator: &mut Client| {
        until("all clients are listed", || {
            reply_to(operator, "CLIENT LIST").matches(" name=worker").count() == 10
                && reply_to(operator, "INFO clients").contains("|blocked_clients:5|")
        });
    };

    let leader = first_leader % 3 + 1;
    until("the leadership is transferred", || {
        (1..=3).any(|at| admin(&cluster, at, &format!("transfer {leader}")).is_ok())
    });
    let at_leader = format!("id={leader}");
    until("the operator uses the new leader", || {
        reply_to(&mut operator, "CLIENT INFO").contains(&at_leader)
    });
    await_all(&mut operator);
    let mut intruder = other.connect();
    intruder.call(&format!("AUTH limited {LIMITED_PASSWORD}"), "+OK");
    assert!(reply_to(&mut intruder, "CLIENT KILL TYPE normal").starts_with("-NOPERM"));

    let id_of = |operator: &mut Client, name| {
        test_support::wait::blocking::eventually("the client is listed", || {
            field_of(operator, name, "id=")
        })
    };
    let id = id_of(&mut operator, "worker0");
    operator.call(&format!("CLIENT UNBLOCK {id}"), ":1");
    clients[0].expect("*-1");
    clients[0].send("BZPOPMIN jobs 0");

    cluster.node(first_leader).pause();
    await_all(&mut operator);
    cluster.node(first_leader).resume();
    cluster.wait_until_caught_up(TIMEOUT).await.unwrap();
    cluster.node(leader).kill();
    await_all(&mut operator);

    let id = id_of(&mut operator, "worker9");
    operator.call(&format!("CLIENT KILL ID {id}"), ":1");
    let [others @ .., killed] = clients;
    killed.expect_eof();
    assert!(reply_to(&mut operator, "CLIENT KILL TYPE normal").starts_with(':'));
    for client in others {
        client.expect_eof();
    }
}

#[tokio::test]
#[ignore = "needs redis_exporter"]
async fn redis_exporter_works_through_a_gateway() {
    let cluster = start(1, |_| {}).await;
    let gateway = Gateway::start(&cluster.client_addresses()[0]);
    gateway.connect().call("SET k v EX 999|GET k", "+OK|$1|v");
    let address = format!("127.0.0.1:{}", free_base_port());
    let mut command = Command::new("prometheus-redis-exporter");
    command
        .arg(format!("-redis.addr={}", gateway.address()))
        .arg(format!("-web.listen-address={address}"));
    command.args(["-export-client-list", "-check-keys=k"]).stderr(Stdio::piped());
    let Ok(mut exporter) = command.spawn() else {
        return skipped("redis_exporter is not installed (Debian: prometheus-redis-exporter)");
    };
    until("the exporter listens", || std::net::TcpStream::connect(&address).is_ok());
    let metrics = monitoring::http::get(&address, "/metrics", TIMEOUT).await.unwrap().text;
    exporter.kill().unwrap();
    let log = String::from_utf8(exporter.wait_with_output().unwrap().stderr).unwrap();
    assert!(!log.contains("level=error"), "{log}");
    for sample in [
        "redis_up 1",
        r#"redis_commands_total{cmd="set"} 1"#,
        r#"redis_db_keys_expiring{db="db0"} 1"#,
        "redis_keyspace_hits_total ",
        "redis_connected_clients ",
        "redis_connected_clients_details{",
        "redis_memory_max_bytes ",
        r#"redis_key_size{db="db0",key="k"} 1"#,
    ] {
        assert!(metrics.contains(&format!("\n{sample}")), "{sample} is not in {metrics}");
    }
}
