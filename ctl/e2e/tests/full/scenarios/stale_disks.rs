//! Tests how operators recover after data directories were restored from stale copies.

use std::path::PathBuf;

use rustix::process::{Pid, Signal, kill_process};

use crate::lab_harness::{CommandOutput, HEALTHY, SMALL_FILES, Site};

struct Cluster {
    site: Site,
    inventory: PathBuf,
}

#[test]
#[ignore = "needs root"]
fn fenced_nodes_are_recovered_with_all_keys() {
    let Some(site) = Site::new("fence", 3) else { return };
    let cluster = Cluster { inventory: site.open_inventory_with(SMALL_FILES), site };
    cluster.ctl("up").expect(0);
    cluster.one_fenced_node_is_rebuilt();
    cluster.fenced_majority_is_recovered();
    cluster.operator_chooses_one_of_two_histories();
}

impl Cluster {
    fn ctl(&self, line: &str) -> CommandOutput {
        let line = line.replace("NAME", self.site.lab.name());
        self.site.ctl(&self.inventory, &Vec::from_iter(line.split(' ')))
    }

    fn on(&self, host: &str, script: &str) -> String {
        self.site.lab.output(host, script).unwrap()
    }

    /// Freezes the node during the copy, so that no file changes.
    fn copy_data_dir(&self, host: &str) {
        let nodes = self.site.lab.processes(host, "paxos-node").unwrap();
        let pid = Pid::from_raw(nodes[0]).unwrap();
        kill_process(pid, Signal::STOP).unwrap();
        self.on(host, "cp -a /var/lib/paxos /var/lib/older");
        kill_process(pid, Signal::CONT).unwrap();
    }

    fn put_copy_back(&self, host: &str) {
        self.site.kill_node(host);
        self.on(host, "cd /var/lib && rm -r paxos && mv older paxos");
    }

    #[track_caller]
    fn expect_keys(&self, count: usize) {
        self.site.ctl(&self.inventory, &HEALTHY).expect(0).prints("can lose 1 node");
        for host in ["n1", "n2", "n3"] {
            assert_eq!(self.site.key_count(&self.inventory, host), count, "at {host}");
        }
    }

    fn one_fenced_node_is_rebuilt(&self) {
        self.ctl("stop -n n3 --yes").expect(0);
        self.copy_data_dir("n1");
        self.site.write_keys("n2", "a", 100);
        self.put_copy_back("n1");
        self.site.start_node("n1");
        self.site.until_status_shows(
            &self.inventory,
            5,
            &["n1 cannot start: it is fenced because its data directory is stale"],
        );
        self.ctl("start -n n3").expect(0);

        let output = self.ctl("status").expect(12).prints("cannot lose another node");
        assert_eq!(output.suggested(), ["member rebuild n1"]);
        assert_eq!(output.stdout.matches("member rebuild").count(), 1);
        self.ctl("stop -n n3 --yes").expect(7);
        self.ctl("logs -n n1").prints("not restarting, because a restart cannot fix this error");
        for command in ["start", "up"] {
            assert_ne!(self.ctl(command).prints("n1 is fenced").code, 0);
        }
        let metrics = self.on("n2", "/opt/paxos/paxos-host node get /metrics");
        assert!(metrics.contains("paxos_peer_older_copy{peer=\"n1\"} 1"), "{metrics}");

        self.ctl("member rebuild n1 --yes").expect(0).prints("redundancy restored");
        self.expect_keys(100);
    }

    fn fenced_majority_is_recovered(&self) {
        // Make n2 the leader, because only the leader sees the votes of all nodes and can later
        // tell that their disks are stale.
        self.ctl("member lead n2").expect(0);
        self.copy_data_dir("n1");
        self.copy_data_dir("n3");
        self.site.write_keys("n2", "b", 100);
        self.expect_keys(200);
        self.put_copy_back("n1");
        self.put_copy_back("n3");
        self.ctl("start").prints("is fenced");
        self.site.until_status_shows(
            &self.inventory,
            5,
            &["too few voters can start", "recover` starts a new cluster"],
        );
        self.ctl("stop --all --yes").expect(0);
        self.ctl("recover --yes --accept-data-loss NAME").expect(0).prints("may be stale");
        self.expect_keys(200);
    }

    /// n1 restarts from a stale copy while n2, the only witness of its lost votes, is down. n1 and
    /// n3 then choose new values for slots that n2 already has, so the operator must pick one of
    /// two histories.
    fn operator_chooses_one_of_two_histories(&self) {
        self.ctl("stop -n n3 --yes").expect(0);
        self.copy_data_dir("n1");
        self.site.write_keys("n2", "c", 100);
        self.ctl("stop --all --yes").expect(0);
        self.put_copy_back("n1");
        self.ctl("start -n n1,n3").expect(0);
        self.site.write_keys("n3", "d", 150);
        self.ctl("start -n n2 --settle 5s");
        self.site.until_status_shows(
            &self.inventory,
            5,
            &["n1 ran on a stale disk", "recover --from NODE"],
        );

        self.ctl("stop --all --yes").expect(0);
        self.ctl("recover --yes --accept-data-loss NAME").expect(4).prints("recover --from NODE");
        self.ctl("recover --yes --from n4").expect(2).prints("choose from n1, n2, n3");
        self.ctl("recover --yes --from n3 --out other.paxos").expect(2).prints("(350 keys)");
        // `--accept-damage` is needed because n2 may have accepted a later slot from n3 before it
        // stopped, which leaves a gap in its log.
        let recover = "recover --yes --from n2 --accept-data-loss NAME --accept-damage";
        self.ctl(recover).expect(0).prints("excludes n1, n3");
        assert_eq!(self.ctl("call KEYS c*").stdout.lines().count(), 100);
        assert_eq!(self.ctl("call EXISTS d0").stdout.trim(), "0");
    }
}
