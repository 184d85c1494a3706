//! A real sshd on this machine that acts as the remote host in a test.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use deploy::remote::fleet::Fleet;
use deploy::remote::ssh::{Destination, HostKeys, Privileges, Ssh};
use test_support::wait::{blocking, until};

/// A private sshd with its own host key and one authorized key.
pub struct Sshd {
    pub directory: tempfile::TempDir,
    pub port: u16,
    process: Child,
}

impl Sshd {
    pub fn start() -> Option<Sshd> {
        let sshd = Path::new("/usr/sbin/sshd");
        if !sshd.exists() {
            crate::skipped("no /usr/sbin/sshd here");
            return None;
        }
        // When logged in as root, `paxos-host` rejects group-writable directories.
        rustix::process::umask(0o022.into());
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        keygen(&path("host_key"));
        keygen(&path("user_key"));
        fs::copy(path("user_key.pub"), path("authorized_keys")).unwrap();
        // sshd requires this empty directory. Ignore errors: if we lack permission to create it,
        // the system is expected to have created it already.
        let _ = fs::create_dir_all("/run/sshd");
        // Shadow `crontab` with a stub that fails, so that no test can change the real crontab of
        // this account.
        fs::create_dir(path("bin")).unwrap();
        fs::write(path("bin/crontab"), "#!/bin/sh\necho 'not allowed' >&2; exit 1\n").unwrap();
        fs::set_permissions(path("bin/crontab"), fs::Permissions::from_mode(0o755)).unwrap();
        let port = free_port();
        let config = format!(
            "ListenAddress 127.0.0.1:{port}\nHostKey {}\nAuthorizedKeysFile {}\nPidFile none\n\
             PasswordAuthentication no\nKbdInteractiveAuthentication no\nStrictModes no\nUsePAM no\n\
             SetEnv PATH={}:/usr/local/bin:/usr/bin:/bin\n",
            path("host_key").display(),
            path("authorized_keys").display(),
            path("bin").display()
        );
        fs::write(path("sshd_config"), config).unwrap();
        let process = Command::new(sshd)
            .arg("-D")
            .arg("-f")
            .arg(path("sshd_config"))
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let sshd = Sshd { directory, port, process };
        blocking::until("sshd listens", || {
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        Some(sshd)
    }

    /// Returns the number of open TCP connections to this sshd.
    pub fn clients(&self) -> usize {
        // Each row of `/proc/net/tcp` has the remote address and port in hex, followed by the state
        // (01 = established).
        let row = format!(" 0100007F:{:04X} 01 ", self.port);
        fs::read_to_string("/proc/net/tcp").unwrap().matches(&row).count()
    }

    pub async fn await_no_clients(&self) {
        let ended = until("all connections are closed", async || self.clients() == 0);
        // A longer timeout would make this check meaningless, because sshd itself closes an
        // incomplete login after two minutes.
        tokio::time::timeout(Duration::from_secs(60), ended).await.expect("ssh is still connected");
    }

    pub fn destination(&self) -> Destination {
        Destination {
            name: "n1".to_owned(),
            role: hosts::Role::Node,
            address: "127.0.0.1".to_owned(),
            ssh: Ssh {
                user: None,
                port: Some(self.port),
                identity_file: Some(self.directory.path().join("user_key")),
                jump: Vec::new(),
                known_hosts: self.directory.path().join("known_hosts"),
                host_keys: HostKeys::Strict,
                connect_timeout: Duration::from_secs(60),
                sudo: Some(false),
            },
            deploy_dir: self.directory.path().join("n1"),
            data_dir: self.directory.path().join("n1-data"),
            binary: hosts::Binary::File(crate::binaries::host_binary()),
            privileges: Privileges::Owner,
        }
    }

    /// Creates a node's deploy and data directories. When run as root, also chowns them to
    /// `daemon`, because deploying into root-owned directories would create a system account for
    /// the node on this machine.
    pub fn create_node_dirs(&self, name: &str) {
        let give = "mkdir -p $0 $0-data && chmod 755 . && chown -R daemon $0 $0-data";
        Command::new("sh").args(["-c", give, name]).current_dir(&self.directory).output().unwrap();
    }

    /// Returns an inventory and its connected hosts, named n1, n2 and so on. All of them are this
    /// machine, but each has its own subdirectory of the test directory.
    pub async fn hosts(&self, deploy_dirs: &[&str]) -> (hosts::Inventory, Fleet) {
        let Ssh { port, identity_file, known_hosts, .. } = self.trusted().ssh;
        let (port, identity_file) = (port.unwrap(), identity_file.unwrap());
        let mut text = "schema = 1\n[cluster]\nname = \"demo\"\n".to_owned();
        for (id, name) in (1..).zip(deploy_dirs) {
            let directory = self.directory.path().join(name).display().to_string();
            text += &format!(
                "[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"127.0.0.1\"\n\
                 client_port = {id}7379\npeer_port = {id}7380\nhttp_port = {id}7381\n\
                 deploy_dir = \"{directory}\"\ndata_dir = \"{directory}-data\"\n\
                 ssh = {{ port = {port}, identity_file = {identity_file:?}, \
                 known_hosts = {known_hosts:?}, sudo = false }}\n",
            );
        }
        let mut inventory = hosts::parse(&text, "demo.toml", self.directory.path()).unwrap();
        inventory.cluster.binary = hosts::Binary::File(crate::binaries::host_binary());
        let all: Vec<&hosts::Host> = inventory.hosts.iter().collect();
        let fleet =
            deploy::remote::fleet::connect(&all, 2, |host| Destination::of(&inventory, host)).await;
        let errors = &fleet.unreachable;
        assert!(errors.is_empty(), "{errors:?}");
        (inventory, fleet)
    }

    pub fn trusted(&self) -> Destination {
        let text = fs::read_to_string(self.directory.path().join("host_key.pub")).unwrap();
        let key = text.split_whitespace().take(2).collect::<Vec<_>>().join(" ");
        let destination = self.destination();
        fs::write(&destination.ssh.known_hosts, format!("[127.0.0.1]:{} {key}\n", self.port))
            .unwrap();
        destination
    }
}

impl Drop for Sshd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub async fn await_file(path: &Path) {
    until(&format!("the file {}", path.display()), async || path.exists()).await;
}

pub fn keygen(path: &Path) {
    let status = Command::new("ssh-keygen")
        .args(["-q", "-t", "ed25519", "-N", "", "-f"])
        .arg(path)
        .status()
        .unwrap();
    assert!(status.success());
}

/// Returns a free port below the ephemeral range, so that no other process is likely to take it.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = std::process::id() as u16 % 1_000 * 10;
    let port = || 22_000 + (first + NEXT.fetch_add(1, Ordering::Relaxed)) % 10_000;
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    std::iter::repeat_with(port).take(10_000).find(is_free).expect("a free port")
}
