//! Keeps what gateways need in order to tell whether a command such as `CLIENT LIST` reaches every
//! client: where each gateway's clients are, and whether this node has clients of its own.

use std::collections::BTreeMap;

use store::resp::gateway::{GatewayReport, Placement};

use super::clients::{Client, ClientId, ClientTable};

/// A gateway is silent after this long without a heartbeat.
const SILENT_US: u64 = 2_000_000;
/// A silent gateway is assumed to have lost its machine after this long.
const GONE_US: u64 = 60_000_000;
/// Interval between checks whether the last direct client has left.
const RECHECK_US: u64 = 1_000_000;
/// Limit for [`Placement::nodes`], whose sender is not authenticated.
const NODES_MAX: usize = 32;

#[derive(Default)]
pub(super) struct RollCall {
    /// The gateways, by their heartbeat connection.
    gateways: BTreeMap<ClientId, Gateway>,
    /// When this node was last found to have a direct client. `None` if it has none.
    direct_client_us: Option<u64>,
}

#[derive(Default)]
struct Gateway {
    placement: Placement,
    heard_us: u64,
    is_trusted: bool,
}

pub(super) fn host_of(client: &Client) -> &str {
    let address = &client.connection.address;
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

impl RollCall {
    pub(super) fn note_placement(&mut self, id: ClientId, placement: &Placement, now_us: u64) {
        let gateway = self.gateways.entry(id).or_default();
        let nodes = placement.nodes.iter().copied().take(NODES_MAX).collect();
        gateway.placement = Placement { nodes, displaced_count: placement.displaced_count };
        gateway.heard_us = now_us;
    }

    pub(super) fn note_heartbeat(&mut self, id: ClientId, table: &ClientTable) {
        if let Some(gateway) = self.gateways.get_mut(&id) {
            gateway.heard_us = table.now_us;
        }
        if self.direct_client_us.is_some_and(|at_us| table.now_us >= at_us + RECHECK_US) {
            let has_any = table.iter().any(|(_, client)| client.is_direct());
            self.direct_client_us = has_any.then_some(table.now_us);
        }
    }

    pub(super) fn remove(&mut self, id: ClientId) {
        self.gateways.remove(&id);
    }

    pub(super) fn has_direct_clients(&self) -> bool {
        self.direct_client_us.is_some()
    }

    /// Records the first direct client. Returns the heartbeat connections that must be told.
    pub(super) fn note_direct_client(&mut self, now_us: u64) -> Vec<ClientId> {
        self.direct_client_us = Some(now_us);
        self.gateways.keys().copied().collect()
    }

    /// Returns the reports of the gateways that have clients.
    pub(super) fn reports(&mut self, table: &ClientTable) -> Vec<GatewayReport> {
        let mut reports = Vec::new();
        for (id, gateway) in &mut self.gateways {
            let silent_us = table.now_us.saturating_sub(gateway.heard_us);
            let Some(host) = table.get(*id).map(host_of) else { continue };
            if gateway.placement == Placement::default() || silent_us >= GONE_US {
                continue;
            }
            let has_authenticated = |(_, client): (ClientId, &Client)| {
                let connection = &client.connection;
                connection.is_upstream()
                    && !connection.is_unauthenticated()
                    && host_of(client) == host
            };
            gateway.is_trusted = gateway.is_trusted || table.iter().any(has_authenticated);
            reports.push(GatewayReport {
                host: host.to_owned(),
                placement: gateway.placement.clone(),
                is_trusted: gateway.is_trusted,
                is_silent: silent_us >= SILENT_US,
            });
        }
        reports
    }
}
