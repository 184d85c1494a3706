//! Lists the gateways that `paxosctl up` has not installed, for `paxosctl status`.

use std::collections::BTreeMap;

use api::status::{Obstacle, StandaloneGateway};
use store::resp::gateway::Introduction;

use super::clients::{ClientId, ClientTable};
use super::roll_call::host_of;

/// Limits the size of the node's status, because anyone can send heartbeats.
const LISTED_MAX: usize = 256;

#[derive(Default)]
pub(super) struct StandaloneGateways {
    /// All gateways, by their heartbeat connection.
    gateways: BTreeMap<ClientId, Gateway>,
    has_changed: bool,
}

#[derive(Default)]
struct Gateway {
    /// Gateways of release 0.4 send none.
    introduction: Option<Introduction>,
    obstacle: Option<Obstacle>,
}

impl StandaloneGateways {
    pub(super) fn note(&mut self, id: ClientId, introduction: Option<Introduction>) {
        self.gateways.entry(id).or_default().introduction = introduction;
        self.has_changed = true;
    }

    pub(super) fn note_obstacle(&mut self, id: ClientId, code: Option<u8>) {
        if let Some(gateway) = self.gateways.get_mut(&id) {
            let obstacle = code.map(Obstacle::from_code);
            self.has_changed |= std::mem::replace(&mut gateway.obstacle, obstacle) != obstacle;
        }
    }

    pub(super) fn remove(&mut self, id: ClientId) {
        self.has_changed |= self.gateways.remove(&id).is_some();
    }

    /// Returns the list, unless it is the same as in the last call.
    pub(super) fn take_changed(&mut self, table: &ClientTable) -> Option<Vec<StandaloneGateway>> {
        if !std::mem::take(&mut self.has_changed) {
            return None;
        }
        let mut counts = BTreeMap::new();
        for (id, Gateway { introduction, obstacle }) in &self.gateways {
            if let Some(client) = table.get(*id)
                && introduction.is_none_or(|it| !it.is_installed)
            {
                let release = introduction.map(|it| it.release);
                *counts.entry((host_of(client), release, *obstacle)).or_insert(0) += 1;
            }
        }
        let mut list = Vec::new();
        for ((host, release, obstacle), count) in counts.into_iter().take(LISTED_MAX) {
            let release = release.map(|[major, minor, patch]| format!("{major}.{minor}.{patch}"));
            list.push(StandaloneGateway { host: host.to_owned(), release, count, obstacle });
        }
        Some(list)
    }
}
