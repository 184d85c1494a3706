//! Tests `stop --silence` and the inhibition rules with a real Alertmanager. The alerts are added
//! by hand, because Prometheus would take minutes to fire them. The long runs wait for that.

use serde_json::Value;
use test_support::wait::blocking::until;

use super::super::system::Tunnel;
use super::{Inbox, System, lab};
use crate::scenarios::monitor::http_get;

const HOOK: &str = "http://hooks.invalid/hook";

struct Alerts<'a> {
    system: &'a System,
    tunnel: Tunnel,
}

impl Alerts<'_> {
    /// Adds an alert, and returns `sent`, `silenced` or `inhibited`. `labels` starts with its name.
    fn add(&self, labels: &str) -> &'static str {
        let cluster = self.system.site().lab.name();
        let amtool = self.system.amtool();
        self.system.sh("n1", &format!("{amtool} alert add {labels} cluster={cluster} instance=a"));
        let all: Vec<Value> =
            serde_json::from_str(&http_get(&self.tunnel.address, "/api/v2/alerts").1).unwrap();
        let newest = all.iter().max_by_key(|alert| alert["updatedAt"].as_str()).unwrap();
        let is_muted_by = |key: &str| !newest["status"][key].as_array().unwrap().is_empty();
        match (is_muted_by("silencedBy"), is_muted_by("inhibitedBy")) {
            (true, _) => "silenced",
            (false, true) => "inhibited",
            (false, false) => "sent",
        }
    }
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn planned_stop_silences_only_its_own_alerts_until_the_next_start() {
        let Some(system) = lab("silence", 2) else { return };
        let inbox = Inbox::on(system.site(), "n1");
        let tables = format!(
            "{}{}[monitoring]\nscrape_interval = '1s'\n{}[monitoring.alerts]\nwebhook = '{HOOK}'\n\
             heartbeat = 'http://hooks.invalid/beat'\nproxy = 'http://{}'\n",
            system.gateway("shop", "n1"),
            system.gateway("jobs", "n2"),
            system.monitor("n1"),
            inbox.web,
        );
        system.write_inventory(&[1], &tables);
        system.ctl("up --yes").expect(0);
        until("the proxy gets the heartbeat", || !inbox.at("http://hooks.invalid/beat").is_empty());
        let alerts = Alerts { system: &system, tunnel: system.open_tunnel("alertmanager") };

        system.ctl("stop -n shop --silence 2h --dry-run").expect(0);
        system.ctl("status").never_prints("silenced");
        system.ctl("stop -n shop --silence 2h --yes").expect(0).prints("shop are silenced for 2h");
        system.ctl("status").prints("silenced: shop (1h59m left)");
        assert_eq!(
            alerts.add("PaxosGatewayDead gateway=shop severity=critical outage=PaxosGatewayDead"),
            "silenced"
        );
        assert_eq!(alerts.add("PaxosNodeDown node=n1 severity=warning"), "sent");
        assert_eq!(alerts.add("PaxosClientErrors severity=critical"), "sent");
        until("the proxy gets the alert", || !inbox.at(HOOK).is_empty());
        assert_eq!(inbox.notifications(HOOK), ["firing critical PaxosClientErrors"]);
        assert_eq!(alerts.add("PaxosDiskNearlyFull node=n1 severity=warning"), "sent");
        assert_eq!(alerts.add("DiskIsFull severity=warning"), "sent");

        let all_down = "PaxosAllGatewaysDown severity=critical outage=PaxosAllGatewaysDown";
        assert_eq!(alerts.add(all_down), "sent");
        system.ctl("stop -n jobs --silence 1h --yes").expect(0);
        assert_eq!(alerts.add(all_down), "silenced");
        // No Prometheus resolves this alert, as after a restart of Prometheus.
        assert_eq!(alerts.add("PaxosGatewayDown gateway=jobs severity=warning"), "silenced");
        system.ctl("start -n jobs").expect(0);
        assert!(!http_get(&alerts.tunnel.address, "/api/v2/alerts").1.contains("PaxosGatewayDown"));
        system
            .ctl("status")
            .prints("silenced: shop (")
            .never_prints("jobs (")
            .never_prints("all gateways (");

        system.ctl("stop -n n1 --silence 1h --yes").expect(0);
        assert_eq!(alerts.add("PaxosNodeDown node=n1 severity=warning"), "silenced");
        assert_eq!(alerts.add("PaxosQuorumLost severity=critical outage=PaxosQuorumLost"), "sent");
        assert_eq!(alerts.add("PaxosClientErrors severity=critical"), "inhibited");
        assert_eq!(alerts.add("PaxosNodeDown node=n2 severity=warning"), "inhibited");
        assert_eq!(alerts.add("PaxosDiskNearlyFull node=n2 severity=warning"), "sent");

        // The silence outlives the monitor's own stop, and ends only when the nodes are back.
        system.ctl("stop --all --silence 1h --yes").expect(0).prints("the heartbeat stops");
        system.ctl("start -n monitor").expect(0);
        assert_eq!(
            alerts.add("PaxosQuorumLost severity=critical outage=PaxosQuorumLost"),
            "silenced"
        );
        assert_eq!(
            alerts.add("PaxosStateDivergence severity=critical outage=PaxosStateDivergence"),
            "sent"
        );
        system.sh("n1", &format!("{} silence add -c quiet alertname=DiskIsFull", system.amtool()));
        system.ctl("start").expect(0);
        system
            .ctl("status")
            .prints("silenced: alertname=DiskIsFull (")
            .never_prints("the whole cluster")
            .never_prints("nobody will be paged");
        system.sh("n1", &format!("{} silence add -c quiet 'alertname=~.+'", system.amtool()));
        system.await_degraded(&["nobody will be paged", "would hide an outage"]);

        system.ctl("stop -n monitor --yes").expect(0);
        system.ctl("stop -n shop --silence 1h --yes").expect(0).prints("could not be silenced");
    }
}
