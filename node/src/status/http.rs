//! The node's read-only HTTP server: the `/metrics`, `/healthz`, `/readyz` and `/status` endpoints
//! (DESIGN §7), and the HTML status page at `/`, which loads its data from `/cluster`. The server
//! runs on its own thread and reads only the [`LatestStatus`], so the event loop never waits for
//! it.
//!
//! `/healthz` is the liveness check. It fails only if the event loop has stopped publishing its
//! status (PITFALLS 87). If it also failed when there is no leader, a supervisor would restart all
//! nodes and prevent the next election (PITFALLS 86). `/readyz` reports whether the node can serve
//! requests, so it fails when there is no leader (PITFALLS 50) and during shutdown.

mod cluster;
pub mod latest_status;
mod pages;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::status::Member;
use monitoring::graphs::Recorder;
pub use monitoring::http::access::ScrapeFrom;
use monitoring::http::server::{self, HEADER_BYTES_MAX, HttpResponse, Request, SEND_TIMEOUT};
use monitoring::timeline::History;
use tokio::net::TcpListener;

use self::latest_status::LatestStatus;
use crate::os::sockets::{self, ConnectionPermits};
use store::commands::split_address;

/// A client must send its request headers within this time after connecting.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of connections from known addresses. Beyond that, a new one evicts an older one.
const CONNECTIONS_MAX: usize = 64;
/// Like `CONNECTIONS_MAX`, for unknown addresses. The limit is separate so that their connections
/// cannot evict Prometheus's.
const UNAUTHENTICATED_MAX: usize = 32;

/// Opens the port and serves HTTP on a separate thread until the process exits. `own_names` are
/// this node's host names, which are accepted even before the current members are known.
pub fn start(
    listen: SocketAddr,
    own_names: Vec<String>,
    scrape_from: ScrapeFrom,
    header_timeout: Duration,
    latest_status: Arc<LatestStatus>,
) -> io::Result<SocketAddr> {
    let listener = std::net::TcpListener::bind(listen)?;
    listener.set_nonblocking(true)?;
    socket2::SockRef::from(&listener).listen(sockets::BACKLOG.cast_signed())?;
    let local_address = listener.local_addr()?;
    let pages = Arc::new(Endpoints::new(latest_status, listen.ip(), own_names, scrape_from));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let serve = async move {
        let listener = TcpListener::from_std(listener).expect("the listener is non-blocking");
        serve(listener, header_timeout, pages).await;
    };
    crate::os::threads::start("http", move || runtime.block_on(serve))?;
    Ok(local_address)
}

struct Endpoints {
    latest_status: Arc<LatestStatus>,
    /// `paxos-node get` connects from this address, so it is allowed even before the members are
    /// known.
    own_address: IpAddr,
    own_names: Vec<String>,
    scrape_from: ScrapeFrom,
    history: Mutex<History>,
    graphs: Mutex<Recorder>,
    last_minute: Mutex<Option<api::status::Traffic>>,
    /// Cache for `/cluster`: when the nodes were last queried, and the result as JSON.
    newest_overview: Arc<tokio::sync::Mutex<Option<(Instant, String)>>>,
}

async fn serve(listener: TcpListener, header_timeout: Duration, pages: Arc<Endpoints>) {
    tokio::spawn(Arc::clone(&pages).follow_members());
    tokio::spawn(pages.scrape_from.clone().resolve_periodically());
    tokio::spawn(Arc::clone(&pages).record_history());
    tokio::spawn(Arc::clone(&pages).adopt_history());
    let (mut readers, mut unauthenticated) =
        (ConnectionPermits::default(), ConnectionPermits::default());
    loop {
        let failure = "cannot accept HTTP connections";
        let (mut stream, from) = sockets::accept(|| listener.accept(), failure).await;
        if sockets::exceeds_memory_limit(&stream) {
            continue;
        }
        let permit = match pages.scrape_from.allows(from.ip()) {
            true => readers.acquire(sender(from.ip()), CONNECTIONS_MAX),
            false => unauthenticated.acquire(from.ip(), UNAUTHENTICATED_MAX),
        };
        sockets::limit_unauthenticated(&stream);
        let pages = Arc::clone(&pages);
        tokio::spawn(permit.run(async move {
            let respond = |request| pages.respond(from.ip(), request);
            // An error here affects only this connection, so ignore it.
            if server::serve(&mut stream, header_timeout, &pages::SECURITY_HEADERS, respond)
                .await
                .is_ok()
            {
                sockets::close_gracefully(&stream, SEND_TIMEOUT, HEADER_BYTES_MAX).await;
            }
        }));
    }
}

/// Returns the address that connection limits apply to. All loopback addresses count as one,
/// because any user on this machine can use any of them.
fn sender(from: IpAddr) -> IpAddr {
    if from.to_canonical().is_loopback() { Ipv4Addr::LOCALHOST.into() } else { from }
}

impl Endpoints {
    fn new(
        latest_status: Arc<LatestStatus>,
        own_address: IpAddr,
        own_names: Vec<String>,
        scrape_from: ScrapeFrom,
    ) -> Self {
        let (history, graphs, last_minute, newest_overview) = Default::default();
        let endpoints = Endpoints {
            latest_status,
            own_address,
            own_names,
            scrape_from,
            history,
            graphs,
            last_minute,
            newest_overview,
        };
        endpoints.allow_members();
        endpoints
    }

    /// Allows requests from the current members, and requests that use their names.
    fn allow_members(&self) {
        let status = self.latest_status.newest();
        let members = status.map(|status| status.configuration.members).unwrap_or_default();
        let mut hosts = member_hosts(&members);
        hosts.insert(self.own_address.to_canonical().to_string());
        // Ignore member names that contain a dot. Operators can choose any name, so such a name may
        // be someone else's domain.
        let names = members.into_iter().map(|it| it.name).filter(|name| !name.contains('.'));
        self.scrape_from.set_hosts(hosts, names.chain(self.own_names.clone()).collect());
    }

    async fn follow_members(self: Arc<Self>) {
        loop {
            self.allow_members();
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }

    async fn respond(self: &Arc<Self>, from: IpAddr, request: Request) -> HttpResponse {
        if !["GET", "HEAD"].contains(&request.method.as_str()) {
            return HttpResponse::plain(405, "these endpoints are read-only: use GET or HEAD\n");
        }
        let path = request.path.as_str();
        if ["/metrics", "/status", "/cluster", "/history"].contains(&path)
            && let Some(rejection) = self.scrape_from.reject(from, &request)
        {
            return rejection;
        }
        match path {
            "/" => HttpResponse::html(&pages::CLUSTER),
            "/runbook" => HttpResponse::html(&pages::RUNBOOK),
            "/healthz" => self.healthz(),
            "/readyz" => self.readyz(),
            "/metrics" => {
                let status = self.own_status().ok();
                let body = self.latest_status.metrics.page(status.as_ref());
                HttpResponse { status: 200, content_type: prometheus::TEXT_FORMAT, body }
            }
            "/status" => self.status(),
            "/history" => {
                let body =
                    serde_json::to_string(&self.own_points()).expect("numbers serialize to JSON");
                HttpResponse { status: 200, content_type: "application/json", body }
            }
            "/cluster" => match self.overview().await {
                Err(reason) => HttpResponse::plain(503, reason + "\n"),
                Ok(body) => HttpResponse { status: 200, content_type: "application/json", body },
            },
            _ => HttpResponse::plain(
                404,
                format!("not found; available endpoints:\n{ENDPOINT_LIST}"),
            ),
        }
    }

    fn healthz(&self) -> HttpResponse {
        match (self.latest_status.check_age(), self.latest_status.published()) {
            (Err(reason), _) => HttpResponse::plain(503, reason + "\n"),
            (Ok(()), None) => {
                HttpResponse::plain(200, format!("ok: {}\n", self.latest_status.loading_message()))
            }
            (Ok(()), Some(_)) => HttpResponse::plain(200, "ok\n"),
        }
    }

    fn readyz(&self) -> HttpResponse {
        match self.latest_status.check_service() {
            Ok(()) => HttpResponse::plain(200, "ready\n"),
            Err(reason) => HttpResponse::plain(503, format!("not ready: {reason}\n")),
        }
    }

    fn status(&self) -> HttpResponse {
        match self.own_status() {
            Err(loading) => HttpResponse::plain(503, format!("no status yet: {loading}\n")),
            Ok(status) => {
                let json = serde_json::to_string_pretty(&status);
                let body = json.expect("a status serializes to JSON") + "\n";
                HttpResponse { status: 200, content_type: "application/json", body }
            }
        }
    }
}

const ENDPOINT_LIST: &str = "/         cluster status page\n\
                     /runbook  what to do when an alert fires\n\
                     /metrics  Prometheus text format\n\
                     /cluster  cluster status as JSON\n\
                     /status   this node's status as JSON\n\
                     /history  this node's samples for the status page graphs, as JSON\n\
                     /healthz  200 while the event loop runs, with or without a leader\n\
                     /readyz   200 while this node serves clients\n";

fn member_hosts(members: &[Member]) -> BTreeSet<String> {
    let addresses = members.iter().flat_map(|member| [&member.peer, &member.client, &member.http]);
    let hosts = addresses.map(|address| split_address(address).0);
    hosts.filter(|host| !host.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use api::status::{Configuration, MemberRole, NodeStatus};

    use super::*;
    use crate::status::metrics::Metrics;

    const OUTSIDER: &str = "198.51.100.9";
    const OWN_ADDRESS: &str = "192.0.2.1";

    fn pages(networks: &[&str]) -> Arc<Endpoints> {
        let latest_status = Arc::new(LatestStatus::new(Arc::new(Metrics::new("1.2.3", "abc"))));
        let scrape_from = ScrapeFrom::default();
        scrape_from.set(&Vec::from_iter(networks.iter().map(ToString::to_string))).unwrap();
        let own_address = OWN_ADDRESS.parse().unwrap();
        Arc::new(Endpoints::new(latest_status, own_address, vec!["n1.example".into()], scrape_from))
    }

    fn block_on<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
    }

    #[test]
    fn local_user_with_many_loopback_addresses_cannot_evict_load_balancer() {
        let mut readers = ConnectionPermits::default();
        let mut take = |from: [u8; 4]| readers.acquire(sender(from.into()), CONNECTIONS_MAX);
        let checks = [take([203, 0, 113, 7]), take([203, 0, 113, 7])];
        let _idle = Vec::from_iter((0..200).map(|net| take([127, 1, net, 1])));
        for check in checks {
            assert!(block_on(check.run(tokio::task::yield_now())).is_some());
        }
    }

    fn request(method: &str, path: &str, hosts: &[&str]) -> Request {
        let hosts = hosts.iter().map(ToString::to_string).collect();
        Request { method: method.into(), path: path.into(), query: String::new(), hosts }
    }

    /// Sends a request and returns the response's status code and body.
    fn fetch(pages: &Arc<Endpoints>, from: &str, method: &str, path: &str) -> (u16, String) {
        let response = block_on(pages.respond(from.parse().unwrap(), request(method, path, &[])));
        (response.status, response.body)
    }

    fn ready() -> NodeStatus {
        NodeStatus {
            leader: Some(1),
            leader_contact_ms: Some(0),
            can_accept: true,
            ..NodeStatus::default()
        }
    }

    #[test]
    fn unknown_addresses_may_read_only_public_endpoints() {
        let pages = pages(&["203.0.113.0/24"]);
        pages.latest_status.store(ready());
        for (path, code) in [
            ("/", 200),
            ("/runbook", 200),
            ("/healthz", 200),
            ("/readyz", 200),
            ("/metrics", 403),
            ("/status", 403),
            ("/cluster", 403),
        ] {
            assert_eq!(fetch(&pages, OUTSIDER, "GET", path).0, code, "{path}");
            assert_eq!(fetch(&pages, "127.0.0.1", "GET", path).0, 200, "{path}");
            assert_eq!(fetch(&pages, "::1", "GET", path).0, 200, "{path}");
            assert_eq!(fetch(&pages, "203.0.113.77", "GET", path).0, 200, "{path}");
            assert_eq!(fetch(&pages, "::ffff:203.0.113.77", "GET", path).0, 200, "{path}");
        }
        let (_, text) = fetch(&pages, OUTSIDER, "GET", "/metrics");
        assert!(text.contains(&format!("scrape_from = [\"{OUTSIDER}\"]")), "{text}");

        pages.scrape_from.set(&[OUTSIDER.to_owned()]).unwrap();
        for (from, code) in [(OUTSIDER, 200), ("203.0.113.77", 403), (OWN_ADDRESS, 200)] {
            assert_eq!(fetch(&pages, from, "GET", "/metrics").0, code, "{from} after a reload");
        }
    }

    #[test]
    fn concurrent_requests_share_one_scrape_of_the_nodes() {
        let pages = pages(&[]);
        // The kernel accepts connections to this peer, but the peer never responds.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let member = Member {
            id: 2,
            name: "n2".into(),
            role: MemberRole::Voter,
            peer: String::new(),
            client: String::new(),
            http: silent.local_addr().unwrap().to_string(),
        };
        let configuration = Configuration { members: vec![member], ..Configuration::default() };
        pages.latest_status.store(NodeStatus { configuration, ..ready() });
        let (first, second) = block_on(async {
            // These requests are canceled while the node is waiting for its peer.
            for _ in 0..5 {
                let _ = tokio::time::timeout(Duration::from_millis(1), pages.overview()).await;
            }
            tokio::join!(pages.overview(), pages.overview())
        });
        assert_eq!(first.unwrap(), second.unwrap());
        silent.set_nonblocking(true).unwrap();
        assert_eq!(silent.incoming().take_while(Result::is_ok).count(), 1);
    }

    /// DNS rebinding: a website points its own name at the node and requests an endpoint from an
    /// operator's browser.
    #[test]
    fn data_endpoints_reject_unknown_host_names() {
        let pages = pages(&[]);
        let fetch_with_hosts = |hosts: &[&str], path: &str| {
            let request = request("GET", path, hosts);
            let response = block_on(pages.respond("127.0.0.1".parse().unwrap(), request));
            (response.status, response.body)
        };
        assert_eq!(fetch_with_hosts(&["n1.example:7381"], "/metrics").0, 200, "during loading");
        let member = Member {
            id: 2,
            name: "n2".into(),
            role: MemberRole::Voter,
            peer: "10.0.0.2:7380".into(),
            client: "10.0.0.2:7379".into(),
            http: "Db2.example:7381".into(),
        };
        let members = vec![Member { id: 3, name: "evil.example".into(), ..member.clone() }, member];
        let configuration = Configuration { members, ..Configuration::default() };
        pages.latest_status.store(NodeStatus { configuration, ..ready() });
        pages.allow_members();
        for path in ["/metrics", "/status"] {
            for host in [
                "127.0.0.1:7381",
                "203.0.113.7",
                "[fd00::1]:7381",
                "[::1]",
                "localhost:7381",
                "n1.example:7381",
                "db2.example:7381",
                "n2:7381",
            ] {
                assert_eq!(fetch_with_hosts(&[host], path).0, 200, "{host}");
            }
            let same_site = &["n2:7381", "n2:7381"];
            assert_eq!(fetch_with_hosts(same_site, path).0, 200);
            for (hosts, named) in [
                (&["evil.example:7381"][..], "`evil.example:7381`"),
                (&["localhost.evil.example"], "`localhost.evil.example`"),
                (&["127.0.0.1:7381", "evil.example"], "`evil.example`"),
                (&["127.0.0.1:7381", "null"], "`null`"),
            ] {
                let (code, text) = fetch_with_hosts(hosts, path);
                assert!(code == 403 && text.contains(named), "{hosts:?}: {code} {text}");
            }
        }
        assert_eq!(fetch_with_hosts(&["balancer.example"], "/healthz").0, 200);
    }

    #[test]
    fn member_hosts_are_parsed_from_every_address_notation() {
        let member = Member {
            id: 1,
            name: "n1".into(),
            role: MemberRole::Voter,
            peer: "10.0.0.1:7380".into(),
            client: "[fd00::1]:7379".into(),
            http: "n1.example:7381".into(),
        };
        let hosts: Vec<String> = member_hosts(&[member]).into_iter().collect();
        assert_eq!(hosts, ["10.0.0.1", "fd00::1", "n1.example"]);
    }

    #[test]
    fn member_addresses_in_published_configuration_are_allowed() {
        let pages = pages(&[]);
        let member = Member {
            id: 2,
            name: "n2".into(),
            role: MemberRole::Voter,
            peer: "198.51.100.9:7380".into(),
            client: "localhost:7379".into(),
            http: String::new(),
        };
        let configuration =
            Configuration { number: 1, members: vec![member], ..Configuration::default() };
        pages.latest_status.store(NodeStatus { configuration, ..ready() });
        assert_eq!(fetch(&pages, OUTSIDER, "GET", "/metrics").0, 403);
        pages.allow_members();
        assert_eq!(fetch(&pages, OUTSIDER, "GET", "/metrics").0, 200);
    }

    /// PITFALLS 86: loss of quorum is not a reason to restart a healthy process.
    #[test]
    fn without_a_leader_a_node_is_healthy_and_not_ready() {
        let pages = pages(&[]);
        let cannot_serve = Some("this node reaches no leader".to_owned());
        pages.latest_status.store(NodeStatus { cannot_serve, ..ready() });
        assert_eq!(fetch(&pages, OUTSIDER, "GET", "/healthz"), (200, "ok\n".into()));
        let (code, text) = fetch(&pages, OUTSIDER, "GET", "/readyz");
        assert_eq!(code, 503);
        assert_eq!(text, "not ready: this node reaches no leader\n");
    }

    /// PITFALLS 87: the event loop has stopped, but the process is still running. `/healthz` must
    /// report this.
    #[tokio::test(start_paused = true)]
    async fn event_loop_that_stopped_publishing_is_unhealthy() {
        let pages = pages(&[]);
        pages.latest_status.store(ready());
        tokio::time::advance(Duration::from_millis(2_001)).await;
        let response =
            pages.respond(OUTSIDER.parse().unwrap(), request("GET", "/healthz", &[])).await;
        assert_eq!(response, HttpResponse::plain(503, "the event loop has not run for 2001 ms\n"));
    }

    #[tokio::test(start_paused = true)]
    async fn loading_node_is_healthy_but_not_ready() {
        let pages = pages(&[]);
        let get = |path| pages.respond(Ipv4Addr::LOCALHOST.into(), request("GET", path, &[]));
        pages.latest_status.metrics.loading_records.inc_by(7);
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(get("/healthz").await.status, 200);
        let text = "not ready: loading for 3 s, 7 records (0 MiB) read\n";
        assert_eq!(get("/readyz").await, HttpResponse::plain(503, text));
        assert_eq!(get("/status").await.status, 503);
        let HttpResponse { status, body: page, .. } = get("/metrics").await;
        assert_eq!(status, 200);
        assert!(page.contains("\npaxos_loading 1\n"), "{page}");
        assert!(page.contains("\npaxos_loading_records_total 7\n"), "{page}");
    }

    #[test]
    fn only_get_and_head_are_allowed() {
        let pages = pages(&[]);
        pages.latest_status.store(ready());
        for method in ["POST", "PUT", "DELETE", "PATCH", "OPTIONS"] {
            for path in ["/metrics", "/status", "/healthz", "/readyz", "/"] {
                assert_eq!(fetch(&pages, "::1", method, path).0, 405, "{method} {path}");
            }
        }
        assert_eq!(fetch(&pages, "::1", "HEAD", "/status").0, 200);
        let (code, text) = fetch(&pages, OUTSIDER, "GET", "/admin");
        assert!(code == 404 && text.contains("/readyz"), "{code} {text}");
    }
}
