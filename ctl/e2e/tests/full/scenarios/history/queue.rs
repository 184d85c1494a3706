//! Undoes a `FLUSHALL` under the running workers of real job queues.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};

use ctl::local::spawn_child;
use serde_json::Value;
use test_support::wait::blocking::until;

use super::undo::REFUSED;
use super::{Cluster, ask, position, send};

const QUEUE: &str = "queue:default";
const WORKERS: usize = 5;

fn push(number: usize) -> String {
    let job = format!(r#"{{"class":"LoggingJob","args":[{number}],"jid":"{number}"}}"#);
    format!("LPUSH {QUEUE} '{job}'")
}

/// Returns the arguments of the README's command that starts with `paxosctl {start}`.
fn from_readme(start: &str) -> &'static str {
    let mut commands = include_str!("../../../../../../README.md")
        .lines()
        .filter_map(|line| line.strip_prefix("paxosctl "));
    commands.find(|it| it.starts_with(start)).expect(start).split('#').next().unwrap()
}

#[test]
#[ignore = "needs root"]
fn every_job_runs_once_after_a_flush_is_undone() {
    if !Path::new("/usr/bin/sidekiq").exists() {
        return crate::skipped("Sidekiq is not installed (Debian: ruby-sidekiq)");
    }
    let Some(cluster) = Cluster::with_one_node("undo") else { return };
    let (site, redis) = (&cluster.site, &mut cluster.connect("n1"));
    let push_all = |redis: &mut _, numbers: Range<usize>| {
        numbers.for_each(|number| send(redis, &[&push(number)]));
    };
    fs::write(site.path("worker.rb"), include_str!("queue_worker.rb")).unwrap();
    let mut sidekiq = Command::new("/usr/bin/sidekiq");
    sidekiq.args(["-r", "./worker.rb", "-c", &WORKERS.to_string()]).stdout(Stdio::null());
    sidekiq.env("REDIS_URL", format!("redis://{}", site.address("n1"))).current_dir(site.path(""));
    let _sidekiq = spawn_child(sidekiq).unwrap();
    push_all(redis, 0..200);
    until("each worker has a job", || {
        ask::<usize>(redis, &format!("LLEN {QUEUE}")) == 200 - WORKERS
    });

    send(redis, &[&push(200), "FLUSHALL", &push(201)]);
    push_all(redis, 202..300);

    let table = cluster.ctl(from_readme("history")).expect(0).stdout;
    let row = table.lines().nth(1).filter(|row| row.contains("FLUSHALL")).expect(&table);
    let flush = row.split_whitespace().nth(2).unwrap();
    let slot = flush.split_inclusive('.').next().unwrap();
    let pushes = cluster.writes("--command lpush");
    assert_eq!(pushes.iter().filter(|it| position(it).starts_with(slot)).count(), 2);
    let undo = from_readme("undo 4711.2").replace("4711.2", flush) + " --yes";
    cluster.ctl(&undo).expect(0).prints(QUEUE).prints("+196");

    fs::write(site.path("open"), "").unwrap();
    let done = || fs::read_to_string(site.path("done")).unwrap_or_default();
    until("all jobs have run", || done().lines().count() >= 300);
    cluster.ctl(&undo).expect(REFUSED).prints("already undone");
    assert_eq!(ask::<usize>(redis, &format!("LLEN {QUEUE}")), 0);
    let mut numbers = Vec::from_iter(done().lines().map(|line| line.parse::<usize>().unwrap()));
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..300));
}

/// The applications of `cargo xtask migrate`.
struct Library<'a> {
    cluster: &'a Cluster,
    name: &'a str,
}

impl Library<'_> {
    fn command(&self, role: &str, amount: &str) -> Command {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let (scripts, site) = (root.join("ctl/xtask/scripts"), &self.cluster.site);
        let mut venv = Command::new(scripts.join("venv"));
        venv.arg(scripts.join("failover-python/packages.txt")).arg("target/failover/venv");
        assert!(venv.current_dir(&root).status().unwrap().success());
        let mut python = Command::new(root.join("target/failover/venv/bin/python"));
        python
            .arg("-B")
            .arg(scripts.join(format!("migrate-python/applications/{}_backlog.py", self.name)));
        python.args([&format!("redis://{}", site.address("n1")), role, amount]);
        python.env("PYTHONPATH", scripts.join("failover-python/applications"));
        python.env("WITNESS", site.path(self.name)).env("LIBRARY", self.name).env("CLIENT", role);
        python.stdout(Stdio::null());
        python
    }

    fn fill(&self, count: usize) {
        assert!(self.command("filler", &count.to_string()).status().unwrap().success());
    }

    /// Returns the sorted numbers of the jobs that were `acknowledged`, or `executed`.
    fn jobs(&self, kind: &str) -> Vec<u64> {
        let text = fs::read_to_string(self.cluster.site.path(self.name)).unwrap();
        let events = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let mut jobs =
            Vec::from_iter(events.filter(|it| it[3] == kind).map(|it| it[4].as_u64().unwrap()));
        jobs.sort_unstable();
        jobs
    }

    fn assert_each_job_runs_once(&self) {
        let acknowledged = self.jobs("acknowledged");
        until("all jobs have run", || self.jobs("executed").len() >= acknowledged.len());
        assert_eq!(self.jobs("executed"), acknowledged);
    }
}

#[test]
#[ignore = "needs root"]
fn celery_and_bullmq_run_each_job_once_or_the_undo_is_refused() {
    let Some(cluster) = &Cluster::with_one_node("queues") else { return };
    let redis = &mut cluster.connect("n1");

    // Celery acknowledges its prefetched tasks after the flush, when `unacked` no longer has them.
    let celery = Library { cluster, name: "celery" };
    celery.fill(500);
    let worker = spawn_child(celery.command("worker", "0.02")).unwrap();
    until("the worker has started", || !celery.jobs("executed").is_empty());
    let flush = cluster.mistake(redis, "FLUSHALL");
    celery.fill(50);
    cluster.ctl(&format!("undo {flush} --yes")).expect(0);
    celery.assert_each_job_runs_once();
    until("no task is left", || ask::<usize>(redis, "EXISTS celery unacked unacked_index") == 0);
    drop(worker);

    let bullmq = Library { cluster, name: "bullmq" };
    bullmq.fill(200);
    let flush = cluster.mistake(redis, "FLUSHALL");
    let worker = spawn_child(bullmq.command("worker", "0")).unwrap();
    until("the worker is idle", || ask::<String>(redis, "CLIENT LIST").contains("bzpopmin"));
    cluster.ctl(&format!("undo {flush} --yes")).expect(0);
    bullmq.assert_each_job_runs_once();
    drop(worker);

    // New jobs get the IDs of the lost ones.
    bullmq.fill(5);
    let flush = cluster.mistake(redis, "FLUSHALL");
    bullmq.fill(5);
    let refusal = cluster.ctl(&format!("undo {flush} --yes")).expect(REFUSED);
    refusal.prints("\"bull:jobs:1\"").prints("relied on what the mistake had left");
    assert_eq!(ask::<usize>(redis, "LLEN bull:jobs:wait"), 5);
}
