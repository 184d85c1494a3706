//! Tests the scheduled backups that hosts send, with a real restic, Prometheus and Alertmanager.
//! The `[backup]` table and the restore commands are taken from the manual.

mod long_runs;

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ctl::local::{ChildProcess, spawn_child};
use serde_json::Value;
use test_support::wait::blocking::{eventually, until};

use super::monitor::http_get;
use super::prometheus::Prometheus;
use crate::lab_harness::{CommandOutput, Site};
use crate::make_target::{checkout, free_base_port};
use crate::skipped;
use e2e::binaries::paxosctl_binary;

const HOSTS: [&str; 3] = ["n1", "n2", "n3"];
const PASSWORD: &str = "correct horse";
const VARIABLES: &str = ".config/paxos/backup.env";

#[test]
#[ignore = "needs root"]
fn hosts_send_backups_that_can_be_restored() {
    let Some(site) = Site::new("sent", 3) else { return };
    // Put the repository in `/dev/shm`, which lab hosts without systemd share with the real
    // machine.
    let repository = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = repository.path().display();
    let Some(operator) = Operator::new(&site, &format!("RESTIC_REPOSITORY={path}")) else { return };
    operator.enables_backups(&format!("restic init && chmod -R a+rwX {path}"));
    operator.loses_one_host();
    operator.loses_all_hosts();
    operator.gets_an_alert();
    operator.disables_backups();
}

/// An operator with a running cluster. The site's directory serves as the home directory.
struct Operator<'a> {
    site: &'a Site,
    inventory: PathBuf,
    /// The text of the inventory without `[backup]`.
    plain: String,
}

impl<'a> Operator<'a> {
    fn new(site: &'a Site, variables: &str) -> Option<Operator<'a>> {
        for binary in ["restic", "prometheus", "prometheus-alertmanager"] {
            if Command::new(binary).arg("--help").output().is_err() {
                skipped(&format!("{binary} is not installed (Debian: {binary})"));
                return None;
            }
        }
        fs::create_dir_all(site.path(VARIABLES).parent().unwrap()).unwrap();
        fs::write(site.path(VARIABLES), format!("{variables}\nRESTIC_PASSWORD='{PASSWORD}'\n"))
            .unwrap();
        let inventory = site.open_inventory();
        let plain =
            fs::read_to_string(&inventory).unwrap() + "\n[monitoring]\nscrape_interval = \"1s\"\n";
        let operator = Operator { site, inventory, plain };
        operator.sh("paxosctl up").expect(0);
        Some(operator)
    }

    fn shell(&self, line: &str) -> Command {
        let binaries = Path::new(paxosctl_binary()).parent().unwrap().display();
        let mut command = Command::new("sh");
        command.args(["-ec", line]).current_dir(&self.site.directory).stdin(Stdio::null());
        command.env("HOME", self.site.directory.path()).env("PAXOS_INVENTORY", &self.inventory);
        command.env("PATH", format!("{binaries}:{}", std::env::var("PATH").unwrap()));
        command
    }

    #[track_caller]
    fn sh(&self, line: &str) -> CommandOutput {
        CommandOutput::of(self.shell(line).output().unwrap()).never_prints(PASSWORD)
    }

    fn write_table(&self, table: &str) {
        fs::write(&self.inventory, format!("{}{table}", self.plain)).unwrap();
    }

    fn write_script(&self, line: &str) {
        self.write_table(&format!("[backup]\nevery = '744h'\nsend = ['sh', '-c', '{line}']\nenvironment = '~/{VARIABLES}'\n"));
    }

    fn backups(&self) -> Value {
        self.site.status(&self.inventory)["backup"].take()
    }

    fn nodes(&self) -> [Vec<i32>; 3] {
        HOSTS.map(|host| self.site.lab.processes(host, "paxos-node").unwrap())
    }

    fn enables_backups(&self, create_repository: &str) {
        let (table, nodes) = (guide_backup_table(), self.nodes());
        self.write_table(&table.replace("\"restic\"", "\"rustic\""));
        self.sh("! paxosctl check").expect(0).prints("cannot run rustic");
        self.sh("paxosctl status").prints("no host is sending backups");

        self.write_table(&table.replace("\"1h\"", "\"6s\""));
        self.sh("! paxosctl up").expect(0).prints("Is there a repository").prints("Only n1");
        self.sh("paxosctl status")
            .expect(12)
            .prints("no backup yet")
            .prints("Is there a repository");
        assert!(!self.site.disk("n2").join("opt/paxos/backup.json").exists());

        self.sh(&format!("set -a; . ~/{VARIABLES}; {create_repository}")).expect(0);
        self.sh("paxosctl up").expect(0).prints("-n1.paxos");
        self.sh("HOME=$HOME/colleague paxosctl up").expect(0).prints("No changes");
        assert_eq!(self.nodes(), nodes, "a node was restarted");
        let secrets = self.site.lab.output("n2", "stat -c '%U:%G %a' /opt/paxos/backup-env*");
        assert_eq!(secrets.unwrap().trim(), "root:paxos 640");
    }

    fn loses_one_host(&self) {
        self.site.lab.power_off("n1").unwrap();
        until("the cluster serves requests", || self.sh("paxosctl call SET city Gouda").code == 0);
        // The first of these backups may have started before the write.
        for ending in ["-n2.paxos", "-n3.paxos", "-n2.paxos"] {
            until("the next voter sends a backup", || {
                let (_, page) = http_get(&format!("{}:7381", self.site.address("n2")), "/status");
                page.contains(ending)
            });
        }
        self.site.lab.power_on("n1").unwrap();
    }

    fn loses_all_hosts(&self) {
        let name = self.site.lab.name();
        let newest = eventually("a status", || self.backups()["file"].as_str().map(str::to_owned));
        let tag = newest.rsplitn(3, '-').last().unwrap();
        let record = self.inventory.with_extension("toml.created");
        let recorded = fs::read(&record).unwrap();
        self.sh(&format!("paxosctl destroy --yes-destroy {name}")).expect(0);
        assert!(!record.exists());
        for host in HOSTS {
            let wipe =
                format!("! grep -r '{PASSWORD}' /opt/paxos && rm -rf /opt/paxos /var/lib/paxos");
            self.site.lab.output(host, &wipe).unwrap();
        }
        self.write_table(&guide_backup_table());
        // After `destroy`, the hosts count as new, so `up` needs no override. Then put back the
        // `.created` record that `destroy` deleted, to simulate hosts that were lost rather than
        // destroyed.
        self.sh("paxosctl up --dry-run").expect(0).never_prints("empty-cluster");
        fs::write(&record, recorded).unwrap();
        self.sh("paxosctl up --yes")
            .expect(2)
            .prints("--allow empty-cluster")
            .prints(" restore FILE`");
        let script = guide_code_block("restic restore").replace("shop-1a2b3c4d", tag);
        let lines: Vec<&str> = script.lines().filter_map(|line| line.split(" #").next()).collect();
        let [fetch @ .., open, restore] = &lines[..] else { panic!("{script}") };
        self.sh(&fetch.join("\n")).expect(0).prints(tag);
        self.reads_the_backup(open);
        self.sh(&format!("{restore} --yes --allow lockout")).expect(0).prints("set up backups");
        self.sh("paxosctl call GET city").expect(0).prints("Gouda");
    }

    fn reads_the_backup(&self, open: &str) {
        let port = free_base_port();
        self.sh("head -c 99 fetched/* > cut; paxosctl run --from cut")
            .expect(2)
            .prints("incomplete");
        self.sh(&format!("{open} --clients 1")).expect(2).prints("cannot be used with");
        let _run = quietly(self.shell(&format!("exec {open} --base-port {port}")));
        let (_, password) = eventually("the backup is announced", || {
            ctl::cluster::discovery::credentials_for(&format!("127.0.0.1:{port}"))
        });
        let replies = eventually("the backup is loaded", || {
            let mut stream = TcpStream::connect(("127.0.0.1", port + 3)).ok()?;
            write!(stream, "AUTH {password}\r\nGET city\r\nDBSIZE\r\nQUIT\r\n").ok()?;
            let replies = std::io::read_to_string(stream).ok()?;
            (!replies.contains("-CLUSTERDOWN") && !replies.contains("-LOADING")).then_some(replies)
        });
        assert_eq!(replies, "+OK\r\n$5\r\nGouda\r\n:1\r\n+OK\r\n");
    }

    fn gets_an_alert(&self) {
        let address = format!("127.0.0.1:{}", free_base_port());
        fs::write(self.site.path("am.yml"), "{route: {receiver: a}, receivers: [{name: a}]}")
            .unwrap();
        let _alertmanager = quietly(self.shell(&format!(
            "exec prometheus-alertmanager --config.file=am.yml --storage.path=am \
             --cluster.listen-address= --web.listen-address={address} --web.route-prefix=/am"
        )));
        until("the Alertmanager listens", || TcpStream::connect(&address).is_ok());
        self.sh(&format!("paxosctl monitor render --alertmanager http://{address}/am")).expect(0);
        let _prometheus = Prometheus::rendered_in(&self.site.path(".monitor"));

        self.write_script("sleep 999 & echo $RESTIC_PASSWORD of $(id -un), $(cat /proc/self/oom_score_adj); exit 7");
        let reason = "exit status: 7: $RESTIC_PASSWORD of paxos, 1000";
        self.sh("! paxosctl up").expect(0).prints(reason);
        until("the command's children exit", || {
            self.site.lab.processes("n1", "sleep").unwrap().iter().all(|pid| {
                !fs::read_to_string(format!("/proc/{pid}/cmdline"))
                    .is_ok_and(|line| line.contains("999"))
            })
        });
        self.sh("paxosctl debug bundle b.tar; tar xOf b.tar")
            .expect(0)
            .prints("command_failed")
            .never_prints(reason);

        self.site.crash_node("n1");
        until("the failure is known after a restart", || {
            self.backups().to_string().contains(reason)
        });
        let page = format!("{}:7381", self.site.address("n2"));
        until("the status page shows the reason", || {
            http_get(&page, "/cluster").1.contains(reason)
        });
        until("the alert arrives", || {
            let (_, alerts) = http_get(&address, "/am/api/v2/alerts");
            alerts.contains("the last backup on n1 failed: command_failed")
        });
    }

    fn disables_backups(&self) {
        let has_job = |host| !self.site.lab.processes(host, "paxos-backup").unwrap().is_empty();
        until("each host runs a backup job", || HOSTS.into_iter().all(has_job));
        self.site.kill_node("n3");
        until("the backup job exits with its agent", || !has_job("n3"));
        self.write_table("");
        self.sh("paxosctl up --yes").expect(2).prints("disables backups");
        self.sh("paxosctl up --allow no-backups").expect(0);
        until("all backup jobs exit", || !HOSTS.into_iter().any(has_job));
        assert_eq!(self.backups(), Value::Null);
        assert!(!self.site.disk("n1").join("opt/paxos/backup-environment.json").exists());
    }
}

/// Returns the code block in the manual that contains `mark`.
fn guide_code_block(mark: &str) -> String {
    let read = |page| fs::read_to_string(checkout().join("deploy/manual").join(page)).unwrap();
    let guide = read("start.md") + &read("backups.md");
    let block = guide.split("```").skip(1).step_by(2).find(|block| block.contains(mark));
    block.expect(mark).split_once('\n').unwrap().1.to_owned()
}

/// Returns the manual's `[backup]` table, which is the last one in its code block.
fn guide_backup_table() -> String {
    let block = guide_code_block("[backup]");
    block[block.find("[backup]").unwrap()..].to_owned()
}

fn quietly(mut command: Command) -> ChildProcess {
    command.stdout(Stdio::null()).stderr(Stdio::null());
    spawn_child(command).unwrap()
}
