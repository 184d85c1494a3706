//! Runs `deploy/manual/start.md` on five lab hosts, from `paxosctl init` to the first write. The
//! test replaces only the addresses, the ssh login and the secrets, and answers the prompts.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use e2e::binaries::paxosctl_binary;
use test_support::wait::blocking::until;

use super::services::has_alertmanager;
use super::services::inbox::Inbox;
use crate::clients::has_redis_cli;
use crate::lab_harness::{CommandOutput, Site};
use crate::make_target::checkout;
use crate::skipped;

/// Returns the page's code blocks in this language.
fn blocks(language: &str) -> Vec<String> {
    let page = fs::read_to_string(checkout().join("deploy/manual/start.md")).unwrap();
    let all = page.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap());
    all.filter(|(tag, _)| *tag == language).map(|(_, text)| text.to_owned()).collect()
}

/// Runs `script` with the site's directory as the working and home directory.
#[track_caller]
fn run(site: &Site, script: &str) -> CommandOutput {
    let binaries = Path::new(paxosctl_binary()).parent().unwrap().display();
    let mut shell = Command::new("bash");
    shell.args(["-ec", script]).current_dir(&site.directory).stdin(Stdio::null());
    shell.env("HOME", site.directory.path());
    shell.env("PATH", format!("{binaries}:{}", std::env::var("PATH").unwrap()));
    CommandOutput::of(shell.output().unwrap()).expect(0)
}

/// Writes an environment file in which the variables of `values` have those values.
fn write_secrets(site: &Site, name: &str, example: &str, values: &[(&str, String)]) {
    let mut text = example.to_owned();
    for (variable, value) in values {
        let line = example.lines().find(|line| line.starts_with(variable)).expect(variable);
        text = text.replace(line, &format!("{variable}={value}"));
    }
    fs::create_dir_all(site.path(".config/paxos")).unwrap();
    fs::write(site.path(".config/paxos").join(name), text).unwrap();
}

#[test]
#[ignore = "needs root"]
fn start_page_leads_to_a_cluster_with_a_user_a_gateway_alerts_and_backups() {
    if Command::new("restic").arg("version").output().is_err() {
        return skipped("restic is not installed (Debian: restic)");
    }
    if !has_alertmanager() || !has_redis_cli() {
        return;
    }
    let Some(site) = Site::new("start", 5) else { return };
    // `cargo xtask test-fresh` runs the first block, which installs the package.
    let [_, deploy, verify, connect] = &blocks("sh")[..] else { panic!("four scripts") };
    let [alerts, backup] = &blocks("env")[..] else { panic!("two environment files") };

    let login = |host: &str| format!("root@{}", site.address(host));
    let key = site.lab.identity_file().display().to_string();
    let nodes = ["n1", "n2", "n3"].map(login).join(" ");
    let deploy = deploy
        .replace("ubuntu@10.0.0.{11,12,13}", &format!("--identity-file {key} {nodes}"))
        .replace("ubuntu@10.0.0.21", &login("n4"))
        .replace("ubuntu@10.0.0.30", &login("n5"))
        .replace("--trust", "--trust --yes");
    assert!(!deploy.contains("ubuntu@"), "only lab hosts may be contacted: {deploy}");
    run(&site, &deploy);
    let saved = run(&site, "cat ~/.config/paxos/users-*.env").stdout;
    let password = saved.split_once("APP_PASSWORD=").unwrap().1.trim().trim_matches('\'');

    let inbox = Inbox::on(&site, "n5");
    let url = |path: &str| format!("http://{}/{path}", inbox.web);
    let receivers = [("SLACK_URL", url("slack")), ("HEARTBEAT_URL", url("beat"))];
    write_secrets(&site, "alerts.env", alerts, &receivers);
    // Lab hosts without systemd share `/dev/shm` with this machine.
    let repository = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = repository.path().display().to_string();
    write_secrets(&site, "backup.env", backup, &[("RESTIC_REPOSITORY", path.clone())]);
    let inventory = fs::read_to_string(site.path("mine.toml")).unwrap();
    fs::write(site.path("mine.toml"), inventory + &blocks("toml").concat()).unwrap();

    let new_shell = deploy.lines().next().unwrap();
    let verify = verify.replace("restic init", &format!("restic init && chmod -R a+rwX {path}"));
    run(&site, &format!("{new_shell}\n{verify}"))
        .prints("delivered to slack")
        .prints("demo is healthy");
    assert!(inbox.at("/slack")[0].contains("this is a test alert"));
    until("the heartbeat arrives", || !inbox.at("/beat").is_empty());
    assert!(fs::read_dir(repository.path().join("snapshots")).unwrap().next().is_some());

    let reply = site.lab.output("n4", &format!("echo {password} | {connect}")).unwrap();
    assert_eq!(reply.trim(), "OK");
}
