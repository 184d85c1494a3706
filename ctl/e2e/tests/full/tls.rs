//! Tests of TLS on the client port, with nodes on this machine.

mod by_default;
mod clients;
mod reconnects;
mod scenarios;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use config::NodeConfig;
use ctl::local::metric;
use deploy::artifacts::certificates::{Authority, Pair, Trust};
use redis_client::resp::Reply;
use redis_client::{Connection, ConnectionError, Tls, command};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::gateway::process::Gateway;
use e2e::local_cluster::{APP, PASSWORD, TIMEOUT, TestCluster, start_with_users};
use test_support::wait::until;

/// Issues a one-year certificate from the CA in `directory`, backdated by `age_days` days.
pub(crate) fn issue(directory: &Path, address: &str, age_days: u64) -> Pair {
    let authority = Authority::load(&directory.join("ca.pem"), &directory.join("ca.key")).unwrap();
    let made = SystemTime::now() - Duration::from_secs(age_days * 24 * 60 * 60);
    authority.issue(&[address], made).unwrap()
}

/// A cluster with one user, and a CA in its directory.
pub(crate) struct Encrypted {
    pub(crate) cluster: TestCluster,
    pub(crate) ca: PathBuf,
    tls: Tls,
}

impl Encrypted {
    /// Starts nodes that require TLS.
    pub(crate) async fn start(servers: u32) -> Encrypted {
        Encrypted::of(start_with_users(servers, &[APP]).await)
    }

    /// Makes the running nodes require TLS.
    fn of(cluster: TestCluster) -> Encrypted {
        let ca = cluster.dir.path().join("ca.pem");
        Authority::create(&ca, &ca.with_extension("key"), SystemTime::now()).unwrap();
        let tls = Trust::of(Some(&ca)).unwrap().client_config();
        let encrypted = Encrypted { cluster, ca, tls };
        encrypted.reload(&encrypted.issue(0), false).unwrap();
        encrypted
    }

    fn issue(&self, age_days: u64) -> Pair {
        issue(self.cluster.dir.path(), &self.cluster.spec.address.to_string(), age_days)
    }

    pub(crate) fn reload(&self, pair: &Pair, allow_plain: bool) -> deploy::Result<()> {
        for node in &self.cluster.nodes {
            let mut config = NodeConfig::load(node.config_path()).unwrap();
            config.tls = Some(pair.settings(allow_plain));
            fs::write(node.config_path(), config.to_toml()).unwrap();
            node.command("admin reload")?;
        }
        Ok(())
    }

    fn address(&self) -> String {
        self.cluster.client_addresses().remove(0)
    }

    async fn connect_authenticated(&self, tls: Option<&Tls>) -> Connection {
        let mut connection = Connection::open_with(&self.address(), tls, TIMEOUT).await.unwrap();
        assert_eq!(connection.call(&[b"AUTH", PASSWORD.as_bytes()]).await.unwrap(), ok());
        connection
    }

    async fn until_metric(&self, name: &str, value: u64) {
        let http = self.cluster.nodes[0].listen.http;
        until(name, async || metric(http, name).await == Some(value as f64)).await;
    }
}

fn ok() -> Reply {
    Reply::Simple("OK".to_owned())
}

async fn works(connection: &mut Connection) -> bool {
    connection.call(&[b"SET", b"k", b"v"]).await.is_ok_and(|reply| reply == ok())
}

#[tokio::test]
async fn port_serves_both_kinds_of_clients_until_tls_is_required() {
    let site = Encrypted::start(1).await;
    let pair = site.issue(0);
    site.reload(&pair, true).unwrap();
    let (mut plain, mut encrypted) =
        (site.connect_authenticated(None).await, site.connect_authenticated(Some(&site.tls)).await);
    let mut silent = Connection::open(&site.address(), TIMEOUT).await.unwrap();
    assert!(works(&mut plain).await && works(&mut encrypted).await);
    site.until_metric("paxos_client_plain_connections", 1).await;

    site.reload(&pair, false).unwrap();
    assert!(!works(&mut plain).await && works(&mut encrypted).await);
    let rejection = silent.call(&[b"AUTH", PASSWORD.as_bytes()]).await.unwrap();
    assert!(
        matches!(&rejection, Reply::Error(text) if text.contains("rediss://")),
        "{rejection:?}"
    );
    assert!(silent.call(&[b"PING"]).await.is_err());
}

#[tokio::test]
async fn requiring_tls_does_not_disconnect_the_clients_of_a_gateway() {
    let site = Encrypted::start(1).await;
    let pair = site.issue(0);
    site.reload(&pair, true).unwrap();
    let gateway = Gateway::start(&site.address());
    let mut client = gateway.connect_authenticated();
    client.call("SET k v", "+OK");
    site.reload(&pair, false).unwrap();
    site.reload(&pair, true).unwrap();
    client.call("GET k", "$1|v");
}

/// A failover makes a gateway reconnect all its clients, so their handshakes must be cheap.
#[tokio::test]
async fn gateway_resumes_its_session_without_a_key_exchange() {
    let site = Encrypted::start(1).await;
    let config = Trust::of(Some(&site.ca)).unwrap().gateway_config();
    let handshakes = [(); 3].map(|()| {
        let name = site.cluster.spec.address.into();
        let mut tls = rustls::ClientConnection::new(config.clone(), name).unwrap();
        tls.complete_io(&mut std::net::TcpStream::connect(site.address()).unwrap()).unwrap();
        (tls.handshake_kind().unwrap(), tls.negotiated_key_exchange_group().is_some())
    });
    use rustls::HandshakeKind::{Full, Resumed};
    assert_eq!(handshakes, [(Full, true), (Resumed, false), (Resumed, false)]);
}

#[tokio::test]
async fn reload_replaces_the_certificate_and_keeps_the_connections() {
    let mut site = Encrypted::start(1).await;
    let mut older = site.connect_authenticated(Some(&site.tls)).await;
    let expired = site.issue(400);
    site.reload(&expired, false).unwrap();
    let expires = expired.chain.expires_ms() / 1_000;
    site.until_metric("paxos_certificate_expiry_time_seconds", expires).await;
    let rejected = Connection::open_with(&site.address(), Some(&site.tls), TIMEOUT).await;
    assert!(matches!(rejected, Err(ConnectionError::Handshake(_))), "{rejected:?}");

    site.reload(&site.issue(0), false).unwrap();
    let error = site.reload(&Pair { key: expired.key, ..site.issue(0) }, false).unwrap_err();
    assert!(error.to_string().contains("does not match the certificate"), "{error}");
    assert!(
        works(&mut older).await
            && works(&mut site.connect_authenticated(Some(&site.tls)).await).await
    );

    site.reload(&site.issue(0), false).unwrap();
    site.cluster.node(1).kill();
    site.cluster.node(1).start().unwrap();
    site.cluster.wait_for_leader(TIMEOUT, |_| true).await.unwrap();
    assert!(works(&mut site.connect_authenticated(Some(&site.tls)).await).await);
}

/// Tests two kinds of long pipeline over TLS. In the first, `AUTH` shares a TLS record with many
/// requests, although the node reads only a small amount from an unauthenticated client. In the
/// second, the replies overflow the socket buffer, and must all arrive before `QUIT` closes the
/// connection.
#[tokio::test]
async fn long_pipeline_gets_all_replies_before_the_connection_ends() {
    let site = Encrypted::start(1).await;
    let tls = Some(&site.tls);
    let mut connection = Connection::open_with(&site.address(), tls, TIMEOUT).await.unwrap();
    let mut pings = vec![command(&[b"AUTH", PASSWORD.as_bytes()])];
    pings.extend(vec![command(&[b"PING"]); 500]);
    assert_eq!(connection.call_all(&pings).await.unwrap().len(), 501);

    let value: Vec<u8> = (0..1_000_000_u32).map(|index| (index % 251) as u8).collect();
    assert_eq!(connection.call(&[b"SET", b"long", &value]).await.unwrap(), ok());
    let mut reads = vec![command(&[b"GET", b"long"]); 12];
    reads.push(command(&[b"QUIT"]));
    connection.send_all(&reads).await.unwrap();
    // Read no replies until another client has been served, so that this connection's socket buffer
    // fills up.
    assert!(works(&mut site.connect_authenticated(tls).await).await);
    for _ in 0..12 {
        assert!(connection.receive().await.unwrap() == Reply::Bulk(value.clone().into()));
    }
    assert_eq!(connection.receive().await.unwrap(), ok());
    let end = connection.receive().await;
    assert!(matches!(end, Err(ConnectionError::Closed)), "{end:?}");
}

#[tokio::test]
async fn blocked_client_keeps_its_queued_requests_and_a_disconnected_one_takes_no_element() {
    let site = Encrypted::start(1).await;
    let tls = Some(&site.tls);
    let (mut gone, mut waiting) =
        (site.connect_authenticated(tls).await, site.connect_authenticated(tls).await);
    gone.send(b"BLPOP jobs 0\r\n").await.unwrap();
    site.until_metric("paxos_blocked_clients", 1).await;
    waiting.send(b"BLPOP jobs 0\r\n").await.unwrap();
    site.until_metric("paxos_blocked_clients", 2).await;
    waiting.send(&b"LLEN jobs\r\n".repeat(300)).await.unwrap();
    drop(gone);
    site.until_metric("paxos_blocked_clients", 1).await;
    site.connect_authenticated(tls).await.call(&[b"RPUSH", b"jobs", b"a", b"b"]).await.unwrap();
    assert!(matches!(waiting.receive().await.unwrap(), Reply::Array(_)));
    for _ in 0..300 {
        assert_eq!(waiting.receive().await.unwrap(), Reply::Integer(1));
    }
}

/// The ClientHello announces 60 KB. The node must close the connection before it has received that
/// much.
#[tokio::test]
async fn long_hello_of_an_unauthenticated_client_is_not_read() {
    let site = Encrypted::start(1).await;
    let mut unauthenticated_client = TcpStream::connect(site.address()).await.unwrap();
    let head = [0x16, 3, 1, 0x40, 0, 1, 0, 0xea, 0x60];
    unauthenticated_client.write_all(&[&head[..], &[0; 10_000]].concat()).await.unwrap();
    let _ = unauthenticated_client.read_to_end(&mut Vec::new()).await;
    let log = site.cluster.nodes[0].log_path();
    let is_logged =
        async || fs::read_to_string(&log).unwrap().contains("client's handshake is too long");
    until("the reason in the log", is_logged).await;
    assert!(works(&mut site.connect_authenticated(Some(&site.tls)).await).await);
}
