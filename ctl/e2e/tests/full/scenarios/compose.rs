//! Tests `make up`, `show`, `down` and `kill` with real containers. The test also kills the
//! container of the leader: another node must be elected, and the clients must continue. The test
//! needs Docker with Compose, and is skipped without them.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use crate::lab_harness::CommandOutput;
use crate::make_target::{documented, free_base_port, make};
use test_support::wait::blocking::{until, within};
use test_support::wait::wait_timeout;

const SERVERS: u32 = 5;

/// A Compose project that is removed at the end of the test, even if the test fails.
struct Project {
    directory: tempfile::TempDir,
    name: String,
    network: String,
    port: u16,
}

impl Project {
    /// Returns variables for `make` that separate this project from other projects on the same
    /// machine.
    fn variables(&self) -> Vec<String> {
        vec![
            format!("PROJECT={}", self.name),
            format!("PROJECT_DIR={}", self.directory.path().join("project").display()),
            format!("NETWORK={}", self.network),
            format!("BASE_PORT={}", self.port),
        ]
    }

    /// Runs a `make` command from the guides with the variables of this Compose project.
    fn documented(&self, command: &str) -> CommandOutput {
        let variables = self.variables();
        documented(command, &variables.iter().map(String::as_str).collect::<Vec<&str>>())
    }

    /// Returns the ids of all containers and networks of this project that still exist.
    fn left(&self) -> String {
        let label = format!("label=com.docker.compose.project={}", self.name);
        stdout_of(&docker(&["ps", "-aq", "--filter", &label]))
            + &stdout_of(&docker(&["network", "ls", "-q", "--filter", &label]))
    }

    /// Finds the container of a service by its label, because the container's name depends on the
    /// version of Compose.
    fn container(&self, service: &str) -> String {
        let project = format!("label=com.docker.compose.project={}", self.name);
        let service = format!("label=com.docker.compose.service={service}");
        stdout_of(&docker(&["ps", "-aq", "--filter", &project, "--filter", &service]))
    }

    /// Returns the leader that each node reports, or `None` for a node that reports no leader or is
    /// not responding.
    fn leaders(&self) -> BTreeMap<String, Option<u64>> {
        let ask = |id: u32| {
            let status = get_status(&format!("{}.{}:7381", self.network, 10 + id));
            let leader = status.and_then(|status| status["leader"].as_u64());
            (format!("n{id}"), leader)
        };
        (1..=SERVERS).map(ask).collect()
    }

    /// Waits until `count` nodes report the same leader, and this leader is not `previous`.
    fn wait_for_leader(&self, count: usize, previous: Option<u64>) -> u64 {
        let agreed = within(wait_timeout(), || {
            let leaders = Vec::from_iter(self.leaders().into_values().flatten());
            let votes = |id: u64| leaders.iter().filter(|leader| **leader == id).count();
            leaders.iter().copied().find(|id| Some(*id) != previous && votes(*id) >= count)
        });
        agreed.unwrap_or_else(|| panic!("no leader: {:?}", self.leaders()))
    }

    /// Returns the number of writes that a client container has reported so far.
    fn writes(&self, client: &str) -> u64 {
        let log_file = stdout_of(&docker(&["logs", "--tail=1", &self.container(client)]));
        let mut words = log_file.split_whitespace().skip_while(|word| *word != "writes");
        words.nth(1).and_then(|word| word.parse().ok()).unwrap_or(0)
    }

    fn wait_for_writes(&self, client: &str, above: u64) {
        until(&format!("more than {above} writes of {client}"), || self.writes(client) > above);
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        let variables = self.variables();
        let words = ["kill"].into_iter().chain(variables.iter().map(String::as_str));
        make(&words.collect::<Vec<&str>>());
    }
}

fn docker(args: &[&str]) -> Output {
    Command::new("docker").args(args).stdin(Stdio::null()).output().unwrap()
}

fn stdout_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Requests `/status` from a node, with a timeout of half a second.
fn get_status(address: &str) -> Option<serde_json::Value> {
    let timeout = Duration::from_millis(500);
    let address: SocketAddr = address.parse().unwrap();
    let mut stream = TcpStream::connect_timeout(&address, timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    stream
        .write_all(b"GET /status HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
}

/// Returns the reason why this machine cannot run containers, or `None` if it can.
fn missing() -> Option<&'static str> {
    let succeeds = |binary: &str, args: &[&str]| {
        Command::new(binary).args(args).output().is_ok_and(|output| output.status.success())
    };
    if !succeeds("docker", &["info"]) {
        return Some("no Docker engine is running (Debian: apt-get install docker.io)");
    }
    let compose = succeeds("docker", &["compose", "version"]);
    if !compose && !succeeds("docker-compose", &["version"]) {
        return Some("neither docker compose nor docker-compose is installed");
    }
    None
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn containers_elect_a_new_leader_when_the_leader_is_killed() {
        if let Some(missing) = missing() {
            eprintln!("skipped: {missing}");
            return;
        }
        let id = std::process::id();
        let project = Project {
            directory: tempfile::tempdir().unwrap(),
            name: format!("paxostest{id}"),
            network: format!("10.230.{}", 100 + id % 100),
            port: free_base_port(),
        };
        let members = || {
            std::fs::read_to_string(project.directory.path().join("project/n1/members.toml"))
                .unwrap()
        };
        project.documented("make up SERVERS=5 CLIENTS=2").expect(0);
        let first = members();
        project.documented("make up SERVERS=5 CLIENTS=2").expect(0);
        assert_eq!(members(), first, "the second `make up` must not create new nodes");

        let leader = project.wait_for_leader(SERVERS as usize, None);
        let listed = project.documented("make show").expect(0).stdout;
        for service in ["n1", "n2", "n3", "n4", "n5", "client1", "client2", "_paxos", "bridge"] {
            assert!(listed.contains(service), "{listed}");
        }
        project.wait_for_writes("client1", 0);

        let killed = docker(&["kill", &project.container(&format!("n{leader}"))]);
        assert!(killed.status.success(), "{}", String::from_utf8_lossy(&killed.stderr));
        project.wait_for_leader(SERVERS as usize - 1, Some(leader));
        let writes = project.writes("client2");
        project.wait_for_writes("client2", writes);

        project.documented("make down").expect(0);
        assert_eq!(project.left(), "", "a container or network was left behind");
        project.documented("make show").expect(0).prints("there are no containers");
        if rustix::process::geteuid().is_root() {
            let mut route = Command::new("ip");
            route.args(["route", "get", &format!("{}.11", project.network)]);
            CommandOutput::of(route.output().unwrap()).prints("No route to host");
        }

        project.documented("make up SERVERS=5 CLIENTS=2").expect(0);
        assert_ne!(members(), first, "`make up` after `make down` must create new nodes");
        project.wait_for_leader(SERVERS as usize, None);
        project.documented("make kill").expect(0);
        assert_eq!(project.left(), "", "a container or network was left behind");
    }
}
