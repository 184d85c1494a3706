//! Upgrades a gateway while its clients are active.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use redis::Commands;
use rustix::process::{Pid, Signal, kill_process};
use test_support::wait::blocking::until;

use super::system::System;
use crate::lab_harness::Site;
use crate::scenarios::monitor::http_get;

const HOST: &str = "n2";

#[test]
#[ignore = "needs root"]
fn clients_do_not_notice_a_gateway_upgrade_with_systemd() {
    let Some(site) = Site::with_systemd("gwupsys", 2) else { return };
    upgrade_and_stop(&System::of(site), "stop -n gw --yes");
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn clients_do_not_notice_a_gateway_upgrade_with_cron() {
        let Some(site) = Site::new("gwupcron", 2) else { return };
        upgrade_and_stop(&System::of(site), "destroy -n gw --yes");
    }
}

fn upgrade_and_stop(system: &System, last_command: &str) {
    let processes = || system.site().lab.processes(HOST, "paxos-node").unwrap();
    system.write_inventory(&[1], &(system.gateway("gw", HOST) + "socket = true\n"));
    system.ctl("up --yes").expect(0).prints("redis.sock");
    let first_pid = processes()[0];
    let mut at_first = system.connect(HOST);
    with_clients(system, first_pid, || {
        system.releases.build("second");
        system.ctl("up -n gw --yes").expect(0).prints("without closing connections");
        await_siblings(system, "retired", 1);
        let mut at_second = system.connect(HOST);
        if system.releases.build_broken_release().is_some() {
            system.ctl("up -n gw --yes").expect(9).prints("does not work with its new release");
        }
        system.releases.build("third");
        system.ctl("up -n gw --yes").expect(0);
        system.ctl("up -n gw --dry-run --detailed-exitcode").expect(0);
        await_siblings(system, "retired", 2);
        crate::show(&system.ctl("status").stdout);

        system.releases.build("fourth");
        system
            .ctl("up -n gw --yes")
            .expect(2)
            .prints("two draining processes")
            .prints("--allow disconnect");
        at_second.set::<_, _, ()>("k", "v").unwrap();
        drop(at_second);
        until("the second process exits", || processes().len() == 2);
        system.ctl("rollback -n gw --yes").expect(0).prints("without closing connections");
    });
    let http = format!("{}:7383", system.site().address(HOST));
    until("the third process exits", || processes().len() == 2);
    until("the metrics count the first process's client", || {
        http_get(&http, "/metrics").1.contains("\npaxos_gateway_clients 1\n")
    });
    assert_eq!(at_first.get::<_, String>("k").unwrap(), "v");
    assert!(system.socket_responds(HOST));
    kill_process(Pid::from_raw(first_pid).unwrap(), Signal::STOP).unwrap();
    await_siblings(system, "silent", 1);
    system.ctl(last_command).expect(0);
    assert!(processes().is_empty());
}

fn await_siblings(system: &System, state: &str, count: usize) {
    until("the status lists the other processes", || {
        let status = system.ctl("status -o json").json();
        let siblings = status["companions"][0]["status"]["siblings"].as_array();
        siblings.into_iter().flatten().filter(|it| it["state"] == state).count() == count
    });
}

/// Runs `work` alongside a queue workload and a client that reconnects for each write and never
/// retries. That client alternates between the TCP port and the Unix socket.
fn with_clients(system: &System, gateway_pid: i32, work: impl FnOnce()) {
    let directory =
        File::open(format!("/proc/{gateway_pid}/root{}", system.gateway_data_dir())).unwrap();
    let socket = format!("unix:///proc/self/fd/{}/redis.sock", directory.as_raw_fd());
    let mut clients = [
        redis::Client::open((system.site().address(HOST), 7382)).unwrap(),
        redis::Client::open(socket).unwrap(),
    ];
    let (works, has_ended) = mpsc::channel::<()>();
    let writer = std::thread::spawn(move || {
        let mut count: usize = 0;
        while has_ended.try_recv() == Err(TryRecvError::Empty) {
            count += 1;
            assert_eq!(clients[count % 2].incr::<_, _, usize>("count", 1).unwrap(), count);
            std::thread::sleep(Duration::from_millis(5));
        }
        count
    });
    system.with_queue([HOST, HOST], work);
    drop(works);
    crate::show(&format!(
        "{} short-lived connections completed without errors",
        writer.join().unwrap()
    ));
}
