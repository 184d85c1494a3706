//! Tests clusters in which an attacker controls a host. `paxosctl` must not let that host take over
//! the operator's machine, and must detect a modified node binary.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpListener;
use std::process::Command;

use crate::inventory::paxosctl;
use crate::lab_harness::{CommandOutput, HEALTHY, Site};
use e2e::binaries::{host_binary, paxosctl_binary};
use test_support::wait::blocking::eventually;

/// A shell script that appends a byte to the node binary of the only release on a host.
const MODIFY_BINARY: &str =
    "cd /opt/paxos/releases/* && cp -p paxos-node new && echo >> new && mv new paxos-node";
/// The directory of the `/status` responses that `posing_node.c` serves.
const POSE: &str = "/tmp/pose";

#[test]
#[ignore = "needs root"]
fn attacker_on_a_host_cannot_compromise_the_operators_machine() {
    let Some(site) = Site::new("hostile", 1) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["up"]).expect(0);
    control_characters_are_escaped(&site);
    host_cannot_suggest_a_command(&site);
    modified_binary_is_replaced(&site);
    hidden_binary_is_replaced(&site);
    wrapped_binary_is_replaced(&site);
    unresponsive_binary_is_reported(&site);
    json_of_a_long_response_takes_little_memory(&site);

    // From now on, every command on the host first produces endless output.
    fs::write(site.lab.dir().join("hosts/n1/disk/root/.bashrc"), "cat /dev/zero\n").unwrap();
    site.ctl(inventory, &["up", "--dry-run"]).expect(3).prints("exceeds 256 KiB");
}

/// Returns a forged `/status` response in which `host` is the leader of a newer configuration that
/// has removed the member `removed_id`.
fn forged_removal_status(site: &Site, host: &str, removed_id: u32) -> serde_json::Value {
    let mut page = site.node_status(host);
    page["role"] = "leader".into();
    page["ballot"]["configuration"] = 99.into();
    page["configuration"]["number"] = 99.into();
    page["configuration"]["members"].as_array_mut().unwrap().remove(removed_id as usize - 1);
    page["configuration"]["removed"] = vec![removed_id].into();
    page
}

/// Starts an impostor on a host whose node is stopped: installs `posing_node.c` as the host's
/// release, and makes it report `page` as its status.
fn pose_as_node(site: &Site, host: &str, page: &serde_json::Value) {
    let (disk, binary) = (site.disk(host), site.path("posing_node"));
    let source =
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/full/scenarios/hostile_hosts/posing_node.c");
    let mut compiler = Command::new("cc");
    compiler.args([&format!("-DSTATUS_DIR=\"{POSE}\""), source, "-o"]).arg(&binary);
    CommandOutput::of(compiler.output().unwrap()).expect(0);
    let digest = deploy::digest::of_file(&binary).unwrap();
    let (name, directory) = (deploy::digest::name(&digest), disk.join("opt/paxos"));
    fs::create_dir(directory.join("releases").join(name)).unwrap();
    fs::copy(binary, directory.join(deploy::layout::release(name))).unwrap();
    // Reinstall `paxos-host`, because removing a member deletes it from the host.
    fs::copy(host_binary(), directory.join("paxos-host")).unwrap();
    let path = directory.join("state.json");
    let mut state: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    state["current"]["release"] = name.into();
    state["is_stopped"] = false.into();
    fs::write(path, state.to_string()).unwrap();
    site.lab.output(host, &format!("install -d -o paxos {POSE}")).unwrap();
    write_status(site, host, "page", page);
    site.start_node(host);
    eventually("the impostor is running", || site.running_release(host));
}

fn write_status(site: &Site, host: &str, name: &str, page: &serde_json::Value) {
    fs::write(site.disk(host).join(&POSE[1..]).join(name), page.to_string()).unwrap();
}

/// `status` must keep warning about n1's modified binary, whatever n2 claims. First, n2's audit log
/// pretends that a rollback is the cause. Then n1 is down, and n2 claims that n1 is not a member.
#[test]
#[ignore = "needs root"]
fn host_cannot_suppress_a_warning_about_another_host() {
    let Some(site) = Site::new("pretend", 2) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["up"]).expect(0);
    site.lab.output("n1", MODIFY_BINARY).unwrap();
    site.lab.kill_processes("n1", "paxos-node").unwrap();
    let forge = r#"cd /opt/paxos && tail -n 1 audit.ndjson |
        sed 's/"what":"[^"]*"/"what":"rollback"/; s/"result":"[^"]*"/"result":"running"/' >> audit.ndjson"#;
    site.lab.output("n2", forge).unwrap();
    let output = eventually("status believes n2", || {
        Some(site.ctl(inventory, &["status"]))
            .filter(|output| output.stdout.contains("`rollback` started"))
    });
    output.prints("the node binary on n1 was modified");

    let mut page = site.node_status("n2");
    page["configuration"]["members"].as_array_mut().unwrap().remove(0);
    site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);
    // Copying the modified binary under its own digest does not make it an installed release.
    let copy = "cd /opt/paxos/releases && cp -a * $(cat */paxos-node | sha256sum | cut -c1-12)";
    site.lab.output("n1", copy).unwrap();
    pose_as_node(&site, "n2", &page);
    site.ctl(inventory, &["status"])
        .prints("non-member")
        .prints("the node binary on n1 was modified");

    // Another process responds on n1's HTTP port.
    let response = r#"setsid perl -MIO::Socket::INET -e '
        $SIG{PIPE} = "IGNORE"; $port = IO::Socket::INET->new(LocalPort => 7381, Listen => 9, ReuseAddr => 1);
        while ($peer = $port->accept) {
            sysread $peer, $_, 999; print $peer "HTTP/1.0 200 OK\r\n\r\nx"; close $peer }
        ' </dev/null >/dev/null 2>&1 &"#;
    site.lab.output("n1", response).unwrap();
    eventually("the process is listening", || {
        let connect = "bash -c 'echo > /dev/tcp/127.0.0.1/7381'";
        site.lab.run("n1", connect).unwrap().status.success().then_some(())
    });
    site.ctl(inventory, &["status"]).prints("the node binary on n1 was modified");
}

/// After n3 is removed, its host claims that n3 leads a newer configuration that contains n1 but
/// not n2. If `paxosctl` believed this, it would fetch n3's key and give it to n1.
#[test]
#[ignore = "needs root"]
fn removed_host_cannot_pose_as_the_leader() {
    let Some(site) = Site::new("removed", 3) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["up"]).expect(0);
    let page = forged_removal_status(&site, "n3", 2);
    // The last step of the first removal fails, because the tombstone cannot be written on n3.
    site.ctl(inventory, &["stop", "-n", "n3", "--yes"]).expect(0);
    site.lab.output("n3", "chmod u-w /var/lib/paxos").unwrap();
    let remove = ["member", "remove", "n3", "--yes"];
    site.ctl(inventory, &remove).expect(9).prints("delete its [[host]] from the inventory first");
    site.lab.output("n3", "chmod u+w /var/lib/paxos").unwrap();
    site.ctl(inventory, &remove).expect(0);
    site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);
    pose_as_node(&site, "n3", &page);
    site.ctl(inventory, &["start"]).expect(0).never_prints("read the membership");
    site.ctl(inventory, &HEALTHY).expect(0).prints("2/2 up").never_prints("n3");
    site.ctl(inventory, &["backup"]).expect(0).never_prints("backup of n3");
    assert_eq!(site.kill_node("n3"), 1, "the impostor is still running on n3");
}

/// The host of n3 fakes its own removal by claiming to lead a newer configuration without n3. If
/// `paxosctl` believed this, it would skip the real removal, and n3 would remain a member.
#[test]
#[ignore = "needs root"]
fn host_cannot_fake_its_own_removal() {
    let Some(site) = Site::new("stays", 3) else { return };
    let inventory = &site.open_inventory();
    site.ctl(inventory, &["up"]).expect(0);
    let (honest, page) = (site.node_status("n3"), forged_removal_status(&site, "n3", 3));
    site.ctl(inventory, &["stop", "-n", "n3", "--yes"]).expect(0);
    pose_as_node(&site, "n3", &page);
    // Hide n3's data, so that the plan omits the step in which a quorum must confirm the removal.
    site.lab.output("n3", "mv /var/lib/paxos /var/lib/hidden").unwrap();
    let removal_is_not_believed = || {
        let output = site.ctl(inventory, &["member", "remove", "n3", "--yes"]).expect(9);
        output.prints("the other nodes still list n3 as a member").never_prints("be reused");
    };
    removal_is_not_believed();

    // Second attempt: the host assigns the name n3 to a fabricated learner, and pretends to remove
    // that learner.
    let mut page = honest;
    page["role"] = "leader".into();
    page["leader"] = 3.into();
    page["ballot"]["configuration"] = 99.into();
    page["configuration"]["number"] = 99.into();
    let mut learner = page["configuration"]["members"][2].clone();
    (learner["id"], learner["role"]) = (99.into(), "learner".into());
    page["configuration"]["members"][2]["name"] = "x".into();
    let mut after = page.clone();
    after["configuration"]["removed"] = vec![99].into();
    page["configuration"]["members"].as_array_mut().unwrap().push(learner);
    write_status(&site, "n3", "page", &page);
    write_status(&site, "n3", "after", &after);
    removal_is_not_believed();
}

/// Returns a directory and the path of an inventory in it. The inventory has one node, whose `port`
/// key is set to `number`.
fn inventory_with(port: &str, number: u16) -> (tempfile::TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("mine.toml").display().to_string();
    let inventory = format!(
        "schema = 1\n[cluster]\nname = \"demo\"\n[[host]]\nname = \"n1\"\nid = 1\n\
         address = \"127.0.0.1\"\nssh.port = 1\n{port} = {number}\n[security]\nclients = \"open\"\n\
         [monitoring]\nscrape_interval = \"1s\"\n"
    );
    fs::write(&path, inventory).unwrap();
    (directory, path)
}

/// Like [`inventory_with`], but also starts a server on that port that sends `response` on each
/// connection.
pub(crate) fn fake_node(port: &str, response: String) -> (tempfile::TempDir, String) {
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let inventory = inventory_with(port, node.local_addr().unwrap().port());
    std::thread::spawn(move || {
        for mut client in node.incoming().map_while(Result::ok).take(200) {
            let _ = client.read(&mut [0; 4096]).and_then(|_| client.write_all(response.as_bytes()));
        }
    });
    inventory
}

#[test]
fn oversized_reply_from_a_node_is_rejected() {
    let many = format!("*2000000\r\n{}", "_\r\n".repeat(2_000_000));
    let long = format!("$20000000\r\n{}\r\n", "x".repeat(20_000_000));
    for response in [many, long] {
        let (_directory, path) = fake_node("client_port", response);
        let output = paxosctl(&["-i", &path, "call", "GET", "k"]);
        assert!(output.stderr.contains("needs too much memory"), "{}", output.stderr);
        paxosctl(&["-i", &path, "import", "redis://127.0.0.1:1"]).prints("needs too much memory");
    }
}

#[test]
fn value_cannot_forge_a_line_on_a_terminal() {
    let (_directory, path) = fake_node("client_port", "$14\r\nv\nhint: forged\r\n".to_owned());
    let line = format!("{} -i {path} call GET k", paxosctl_binary());
    let output = CommandOutput::of(
        Command::new("script").args(["-qec", &line, "/dev/null"]).output().unwrap(),
    );
    assert!(output.stdout.contains("\n| hint: forged"), "{output:?}");
    assert_eq!(paxosctl(&["-i", &path, "call", "GET", "k"]).stdout, "v\nhint: forged\n");
}

#[test]
fn error_reply_cannot_suggest_a_command() {
    for word in ["ERR", "CLUSTERDOWN", "MOVED 1"] {
        let (_directory, path) = fake_node("client_port", format!("-{word} `evil`:1\r\n"));
        paxosctl(&["-i", &path, "call", "GET", "k"]).prints("evil").never_prints("`evil");
    }
    let (_directory, path) = fake_node("client_port", "-`evil`\r\n".to_owned());
    paxosctl(&["-i", &path, "import", "redis://127.0.0.1:1"]).prints("evil").never_prints("`evil");
}

#[test]
fn redirect_to_an_address_outside_the_inventory_is_not_followed() {
    let victim = TcpListener::bind("127.0.0.1:0").unwrap();
    let moved = format!("-MOVED 1 {}\r\n", victim.local_addr().unwrap());
    let (_directory, path) = fake_node("client_port", moved);
    victim.set_nonblocking(true).unwrap();
    for command in [&["call", "GET", "k"][..], &["import", "redis://127.0.0.1:1"]] {
        let output = paxosctl(&[&["-i", &*path], command].concat());
        assert_eq!(victim.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
        output.prints("in the inventory");
    }
}

/// The host sends escape sequences that write to the clipboard, clear the screen and forge a line.
fn control_characters_are_escaped(site: &Site) {
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    let inventory = &site.open_inventory();
    let who = r"\u001b]52;c;cm0gLXJm\u0007\u009b2J\u202e\nforged";
    let entry = format!(
        r#"{{"id":"x","time":"2026","who":"{who}","cluster":"","what":"up","result":"ok","duration_ms":1}}"#
    );
    on(&format!("cat >> /opt/paxos/audit.ndjson <<'END'\n{entry}\nEND"));
    let lock = site.hold_lock("n1");
    let path = site.disk("n1").join("opt/paxos/lock");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("ann@desk", who)).unwrap();
    on(r"printf '\033]52;c;cm0gLXJm\007\r\302\2332J\n' >> /var/lib/paxos/trace/node.out");
    let print = r"printf '\033]52;c;cm0gLXJm\007\r\302\2332J\n' | tee /dev/stderr; false";
    let commands: [&[&str]; 7] = [
        &["debug", "audit"],
        &["debug", "lock", "show"],
        &["debug", "lock", "release"],
        &["logs"],
        &["exec", "--", print],
        &["stop", "--all", "--yes"],
        &["stop", "--all", "--yes", "--lock-wait", "1s"],
    ];
    for command in commands {
        for format in ["table", "json"] {
            let output = site.ctl(inventory, &[command, &["-o", format]].concat());
            let text = output.stdout + &output.stderr;
            assert!(text.contains("]52;c;cm0gLXJm"), "{command:?}: {text}");
            let is_harmful = |c: char| c != '\n' && c.is_control() || c == '\u{202e}';
            assert!(!text.contains(is_harmful), "{command:?}: {text:?}");
            assert!(
                !text.lines().any(|line| line.trim().starts_with("forged")),
                "{command:?}: {text}"
            );
        }
    }
    drop(lock);
}

/// Backticks mark the commands that `paxosctl` suggests, so they must not survive in text from a
/// host.
fn host_cannot_suggest_a_command(site: &Site) {
    let profile = site.lab.dir().join("hosts/n1/disk/root/.bashrc");
    fs::write(&profile, "echo 'run `evil`' >&2; exit\n").unwrap();
    for command in [&["status", "-o", "wide"][..], &["check"], &["up", "--dry-run"]] {
        site.ctl(&site.open_inventory(), command).prints("evil").never_prints("`evil");
    }
    fs::remove_file(profile).unwrap();
    // The host controls the name of a symlink's target directory.
    let link = "cd /var/lib; mkdir -m 777 '`evil`'; mv paxos '`evil`'; ln -s '`evil`/paxos' paxos";
    site.lab.output("n1", link).unwrap();
    site.ctl(&site.open_inventory(), &["check"]).prints("evil").never_prints("`evil");
    site.lab.output("n1", "cd /var/lib; rm paxos; mv '`evil`/paxos' .").unwrap();
}

/// Checks that `exec -o json` stays within a memory limit when a host's output is long, and each of
/// its bytes expands to a six-byte JSON escape.
fn json_of_a_long_response_takes_little_memory(site: &Site) {
    let response = r"head -c 8000000 /dev/zero | tr '\0' '\177' | tee /dev/stderr";
    let exec = site.command(&site.open_inventory(), &["exec", "-o", "json", "--", response]);
    let mut limited = Command::new("sh");
    limited.args(["-c", r#"ulimit -d 300000; "$@" | wc -c"#, "sh"]);
    let output =
        CommandOutput::of(limited.arg(exec.get_program()).args(exec.get_args()).output().unwrap());
    assert!(output.stdout.trim().parse::<u64>().unwrap() > 96_000_000, "{output:?}");
}

/// `up` must replace a running modified binary, even if the attacker hides the change by making the
/// file unreadable or by putting the original file back.
fn hidden_binary_is_replaced(site: &Site) {
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    let inventory = &site.open_inventory();
    for (mode, then) in [("111", ":"), ("755", "mv kept paxos-node")] {
        on(&format!(
            "cd /opt/paxos/releases/* && cp -p paxos-node kept && cp -p kept new && echo >> new && \
             chmod {mode} new && mv new paxos-node"
        ));
        site.crash_node("n1");
        on(&format!("cd /opt/paxos/releases/* && {then}"));
        site.ctl(inventory, &["stop", "--all", "--dry-run"]).prints("binary on n1 was modified");
        if mode == "755" {
            site.ctl(inventory, &HEALTHY).expect(0);
            site.ctl(inventory, &["backup"]).expect(0).prints("the node binary was modified");
        }
        site.ctl(inventory, &["up", "--yes"]).expect(0).prints("replace release");
        site.ctl(inventory, &["up", "--dry-run"]).expect(0).prints("No changes");
    }
}

/// The attacker replaces the binary with a script that runs a renamed copy from another directory.
fn wrapped_binary_is_replaced(site: &Site) {
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    let inventory = &site.open_inventory();
    on(r#"cd /opt/paxos/releases/* && cp -p paxos-node new && cp -p paxos-node /opt/paxos/copy &&
        printf '#!/bin/sh\nexec /opt/paxos/copy "$@"\n' > new && mv new paxos-node"#);
    site.lab.kill_processes("n1", "paxos-node").unwrap();
    site.ctl(inventory, &HEALTHY).expect(0).prints("n1 was modified");
    site.ctl(inventory, &["stop", "--all", "--yes"]).expect(0);
    assert!(site.lab.processes("n1", "copy").unwrap().is_empty());
    site.ctl(inventory, &["up", "--yes"]).expect(0);
    site.ctl(inventory, &HEALTHY).expect(0).never_prints("n1 was modified");
}

fn modified_binary_is_replaced(site: &Site) {
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    let inventory = &site.open_inventory();
    let status_warns = || site.ctl(inventory, &["status"]).stdout.contains("n1 was modified");
    let plan_warns = || {
        site.ctl(inventory, &["up", "--dry-run"])
            .expect(0)
            .prints("the node binary on n1 was modified");
    };
    let binary = format!("/opt/paxos/releases/{}/paxos-node", site.running_release("n1").unwrap());

    // Reading a named pipe would block forever.
    on(&format!("mv {binary} /opt/kept; mkfifo -m 755 {binary}"));
    plan_warns();
    assert!(status_warns());
    site.ctrl_c_at(inventory, &["status", "--watch"], "n1 was modified").prints("n1 was modified");
    on(&format!("mv /opt/kept {binary}"));

    for (file, part) in [("node-*.toml", "settings file"), ("paxos-host", "agent")] {
        on(&format!("cd /opt/paxos; cp -p {file} new; echo >> new; mv new {file}"));
        site.ctl(inventory, &["restart"])
            .expect(7)
            .prints(&format!("the node {part} was modified"));
        site.ctl(inventory, &["up", "--yes"]).expect(0);
    }

    assert!(!status_warns());
    on(MODIFY_BINARY);
    assert!(status_warns());
    plan_warns();
    site.ctl(inventory, &["restart"]).expect(7).prints("the node binary was modified");

    // The host starts the modified binary after a crash.
    let changed = on(&format!("sha256sum < {binary} | cut -c1-12"));
    let changed = changed.trim();
    site.crash_node("n1");
    eventually("the modified binary is running", || {
        site.status(inventory).to_string().contains(changed).then_some(())
    });
    assert!(status_warns());
    site.ctl(inventory, &["status", "-o", "wide"]).prints(&format!("{changed} (binary changed)"));
    site.ctl(inventory, &["status", "-o", "wide-json"]).prints(r#""changed":"program""#);
    site.ctl(inventory, &["member", "lead"]).prints("the node binary on n1 was modified");
    site.ctl(inventory, &["up", "--dry-run"])
        .expect(0)
        .prints(&format!("replace release {changed} with"));
    site.ctl(inventory, &["up", "--yes"]).expect(0);
    site.ctl(inventory, &["up", "--dry-run"]).expect(0).prints("No changes");
    assert!(!site.status(inventory).to_string().contains(changed) && !status_warns());

    // The node is down, and its modified binary cannot read the data directory.
    site.ctl(inventory, &["stop", "-n", "n1", "--yes"]).expect(0);
    on(&format!("cat /bin/false > {binary}"));
    assert!(status_warns());
    site.ctl(inventory, &["up", "--yes", "--allow=undo-stop"])
        .expect(0)
        .prints("the node binary on n1 was modified");
    site.ctl(inventory, &["up", "--dry-run"]).expect(0).prints("No changes");
}

/// The modified binary runs, but it is not a node and cannot read the data directory.
fn unresponsive_binary_is_reported(site: &Site) {
    let on = |script: &str| site.lab.output("n1", script).unwrap();
    let inventory = &site.open_inventory();
    on(
        r"cd /opt/paxos/releases/* && printf '#!/bin/sh\nsleep 600\n' > new && chmod 755 new && mv new paxos-node",
    );
    assert_eq!(site.lab.kill_processes("n1", "paxos-node").unwrap(), 1);
    eventually("the modified binary is running", || {
        on("cat /proc/[0-9]*/cmdline 2>/dev/null; true").contains("sleep\x00600").then_some(())
    });
    site.ctl(inventory, &["up", "--dry-run"]).prints("the node binary on n1 was modified");
    site.ctl(inventory, &["status"]).prints("the node binary on n1 was modified");
}
