//! Tests hosts with a public `address`, and a private `advertise` address that the operator cannot
//! reach. n1 has both addresses. n2 receives its public traffic through NAT. The `address` of n3 is
//! an ssh alias.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::prometheus::Prometheus;
use super::ssh_logins::with_home;
use crate::lab_harness::{ALLOW_PLAIN, CommandOutput, HEALTHY, Site};
use crate::migration::servers::{INSTALLED, Redis};
use test_support::wait::blocking::until;

struct Cloud {
    site: Site,
    inventory: PathBuf,
}

#[test]
#[ignore = "needs root"]
fn commands_reach_nodes_at_their_public_addresses() {
    let Some(site) = Site::new("public", 3) else { return };
    let cloud = Cloud::new(site);
    let n1 = cloud.site.address("n1");
    cloud.ctl("up").expect(0);
    cloud.ctl("monitor page").expect(0).prints(&format!("status page: http://{n1}:7381/\n"));
    cloud.ctl(&(HEALTHY.join(" ") + " --no-ssh")).expect(0);
    let output = cloud.ctl("check").never_prints("cannot be reached");
    output.prints(
        "n1, n2, n3 (reach): the client port 6379 is reachable from this machine at `address`, but \
         not",
    );

    // Only the leader serves clients. The others redirect them to its private address.
    cloud.ctl("member lead n1").expect(0);
    cloud.ctl("call -n n2 SET city Gouda").expect(0);
    cloud.ctl("call -n n3 GET city").expect(0).prints("Gouda");
    cloud.ctl("bench --yes --clients 1 --keys 10 --duration 200ms").expect(0);
    // Like any other client, `import` expects the public address in the certificate of its source.
    let ca = cloud.inventory.with_file_name("ca.pem");
    let import = format!("import --replace rediss://{n1}/0 --redis-ca {}", ca.display());
    cloud.ctl(&import).expect(2).prints("are the same");
    if let Some(redis) = Redis::start(INSTALLED, "") {
        redis.call("SET town Edam");
        cloud.ctl(&format!("import --replace {}", redis.url)).expect(0).prints("compared 1 key");
    }

    cloud.private_prometheus_keeps_the_private_addresses();
    cloud.local_prometheus_scrapes_all_nodes();
}

/// Returns an address in the lab network, so that no packet leaves this machine.
fn in_lab(site: &Site, last: u8) -> String {
    let [a, b, c, _] = site.lab.address_of("n1").unwrap().octets();
    format!("{a}.{b}.{c}.{last}")
}

impl Cloud {
    fn new(site: Site) -> Cloud {
        let inventory = site.open_inventory_with("redirect = true\n");
        let tls = "tls = { ca = \"ca.pem\", ca_key = \"ca.key\" }\n";
        let mut text = fs::read_to_string(&inventory).unwrap().replace(ALLOW_PLAIN, tls);
        for (host, last) in [("n1", 101), ("n2", 102), ("n3", 103)] {
            let (operator, private) = (in_lab(&site, 1), in_lab(&site, last));
            let mut lines = format!("name = \"{host}\"\nadvertise = \"{private}\"");
            let mut chains = format!(
                "chain wall {{ type filter hook prerouting priority -300; \
                 ip saddr {operator} ip daddr {private} drop; }};"
            );
            if host == "n2" {
                lines += &format!("\nlisten = \"{private}\"");
                chains += &format!(
                    "chain gate {{ type nat hook prerouting priority -100; \
                     tcp dport != 22 dnat to {private}; }};"
                );
            }
            let script = format!(
                "ip address add {private}/24 dev eth0 && nft 'table ip cloud {{ {chains} }}'"
            );
            site.lab.output(host, &script).unwrap();
            text = text.replace(&format!("name = \"{host}\""), &lines);
        }
        let n3 = site.address("n3");
        fs::create_dir_all(site.path("home/.ssh")).unwrap();
        fs::write(site.path("home/.ssh/config"), format!("Host third\nHostName {n3}\n")).unwrap();
        let text = text.replace(&n3, "third") + "\n[monitoring]\nscrape_interval = \"1s\"\n";
        fs::write(&inventory, text).unwrap();
        Cloud { site, inventory }
    }

    fn ctl(&self, line: &str) -> CommandOutput {
        let command = self.site.command(&self.inventory, &Vec::from_iter(line.split(' ')));
        with_home(&self.site.path("home"), &command)
    }

    fn private_prometheus_keeps_the_private_addresses(&self) {
        self.ctl("monitor render --private").expect(0);
        self.ctl("up").expect(0).prints("No changes");
        let mut grep = Command::new("grep");
        grep.args(["-rh", ":7381"]).arg(self.site.path("home/.monitor"));
        let targets = CommandOutput::of(grep.output().unwrap());
        targets.prints(&format!("{}:7381", in_lab(&self.site, 101)));
    }

    fn local_prometheus_scrapes_all_nodes(&self) {
        if !Prometheus::is_installed() {
            return;
        }
        self.ctl("monitor render").expect(0);
        let prometheus = Prometheus::rendered_in(&self.site.path("home/.monitor"));
        until("three targets are up", || prometheus.query("up{node!=''} == 1").len() == 3);
    }
}
