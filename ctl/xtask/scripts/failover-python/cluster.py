"""This cluster, with its default settings. `paxosctl` installs it over ssh, as on real hosts."""

import json
import os
import select
import shutil
import signal
from contextlib import suppress
from pathlib import Path

from network import CLIENTS_ADDRESS, PORT, SPARE, Host, http_get
from processes import Failure, Process, run, wait_until
from store import Store

HTTP_PORT = 7381
# The uid and gid that the nodes run as.
ACCOUNT = 65534

PASSWD = f"""\
root:*:0:0::/:/bin/false
sshd:*:1:1::/:/bin/false
paxos:*:{ACCOUNT}:{ACCOUNT}::/mnt:/bin/sh
"""

INVENTORY = """\
schema = 1
cluster = {{ name = "failover", binary = "{bin_dir}/paxos-node" }}
# The gateway uses TLS in any case. Direct clients use none, as with the other stores.
security = {{ scrape_from = ["{clients}/32"], tls = {{ allow_plain = true }} }}

[defaults]
deploy_dir = "/mnt/deploy"
data_dir = "/mnt/data"
supervisor = "process"
ssh = {{ user = "paxos", identity_file = "key", known_hosts = "known_hosts" }}
"""

HOST = """
[[host]]
name = "{host.name}"
id = {host.id}
address = "{host.address}"
"""


class Cluster(Store):
    sentinel_port = PORT

    def __init__(self, directory, bin_dir, fixed_host=None):
        super().__init__(directory)
        self.bin_dir = bin_dir
        self.fixed_host = fixed_host
        self._inventory = directory / "inventory.toml"
        self._sshds = {}
        self._node_pids = {}

    def create(self):
        # A single key serves as both the login key and every host key.
        run("ssh-keygen", "-t", "ed25519", "-N", "", "-f", self.directory / "key")
        (self.directory / "known_hosts").write_text("* " + (self.directory / "key.pub").read_text())
        self._inventory.write_text(INVENTORY.format(bin_dir=self.bin_dir, clients=CLIENTS_ADDRESS))
        for host in self.voters:
            self._add_host(host)
        self._paxosctl("up")
        self.password = json.loads(self._paxosctl("user", "add", "app", "--output", "json"))["password"]

    def start(self, host):
        """Starts the node's host agent, as a host boot would."""
        enter = ["nsenter", f"--target={self._sshds[host].pid}", "--mount", "--net", f"-S{ACCOUNT}", f"-G{ACCOUNT}"]
        Process([*enter, "/mnt/deploy/paxos-host", "watch", "/mnt/deploy"], self.directory / f"{host.name}.log")

    def stop(self, host, how=signal.SIGKILL):
        """Sends the signal to the host agent, whose node then terminates in the same way."""
        node = self.node_pid(host)
        agent = int(Path(f"/proc/{node}/stat").read_text().split()[3])
        pidfds = [os.pidfd_open(node), os.pidfd_open(agent)]
        # On SIGTERM, the agent would restart its node.
        os.kill(agent, signal.SIGINT if how == signal.SIGTERM else how)
        for pidfd in pidfds:
            # With many idle clients, this file descriptor is too high for `select.select`.
            poller = select.poll()
            poller.register(pidfd, select.POLLIN)
            wait_until(f"the node on {host.name} exits", lambda poller=poller: poller.poll(1000))
            os.close(pidfd)
        del self._node_pids[host]

    def send_signal(self, host, number):
        os.kill(self.node_pid(host), number)

    def close(self):
        for host in self._sshds:
            for pid in host.pids():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            wait_until(f"all processes on {host.name} exit", lambda host=host: not host.pids())
            with suppress(FileNotFoundError):
                (self.directory / host.name / "data/trace").rename(self.directory / f"{host.name}-trace")

    def leader_according_to(self, host):
        leader = _status(host).get("leader")
        return leader and Host(leader)

    def is_healthy(self):
        for host in self.voters:
            if http_get(host.address, HTTP_PORT, "/readyz") is None:
                return False
            connected = [peer for peer in _status(host).get("peers", []) if peer["connected"]]
            if len(connected) < len(self.voters) - 1:
                return False
        return all(self.node_pid(host) for host in self.voters)

    def request_failover(self):
        leader = self.wait_for_leader()
        successor = next(host for host in self.voters if host not in [leader, self.fixed_host])
        self._paxosctl("member", "lead", successor.name)

    def restart(self):
        previous = {self.node_pid(host) for host in self.voters}
        self._paxosctl("restart", "--label", "kind=node")
        self._node_pids.clear()
        if any(self.node_pid(host) in previous for host in self.voters):
            raise Failure("the fault had no effect: a node was not restarted")

    def replace(self, host):
        self._add_host(SPARE)
        self._paxosctl("member", "replace", host.name, SPARE.name)
        self.voters.remove(host)
        self.voters.append(SPARE)
        if _status(host):
            raise Failure(f"the fault had no effect: {host.name} still responds after being replaced")

    def _paxosctl(self, *arguments):
        return run(self.bin_dir / "paxosctl", "--inventory", self._inventory, "--yes", *arguments)

    def _add_host(self, host):
        self._sshds[host] = self._add_machine(host.name, host.inside(), HOST.format(host=host))

    def _add_machine(self, name, enter, table):
        """Starts and returns a machine's sshd, and adds its table to the inventory.
        `enter` is the prefix for commands on this machine."""
        directory = self.directory / name
        directory.mkdir()
        (directory / "passwd").write_text(PASSWD)
        for key in ["key", "key.pub"]:
            shutil.copy(self.directory / key, directory)
        for path in [directory, directory / "passwd", directory / "key.pub"]:
            os.chown(path, ACCOUNT, ACCOUNT)
        sshd = Process([*enter, Path(__file__).parent / "host.sh", directory], self.directory / f"{name}-sshd.log")
        listeners = [*enter, "ss", "--tcp", "--listening", "--no-header", "sport", ":22"]
        wait_until(f"sshd on {name} is listening", lambda: run(*listeners))
        with self._inventory.open("a") as inventory:
            inventory.write(table)
        return sshd

    def node_pid(self, host):
        """Fails if the node crashed, even if its agent has restarted it."""
        for pid in host.pids():
            with suppress(FileNotFoundError, ProcessLookupError):
                is_node = Path(f"/proc/{pid}/comm").read_text() == "paxos-node\n"
                if is_node and self._node_pids.setdefault(host, pid) == pid:
                    return pid
        raise Failure(f"the node on {host.name} exited unexpectedly")


def _status(host):
    return json.loads(http_get(host.address, HTTP_PORT, "/status") or "{}")
