//! The main loop of both kinds: it follows `access.toml`, and publishes the page `/status`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use api::service::{Access, Settings, Status};
use gateway::Pages;
use monitoring::http::server::Answer;
use monitoring::logging::LogLimiter;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

pub(crate) trait Service {
    /// The pause between two calls of [`Service::look`].
    const LOOK_EVERY: Duration;

    /// Returns the pages besides `/status`.
    fn pages(&self) -> Box<dyn Fn(&str) -> Answer + Send + Sync>;
    fn follow(&mut self, access: &Access) -> Result<()>;
    /// Returns the fields of the status that belong to this kind, or `None` if the service has ended.
    async fn look(&mut self, access: &Access) -> Option<Status>;
    async fn stop(self) -> Result<()>;
}

pub(crate) fn read_access(path: &Path) -> Result<Access> {
    let read = || anyhow::Ok(toml::from_str(&std::fs::read_to_string(path)?)?);
    read().with_context(|| format!("cannot read {}; `paxosctl up` writes it again", path.display()))
}

/// The service has started with `access`.
pub(crate) async fn run<S: Service>(
    mut service: S,
    settings: &Settings,
    release: &str,
    access_file: &Path,
    mut access: Access,
) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let (publish, published) = watch::channel(None);
    let other_pages = service.pages();
    let page = move |path: &str| match (path, published.borrow().clone()) {
        ("/status", Some(body)) => Answer { status: 200, content_type: "application/json", body },
        _ => other_pages(path),
    };
    let _pages = Pages::serve(settings.http, page).with_context(|| {
        format!("cannot listen at {}; choose another http_port in the inventory", settings.http)
    })?;
    let limiter = LogLimiter::default();
    while let Some(status) = service.look(&access).await {
        let status = Status {
            cluster: settings.cluster.clone(),
            name: settings.name.clone(),
            release: release.to_owned(),
            revision: access.revision.clone(),
            ..status
        };
        publish.send_replace(Some(serde_json::to_string(&status)?));
        if tokio::time::timeout(S::LOOK_EVERY, terminate.recv()).await.is_ok() {
            break;
        }
        if let Err(error) = reload(&mut service, access_file, &mut access) {
            limiter.log(String::new(), |more| {
                tracing::warn!("keeping the former settings: {error:#}{more}")
            });
        }
    }
    service.stop().await
}

fn reload(service: &mut impl Service, path: &Path, access: &mut Access) -> Result<()> {
    let found = read_access(path)?;
    if found.revision != access.revision {
        service.follow(&found)?;
        tracing::info!(revision = found.revision, "reloaded the addresses of the cluster");
        *access = found;
    }
    Ok(())
}
