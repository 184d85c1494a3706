//! Serves the HTTP endpoints of a gateway or monitor on a dedicated thread.
//!
//! `/readyz` and `/healthz` are open to any address. As on a node, `/healthz` ignores the state of
//! the cluster, because restarting the gateway would not repair the cluster.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use monitoring::http::access::ScrapeFrom;
use monitoring::http::server::{self, HttpResponse, Request};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::metrics::Metrics;

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of HTTP connections from allowed addresses, and separately from all others. At
/// the limit, a new connection evicts the oldest one of its kind.
const CONNECTIONS_MAX: usize = 32;

/// The HTTP server. It runs until this value is dropped.
pub struct Endpoints {
    _alive: oneshot::Sender<Infallible>,
}

impl Endpoints {
    /// Starts the server. `listener` comes from [`crate::listen`], and `handler` returns the
    /// response for a path. Without `scrape_from`, every address may read every endpoint.
    pub fn serve(
        listener: std::net::TcpListener,
        scrape_from: Option<ScrapeFrom>,
        handler: impl Fn(&str) -> HttpResponse + Send + Sync + 'static,
    ) -> io::Result<Endpoints> {
        tracing::info!("serving HTTP endpoints at {}", listener.local_addr()?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        if let Some(scrape_from) = scrape_from.clone() {
            runtime.spawn(scrape_from.resolve_periodically());
        }
        runtime
            .spawn(serve(listener, Arc::new(Server { scrape_from, handler: Box::new(handler) })));
        let (alive, dropped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("gateway-http".to_owned());
        thread.spawn(move || runtime.block_on(dropped))?;
        Ok(Endpoints { _alive: alive })
    }
}

struct Server {
    scrape_from: Option<ScrapeFrom>,
    handler: Box<dyn Fn(&str) -> HttpResponse + Send + Sync>,
}

impl Server {
    fn respond(&self, from: IpAddr, request: &Request) -> HttpResponse {
        if !["GET", "HEAD"].contains(&request.method.as_str()) {
            return HttpResponse::plain(405, "these endpoints are read-only: use GET or HEAD\n");
        }
        if !["/healthz", "/readyz"].contains(&request.path.as_str())
            && let Some(scrape_from) = &self.scrape_from
            && let Some(rejection) = scrape_from.reject(from, request)
        {
            return rejection;
        }
        (self.handler)(&request.path)
    }
}

async fn serve(listener: std::net::TcpListener, shared: Arc<Server>) {
    let listener = TcpListener::from_std(listener).expect("the listener is non-blocking");
    let [mut readers, mut others]: [VecDeque<JoinHandle<io::Result<()>>>; 2] = Default::default();
    loop {
        let Ok((mut stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let is_allowed = shared.scrape_from.as_ref().is_none_or(|it| it.allows(from.ip()));
        let tasks = if is_allowed { &mut readers } else { &mut others };
        tasks.retain(|task| !task.is_finished());
        if tasks.len() >= CONNECTIONS_MAX
            && let Some(oldest) = tasks.pop_front()
        {
            oldest.abort();
            let _ = oldest.await;
        }
        let shared = Arc::clone(&shared);
        tasks.push_back(tokio::spawn(async move {
            let respond = |request| std::future::ready(shared.respond(from.ip(), &request));
            server::serve(&mut stream, HEADER_TIMEOUT, &[], respond).await
        }));
    }
}

pub(crate) fn respond(path: &str, metrics: &Metrics) -> HttpResponse {
    let health = metrics.health();
    match path {
        "/metrics" => HttpResponse {
            status: 200,
            content_type: prometheus::TEXT_FORMAT,
            body: metrics.render(),
        },
        "/healthz" | "/readyz" if health.has_stalled() => {
            HttpResponse::plain(503, "the gateway's event loop has stalled\n")
        }
        "/healthz" => HttpResponse::plain(200, "ok\n"),
        "/readyz" => match health.readiness {
            Ok(()) => HttpResponse::plain(200, "ready\n"),
            Err(why) => HttpResponse::plain(503, format!("not ready: {why}\n")),
        },
        _ => HttpResponse::plain(404, "no such endpoint; use /metrics, /readyz or /healthz\n"),
    }
}
