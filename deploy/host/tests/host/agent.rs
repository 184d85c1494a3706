//! Tests that the agent starts the node at boot and after a crash, unless a restart would not help
//! or the node must stay down.

use std::fs;
use std::process::{Command, Stdio};

use paxos_host::protocol::{
    Boot, Format, KeepStopped, ReadStatus, ReadSurvey, RunProbe, Select, SetUp, Setup,
    StatusResponse, Stop, Wipe,
};
use rustix::process::Signal;

use crate::host::{Host, RESTART, START, SURVEY, await_exit, binary, kill, name, signal};
use test_support::wait::blocking::eventually;

#[test]
fn crashed_node_is_restarted_and_a_running_one_is_left_alone() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let crashed = host.await_node(&mut serve, &first);
    kill(crashed.pid);
    let node = host.await_node(&mut serve, &first);
    assert_ne!(node.pid, crashed.pid);
    let started = serve.ask(START);
    assert_eq!((started.pid, started.is_new), (node.pid, false));
    assert!(host.boot().wait().unwrap().success(), "a second agent must exit");
    serve.assert_rejected(KeepStopped, "still running");
    assert!(host.read("disk/data/trace/node.out.1").contains("killed by signal 9"));
}

#[test]
#[ignore = "slow"]
fn agent_exits_after_a_final_exit_code_or_node_removal() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    host.kill_agent();
    host.sh("touch disk/data/tombstone");
    for (cause, code) in [(Signal::USR1, 74), (Signal::USR2, 4), (Signal::TERM, 0)] {
        let mut agent = host.boot();
        signal(host.await_node(&mut serve, &first).pid, cause);
        assert_eq!(agent.wait().unwrap().code(), Some(code));
    }
}

#[test]
fn node_restarts_after_sigterm_to_it_or_its_agent() {
    let host = Host::plain();
    // Stub `systemctl`: if this machine runs systemd, the agent calls it to check whether the host
    // is shutting down.
    host.add_tool("systemctl", "echo running");
    let (mut serve, first) = host.up();
    let agents = host.agents();
    for (is_agent, cause) in [(false, Signal::TERM), (true, Signal::TERM), (true, Signal::HUP)] {
        let node = host.await_node(&mut serve, &first).pid;
        signal(if is_agent { agents[0] } else { node }, cause);
        await_exit(node);
    }
    let node = host.await_node(&mut serve, &first).pid;
    assert_eq!(host.agents(), agents);
    // systemd stops the unit with SIGINT.
    signal(agents[0], Signal::INT);
    await_exit(agents[0]);
    await_exit(node);
}

#[test]
fn host_is_set_up_without_cron_if_the_inventory_or_cron_forbids_it() {
    let host = Host::plain();
    let mut cron = Command::new(host.add_tool("cron", "read line"));
    let mut cron = cron.stdin(Stdio::piped()).spawn().unwrap();
    host.add_tool("crontab", "echo 'no crontab for ops' >&2; exit 1");
    let mut serve = host.locked();
    eventually("cron", || {
        (serve.ask(SURVEY).supervisor.available_boot == Boot::Cron).then_some(())
    });
    assert_eq!(
        serve.ask(ReadSurvey { forbids_cron: true, ..SURVEY }).supervisor.available_boot,
        Boot::None
    );
    assert_eq!(serve.ask(SetUp(Setup { forbids_cron: true, ..host.setup() })), Boot::None);
    let denial = "You (ops) are not allowed to use this program (crontab)";
    host.add_tool("crontab", &format!("echo '{denial}' >&2; exit 1"));
    // No machine has this address, because it is reserved for documentation.
    let probe = serve.ask(RunProbe { listen: [192, 0, 2, 77].into(), ports: Vec::new(), syncs: 0 });
    assert!(probe.is_denied_by_cron && probe.is_listen_address_missing, "{probe:?}");
    assert_eq!(serve.ask(SetUp(host.setup())), Boot::None);
    cron.wait().unwrap();
}

#[test]
fn stopped_node_stays_stopped_after_a_reboot() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let stopped = serve.ask(Stop);
    assert!(stopped.was_running && stopped.is_recorded, "{stopped:?}");
    assert!(!serve.ask(Stop).was_running);
    assert!(host.boot().wait().unwrap().success());
    assert_eq!(host.read("disk/data/starts").lines().count(), 1);
    assert!(serve.ask(START).is_new);
    host.await_node(&mut serve, &first);
}

#[test]
#[ignore = "slow"]
fn node_starts_only_after_its_disk_is_mounted() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    serve.ask(Stop);
    serve.as_node("mv ../data ../unmounted && mkdir ../data");
    serve.assert_rejected(START, "waiting for the disk");
    assert_eq!(host.sh("ls disk/data"), "", "the mount point must stay empty");
    serve.as_node("mv -T ../unmounted ../data");
    host.await_node(&mut serve, &first);
}

/// Formatting must stop a waiting agent. Otherwise the agent would start the new node before it has
/// its member list.
#[test]
fn agent_that_waits_for_a_lost_disk_does_not_start_a_new_node() {
    let host = Host::plain();
    let (mut serve, _) = host.up();
    serve.ask(Stop);
    serve.as_node("rm -r ../data");
    serve.assert_rejected(START, "waiting for the disk");
    serve.ask(Format);
    let supervisor = serve.ask(SURVEY).supervisor;
    assert!(supervisor.is_stopped && !supervisor.is_agent_running, "{supervisor:?}");
}

#[test]
fn corrupt_state_file_is_logged_after_a_reboot() {
    let host = Host::plain();
    host.up().0.as_node("echo '{' > state.json");
    host.cut_power();
    host.boot().wait().unwrap();
    assert!(host.read("disk/data/trace/node.out").contains("state.json is missing or corrupt"));
}

#[test]
#[ignore = "slow"]
fn node_is_found_and_replaced_after_the_deploy_directory_is_lost() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let node = host.await_node(&mut serve, &first);
    host.sh("rm -r disk/deploy");
    serve.assert_rejected(Stop, "does not hold the operator lock");
    let survey = serve.ask(SURVEY);
    let found = survey.process.unwrap();
    assert_eq!((found.pid, &found.release, survey.current), (node.pid, &first.release, None));
    assert!(matches!(survey.data.content, paxos_host::protocol::Data::Identity(_)));

    serve.lock("ann").unwrap();
    assert!(serve.ask(Stop).was_running);
    await_exit(node.pid);
    let second = host.deployment(&mut serve, "second");
    serve.ask(SetUp(host.setup()));
    serve.ask(Select(second.clone()));
    serve.ask(START);
    host.await_node(&mut serve, &second);
}

#[test]
fn modified_node_and_agent_binaries_are_detected() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    let node = host.await_node(&mut serve, &first);
    for file in [&format!("releases/{}/paxos-node", first.release), "paxos-host"] {
        serve.as_node(&format!("cp {file} new && printf x >> new && mv new {file}"));
    }
    kill(node.pid);
    assert_eq!(host.await_node(&mut serve, &first).release, name(&binary("firstx")));
    let survey = serve.ask(SURVEY);
    assert!(survey.releases.is_empty() && survey.supervisor.is_changed, "{survey:?}");
}

#[test]
#[ignore = "slow"]
fn two_clusters_under_one_account_edit_the_crontab_concurrently() {
    let mut host = Host::plain();
    // A fake cron daemon, which exits when its stdin closes.
    let mut cron = Command::new(host.add_tool("cron", "read line"));
    let mut cron = cron.stdin(Stdio::piped()).spawn().unwrap();
    fs::write(host.path("crontab"), "@daily tidy\n").unwrap();
    let mut one = host.locked();
    host.deploy = host.path("disk/deploy-2");
    let mut two = host.locked();
    eventually("cron", || (one.ask(SURVEY).supervisor.available_boot == Boot::Cron).then_some(()));
    for _ in 0..2 {
        one.send(SetUp(host.setup()), &[]);
        two.send(SetUp(host.setup()), &[]);
        assert_eq!([one.response(), two.response()], [Ok(Boot::Cron), Ok(Boot::Cron)]);
        assert_eq!(host.read("crontab").lines().count(), 3, "{}", host.read("crontab"));
    }
    assert_eq!(one.ask(SURVEY).supervisor.boot, Boot::Cron);
    host.sh("sed 's/^@reboot/#&/' crontab > off; cp crontab on; cat off > crontab");
    assert!(one.ask(SURVEY).supervisor.has_lost_boot_entry);
    host.sh("cat on > crontab");
    one.ask(Wipe { incarnation: None });
    let deploy = host.deploy.display();
    let kept = format!("@daily tidy\n@reboot {deploy}/paxos-host watch {deploy} >/dev/null 2>&1\n");
    assert_eq!(host.read("crontab"), kept);
    cron.wait().unwrap();
}

#[test]
#[ignore = "slow"]
fn node_from_another_deploy_directory_does_not_count_as_stopped() {
    let mut host = Host::plain();
    let (mut serve, first) = host.up();
    host.sh("mkdir -m 777 disk/data/journal");
    serve.ask(RESTART);
    let expected = format!("process {} uses the data", host.await_node(&mut serve, &first).pid);
    host.deploy = host.path("disk/deploy-2");
    let mut moved = host.locked();
    moved.assert_rejected(SURVEY, &expected);
    moved.assert_rejected(Stop, &expected);
    moved.assert_rejected(Wipe { incarnation: Some("1f".to_owned()) }, &expected);
    assert!(host.data.join("identity").exists());
    serve.ask(Stop);
    assert!(moved.ask(SURVEY).process.is_none());
}

#[test]
fn node_can_be_queried_after_its_release_is_deleted() {
    let host = Host::plain();
    let (mut serve, _) = host.up();
    host.sh("rm -r disk/deploy/releases && printf serves > disk/data/status");
    assert_eq!(serve.ask(ReadStatus), StatusResponse::Text("serves\n".to_owned()));
}
