//! Serves `/metrics`, `/readyz` and `/healthz` on a dedicated thread.
//!
//! These endpoints expose only numbers, so they are open to any address. As on a node, `/healthz`
//! ignores the state of the cluster, because restarting the gateway would not repair the cluster.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use monitoring::http::server::{self, HttpResponse, Request};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::metrics::Metrics;

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of HTTP connections. At the limit, a new connection evicts the oldest one.
const CONNECTIONS_MAX: usize = 32;

/// The HTTP server. It runs until this value is dropped.
pub struct Endpoints {
    _alive: oneshot::Sender<Infallible>,
}

impl Endpoints {
    /// Starts the server. `listener` comes from [`crate::listen`], and `handler` returns the
    /// response for a path.
    pub fn serve(
        listener: std::net::TcpListener,
        handler: impl Fn(&str) -> HttpResponse + Send + Sync + 'static,
    ) -> io::Result<Endpoints> {
        tracing::info!("serving HTTP endpoints at {}", listener.local_addr()?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.spawn(serve(listener, Arc::new(handler)));
        let (alive, dropped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("gateway-http".to_owned());
        thread.spawn(move || runtime.block_on(dropped))?;
        Ok(Endpoints { _alive: alive })
    }
}

async fn serve(
    listener: std::net::TcpListener,
    handler: Arc<dyn Fn(&str) -> HttpResponse + Send + Sync>,
) {
    let listener = TcpListener::from_std(listener).expect("the listener is non-blocking");
    let mut tasks: VecDeque<JoinHandle<io::Result<()>>> = VecDeque::new();
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        tasks.retain(|task| !task.is_finished());
        if tasks.len() >= CONNECTIONS_MAX
            && let Some(oldest) = tasks.pop_front()
        {
            oldest.abort();
            let _ = oldest.await;
        }
        let handler = Arc::clone(&handler);
        tasks.push_back(tokio::spawn(async move {
            let respond = |request: Request| {
                std::future::ready(match request.method.as_str() {
                    "GET" | "HEAD" => handler(&request.path),
                    _ => {
                        HttpResponse::plain(405, "these endpoints are read-only: use GET or HEAD\n")
                    }
                })
            };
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
