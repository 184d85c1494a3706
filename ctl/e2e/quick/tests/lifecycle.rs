//! Deploys, stops and restarts a cluster through a real sshd, as an operator would. Does not need
//! root, because all three hosts are this machine.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use e2e::sshd::{Sshd, free_port};

struct Operator {
    sshd: Sshd,
    inventory: PathBuf,
}

impl Operator {
    fn new(sshd: Sshd) -> Operator {
        let ssh = sshd.trusted().ssh;
        let directory = sshd.directory.path();
        let mut text = format!(
            "schema = 1\n[cluster]\nname = \"demo\"\n[security]\nclients = \"open\"\n\
             [defaults.ssh]\nport = {}\nidentity_file = {:?}\nknown_hosts = {:?}\nsudo = false\n",
            sshd.port,
            ssh.identity_file.unwrap(),
            ssh.known_hosts
        );
        for id in 1..=3 {
            sshd.create_node_dirs(&format!("n{id}"));
            let [client, peer, http] = [(); 3].map(|()| free_port());
            let deploy_dir = directory.join(format!("n{id}")).display().to_string();
            text += &format!(
                "[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"127.0.0.1\"\n\
                 supervisor = \"process\"\nclient_port = {client}\npeer_port = {peer}\n\
                 http_port = {http}\ndeploy_dir = \"{deploy_dir}\"\ndata_dir = \"{deploy_dir}-data\"\n"
            );
        }
        let inventory = directory.join("demo.toml");
        std::fs::write(&inventory, text).unwrap();
        Operator { sshd, inventory }
    }

    /// Runs `paxosctl`, and returns its exit code and combined stdout and stderr.
    fn run(&self, words: &str) -> (Option<i32>, String) {
        let mut paxosctl = Command::new(e2e::binaries::paxosctl_binary());
        paxosctl.arg("-i").arg(&self.inventory).args(words.split(' '));
        let output =
            paxosctl.current_dir(&self.sshd.directory).stdin(Stdio::null()).output().unwrap();
        let result = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code(), result)
    }

    #[track_caller]
    fn expect(&self, words: &str, code: i32, text: &str) {
        let (exit_code, output) = self.run(words);
        assert!(
            exit_code == Some(code) && output.contains(text),
            "{words}: {exit_code:?}\n{output}"
        );
    }
}

/// Stops the nodes, which would otherwise outlive a failed test.
impl Drop for Operator {
    fn drop(&mut self) {
        self.run("stop --all --yes");
    }
}

#[test]
fn cluster_deploys_over_ssh_and_keeps_a_write_across_a_restart() {
    let Some(sshd) = Sshd::start() else { return };
    let operator = Operator::new(sshd);
    operator.expect("up --yes --allow volatile-storage", 0, "3 hosts to add");
    operator.expect("status --wait healthy", 0, "3/3 up");
    operator.expect("call SET greeting hello", 0, "OK");
    operator.expect("stop --all --yes", 0, "");
    operator.expect("status", 5, "unavailable");
    operator.expect("start", 0, "");
    operator.expect("call GET greeting", 0, "hello");
}
