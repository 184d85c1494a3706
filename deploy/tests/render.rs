//! Tests the generated files against snapshots, and with the tools that consume them.

use std::path::Path;
use std::process::Command;

use deploy::artifacts::render::{self, compose};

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
#[ignore = "needs Docker Compose"]
fn docker_compose_understands_the_project() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("docker-compose.yml");
    std::fs::create_dir(directory.path().join("image")).unwrap();
    std::fs::write(directory.path().join("image/Dockerfile"), compose::DOCKERFILE).unwrap();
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
        let result = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{tool:?}: {result}");
        let text = String::from_utf8_lossy(&output.stdout);
        for service in ["n1:", "n3:", "client2:"] {
            assert!(text.contains(service), "{tool:?} lost {service}\n{text}");
        }
    }
    if asked == 0 {
        eprintln!("skipped: neither docker-compose nor docker compose is installed");
    }
}
