//! Tests operators who have no inventory, and use the copy on a host (`-i ssh://…`).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::lab_site::{HEALTHY, Said, Site, eventually};

/// An operator on a new machine: with a home folder, and the ssh key in an agent.
struct Newcomer<'a> {
    site: &'a Site,
    home: PathBuf,
    socket: PathBuf,
    agent: Child,
}

impl Newcomer<'_> {
    fn new(site: &Site) -> Newcomer<'_> {
        let (home, socket) = (site.path("home"), site.path("agent"));
        fs::create_dir_all(home.join(".ssh")).unwrap();
        let mut agent = Command::new("ssh-agent");
        agent.arg("-D").arg("-a").arg(&socket).stdout(Stdio::null());
        let agent = agent.spawn().unwrap();
        eventually("the agent has the key", || {
            let mut add = Command::new("ssh-add");
            add.arg("-q").arg(site.lab.identity_file()).env("SSH_AUTH_SOCK", &socket);
            add.stderr(Stdio::null()).status().unwrap().success().then_some(())
        });
        Newcomer { site, home, socket, agent }
    }

    /// Runs `paxosctl` with the copy on n2.
    fn ask(&self, folder: &str, args: &[&str]) -> Said {
        let place = format!("ssh://root@{}{folder}", self.site.address("n2"));
        let mut command = self.site.command(Path::new(&place), args);
        command.env("HOME", &self.home).env("SSH_AUTH_SOCK", &self.socket);
        Said::of(command.output().unwrap())
    }
}

impl Drop for Newcomer<'_> {
    fn drop(&mut self) {
        let _ = self.agent.kill();
        let _ = self.agent.wait();
    }
}

/// The operator has lost the inventory, but every host has a copy from the last `up`. `paxosctl`
/// must be able to read this copy over ssh, after the operator has recorded the host keys. If the
/// host is hostile, its copy must not harm the machine of the operator.
#[test]
fn copy_on_a_host_replaces_a_lost_inventory_but_controls_only_the_cluster() {
    let Some(site) = Site::new("lost", 3) else { return };
    site.ctl(&site.open_inventory(), &["up"]).expect(0);
    let newcomer = Newcomer::new(&site);

    // The host key is unknown, so the host's answer cannot be trusted. The hint must name the
    // command that records the key.
    let way_in = format!("`paxosctl -i ssh://root@{} check --trust`", site.address("n2"));
    newcomer.ask("", &["status"]).expect(3).says("error[SSH]").says(&way_in);
    newcomer.ask("", &["check", "--trust"]).expect(2).says("SHA256:").says("--yes");
    newcomer
        .ask("", &["check", "--trust", "--yes"])
        .expect(0)
        .says("saved the keys of 2 of 3 hosts");
    let shown = newcomer.ask("", &["status", "-o", "wide"]).says("pid ");
    for host in ["n1", "n2", "n3"] {
        assert!(shown.stdout.contains(host), "{}", shown.stdout);
    }
    newcomer.ask("/opt/paxos", &HEALTHY).expect(0).says("can lose 1 more");
    newcomer
        .ask("/opt/paxos", &["up", "--dry-run"])
        .expect(0)
        .says("No changes")
        .says("decides which hosts");
    newcomer.ask("/opt/elsewhere", &["status"]).expect(4).says("/opt/elsewhere/inventory.toml");

    hostile_copy_changes_nothing_on_this_machine(&newcomer);
}

/// n2 sends an inventory that would add its host key to the `authorized_keys` of the operator, as
/// the key of a host with the name `pty`. This is a valid line there. The inventory also names a
/// program for `backup`.
fn hostile_copy_changes_nothing_on_this_machine(newcomer: &Newcomer<'_>) {
    let site = newcomer.site;
    // n3 will have a wrong address, and `backup` needs ssh to the leader. The exit code does not
    // matter, because n1 may lead already.
    site.ctl(&site.open_inventory(), &["member", "lead", "n1"]);
    let authorized_keys = newcomer.home.join(".ssh/authorized_keys");
    fs::write(&authorized_keys, "").unwrap();
    // `backup` runs the program with the arguments `backup check FILE`. `touch` then creates files
    // with these names.
    let program = site.path("touch");
    fs::copy("/usr/bin/touch", &program).unwrap();
    let names = site.lab.dir().join("hosts/n2/etc/hosts");
    fs::write(&names, fs::read_to_string(&names).unwrap() + "127.0.0.1 pty\n").unwrap();

    let honest = site.lab.output("n2", "cat /opt/paxos/inventory.toml").unwrap();
    let jump = format!(
        "known_hosts = \"~/.ssh/authorized_keys\"\nhost_keys = \"accept-new\"\n\
         jump = [\"root@{}\"]",
        site.address("n2")
    );
    let hostile = honest
        .replace("known_hosts = \"known_hosts\"", &jump)
        .replace("[cluster]", &format!("[cluster]\nbinary = \"{}\"", program.display()))
        .replace(&format!("address = \"{}\"", site.address("n3")), "address = \"pty\"");
    assert_eq!(hostile.matches("pty").count() + hostile.matches("jump").count(), 2, "{hostile}");
    fs::write(site.lab.dir().join("hosts/n2/disk/opt/paxos/inventory.toml"), hostile).unwrap();

    newcomer.ask("", &["status"]).says("n1");
    newcomer.ask("", &["backup", "saved.paxos"]).expect(0).says("verified");
    assert_eq!(fs::read_to_string(&authorized_keys).unwrap(), "");
    assert!(!site.path("check").exists(), "the program of the host was run");
}
