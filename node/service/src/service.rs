//! The main loop shared by gateways and monitors. It applies changes to `access.toml` and publishes
//! the `/status` endpoint.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::service::{Access, HttpAccess, Settings, Status};
use gateway::Endpoints;
use monitoring::http::access::ScrapeFrom;
use monitoring::http::server::HttpResponse;
use monitoring::logging::LogLimiter;
use monitoring::{http, monitor};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[expect(async_fn_in_trait, reason = "a service runs on one thread, so it needs no `Send` bound")]
pub trait Service {
    /// The interval between calls to [`Service::poll`].
    const POLL_INTERVAL: Duration;

    /// Returns the handler for all endpoints other than `/status`.
    fn endpoints(&self) -> Box<dyn Fn(&str) -> HttpResponse + Send + Sync>;
    fn apply_access(&mut self, access: &Access) -> Result<()>;
    /// Returns the status fields that are specific to this kind of service, or `None` if the
    /// service has stopped.
    async fn poll(&mut self, access: &Access) -> Option<Status>;
    async fn stop(self) -> Result<()>;

    // Only a gateway can have several processes, so only it overrides the following methods.

    /// Starts or stops the HTTP server in `endpoints` as this process gains or loses the port.
    fn update_endpoints(
        &self,
        endpoints: &mut Option<Endpoints>,
        address: SocketAddr,
        serve: impl Fn(TcpListener) -> std::io::Result<Endpoints>,
    ) -> Result<()> {
        if endpoints.is_none() {
            *endpoints = Some(serve(listen_for_http(address)?)?);
        }
        Ok(())
    }
    /// Shares the status with the gateway's other processes.
    fn publish(&self, _: Status) {}
    /// Stops accepting clients but keeps serving existing ones. The host agent requests this with
    /// SIGUSR1.
    fn drain(&mut self) {}
}

pub(crate) fn listen_for_http(address: SocketAddr) -> Result<TcpListener> {
    gateway::listen(address).with_context(|| {
        format!("cannot listen on {address}; choose another http_port in the inventory")
    })
}

pub(crate) fn read_access(path: &Path) -> Result<Access> {
    let read = || anyhow::Ok(toml::from_str(&std::fs::read_to_string(path)?)?);
    read()
        .with_context(|| format!("cannot read {}; run `paxosctl up` to rewrite it", path.display()))
}

/// Reads the `/status` endpoint of the running service.
pub(crate) async fn read_status(settings: &Settings) -> Result<Status> {
    let Settings { cluster, name, http, .. } = settings;
    let address = monitor::local_address(*http).to_string();
    let response = http::get(&address, "/status", RESPONSE_TIMEOUT).await?;
    match Status::parse(&response.text) {
        Some(status) if status.cluster == *cluster && status.name == *name => Ok(status),
        _ => bail!("another process is listening on {http}"),
    }
}

/// Runs the main loop until `stop` completes or the service stops. `access` holds the `access.toml`
/// settings that the service started with.
pub(crate) async fn run<S: Service>(
    mut service: S,
    stop: impl Future<Output = ()>,
    settings: &Settings,
    release: &str,
    access_file: &Path,
    mut access: Access,
) -> Result<()> {
    let mut stop = std::pin::pin!(stop);
    let mut drain = signal(SignalKind::user_defined1())?;
    let (publish, published) = watch::channel(None);
    let other_endpoints = Arc::new(service.endpoints());
    let handler = move |path: &str| match (path, published.borrow().clone()) {
        ("/status", Some(body)) => {
            HttpResponse { status: 200, content_type: "application/json", body }
        }
        _ => other_endpoints(path),
    };
    let scrape_from = ScrapeFrom::default();
    restrict_endpoints(&scrape_from, &access.http)?;
    let serve = |port| Endpoints::serve(port, Some(scrape_from.clone()), handler.clone());
    let mut endpoints = None;
    service.update_endpoints(&mut endpoints, settings.http, serve)?;
    let limiter = LogLimiter::default();
    while let Some(status) = service.poll(&access).await {
        let status = Status {
            cluster: settings.cluster.clone(),
            name: settings.name.clone(),
            release: release.to_owned(),
            pid: std::process::id(),
            revision: access.revision.clone(),
            ..status
        };
        publish.send_replace(Some(serde_json::to_string(&status)?));
        service.publish(status);
        service.update_endpoints(&mut endpoints, settings.http, serve)?;
        tokio::select! {
            () = &mut stop => break,
            _ = drain.recv() => service.drain(),
            () = tokio::time::sleep(S::POLL_INTERVAL) => {}
        }
        if let Err(error) = reload(&mut service, &scrape_from, access_file, &mut access) {
            limiter.log(String::new(), |more| {
                tracing::warn!("keeping the previous settings: {error:#}{more}")
            });
        }
    }
    drop(endpoints);
    service.stop().await
}

fn restrict_endpoints(scrape_from: &ScrapeFrom, access: &HttpAccess) -> Result<()> {
    scrape_from.set(&access.scrape_from)?;
    scrape_from.set_hosts(access.hosts.clone(), access.aliases.clone());
    Ok(())
}

fn reload(
    service: &mut impl Service,
    scrape_from: &ScrapeFrom,
    path: &Path,
    access: &mut Access,
) -> Result<()> {
    let found = read_access(path)?;
    if found.revision != access.revision {
        // Validate the networks first, so that a rejected file changes nothing.
        ScrapeFrom::default().set(&found.http.scrape_from)?;
        service.apply_access(&found)?;
        restrict_endpoints(scrape_from, &found.http)?;
        tracing::info!(revision = found.revision, "reloaded the cluster's addresses");
        *access = found;
    }
    Ok(())
}
