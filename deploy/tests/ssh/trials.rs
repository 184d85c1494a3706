//! Restarts and updates of a simulated node, through a real sshd.

use std::collections::BTreeMap;

use deploy::facts::{Facts, Former, Process};
use deploy::plan::{self, HostPlan, Step};
use deploy::procedures::{self, Phase};
use deploy::release::Release;
use deploy::run::Run;
use deploy::supervisor;

use super::*;

/// The program of a simulated node. It prints the file `status` beside `node.toml` as its status. It
/// accepts each request of an administrator, and does nothing.
const NODE: &str = r#"
#include <libgen.h>
#include <string.h>
#include <unistd.h>
int main(int count, char **words) {
    if (count > 3 && strcmp(words[3], "admin") == 0) return write(1, "{}", 2) != 2;
    if (strcmp(words[1], "get") != 0) return pause();
    if (chdir(dirname(words[4])) != 0) return 1;
    return execlp("cat", "cat", "status", (char *)0);
}
"#;

/// Gives the folders of n1 to another account, because root runs no node. Does nothing without root.
fn give_away(sshd: &Sshd) {
    let give = "chmod 755 . && chown -R daemon n1 n1-data";
    Command::new("sh").args(["-c", give]).current_dir(&sshd.folder).output().unwrap();
}

/// While n1 restarts with its former release on trial, n2 exits. Only the state of n1 decides
/// whether n1 keeps this release.
#[tokio::test]
async fn trial_depends_only_on_the_restarted_node() {
    let Some(sshd) = Sshd::start() else { return };
    let (inventory, fleet) = sshd.hosts(&["n1", "n2"]).await;
    let path = |name: &str| sshd.folder.path().join(name);
    for name in ["n1/service", "n1/releases/new", "n1/releases/old", "n1-data"] {
        fs::create_dir_all(path(name)).unwrap();
    }
    let node_toml = format!("data_dir = {:?}\n", path("n1-data"));
    let files = [
        ("n1-data/identity", ""),
        ("n1/service/settings", ""),
        ("n1/service.sh", include_str!("../../units/service.sh")),
        ("n1/node.toml", &node_toml),
        ("n1/node.toml.former", &node_toml),
        ("node.c", NODE),
    ];
    for (name, text) in files {
        fs::write(path(name), text).unwrap();
    }
    let program = path("n1/releases/new/paxos-node");
    // The program `cc` exists on this machine, because Cargo has linked this test with it.
    assert!(
        Command::new("cc").arg("-o").args([&program, &path("node.c")]).status().unwrap().success()
    );
    fs::copy(&program, path("n1/releases/old/paxos-node")).unwrap();
    symlink("releases/new", path("n1/current")).unwrap();
    symlink("releases/old", path("n1/former")).unwrap();
    give_away(&sshd);
    let n1 = &fleet.members[0];
    let run = async |script: &str| {
        n1.session.run("test", &(supervisor::prelude(&n1.host) + script)).await.unwrap()
    };
    run("node_start").await;

    let running = Facts {
        releases: vec!["new".to_owned(), "old".to_owned()],
        current: Some("new".to_owned()),
        process: Some(Process {
            pid: 1,
            start_ticks: 1,
            uptime_seconds: 1,
            release: "new".to_owned(),
            config: None,
        }),
        enrolled: vec![1, 2],
        data: deploy::facts::Data::Unread { files: 1 },
        ..Facts::default()
    };
    let former = Some(Former { release: "old".to_owned(), settings: String::new() });
    let facts = BTreeMap::from([(1, Facts { former, ..running.clone() }), (2, running)]);
    let plan = plan::roll_back(&inventory, &[&inventory.hosts[0]], &facts).unwrap();
    let progress = Progress::new(|_| ());
    for (leader, says, release) in [
        ("null", "does not work with its new release", "releases/new"),
        ("1", "keeps the former release", "releases/old"),
    ] {
        let status = format!("{{\"id\":1,\"leader\":{leader},\"can_accept\":true}}");
        fs::write(path("n1/status"), status).unwrap();
        let mut rollback = Run::new(&inventory, &plan, &fleet, &progress);
        rollback.healthy_within = Duration::from_secs(1);
        let error = rollback.execute(procedures::RUN_INSTALLED).await.unwrap_err();
        assert!(error.to_string().contains(says), "{error:?}");
        assert_eq!(fs::read_link(path("n1/current")).unwrap(), Path::new(release));
    }

    // An interrupted `up` has left n1 on trial. The host ends this trial right before the rollback.
    // So n1 runs the right release already, and the rollback must not change it again.
    run("node_change up-1 new 60 -; node_return up-1 late").await;
    let mut n1 = facts[&1].clone();
    n1.service.trial = Some("up-1".to_owned());
    let facts = BTreeMap::from([(1, n1)]);
    let plan = plan::roll_back(&inventory, &[&inventory.hosts[0]], &facts).unwrap();
    let rollback = Run::new(&inventory, &plan, &fleet, &progress);
    rollback.execute(procedures::RUN_INSTALLED).await.unwrap();
    assert_eq!(fs::read_link(path("n1/current")).unwrap(), Path::new("releases/old"));
    hostile_answers_about_members_are_refused(&inventory, &fleet, &path("n1/status")).await;
    run("node_stop 5").await;
}

/// n1 leads. It accepts each change of an address, but never shows it.
async fn hostile_answers_about_members_are_refused(
    inventory: &hosts::Inventory,
    fleet: &Fleet,
    status: &Path,
) {
    fs::write(status, r#"{"id":1,"role":"leader"}"#).unwrap();
    let progress = Progress::new(|_| ());
    let mut plan = plan::start(inventory, &[], &BTreeMap::new()).unwrap();
    // Another host has named these addresses.
    for (address, says) in [("--config=/x:1", "would be an option"), ("a:1", "does not show it")] {
        let at = |address: &str| {
            let [peer, client, http] = [address; 3].map(str::to_owned);
            plan::addresses::Addresses { peer, client, http }
        };
        let step = Step::ChangeAddresses { from: at("b:1"), now: at(address), to: at("c:1") };
        plan.hosts = vec![HostPlan { id: 1, steps: vec![step], ..HostPlan::default() }];
        let mut run = Run::new(inventory, &plan, fleet, &progress);
        run.healthy_within = Duration::ZERO;
        let change = run.execute(&[Phase::ChangeAddresses]);
        let ended = tokio::time::timeout(Duration::from_secs(20), change).await;
        let error = ended.expect("the change never ends").unwrap_err();
        assert!(error.to_string().contains(says), "{error}");
    }
}

/// A node is down. A first `up` is interrupted after the phase `Configure`, and a second `up`
/// installs the new release. The former release must keep its own settings.
#[tokio::test]
async fn interrupted_update_of_a_stopped_node_can_be_rolled_back() {
    let Some(sshd) = Sshd::start() else { return };
    let (inventory, fleet) = sshd.hosts(&["n1"]).await;
    let path = |name: &str| sshd.folder.path().join(name);
    let read = |name: &str| fs::read_to_string(path(name)).unwrap();
    let release = Release { path: path("new"), digest: "b".repeat(64), bytes: 0 };
    let folder = path("n1/releases").join(release.name());
    fs::create_dir_all(&folder).unwrap();
    fs::copy("/bin/true", folder.join("paxos-node")).unwrap();
    symlink("releases/old", path("n1/current")).unwrap();
    fs::write(path("n1/node.toml"), "old").unwrap();
    fs::create_dir(path("n1-data")).unwrap();
    fs::write(path("n1-data/identity"), "").unwrap();
    give_away(&sshd);

    let progress = Progress::new(|_| ());
    let mut plan = plan::start(&inventory, &[], &BTreeMap::new()).unwrap();
    for phases in [&[Phase::Configure][..], &[Phase::Configure, Phase::Switch]] {
        let mut steps = vec![Step::Switch { from: None, to: release.name().to_owned() }];
        // Like `up`, plan this step only if the file is not written yet.
        if read("n1/node.toml") == "old" {
            steps.push(Step::Configure { is_new: false });
        }
        let (release, node_toml) = (Some(release.clone()), "new".to_owned());
        plan.hosts = vec![HostPlan { id: 1, steps, release, node_toml, ..HostPlan::default() }];
        Run::new(&inventory, &plan, &fleet, &progress).execute(phases).await.unwrap();
    }
    assert_eq!(fs::read_link(path("n1/former")).unwrap(), Path::new("releases/old"));
    assert_eq!([read("n1/node.toml.former"), read("n1/node.toml")], ["old", "new"]);
}
