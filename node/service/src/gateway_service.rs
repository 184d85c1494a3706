//! A gateway that `paxosctl up` has installed.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use api::service::{Access, GatewaySettings, Status};
use gateway::{Options, Running, Update};
use monitoring::http::server::Answer;

use crate::service::Service;

pub(crate) struct GatewayService(Running);

fn update_for(access: &Access) -> Result<Update> {
    ensure!(!access.seeds.is_empty(), "the settings name no node; `paxosctl up` writes them again");
    let roots = || certificate::roots(access.ca.as_deref().map(str::as_bytes));
    let tls = access.has_tls.then(|| certificate::client_config(roots()));
    Ok(Update { seeds: access.seeds.clone(), tls })
}

impl GatewayService {
    pub(crate) fn start(settings: &GatewaySettings, access: &Access) -> Result<GatewayService> {
        let Update { seeds, tls } = update_for(access)?;
        Ok(GatewayService(gateway::start(Options {
            tls,
            hold: settings.hold,
            memory_bytes_max: settings.memory_bytes.try_into()?,
            ..Options::new(seeds, settings.listen)
        })?))
    }
}

impl Service for GatewayService {
    const LOOK_EVERY: Duration = Duration::from_millis(250);

    fn pages(&self) -> Box<dyn Fn(&str) -> Answer + Send + Sync> {
        Box::new(self.0.pages())
    }

    fn follow(&mut self, access: &Access) -> Result<()> {
        self.0.update(update_for(access)?);
        Ok(())
    }

    async fn look(&mut self, _: &Access) -> Option<Status> {
        let health = self.0.health();
        let problem =
            if health.has_stalled() { Some("it has stalled") } else { health.readiness.err() };
        (!self.0.has_ended()).then(|| Status {
            problem: problem.map(str::to_owned),
            nodes: health.nodes,
            lossy_nodes: health.lossy_nodes,
            client_count: health.client_count,
            ..Status::default()
        })
    }

    async fn stop(self) -> Result<()> {
        self.0.stop().map_err(|mistakes| {
            let texts = Vec::from_iter(mistakes.into_iter().map(|it| it.text)).join("; ");
            anyhow!("{texts}. `paxosctl up` sends the current members and their CA")
        })
    }
}
