//! Tests the generated files with snapshots, and with the tools that read such files.

use std::path::Path;
use std::process::Command;

use deploy::render::{self, compose};

fn inventory() -> hosts::Inventory {
    let text = r#"
schema = 1
[cluster]
name = "demo"
[defaults.ssh]
user = "ops"
[[host]]
name = "n1"
id = 1
address = "10.0.0.11"
limits = { memory_max = "4G", nofile = 65536 }
[[host]]
name = "n2"
id = 2
address = "10.0.0.12"
data_dir = "/home/paxos/data"
ssh = { user = "root" }
[[host]]
name = "n3"
id = 3
address = "10.0.0.13"
[security]
clients = "open"
"#;
    hosts::parse(text, "demo.toml", Path::new("/")).unwrap()
}

fn project() -> compose::Project<'static> {
    compose::Project {
        servers: 3,
        clients: 2,
        config: "default",
        network: [10, 230, 0],
        user: "1000:1000".to_owned(),
        digest: "0123456789abcdef",
        base_port: 7379,
    }
}

#[test]
fn the_unit_of_a_node() {
    let inventory = inventory();
    insta::assert_snapshot!(render::unit(&inventory, &inventory.hosts[0]));
    assert_eq!(render::unit_name(&inventory, &inventory.hosts[0]), "paxos-demo-n1.service");
}

#[test]
fn a_node_that_lives_at_home_still_sees_its_folder() {
    let inventory = inventory();
    let unit = render::unit(&inventory, &inventory.hosts[1]);
    assert!(unit.contains("\nProtectHome=no\n") && unit.contains("\nPrivateTmp=yes\n"), "{unit}");
    let script = render::bootstrap(&inventory, &inventory.hosts[1], &[]);
    assert!(script.contains("\nUser=paxos\n"), "a prepared host runs nothing as root: {script}");
}

#[test]
fn systemd_understands_the_unit_and_finds_it_hardened() {
    let inventory = inventory();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("paxos-demo-n1.service");
    // Use the account root, because `systemd-analyze verify` fails if the account of the unit does
    // not exist on this machine.
    let text = render::unit(&inventory, &inventory.hosts[0]).replace("User=ops", "User=root");
    std::fs::write(&path, text).unwrap();
    let analyze =
        |arguments: &[&str]| Command::new("systemd-analyze").args(arguments).arg(&path).output();
    let Ok(verified) = analyze(&["verify", "--man=no"]) else {
        eprintln!("skipped: systemd-analyze is not installed");
        return;
    };
    let said = String::from_utf8_lossy(&verified.stderr);
    assert!(!said.contains("paxos-demo-n1"), "{said}");
    // systemd rates the exposure of a unit from 0 (fully protected) to 100 (not protected).
    let rated = analyze(&["security", "--offline=true", "--threshold=20", "--no-pager"]).unwrap();
    let said = String::from_utf8_lossy(&rated.stdout);
    assert!(rated.status.success(), "{said}{}", String::from_utf8_lossy(&rated.stderr));
}

#[test]
fn the_script_that_prepares_a_machine() {
    let inventory = inventory();
    let keys = ["ssh-ed25519 AAAAC3 me@laptop".to_owned()];
    let script = render::bootstrap(&inventory, &inventory.hosts[2], &keys);
    insta::assert_snapshot!(script);
    let checked = Command::new("sh").args(["-n", "-c", &script]).status().unwrap();
    assert!(checked.success(), "the shell does not understand it");
}

#[test]
fn the_compose_project() {
    insta::assert_snapshot!(compose::project(&project()));
}

#[test]
fn containers_are_nodes_like_any_other() {
    let inventory = compose::inventory(&project()).unwrap();
    let uuid = "0123456789abcdef0123456789abcdef";
    let text = render::node_toml(&inventory, &inventory.hosts[1], uuid).unwrap();
    let node = config::NodeConfig::parse(&text, "node.toml").unwrap();
    assert_eq!(node.data_dir, Path::new("/paxos/data"));
    assert_eq!(node.listen.peer.to_string(), "0.0.0.0:7380");
    assert_eq!(inventory.hosts[1].peer_endpoint(), "10.230.0.12:7380");
    assert_eq!(node.security.scrape_from, ["10.230.0.0/24"]);
}

#[test]
fn docker_compose_understands_the_project() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("docker-compose.yml");
    std::fs::create_dir(folder.path().join("image")).unwrap();
    std::fs::write(folder.path().join("image/Dockerfile"), compose::DOCKERFILE).unwrap();
    std::fs::write(&path, compose::project(&project())).unwrap();
    let tools: [&[&str]; 2] = [&["docker-compose"], &["docker", "compose"]];
    let mut asked = 0;
    for tool in tools {
        let run =
            |arguments: &[&str]| Command::new(tool[0]).args(&tool[1..]).args(arguments).output();
        if !run(&["version"]).is_ok_and(|output| output.status.success()) {
            continue;
        }
        asked += 1;
        let output = run(&["-f", path.to_str().unwrap(), "config"]).unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{tool:?}: {said}");
        let text = String::from_utf8_lossy(&output.stdout);
        for service in ["n1:", "n3:", "client2:"] {
            assert!(text.contains(service), "{tool:?} lost {service}\n{text}");
        }
    }
    if asked == 0 {
        eprintln!("skipped: neither docker-compose nor docker compose is installed");
    }
}

/// A former release ran the node as root, from the crontab of root. Now the account of the node owns
/// the script in this line.
#[test]
fn root_does_not_start_the_script_of_the_node_at_boot() {
    let text = "schema = 1\ncluster.name = \"demo\"\n[[host]]\nname = \"n1\"\nid = 1\n\
                address = \"a\"\ndeploy_dir = \"/no/such/node\"\n";
    let inventory = hosts::parse(text, "demo.toml", "/".as_ref()).unwrap();
    let crontab = r#"crontab() {
    if [ "$1" = -l ]; then printf '@daily tidy\n@reboot sh /no/such/node/service.sh run\n'; else cat; fi
}
id() { if [ $# = 1 ]; then echo 0; else echo 1; fi; }; getent() { :; }
mkdir() { exit; }
"#;
    let host = &inventory.hosts[0];
    let bootstrap = deploy::render::bootstrap(&inventory, host, &[]);
    for script in [bootstrap, deploy::render::remove_units(host)] {
        let written =
            Command::new("sh").args(["-c", &format!("{crontab}{script}")]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&written.stdout), "@daily tidy\n");
    }
}
