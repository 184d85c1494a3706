use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use e2e::local_cluster::assert_within;

use super::system::System;
use crate::lab_harness::Site;

#[test]
#[ignore = "long run"]
fn whole_system_runs_from_one_inventory_with_cron() {
    let Some(site) = Site::new("wholecron", 5) else { return };
    super::whole_system_runs(&System::of(site));
}

#[test]
#[ignore = "long run"]
fn fifty_gateways_of_which_ten_are_unreachable() {
    let Some(site) = Site::new("fifty", 6) else { return };
    let system = System::of(site);
    let gateway = |number: u32| {
        let address = system.site().address(&format!("n{}", 2 + number % 5));
        format!(
            "[[gateway]]\nname = 'g{number}'\naddress = '{address}'\nclient_port = 80{number:02}\n\
             http_port = 81{number:02}\ndeploy_dir = '/opt/g{number}'\ndata_dir = '/var/lib/g{number}'\n"
        )
    };
    system.write_inventory(&[1], &String::from_iter((0..50).map(gateway)));
    system.site().partition("n6");
    let timed = |command| {
        let began = Instant::now();
        let output = system.ctl(command);
        crate::show(&format!(
            "{command} took {:.1?}:\n{}{}",
            began.elapsed(),
            output.stdout,
            output.stderr
        ));
        output
    };
    timed("up")
        .expect(9)
        .prints("done, except on g4, g9, g14, g19, g24, g29, g34, g39, g44, g49\n");
    let status =
        timed("status").expect(0).prints("40 gateways  ready").prints("10 gateways  unreachable");
    assert!(status.stdout.lines().count() <= 15, "{}", status.stdout);
}

#[test]
#[ignore = "long run"]
fn list_of_bullmq_workers_stays_complete_through_failovers_and_an_upgrade() {
    /// Each of the five workers has two connections.
    const COMPLETE: &str = "10";
    let Some(system) = Site::new("bullmq", 3).map(System::of) else { return };
    // Use the default timeouts, which determine the duration of a failover.
    let system = System { head: system.head.replace("config = ", "# config = "), ..system };
    system.write_inventory(&[1, 2, 3], &(system.gateway("a", "n1") + &system.gateway("b", "n2")));
    system.ctl("up --yes").expect(0);

    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut venv = Command::new("ctl/xtask/scripts/venv");
    venv.args(["ctl/xtask/scripts/compat-python/bullmq.txt", "target/bullmq-workers"]);
    assert!(venv.current_dir(&root).status().unwrap().success());
    let mut python = Command::new(root.join("target/bullmq-workers/bin/python"));
    python.args(["-c", include_str!("bullmq_workers.py")]);
    python.args(["n1", "n2"].map(|host| format!("redis://{}:7382", system.site().address(host))));
    let mut python = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(python.stdout.take().unwrap()).lines().map_while(Result::ok);
    let (sender, counts) = mpsc::channel();
    thread::spawn(move || {
        lines.map(|count| sender.send((Instant::now(), count))).all(|it| it.is_ok())
    });
    assert!(counts.iter().take(3_000).any(|(_, count)| count == COMPLETE));

    // Returns the incomplete lists, and how long after the start of `event` each was returned.
    let observe = |name: &str, event: &dyn Fn()| {
        let began = Instant::now();
        event();
        // A blocked worker moves to a new leader when its wait times out.
        thread::sleep(Duration::from_secs(12));
        let polls = Vec::from_iter(counts.try_iter().map(|(time, count)| (time - began, count)));
        let pause =
            polls.windows(2).map(|pair| pair[1].0 - pair[0].0).max().expect("the script runs");
        let incomplete =
            Vec::from_iter(polls.iter().filter(|(_, count)| count != COMPLETE).cloned());
        crate::show(&format!(
            "{name}: {} polls, longest pause {pause:.1?}, wrong: {incomplete:.1?}",
            polls.len()
        ));
        assert_eq!(polls.last().unwrap().1, COMPLETE, "{name}");
        incomplete
    };
    for leader in ["n1", "n2", "n3"] {
        let transfer = || _ = system.ctl(&format!("member lead {leader}")).expect(0);
        assert_eq!(observe("transfer", &transfer), []);
    }
    system.releases.build("second");
    assert_eq!(observe("upgrade", &|| _ = system.ctl("up --yes").expect(0)), []);
    system.ctl("member lead n3").expect(0);
    let incomplete = observe("kill", &|| _ = system.site().kill_node("n3"));
    let recovery = incomplete.last().map_or(Duration::ZERO, |(time, _)| *time);
    assert_within("a complete list after a kill", recovery, Duration::from_secs(2));
    drop(python.stdin.take());
    python.wait().unwrap();
}
