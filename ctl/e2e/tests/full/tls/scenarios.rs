//! Tests that `paxosctl` enables TLS and renews certificates on lab hosts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use deploy::artifacts::certificates::Trust;
use redis_client::Target;
use test_support::wait;
use workload::load::{Load, Spec};

use super::issue;
use crate::lab_harness::{ALLOW_PLAIN, CommandOutput, Site};
use e2e::local_cluster::{assert_no_lost_writes, light_load, wait_for_writes};

const ISSUED: &str = r#"ca = "ca.pem", ca_key = "ca.key""#;
const OWN: &str = r#"ca = "ca.pem", certificate = "{name}.pem", key = "{name}.key""#;

struct Cluster {
    site: Site,
    inventory: PathBuf,
}

impl Cluster {
    /// Writes an inventory with the first `hosts` hosts of the lab. If `tls` is given, it becomes
    /// the content of the `tls` table. Otherwise TLS is disabled.
    fn write(&self, hosts: usize, tls: Option<&str>) {
        let text = fs::read_to_string(self.site.open_inventory()).unwrap();
        let parts: Vec<&str> = text.split("\n[[host]]").take(1 + hosts).collect();
        let value = tls.map_or_else(|| "false".to_owned(), |keys| format!("{{ {keys} }}"));
        let text = parts.join("\n[[host]]").replace(ALLOW_PLAIN, &format!("tls = {value}\n"));
        fs::write(&self.inventory, text).unwrap();
    }

    fn ctl(&self, words: &str) -> CommandOutput {
        let words: Vec<&str> = words.split(' ').collect();
        self.site.ctl(&self.inventory, &words).never_prints("PRIVATE KEY")
    }

    fn file(&self, name: &str) -> PathBuf {
        self.inventory.with_file_name(name)
    }

    fn pids(&self) -> [Vec<i32>; 2] {
        ["n1", "n2"].map(|host| self.site.lab.processes(host, "paxos-node").unwrap())
    }

    fn target(&self, is_encrypted: bool) -> Target {
        let nodes = ["n1", "n2"].map(|host| format!("{}:6379", self.site.address(host)));
        let tls =
            is_encrypted.then(|| Trust::of(Some(&self.file("ca.pem"))).unwrap().client_config());
        Target { tls, ..Target::open(nodes.to_vec()) }
    }

    async fn load(&self, is_encrypted: bool) -> Load {
        let (prefix, target) = (format!("tls-{is_encrypted}"), self.target(is_encrypted));
        let load = Load::start(Spec { prefix, ..light_load(target, 2) });
        wait_for_writes(&load, 10).await;
        load
    }

    async fn assert_undisturbed(&self, load: Load) {
        // The consistency check needs 100 recorded operations for a verdict, and only a third of
        // all operations are recorded.
        wait_for_writes(&load, 400).await;
        let finished = load.stop().await;
        let errors = finished.stats.total().error_codes;
        assert!(errors.is_empty(), "{errors:?}");
        assert_no_lost_writes(finished, &self.target(true)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn running_cluster_enables_tls_and_renews_certificates_without_a_restart() {
    let Some(site) = Site::new("tls", 3) else { return };
    let cluster = Cluster { inventory: site.lab.dir().join("mine.toml"), site };
    cluster.write(2, None);
    cluster.ctl("up").expect(0);
    let (pids, plain) = (cluster.pids(), cluster.load(false).await);

    cluster.write(2, Some(&format!("{ISSUED}, allow_plain = true")));
    cluster.ctl("up --dry-run --out plan.json").expect(0).prints("`up` would create a CA");
    assert!(!cluster.file("ca.key").exists());
    cluster.ctl("up --plan plan.json").expect(0).prints("created a CA");
    assert_eq!(cluster.file("ca.key").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let encrypted = cluster.load(true).await;
    cluster.assert_undisturbed(plain).await;

    // Require TLS, with user-supplied certificates that expire in 20 days. At first, both
    // certificates are issued for n1's address, so n2's is invalid.
    let write_files = |host: &str, of: &str| {
        let pair = issue(cluster.site.lab.dir(), &cluster.site.address(of), 345);
        fs::write(cluster.file(&format!("{host}.pem")), pair.chain.to_pem()).unwrap();
        fs::write(cluster.file(&format!("{host}.key")), pair.key.to_pem()).unwrap();
    };
    write_files("n1", "n1");
    write_files("n2", "n1");
    cluster.write(2, Some(OWN));
    cluster.ctl("check -n n2").prints("FAIL").prints("is not valid for 10.");
    write_files("n2", "n2");
    cluster.ctl("up --allow lockout").expect(0).prints("~ tls: allowed -> required");
    // A node's status can lag behind a reload.
    let status_has = |text: &str| cluster.ctl("status").stdout.contains(text);
    wait::until("both warnings", async || status_has("same for n2")).await;
    cluster.ctl("status").prints("of n1 expires within 20 days");

    cluster.ctl("debug bundle bundle.tar").expect(0);
    let mut tar = Command::new("tar");
    let bundle =
        CommandOutput::of(tar.arg("-xOf").arg(cluster.site.path("bundle.tar")).output().unwrap());
    let key = fs::read_to_string(cluster.file("n1.key")).unwrap();
    bundle.prints("BEGIN CERTIFICATE").never_prints(key.lines().nth(2).unwrap());

    // An inventory from `init --from` has no `tls` line, which means another CA.
    cluster.write(2, Some(""));
    cluster.ctl("up --yes").expect(2).prints("trust only the current CA");
    cluster.write(2, None);
    cluster
        .ctl("up --yes")
        .expect(2)
        .prints("disables TLS")
        .prints("`--allow lockout,less-security`");
    cluster.ctl("up --yes --allow lockout").expect(2).prints("`--allow less-security`");

    cluster.write(2, Some(ISSUED));
    cluster.ctl("up").expect(0).prints("~ certificate: expires");
    wait::until("the warnings clear", async || !status_has("certificate")).await;
    cluster.ctl("status").never_prints("certificate");
    cluster.assert_undisturbed(encrypted).await;
    assert_eq!(cluster.pids(), pids);
    fs::rename(cluster.file("ca.key"), cluster.file("away")).unwrap();
    cluster.ctl("up").expect(0).prints("No changes");

    cluster.write(3, Some(ISSUED));
    cluster.ctl("member add n3 --yes").expect(2).prints("ca.key does not exist");
    fs::rename(cluster.file("away"), cluster.file("ca.key")).unwrap();
    cluster.ctl("member add n3 --yes").expect(0);
    cluster.ctl("call -n n3 SET city Gouda").expect(0);

    cluster.ctl("stop --all --yes").expect(0);
    for lost in ["n1", "n2"] {
        cluster.site.lab.output(lost, "rm -r /var/lib/paxos /opt/paxos").unwrap();
    }
    let name = cluster.site.lab.name();
    cluster.ctl(&format!("recover --yes --accept-data-loss {name} --allow missing-data")).expect(0);
    cluster.ctl("call -n n1 GET city").expect(0).prints("Gouda");
}
