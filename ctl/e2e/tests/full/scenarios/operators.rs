//! Tests two operators who share a cluster on lab hosts and open its status page. The decision
//! logic is tested in `deploy/tests/operators.rs`.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::lab_harness::{CommandOutput, Site, read_until};
use test_support::wait::blocking::eventually;

const HOSTS: [&str; 3] = ["n1", "n2", "n3"];

struct Team {
    site: Site,
    /// The newest inventory.
    inventory: PathBuf,
}

#[test]
#[ignore = "needs root"]
fn operators_reach_the_status_page_and_do_not_undo_each_others_changes() {
    let Some(team) = Team::new() else { return };
    team.ann(&["up"]).expect(0);
    let pids = team.pids();
    let older = team.copy("bob.toml", |text| text);
    team.page_opens_as_printed();
    team.outdated_inventory_changes_nothing(&older);
    assert_eq!(team.pids(), pids, "no node was restarted");
    team.page_opens_without_the_first_node();
}

impl Team {
    /// Creates a setup like the one in the README: clients need a password, and `scrape_from` is
    /// empty.
    fn new() -> Option<Team> {
        let site = Site::new("team", 3)?;
        let text = fs::read_to_string(site.open_inventory()).unwrap();
        let lines = text.lines().filter(|line| !line.starts_with("scrape_from"));
        let text = Vec::from_iter(lines).join("\n").replace("\"open\"", "\"auth\"");
        // The tunnel command must escape this name for the shell and for ssh.
        let directory = site.path("our 100%");
        fs::create_dir(&directory).unwrap();
        for name in ["id_ed25519", "known_hosts"] {
            fs::copy(site.lab.dir().join(name), directory.join(name)).unwrap();
        }
        let inventory = directory.join("ann.toml");
        fs::write(&inventory, text + "\n").unwrap();
        Some(Team { site, inventory })
    }

    fn ctl(&self, who: &str, inventory: &Path, args: &[&str]) -> CommandOutput {
        let mut command = self.site.command(inventory, args);
        CommandOutput::of(command.env_remove("SUDO_USER").env("USER", who).output().unwrap())
    }

    fn ann(&self, args: &[&str]) -> CommandOutput {
        self.ctl("ann", &self.inventory, args)
    }

    /// Writes an edited copy of the newest inventory.
    fn copy(&self, name: &str, edit: impl Fn(String) -> String) -> PathBuf {
        let copy = self.inventory.with_file_name(name);
        fs::write(&copy, edit(fs::read_to_string(&self.inventory).unwrap())).unwrap();
        copy
    }

    fn pids(&self) -> [Vec<i32>; 3] {
        HOSTS.map(|host| self.site.lab.processes(host, "paxos-node").unwrap())
    }

    fn page_opens_as_printed(&self) {
        let advice = self.read_through_tunnel(&self.inventory);
        let [n1, n2, n3] = HOSTS.map(|host| self.site.address(host));
        let behind_jump_hosts = self.copy("jump.toml", |text| {
            let ssh = format!("ssh = {{ port = 22, jump = [\"root@{n3}:22\", \"root@{n2}\"] }}");
            text.replace("id = 1\n", &format!("id = 1\n{ssh}\n"))
        });
        self.read_through_tunnel(&behind_jump_hosts);

        let page = format!("{n1}:7381");
        let line = advice.trim();
        let rejection = get_cluster(&page).unwrap();
        assert!(rejection.starts_with("HTTP/1.1 403") && rejection.contains(line), "{rejection}");
        self.copy("ann.toml", |text| text.replace("[security]", &format!("[security]\n{line}")));
        self.ann(&["up"])
            .expect(0)
            .prints("~ security.scrape_from: [] -> [\"10.")
            .prints("0 nodes to restart")
            .never_prints("status page");
        self.ann(&["monitor", "page"]).prints(&format!("status page: http://{page}/\n"));
        assert!(get_cluster(&page).unwrap().starts_with("HTTP/1.1 200"));
    }

    fn page_opens_without_the_first_node(&self) {
        self.site.kill_node("n1");
        self.read_through_tunnel(&self.inventory);
        self.ann(&["monitor", "page", "-n", "n1"]).expect(5).prints("no node responds");
    }

    /// Runs `monitor page`, and reads the page at the printed address. Returns the `scrape_from`
    /// line that the command suggests.
    fn read_through_tunnel(&self, inventory: &Path) -> String {
        let mut command = self.site.command(inventory, &["monitor", "page"]);
        let mut paxosctl = command.stderr(Stdio::piped()).spawn().unwrap();
        let output = read_until(paxosctl.stderr.as_mut().unwrap(), "\"]\n");
        let address = printed(&output, "status page: ").split('/').nth(2).unwrap();
        let response = eventually("a response through the tunnel", || {
            assert!(paxosctl.try_wait().unwrap().is_none(), "{output}");
            get_cluster(address).ok()
        });
        kill_process(Pid::from_child(&paxosctl), Signal::INT).unwrap();
        paxosctl.wait().unwrap();
        eventually("the tunnel is closed", || TcpStream::connect(address).err());
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("\"n3\""), "{response}");
        printed(&output, "scrape_from = ").to_owned()
    }

    /// Checks that Bob's `up` does not silently undo Ann's change. His inventory, `older`, lacks
    /// the `scrape_from` line that she added.
    fn outdated_inventory_changes_nothing(&self, older: &Path) {
        let bob = |args: &[&str]| self.ctl("bob", older, args);
        let page = || get_cluster(&format!("{}:7381", self.site.address("n1"))).unwrap();
        bob(&["up", "--yes"])
            .expect(2)
            .prints("this plan undoes what ann@")
            .prints("probably outdated")
            .prints("--allow undo-others");
        let plan = bob(&["up", "--dry-run", "-o", "json"]).expect(0).json();
        for changes in [&plan["changes"][0], &plan["plan"]["undone"][0]] {
            assert!(changes["changes"][0].as_str().unwrap().contains("scrape_from"), "{plan}");
        }
        assert!(page().starts_with("HTTP/1.1 200"));
        bob(&["up", "--allow=undo-others"]).expect(0);
        assert!(page().starts_with("HTTP/1.1 403"));
    }
}

/// Returns the line that starts with `start`.
fn printed<'a>(output: &'a str, start: &str) -> &'a str {
    let line = output.lines().map(str::trim).find(|line| line.starts_with(start));
    line.unwrap_or_else(|| panic!("no `{start}` in:\n{output}"))
}

/// Requests the status page's data. Returns the response, including its headers.
fn get_cluster(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    write!(stream, "GET /cluster HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response).map(|_| response)
}
