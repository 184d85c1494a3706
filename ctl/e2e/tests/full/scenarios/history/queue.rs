//! Undoes a `FLUSHALL` under running Sidekiq workers, with the commands from the README.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};

use ctl::local::spawn_child;
use test_support::wait::blocking::until;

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
    let row = table.lines().find(|row| row.contains("FLUSHALL") && row.contains(QUEUE));
    let flush = row.expect(&table).split(' ').next().unwrap();
    let slot = flush.split_inclusive('.').next().unwrap();
    let pushes = cluster.writes("--command lpush");
    assert_eq!(pushes.iter().filter(|it| position(it).starts_with(slot)).count(), 2);
    cluster.ctl(&from_readme("backup --before").replace("4711.2", flush)).expect(0);
    let without_merge = cluster.ctl("import before.paxos --match queue:*").expect(0);
    without_merge.prints("skipped  \"queue:default\"").prints("--merge");
    cluster.ctl(from_readme("import before")).expect(0).prints("196 elements added");

    fs::write(site.path("open"), "").unwrap();
    let done = || fs::read_to_string(site.path("done")).unwrap_or_default();
    until("all jobs have run", || done().lines().count() >= 300);
    cluster.ctl(from_readme("import before")).expect(0).prints("an earlier run recovered it");
    assert_eq!(ask::<usize>(redis, &format!("LLEN {QUEUE}")), 0);
    let mut numbers = Vec::from_iter(done().lines().map(|line| line.parse::<usize>().unwrap()));
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..300));
}
