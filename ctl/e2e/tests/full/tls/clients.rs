//! Tests unmodified Redis clients, `call` and `import` against nodes that require TLS.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use super::{Encrypted, PASSWORD, issue};
use crate::clients::{
    ClientProcess, has_redis_cli, has_ruby_redis, node_js, path_of, python, script,
};
use crate::lab_harness::CommandOutput;
use e2e::binaries::paxosctl_binary;
use test_support::wait::blocking::eventually;

#[tokio::test]
async fn client_libraries_work_with_rediss() {
    let mut site = Encrypted::start(3).await;
    let follower = site.cluster.follower_addresses().await.remove(0);
    let scripts = [
        ("redis-py", python().map(|python| script(python, "redis_py_tls.py"))),
        ("node-redis", node_js(&path_of("node_redis_tls.js"))),
        ("ruby-redis", has_ruby_redis().then(|| script("ruby", "ruby_redis_tls.rb"))),
    ];
    for (name, command) in scripts {
        let Some(mut command) = command else { continue };
        command.arg(&site.ca).args([PASSWORD, &follower]);
        assert_eq!(ClientProcess::start(name, command).result().await, "ok", "{name}");
    }
    if has_redis_cli() {
        let run = |scheme: &str| {
            let mut cli = Command::new("redis-cli");
            cli.env("REDISCLI_AUTH", PASSWORD).arg("--cacert").arg(&site.ca);
            cli.args(["-c", "-u", &format!("{scheme}://{follower}"), "SET", "k", "v"]);
            CommandOutput::of(cli.output().unwrap())
        };
        assert_eq!(run("rediss").expect(0).stdout, "OK\n");
        run("redis").prints("this port accepts only TLS");
    }
}

/// Runs `paxosctl` with an inventory that lists only the first node, and has the line `security` in
/// its `[security]` section.
fn ctl(site: &Encrypted, security: &str, args: &[&str]) -> CommandOutput {
    let address = site.cluster.nodes[0].listen.client;
    let text = format!(
        "schema = 1\ncluster.name = \"local\"\n[security]\n{security}\n\
         [[host]]\nname = \"n1\"\nid = 1\naddress = \"{}\"\nclient_port = {}\n",
        address.ip(),
        address.port()
    );
    fs::write(site.cluster.dir.path().join("mine.toml"), text).unwrap();
    let mut command = Command::new(paxosctl_binary());
    command.current_dir(&site.cluster.dir).args(["-i", "mine.toml"]).args(args);
    CommandOutput::of(
        command.env("PAXOS_USER", "app").env("PAXOS_PASSWORD", PASSWORD).output().unwrap(),
    )
}

#[tokio::test]
async fn call_and_import_verify_the_certificates() {
    let site = Encrypted::start(1).await;
    let directory = site.cluster.dir.path();
    let tls = "tls = { ca = \"ca.pem\", ca_key = \"elsewhere.key\" }";
    ctl(&site, tls, &["call", "PING"]).expect(0).prints("PONG");
    ctl(&site, "", &["call", "PING"]).prints("this port accepts only TLS");
    ctl(&site, "tls.ca = \"ca.pem\"", &["call", "PING"]).expect(2).prints("tls needs two files");
    let other = "tls = { ca = \"other.pem\", ca_key = \"other.key\", allow_plain = true }";
    ctl(&site, other, &["up", "--new-ca"]).expect(0).prints("created a CA");
    ctl(&site, other, &["up", "--new-ca"]).expect(7).prints("other.pem already exists");
    ctl(&site, other, &["call", "PING"]).expect(5).prints("not signed by a trusted CA");

    if !has_redis_cli() || Command::new("redis-server").arg("--version").output().is_err() {
        return crate::skipped("import, because there is no redis-server");
    }
    let pair = issue(directory, "127.0.0.1", 0);
    fs::write(directory.join("redis.pem"), pair.chain.to_pem() + &pair.key.to_pem()).unwrap();
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let options = format!(
        "--bind 127.0.0.1 --port 0 --tls-port {port} --tls-cert-file redis.pem --tls-key-file \
         redis.pem --tls-auth-clients no --tls-protocols TLSv1.2"
    );
    let mut server = Command::new("redis-server");
    server.current_dir(directory).args(options.split(' '));
    let _server = ClientProcess::start("redis-server", server);
    eventually("Redis accepts connections", || TcpStream::connect(("127.0.0.1", port)).ok());
    let url = format!("rediss://127.0.0.1:{port}");
    let mut cli = Command::new("redis-cli");
    cli.arg("--cacert").arg(&site.ca).args(["-u", &url, "SET", "city", "Gouda"]);
    CommandOutput::of(cli.output().unwrap()).prints("OK");

    ctl(&site, tls, &["import", &url]).prints("not signed by a trusted CA").prints("--cacert");
    let import = ["import", &url, "--redis-ca", "ca.pem"];
    ctl(&site, other, &import).prints("the TLS handshake failed");
    ctl(&site, tls, &import).expect(0).prints("compared 1 key");
    ctl(&site, tls, &["call", "GET", "city"]).expect(0).prints("Gouda");
}
