//! Tests labs with real namespaces, sshd and ssh. Without root or sshd, each test is skipped with a
//! message.

#![expect(clippy::print_stderr, reason = "a skipped test prints the reason")]

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use lab::{Lab, LabSettings, Removed, requirements};
use test_support::wait::blocking::until;

/// A uniquely named lab that is removed on drop, even if the test fails.
struct TempLab {
    lab: Lab,
    dir: tempfile::TempDir,
}

impl TempLab {
    fn up(label: &str, hosts: usize) -> Option<TempLab> {
        if let Err(missing) = requirements() {
            eprintln!("skipped: {missing}");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let lab = Lab::up(&settings(label, dir.path(), hosts)).unwrap_or_else(|error| {
            let _ = Lab::down(dir.path(), &name(label));
            panic!("{error}")
        });
        Some(TempLab { lab, dir })
    }
}

impl Drop for TempLab {
    fn drop(&mut self) {
        if let Err(error) = Lab::down(self.dir.path(), self.lab.name()) {
            eprintln!("cannot remove lab {}: {error}", self.lab.name());
        }
    }
}

/// Returns a unique name, because other runs of these tests may use this machine at the same time.
fn name(label: &str) -> String {
    format!("t{}-{label}", std::process::id())
}

fn settings(label: &str, dir: &Path, hosts: usize) -> LabSettings {
    LabSettings { name: name(label), dir: dir.to_owned(), hosts, systemd: false }
}

fn ssh(lab: &Lab, host: &str, command: &str) -> Output {
    Command::new("ssh")
        .arg("-F")
        .arg(lab.ssh_config())
        .args(["-o", "BatchMode=yes", "-o", "ConnectTimeout=5", host, command])
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

fn ssh_output(lab: &Lab, host: &str, command: &str) -> String {
    let output = ssh(lab, host, command);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{host}: {command}: {stderr}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Waits until a process that was started in the background is running on the host. Returns its
/// pid.
fn wait_for_process(lab: &Lab, host: &str, name: &str) -> i32 {
    let mut processes = Vec::new();
    until(&format!("{name} on {host}"), || {
        processes = lab.processes(host, name).unwrap();
        processes.len() == 1
    });
    processes[0]
}

/// Returns whether host `from` gets the sshd banner of host `to` within one second.
fn reaches(lab: &Lab, from: &str, to: &str) -> bool {
    let address = lab.address_of(to).unwrap();
    let script = format!("timeout 1 bash -c 'exec 3<>/dev/tcp/{address}/22 && head -c 3 <&3'");
    lab.run(from, &script).unwrap().stdout == b"SSH"
}

/// Retries until `reaches` succeeds, because a busy machine may need more than one second.
fn wait_until_reachable(lab: &Lab, from: &str, to: &str) {
    until("a connection between two hosts", || reaches(lab, from, to));
}

/// Returns everything that a lab creates on this machine: namespaces, devices and routes with the
/// lab's index.
fn kernel_resources(lab: &Lab) -> Vec<String> {
    let address = lab.address_of("n1").unwrap();
    let number = format!("pxl{}", address.octets()[2]);
    let shown = |arguments: &[&str]| {
        let output = Command::new("ip").args(arguments).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let all = shown(&["netns", "list"]) + &shown(&["-o", "link"]) + &shown(&["-o", "route"]);
    let is_ours = |word: &&str| {
        let word = word.trim_end_matches(':').split('@').next().unwrap();
        word == number || word.starts_with(&format!("{number}-"))
    };
    all.split_whitespace().filter(is_ours).map(ToOwned::to_owned).collect()
}

#[test]
#[ignore = "needs root"]
fn lab_hosts_are_isolated_machines() {
    let Some(TempLab { lab, .. }) = &TempLab::up("own", 3) else { return };
    let inventory = hosts::load(lab.inventory()).unwrap_or_else(|problems| panic!("{problems}"));
    assert_eq!(inventory.hosts.len(), 3);
    let mut ids = Vec::new();
    for host in &inventory.hosts {
        assert_eq!(ssh_output(lab, &host.name, "uname -n; whoami"), format!("{}\nroot", host.name));
        ids.push(ssh_output(lab, &host.name, "cat /etc/machine-id"));
        // The host cannot see the real machine's processes, home directory or disk.
        assert_eq!(ssh_output(lab, &host.name, "cat /proc/1/comm"), "sshd");
        assert_eq!(ssh_output(lab, &host.name, "ls /opt /var/lib /tmp | grep -v :"), "");
        assert_eq!(ssh_output(lab, &host.name, "ls -A ~"), ".ssh");
        assert!(ssh(lab, &host.name, "test -d /run/systemd/system").status.code() == Some(1));
    }
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 3, "{ids:?}");
    // Root on a host cannot change the real machine.
    let wrote = ssh(lab, "n1", "touch /etc/lab-was-here || touch /usr/lab-was-here");
    assert!(String::from_utf8_lossy(&wrote.stderr).contains("Read-only file system"));
    ssh_output(lab, "n1", "mkdir -p /opt/paxos /var/lib/paxos && echo 1 > /opt/paxos/file");
    assert!(!ssh(lab, "n2", "ls /opt/paxos").status.success());
    wait_until_reachable(lab, "n1", "n3");
    wait_until_reachable(lab, "n3", "n2");
    assert_eq!(
        ssh_output(lab, "n1", "getent hosts n3 | cut -d' ' -f1"),
        lab.address_of("n3").unwrap().to_string()
    );
}

#[test]
#[ignore = "needs root"]
fn changed_host_key_is_rejected_pitfall_93() {
    let Some(TempLab { lab, .. }) = &TempLab::up("key", 1) else { return };
    assert!(ssh(lab, "n1", "true").status.success());
    let key = lab.dir().join("hosts/n1/etc/ssh_host_ed25519_key");
    lab.power_off("n1").unwrap();
    std::fs::remove_file(&key).unwrap();
    let made = Command::new("ssh-keygen")
        .args(["-q", "-t", "ed25519", "-N", "", "-f"])
        .arg(&key)
        .stdin(Stdio::piped())
        .spawn()
        .and_then(|mut child| {
            use std::io::Write;
            child.stdin.take().unwrap().write_all(b"y\n")?;
            child.wait()
        });
    assert!(made.unwrap().success());
    lab.power_on("n1").unwrap();
    let output = ssh(lab, "n1", "true");
    assert!(String::from_utf8_lossy(&output.stderr).contains("HOST IDENTIFICATION HAS CHANGED"));
    assert!(!output.status.success());
}

#[test]
#[ignore = "needs root"]
fn only_the_disk_survives_a_power_failure() {
    let Some(TempLab { lab, .. }) = &TempLab::up("power", 2) else { return };
    ssh_output(lab, "n1", "mkdir -p /var/lib/paxos && echo kept > /var/lib/paxos/file");
    // `setsid` puts the process in its own session, so that it outlives the ssh connection. A
    // deployed node runs the same way.
    ssh_output(lab, "n1", "setsid sleep 600 > /dev/null 2>&1 < /dev/null & echo started");
    let sleeping = wait_for_process(lab, "n1", "sleep");
    lab.power_off("n1").unwrap();
    assert!(!Path::new(&format!("/proc/{sleeping}/exe")).exists());
    assert!(lab.run("n1", "true").unwrap_err().to_string().contains("powered off"));
    assert!(!reaches(lab, "n2", "n1"));
    lab.power_on("n1").unwrap();
    lab.power_on("n1").unwrap();
    assert_eq!(ssh_output(lab, "n1", "cat /var/lib/paxos/file"), "kept");
    assert!(lab.processes("n1", "sleep").unwrap().is_empty());
}

#[test]
#[ignore = "needs root"]
fn orphaned_processes_are_reaped() {
    let Some(TempLab { lab, .. }) = &TempLab::up("orphan", 1) else { return };
    ssh_output(lab, "n1", "setsid sh -c 'sleep 600; true' > /dev/null 2>&1 < /dev/null & echo ok");
    wait_for_process(lab, "n1", "sleep");
    assert_eq!(lab.kill_processes("n1", "sleep").unwrap(), 1);
    let stats = "cat /proc/[0-9]*/stat 2> /dev/null; true";
    until("the zombie to be reaped", || !lab.output("n1", stats).unwrap().contains(") Z "));
}

#[test]
#[ignore = "needs root"]
fn repeated_up_adds_hosts_and_down_removes_everything() {
    let Some(temp_lab) = TempLab::up("again", 1) else { return };
    let (lab, dir) = (&temp_lab.lab, temp_lab.dir.path());
    ssh_output(lab, "n1", "echo kept > /opt/file");
    let text = std::fs::read_to_string(lab.inventory()).unwrap();
    let edited = text.replace("clients = \"open\"", "clients = \"open\" # mine");
    // Simulate an inventory that was written before the lab moved to another network.
    let network = format!("10.231.{}.", lab.address_of("n1").unwrap().octets()[2]);
    std::fs::write(lab.inventory(), edited.replace(&network, "10.231.255.")).unwrap();

    Lab::up(&settings("again", dir, 1)).unwrap();
    assert_eq!(std::fs::read_to_string(lab.inventory()).unwrap(), edited, "the operator's edits");
    let larger = Lab::up(&settings("again", dir, 3)).unwrap();
    assert_eq!(ssh_output(&larger, "n1", "cat /opt/file"), "kept");
    assert_eq!(ssh_output(&larger, "n3", "uname -n"), "n3");
    assert_eq!(hosts::load(larger.inventory()).unwrap().hosts.len(), 3);
    let text = std::fs::read_to_string(lab.inventory()).unwrap();
    assert!(text.starts_with(&edited), "hosts are added, nothing else changes: {text}");
    let fewer = Lab::up(&settings("again", dir, 2)).unwrap_err();
    assert!(fewer.to_string().contains("has 3 hosts and cannot shrink to 2"), "{fewer}");

    let elsewhere = tempfile::tempdir().unwrap();
    let taken = Lab::up(&settings("again", elsewhere.path(), 1)).unwrap_err();
    assert!(taken.to_string().contains("already exists"), "{taken}");

    let listed = Lab::list().unwrap().into_iter().find(|one| one.name == lab.name()).unwrap();
    assert_eq!((listed.hosts, listed.running), (3, 3));
    assert_eq!(larger.host_names(), ["n1", "n2", "n3"]);
    assert!(!kernel_resources(lab).is_empty());
    let removed = Lab::down(dir, lab.name()).unwrap();
    assert_eq!((removed.hosts, removed.network, removed.dir), (3, true, true));
    assert!(removed.processes >= 3, "{removed:?}");
    assert_eq!(kernel_resources(lab), Vec::<String>::new());
    assert!(!lab.dir().exists());
    assert_eq!(Lab::down(dir, lab.name()).unwrap(), Removed::default());
}

#[test]
#[ignore = "needs root"]
fn labs_with_different_names_coexist() {
    let Some(one) = TempLab::up("one", 1) else { return };
    let Some(other) = TempLab::up("other", 1) else { return };
    assert_ne!(one.lab.address_of("n1").unwrap(), other.lab.address_of("n1").unwrap());
    Lab::down(one.dir.path(), one.lab.name()).unwrap();
    assert_eq!(ssh_output(&other.lab, "n1", "uname -n"), "n1");
}

#[test]
#[ignore = "needs root"]
fn concurrent_commands_on_one_lab_wait_for_each_other() {
    let Some(temp_lab) = TempLab::up("turns", 1) else { return };
    let dir = temp_lab.dir.path();
    let up = || Lab::up(&settings("turns", dir, 2)).map(drop);
    let down = || Lab::down(dir, temp_lab.lab.name()).map(drop);
    std::thread::scope(|scope| {
        let work: [&(dyn Fn() -> Result<(), lab::LabError> + Sync); 6] =
            [&up, &up, &down, &up, &down, &up];
        let threads = work.map(|work| scope.spawn(work));
        for thread in threads {
            thread.join().unwrap().unwrap_or_else(|error| panic!("{error}"));
        }
    });
    assert_eq!(Lab::up(&settings("turns", dir, 2)).unwrap().host_names().len(), 2);
}

#[test]
#[ignore = "needs root"]
fn down_removes_a_lab_whose_directory_is_missing() {
    let Some(temp_lab) = TempLab::up("lost", 1) else { return };
    std::fs::remove_dir_all(temp_lab.lab.dir()).unwrap();
    assert!(Lab::down(Path::new("/nowhere"), temp_lab.lab.name()).unwrap().network);
    assert_eq!(kernel_resources(&temp_lab.lab), Vec::<String>::new());
}

/// A shell script that runs a process with a private network namespace and a private `/run`. The
/// default route points to a veth pair with both ends in that namespace, so the test cannot send
/// packets off the machine.
const ISOLATE_NETWORK: &str = "mount -t tmpfs -o mode=755 run /run; mount -t sysfs sys /sys
    ip link set lo up; ip link add out up type veth peer name world; ip link set world up
    ip address add 192.0.2.2/24 dev out; ip route add default via 192.0.2.1
    LAB_TEST_OWN_MACHINE=1 exec \"$@\"";

#[test]
#[ignore = "needs root"]
fn packets_for_a_lab_never_follow_the_default_route() {
    if let Err(missing) = requirements() {
        return eprintln!("skipped: {missing}");
    }
    if std::env::var_os("LAB_TEST_OWN_MACHINE").is_none() {
        let mut again = Command::new("unshare");
        again.args(["--net", "--mount", "sh", "-ec", ISOLATE_NETWORK, "sh"]);
        again.arg(std::env::current_exe().unwrap());
        again.args(["--ignored", "--exact", "packets_for_a_lab_never_follow_the_default_route"]);
        return assert!(again.status().unwrap().success());
    }
    let run = |script: &str| {
        let output = Command::new("sh").args(["-c", script]).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let route_to = |address: &str| run(&format!("ip route get {address}"));
    let temp_lab = TempLab::up("packets", 1).unwrap();
    let (lab, dir) = (&temp_lab.lab, temp_lab.dir.path());
    assert!(route_to("10.231.1.200").contains("dev pxl1"), "an address without a host");
    assert!(lab.output("n1", "ip route get 192.0.2.1").is_err(), "a host reaches only its lab");
    run("ip link set pxl1 down");
    assert!(route_to("10.231.1.11").contains("No route to host"));

    // Simulate a reboot, which only the lab directory survives.
    lab.power_off("n1").unwrap();
    run(
        "ip link delete pxl1; ip -all netns delete; ip route flush type unreachable; rm /run/*.key",
    );
    let error = hosts::load(lab.inventory()).unwrap_err().to_string();
    // Errors quote no comments, but this one points to the line whose comment says what to do.
    let text = std::fs::read_to_string(lab.inventory()).unwrap();
    let line = 1 + text.lines().position(|line| line.contains("cargo xtask lab up")).unwrap();
    assert!(error.contains(&format!("inventory.toml:{line}:")), "{error}");
    assert!(String::from_utf8_lossy(&ssh(lab, "n1", "true").stderr).contains("pxl1"));
    Lab::up(&settings("packets", dir, 1)).unwrap();
    hosts::load(lab.inventory()).unwrap();
    assert_eq!(ssh_output(lab, "n1", "uname -n"), "n1");

    Lab::down(dir, lab.name()).unwrap();
    assert!(route_to("10.231.1.11").contains("No route to host"));
    assert!(route_to("10.231.2.11").contains("dev out"), "other networks stay reachable");
    let next = Lab::up(&settings("packets", dir, 1)).unwrap();
    assert_eq!(next.address_of("n1").unwrap().to_string(), "10.231.1.11");
    Lab::down(dir, lab.name()).unwrap();
    run("ip route add 10.231.1.0/24 via 192.0.2.1");
    assert!(route_to("10.231.1.11").contains("dev out"), "a real route has priority");
}

const CRASHING: &str = "LAB_TEST_CRASHING_UP";

/// Helper that creates a lab. The next test runs it in a separate process and kills that process
/// before the lab is complete.
#[test]
fn up_that_will_be_killed() {
    let Some(dir) = std::env::var_os(CRASHING) else { return };
    let name = std::env::var("LAB_TEST_NAME").unwrap();
    let settings = LabSettings { name, dir: dir.into(), hosts: 2, systemd: false };
    Lab::up(&settings).unwrap();
}

#[test]
#[ignore = "needs root"]
fn pitfall_90_an_up_that_was_killed_at_any_moment_can_be_undone_and_repeated() {
    if let Err(missing) = requirements() {
        eprintln!("skipped: {missing}");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let name = name("crash");
    for milliseconds in [1, 5, 10, 20, 30, 45, 60, 80, 110, 150, 200, 300] {
        let mut up = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "up_that_will_be_killed"])
            .env(CRASHING, dir.path())
            .env("LAB_TEST_NAME", &name)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        std::thread::sleep(Duration::from_millis(milliseconds));
        up.kill().unwrap();
        up.wait().unwrap();
        if milliseconds % 20 == 0 {
            // In some rounds, run `up` again before removing the lab. It must succeed even though
            // the first attempt was killed.
            let settings = LabSettings {
                name: name.clone(),
                dir: dir.path().into(),
                hosts: 2,
                systemd: false,
            };
            let lab = Lab::up(&settings)
                .unwrap_or_else(|error| panic!("after {milliseconds} ms: {error}"));
            assert_eq!(ssh_output(&lab, "n2", "uname -n"), "n2");
        }
        Lab::down(dir.path(), &name)
            .unwrap_or_else(|error| panic!("after {milliseconds} ms: {error}"));
        let left = std::fs::read_dir(dir.path()).unwrap().count();
        assert_eq!(left, 0, "after {milliseconds} ms");
        let ours = Lab::list().unwrap().into_iter().any(|lab| lab.name == name);
        assert!(!ours, "after {milliseconds} ms");
    }
}

#[test]
#[ignore = "needs root"]
fn invalid_lab_is_rejected_before_anything_is_created() {
    if let Err(missing) = requirements() {
        eprintln!("skipped: {missing}");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let up = |name: &str, hosts| {
        let dir = dir.path().to_owned();
        let settings = LabSettings { name: name.to_owned(), dir, hosts, systemd: false };
        Lab::up(&settings).unwrap_err().to_string()
    };
    assert_eq!(up("lab", 0), "a lab must have 1 to 110 hosts, not 0");
    assert_eq!(up("../etc", 1), "invalid lab name \"../etc\"");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
#[ignore = "needs root"]
fn logins_have_passwordless_sudo_password_sudo_or_no_sudo() {
    if !Path::new("/usr/bin/sudo").exists() {
        return eprintln!("skipped: no sudo (Debian: sudo)");
    }
    let Some(TempLab { lab, .. }) = &TempLab::up("sudo", 1) else { return };
    assert_eq!(ssh_output(lab, "ubuntu@n1", "sudo -n id -u"), "0");
    assert!(!ssh(lab, "admin@n1", "sudo -n true").status.success());
    let with_password = format!("echo {} | sudo -S id -u", lab::SUDO_PASSWORD);
    assert_eq!(ssh_output(lab, "admin@n1", &with_password), "0");
    assert_eq!(ssh_output(lab, "ops@n1", "sudo -n true || id -un"), "ops");
}
