use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use e2e::local_cluster::assert_within;
use redis::Commands;
use test_support::wait::blocking::until;

use super::restart_waits_for_the_lock;
use super::system::System;
use crate::lab_harness::{ALLOW_PLAIN, Site};

#[test]
#[ignore = "long run"]
fn whole_system_runs_from_one_inventory_with_cron() {
    let Some(site) = Site::new("wholecron", 5) else { return };
    super::whole_system_runs(&System::of(site));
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

#[test]
#[ignore = "long run"]
fn gateway_supports_the_rollback_and_commands_of_a_node() {
    let Some(site) = Site::new("gwverbs", 2) else { return };
    let system = System::of(site);
    let site = system.site();
    let gateway = system.gateway("gw", "n2");
    system.write_inventory(&[1], &format!("{gateway}data_dir = '/var/lib/shop'\n"));
    system.sh("n2", "install -d -o paxos-gateway /var/lib/shop && touch /var/lib/shop/orders");
    system.ctl("up").expect(9).prints("done, except on gw");
    // `up` must reject a gateway port that another process holds, instead of installing an agent
    // that would keep waiting for it.
    system.write_inventory(&[1], &gateway.replace("7382", "22"));
    system.ctl("up -n gw").expect(7).prints("port 22 is used");
    assert_eq!(system.sh("n2", "ls /opt"), "");
    system.write_inventory(&[1], &gateway);
    system.ctl("up --dry-run --detailed-exitcode").expect(10);
    assert_eq!(system.ctl("up -o json").expect(0).json()["changed"], true);
    let first = site.running_release("n2");

    if system.releases.build_broken_release().is_some() {
        system.ctl("up -n gw").expect(9).prints("the gateway does not work with its new release");
        assert_eq!(site.running_release("n2"), first);
    }
    let second = system.releases.build("second");
    let mut client = system.connect("n2");
    client.set::<_, _, ()>("k", "v").unwrap();
    system.ctl("up -l kind=gateway --yes").expect(0);
    until("the status shows the draining process", || {
        system.ctl("status").stdout.contains("draining")
    });
    let output =
        system.ctl("restart --yes").expect(0).prints("not restarted because it has clients");
    output.prints("still to do: ").prints("-n gw --allow disconnect");
    system.ctl("restart -n gw --yes --allow disconnect").expect(0);
    assert!(client.exists::<_, bool>("k").is_err());
    assert_eq!(site.running_release("n2"), Some(second));
    system.ctl("rollback -n gw --yes").expect(0);
    until("only the first release runs", || site.running_release("n2") == first);

    system.ctl("stop -n gw").expect(2).prints("--yes");
    system.ctl("stop -n gw --yes").expect(0);
    system.ctl("up --yes").expect(2).prints("--allow undo-rollback");
    system.ctl("up --yes --allow undo-rollback").expect(0).prints("an operator stopped it");
    system.ctl("status").expect(12).prints("start -n gw");
    system.ctl("start").expect(0);
    restart_waits_for_the_lock(&system);
    system.ctl("logs -n gw").expect(0).prints("serving HTTP endpoints");
    let output = system.ctl("logs -n gw --since 9h --lines 1").expect(0).never_prints("log_gap");
    output.prints("gw has no lines from before").prints("gw has more lines since that time");

    system.write_inventory(&[1], "");
    system.ctl(&format!("destroy --gateway {} --yes", site.address("n2"))).expect(0);
    assert_eq!(site.running_release("n2"), None);
    assert_eq!(
        system.sh("n2", "cat /mnt/cron/*; ls /var/lib/paxos* /var/lib/shop/* || true"),
        "/var/lib/shop/orders\n"
    );
    system.ctl("call GET k").expect(0).prints("v");
}

#[test]
#[ignore = "long run"]
fn gateway_follows_a_restore_on_other_machines_and_a_new_ca() {
    let Some(site) = Site::new("gwfollow", 3) else { return };
    let mut system = System::of(site);
    let gateway = system.gateway("gw", "n3") + "hold = '60s'\n";
    system.head =
        system.head.replace(ALLOW_PLAIN, "tls = { ca = 'first.pem', ca_key = 'first.key' }\n");
    system.write_inventory(&[1], &gateway);
    system.ctl("up --dry-run").expect(0);
    system.ctl("up").expect(0);
    system.connect("n3").set::<_, _, ()>("k", "kept").unwrap();
    assert_eq!(system.sh("n3", "grep -rIl 'PRIVATE KEY' /opt /var/lib || true"), "");
    system.ctl("backup old.paxos").expect(0);

    // An inventory that describes a different cluster must not be able to stop or destroy this
    // cluster's gateway.
    system.write_inventory(&[2], &gateway);
    system.ctl("stop -n gw --yes").expect(2).prints("--allow other-cluster");
    system.site().kill_node("n3");
    system.ctl("destroy -n gw --yes").expect(2).prints("--allow other-cluster");
    system.site().kill_node("n1");
    system.ctl("restore old.paxos --yes --allow lockout").expect(0);
    assert_eq!(system.connect("n3").get::<_, String>("k").unwrap(), "kept");

    let mut draining_connection = system.connect("n3");
    let gateway = gateway.replace("60s", "59s");
    system.write_inventory(&[2], &format!("{gateway}socket = true\n"));
    system.ctl("up -n gw --yes").expect(0).prints("redis.sock");
    assert!(system.socket_responds("n3"));
    system.write_inventory(&[2], &gateway);
    system.ctl("up -n gw --yes").expect(0).prints("without closing connections");
    until("the socket is closed", || !system.socket_responds("n3"));
    // A new port needs a restart, which is postponed while the gateway has a client.
    system.write_inventory(&[2], &format!("{gateway}http_port = 7390\n"));
    let output = system.ctl("up --yes").expect(9).prints(" old) has 1 client: ");
    output.prints("done, except on gw").prints("up -n gw --allow disconnect");

    system.head = system.head.replace("first.", "second.");
    system.write_inventory(&[2], &gateway);
    system.ctl("up --new-ca").expect(0);
    system.ctl("up -n n2 --allow lockout").expect(0);
    until("the hint appears", || {
        system.ctl("status").stdout.contains("gw is missing the current members, CA or scrape_from")
    });
    system.ctl("up --no-restart").expect(0);
    system.ctl("status").never_prints("is missing");
    system.site().crash_node("n2");
    system.connect("n3");
    assert_eq!(draining_connection.get::<_, String>("k").unwrap(), "kept");
    drop(draining_connection);
    until("the draining process has exited", || system.site().running_release("n3").is_some());
    system.site().crash_node("n3");
    system.connect("n3");
}
