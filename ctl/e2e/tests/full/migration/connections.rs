//! Tests that a migration can connect to a server in every way that redis-cli can.

use std::process::Command;

use tempfile::TempDir;

use super::servers::{Cluster, INSTALLED, Redis};
use crate::lab_harness::CommandOutput;

/// Creates certificates the way the Redis documentation does. None of them contains its server's
/// address. OpenSSL 3.0 issues `plain.crt` and `old.crt` as X.509 version 1, because they have no
/// extensions.
const CERTIFICATES: &str = "
new='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
sign() { openssl req -new $2 -subj /CN=$1 -keyout $1.key | openssl x509 -req -CA ca.crt -CAkey ca.key $3 -out $1.crt; }
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt
openssl req -x509 $new -subj /CN=ca -keyout other.key -out other.crt
echo subjectAltName=DNS:cache.test > named.cnf
sign plain '-newkey rsa:2048 -nodes'
sign old \"$new\" '-days -1'
sign named \"$new\" '-extfile named.cnf'
mkdir cas && cp ca.crt cas";

#[test]
fn server_requiring_client_certificates_is_read_and_each_error_names_its_flag() {
    let directory = TempDir::new().unwrap();
    let made =
        Command::new("sh").args(["-ec", CERTIFICATES]).current_dir(&directory).output().unwrap();
    if made.status.code() == Some(127) {
        return crate::skipped("a migration with TLS, because openssl is not installed");
    }
    CommandOutput::of(made).expect(0);
    let path = directory.path().display();
    let files = |name| format!("tls-cert-file {path}/{name}.crt tls-key-file {path}/{name}.key");
    let options = format!(
        "--tls-port 7381 --tls-ca-cert-file {path}/ca.crt --{}",
        files("plain").replace(" tls", " --tls")
    );
    let (Some(redis), cluster) = (Redis::start(INSTALLED, &options), Cluster::start(1)) else {
        return;
    };
    redis.call("SET city Gouda");
    let run = |scheme: &str, options: &str| {
        let url = format!("{scheme}://{}:7381", redis.address.ip());
        let mut command = cluster.command(&["import", &url, "--dry-run"]);
        CommandOutput::of(
            command.args(options.split_whitespace()).current_dir(&directory).output().unwrap(),
        )
    };
    let client =
        |options: &str| run("rediss", &format!("--cert plain.crt --key plain.key {options}"));
    run("redis", "").expect(4).prints("use `rediss://`");
    run("redis", "--cert plain.crt").expect(2).prints("need TLS");
    run("rediss", "--cert plain.crt --key named.key").expect(2).prints("does not match");
    for version in ["TLSv1.2", "TLSv1.3"] {
        redis.call(&format!("CONFIG SET tls-protocols {version}"));
        run("redis", "--tls --insecure").expect(4).prints("--cert FILE");
        run("rediss", "--insecure --cert other.crt --key other.key")
            .expect(4)
            .prints("--cert FILE");
        client("--cacert ca.crt --any-name").expect(0).prints("1 can be copied");
    }
    client("--cacert ca.crt").expect(4).prints("--any-name");
    client("--cacert other.crt --any-name").expect(4).prints("--cacert FILE");
    client("--insecure").expect(0);

    redis.call(&format!("CONFIG SET {}", files("old")));
    client("--cacert ca.crt --any-name").expect(4).prints("has expired");
    redis.call(&format!("CONFIG SET {}", files("other")));
    client("--cacert ca.crt --any-name").expect(4).prints("--cacert FILE");
    client("--cacert other.crt").expect(4).prints("--any-name");
    client("--cacert other.crt --any-name").expect(0);
    redis.call(&format!("CONFIG SET {}", files("named")));
    client("--cacertdir cas --sni wrong.test").expect(4).prints("--sni NAME");
    client("--cacertdir cas --sni cache.test").expect(0);

    let url = format!("rediss://{}:7381", redis.address.ip());
    let mut import = cluster.command(&["import", &url, "--cacert", "ca.crt", "--any-name"]);
    import.args(["--cert", "named.crt", "--key", "named.key"]).current_dir(&directory);
    CommandOutput::of(import.output().unwrap()).expect(0).prints("compared 1 key");
}

#[test]
fn unix_socket_works_with_a_user_and_with_an_unneeded_password() {
    let redis = Redis::start(INSTALLED, "--unixsocket redis.sock");
    let (Some(redis), cluster) = (redis, Cluster::start(1)) else { return };
    let path = format!("{}/redis.sock", redis.directory.path().display());
    let run = |variable: &str, words: &[&str]| {
        CommandOutput::of(cluster.command(words).env(variable, "secret").output().unwrap())
    };
    redis.call("SET city Gouda");
    run("REDISCLI_AUTH", &["import", &path]).expect(0).prints("compared 1 key");
    redis.call("ACL SETUSER ann on >secret ~* &* +@all\nCONFIG SET requirepass other");
    run("REDISCLI_AUTH", &["export", &path]).expect(4).prints("WRONGPASS");
    let url = format!("unix://ann@{path}?db=2");
    run("VALKEYCLI_AUTH", &["export", &url]).expect(0).prints("compared 1 key");
}
