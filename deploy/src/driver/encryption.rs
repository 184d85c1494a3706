//! The last stage of a cluster's move to TLS. It follows the services' stage, in which the gateways
//! received the CA.

use api::admin;
use api::messages::message;
use api::status::NodeStatus;

use super::{Applied, Driver, Notice, Operator};
use crate::discovery::cluster_state::{self, ClusterState, NodeReport};
use crate::error::Result;
use crate::plan::{Group, Operation};
use crate::remote::fleet::Member;

impl<O: Operator> Driver<'_, '_, O> {
    /// Makes the nodes reject plaintext if that is due and the operator allows it. Otherwise only
    /// makes the gateways replace their plaintext connections.
    pub(super) async fn finish_encryption(&self, applied: &mut Applied<'_>) -> Result<()> {
        let request = &self.request;
        let inventory = request.desired.inventory;
        // A saved plan does not have this stage, and `--no-restart` leaves the nodes' release as it is.
        let is_due = applied.plan.keeps_plaintext
            && matches!(request.operation, Operation::Up { .. })
            && self.options.saved_service_pins.is_none()
            && request.selected.len() == inventory.all_hosts().count()
            && applied.has_reached_nodes_and_gateways(inventory);
        let has_changed_gateways =
            applied.has_changed_services && inventory.gateways().next().is_some();
        if self.operator.is_interrupted() || !(is_due || has_changed_gateways) {
            return Ok(());
        }
        let nodes = cluster_state::read(&self.nodes).await;
        // A node of release 0.4 would disconnect a gateway's clients when it closes their plaintext
        // connections. Its status does not say that it serves plaintext, which identifies it. All
        // nodes run the same release by now, so one newer node is proof enough.
        let keeps_gateway_clients = |(member, report): &(Member, NodeReport)| {
            member.host.listen.is_loopback()
                || report.status().is_some_and(NodeStatus::serves_plaintext)
        };
        if is_due && !nodes.hosts.iter().any(keeps_gateway_clients) {
            self.operator.notify(Notice::Warnings(vec![message!(
                "the nodes keep accepting clients without TLS, because their release would \
                 disconnect the gateways' clients to end that. Upgrade the nodes first"
            )]));
        } else if is_due && self.require_tls(applied).await? {
            applied.plan.keeps_plaintext = false;
        } else if has_changed_gateways {
            self.reconnect_plaintext_gateways(nodes).await;
        }
        Ok(())
    }

    /// Returns false if the operator did not allow it. That is not an error, because everything
    /// else is done, and no client is worse off than before.
    async fn require_tls(&self, applied: &mut Applied<'_>) -> Result<bool> {
        let driver = self.for_operation(Operation::RequireTls, &self.nodes);
        // The result keeps the first plan unless this one is the only change.
        let plans = driver.replan(vec![Group::Nodes], &mut Applied::new(&self.request)).await?;
        self.operator.show(&plans, 0);
        if self.operator.accept(&plans[0].plan.risks).is_err() {
            self.operator.notify(Notice::PlaintextRemains);
            return Ok(false);
        }
        let executed = driver.execute(&plans[0]).await;
        self.operator.notify(Notice::ExecutionEnded);
        let (audit_id, planned) = executed?;
        if applied.audit_id.is_none() {
            applied.record_executed(&planned, audit_id);
        }
        Ok(true)
    }

    /// A gateway uses a new CA only for new connections. A reload makes a node close the gateways'
    /// plaintext connections, which their clients do not notice.
    async fn reconnect_plaintext_gateways(&self, nodes: ClusterState) {
        for (member, report) in nodes.hosts {
            let accepts_both = |status: &NodeStatus| {
                status.serves_plaintext() && status.certificate_expires_ms.is_some()
            };
            if !report.status().is_some_and(accepts_both) {
                continue;
            }
            let reload = admin::Request::Reload { file: None };
            if !matches!(crate::manage::admin::request(&member, &reload).await, Ok(Ok(_))) {
                let name = &member.host.name;
                self.operator.notify(Notice::Warnings(vec![message!(
                    "{name} did not reload, so gateways may keep plaintext connections to it"
                )]));
            }
        }
    }
}
