//! What a simulated gateway or monitor reports, and the monitor's silences.

use api::admin::SilenceChange;
use api::service::{AlertStatus, Client, Sibling, SiblingState, Status};
use api::silence::{Scope, Silence};
use deploy::protocol::Deployment;

use super::world::{GATEWAY, MONITOR, Machine, World, setting};

fn name_of(machine: &Machine) -> Option<&str> {
    setting(&machine.settings[&machine.current.as_ref()?.settings], "name")
}

impl World {
    /// Returns `None` unless the machine's service responds.
    pub(super) fn service_status(&self, number: u8) -> Option<Status> {
        let machine = self.machines.get(&number).filter(|it| it.responds())?;
        let (nodes, is_gateway) = (self.nodes_of(number), number >= GATEWAY);
        let sibling = |(index, old): (usize, &Deployment)| Sibling {
            state: SiblingState::Draining,
            release: old.release.clone(),
            client_count: 1,
            age_seconds: Some(100 - index as u64),
            clients: vec![Client { address: None, name: format!("client{index}") }],
            ..Sibling::default()
        };
        let alerts = AlertStatus { silences: Some(machine.silences.clone()), ..Default::default() };
        Some(Status {
            cluster: "demo".to_owned(),
            name: name_of(machine)?.to_owned(),
            release: format!("+{}", machine.process.as_ref()?.deployment.release),
            revision: setting(machine.files.get("access.toml")?, "revision")?.to_owned(),
            problem: (is_gateway && nodes.is_empty()).then(|| "it reaches no node".to_owned()),
            nodes,
            client_count: is_gateway.into(),
            can_share_ports: is_gateway,
            siblings: machine.draining.iter().enumerate().map(sibling).collect(),
            alerts: (!is_gateway).then_some(alerts),
            ..Status::default()
        })
    }

    pub(super) fn change_silences(&mut self, change: SilenceChange) {
        let mut silences = std::mem::take(&mut self.machine(MONITOR).silences);
        let find = |name: &str| self.machines.iter().find(|(_, it)| name_of(it) == Some(name));
        match change {
            SilenceChange::Cluster { .. } => {
                silences.push(Silence { scope: Scope::Cluster, ..Silence::default() });
            }
            SilenceChange::Hosts { names, .. } => silences.extend(names.into_iter().map(|name| {
                let is_node = find(&name).is_some_and(|(number, _)| *number < MONITOR);
                let scope = if is_node { Scope::Node } else { Scope::Gateway };
                Silence { scope, name, ..Silence::default() }
            })),
            SilenceChange::Expire => silences.retain(|silence| match silence.scope {
                Scope::Cluster => self.machines.range(..MONITOR).all(|it| it.1.process.is_none()),
                _ => !find(&silence.name).is_some_and(|(_, machine)| machine.responds()),
            }),
        }
        self.machine(MONITOR).silences = silences;
    }
}
