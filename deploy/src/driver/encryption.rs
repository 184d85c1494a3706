//! The last stage of a cluster's move to TLS. It follows the services' stage, in which the gateways
//! received the CA.

use api::admin;
use api::messages::Verb;
use api::status::NodeStatus;
use deploy::discovery::cluster_state::{self, ClusterState, NodeReport};
use deploy::discovery::facts::AllFacts;
use deploy::plan::{Group, Operation, Plan, Request, RiskKind};
use deploy::remote::fleet::Member;

use super::{Applied, Change, Driver, confirm_risks, dialog};
use crate::error::Result;
use crate::job::Context;

struct RequireTls;

impl Change for RequireTls {
    /// The plan restarts nothing, so its risks are the only question.
    fn confirm(&self, _: &Context, _: &Plan, _: &AllFacts) -> Result<()> {
        Ok(())
    }
}

impl<C: Change> Driver<'_, C> {
    /// Makes the nodes reject plaintext if that is due and the operator allows it. Otherwise only
    /// makes the gateways replace their plaintext connections. `request` is the original one.
    pub(super) async fn finish_encryption(
        &self,
        request: &Request<'_>,
        applied: &mut Applied<'_>,
    ) -> Result<()> {
        let inventory = request.desired.inventory;
        // A saved plan omits the gateways, and `--no-restart` leaves the nodes' release as it is.
        let is_due = applied.plan.keeps_plaintext
            && matches!(request.operation, Operation::Up { saved_pins: None })
            && request.selected.len() == inventory.all_hosts().count()
            && applied.has_reached_nodes_and_gateways(inventory);
        let has_changed_gateways =
            applied.has_changed_services && inventory.gateways().next().is_some();
        if request.is_dry_run
            || self.context.interrupt.is_requested()
            || !(is_due || has_changed_gateways)
        {
            return Ok(());
        }
        let nodes = cluster_state::read(self.nodes).await;
        // A node of release 0.4 would disconnect a gateway's clients when it closes their plaintext
        // connections. Its status does not say that it serves plaintext, which identifies it. All
        // nodes run the same release by now, so one newer node is proof enough.
        let keeps_gateway_clients = |(member, report): &(Member, NodeReport)| {
            member.host.listen.is_loopback()
                || report.status().is_some_and(NodeStatus::serves_plaintext)
        };
        if is_due && !nodes.hosts.iter().any(keeps_gateway_clients) {
            self.context.ui.warn(
                "the nodes keep accepting clients without TLS, because their release would \
                 disconnect the gateways' clients to end that. Upgrade the nodes first",
            );
        } else if is_due && self.require_tls(request, applied).await? {
            applied.plan.keeps_plaintext = false;
        } else if has_changed_gateways {
            self.reconnect_plaintext_gateways(nodes).await;
        }
        Ok(())
    }

    /// Returns false if the operator did not allow it. That is not an error, because everything
    /// else is done, and no client is worse off than before.
    async fn require_tls(&self, request: &Request<'_>, applied: &mut Applied<'_>) -> Result<bool> {
        let Driver { context, nodes, lock_wait, command, .. } = *self;
        let request = Request { operation: Operation::RequireTls, ..request.clone() };
        let driver = Driver { context, request, nodes, lock_wait, command, change: &RequireTls };
        let plans = [driver.plan_without_lock(Group::Nodes).await?];
        dialog::show(context, driver.request.desired.inventory, &plans, 0);
        if confirm_risks(context, &plans[0].plan.risks).is_err() {
            let finish = Verb::Up.with(format!("--allow {}", RiskKind::Lockout));
            context.ui.warn("the nodes still accept clients without TLS");
            context.ui.say(format!("still to do: {} {finish}", context.ui.paxosctl));
            return Ok(false);
        }
        let executed = driver.execute(&plans[0]).await;
        context.end_progress();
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
            if !matches!(deploy::manage::admin::request(&member, &reload).await, Ok(Ok(_))) {
                let name = &member.host.name;
                self.context.ui.warn(format!(
                    "{name} did not reload, so gateways may keep plaintext connections to it"
                ));
            }
        }
    }
}
