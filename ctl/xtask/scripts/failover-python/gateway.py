"""This cluster, and a gateway with its default settings on the machine of the clients."""

import filecmp
import os
import re
import resource
import select
import shutil
import signal
import socket
from collections import Counter
from contextlib import suppress
from pathlib import Path

import redis

from cluster import Cluster
from network import CLIENTS_ADDRESS, PORT, connections_to, page
from processes import Failure, run, wait_until

ADDRESS = "127.0.0.1"
HTTP_PORT = 7383
NAME = "gw"

TABLE = f"""
[[gateway]]
name = "{NAME}"
address = "{CLIENTS_ADDRESS}"
deploy_dir = "/mnt/deploy"
data_dir = "/mnt/data"
"""


class ClusterWithGateway(Cluster):
    # The programs have their default settings, so they would repeat a job only much later.
    recovery_seconds = 0
    _sshd = None
    # The process that gets new clients.
    _gateway_pid = None

    def __init__(self, folder, programs, idle_count):
        super().__init__(folder, programs)
        self._idle_count = idle_count
        self._idle = []
        # The counters of the processes that an update has replaced.
        self._former_counters = Counter()

    def create(self):
        super().create()
        self._sshd = self._add_machine(NAME, ["unshare", "--mount"], TABLE)
        self._paxosctl("up", "--node", NAME)
        self._gateway_pid = self._pid_for_new_client()

    def update_gateway(self):
        """Installs another build. Its programs have one more byte at their end."""
        build = self.folder / NAME / "build"
        build.mkdir()
        for name in ["paxosctl", "paxos-host", "paxos-node"]:
            with open(shutil.copy(self.programs / name, build), "ab") as program:
                program.write(b"\0")
        inventory = self._inventory.read_text()
        self._inventory.write_text(inventory.replace(f"{self.programs}/paxos-node", f"{build}/paxos-node"))
        self.programs = build

        # The metrics of the old process vanish. So connections of our own show whether it closes clients.
        self._add_idle_client("SUBSCRIBE idle")
        self._former_counters = self.counters()
        closed_before = self._closed_idle_count()
        (self.folder / "update.log").write_text(self._paxosctl("up", "--node", NAME))
        self._former_counters["closed"] += self._closed_idle_count() - closed_before
        # A retired process closes the port at its next tick, so up to 0.1 s after the end of `up`.
        wait_until("the retired process has closed the port", lambda: not _listens(self._gateway_pid), seconds=5)
        self._gateway_pid = self._pid_for_new_client()
        if not filecmp.cmp(f"/proc/{self._gateway_pid}/exe", build / "paxos-node", shallow=False):
            raise Failure("the fault had no effect: a new client does not get the new build")

    def connect_to_gateway(self):
        return redis.Redis(ADDRESS, PORT, password=self.password, socket_timeout=30, retry=None)

    def add_idle_clients(self):
        """Connects workers that wait for ever, and subscribers. They must move after each fault too."""
        _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        for number in range(self._idle_count):
            self._add_idle_client(f"BLPOP idle:{number} 0" if number % 2 else f"SUBSCRIBE idle:{number}")

    def close(self):
        for connection in self._idle:
            connection.close()
        if self._sshd:
            mounts = os.readlink(f"/proc/{self._sshd.pid}/ns/mnt")
            wait_until("all processes of the gateway end", lambda: not _kill_users_of(mounts))
            with suppress(FileNotFoundError):
                (self.folder / NAME / "data/trace").rename(self.folder / f"{NAME}-trace")
            shutil.rmtree(self.folder / NAME)
        super().close()

    def addresses_for_clients(self):
        return {"GATEWAY": ADDRESS}

    def is_healthy(self):
        if not Path(f"/proc/{self._gateway_pid}/exe").exists():
            raise Failure("the gateway has ended by itself")
        watches_all = all(connections_to(host) for host in self.voters)
        return watches_all and page(ADDRESS, HTTP_PORT, "/readyz") is not None and super().is_healthy()

    def host_of_clients(self):
        """Returns the node with the most links. The kernel counts them, and not the gateway. Idle clients stay
        at a former leader, so with them it returns the leader, which has the active ones."""
        links = {host: _links(host) for host in self.voters}
        host = self.wait_for_leader() if self._idle else max(links, key=links.get)
        if links[host] == 0:
            raise Failure("the fault would have no effect: the gateway has no link")
        print(f"    {host.name} has {links[host]} of {sum(links.values())} links", flush=True)
        return host

    def wait_for_move(self, former):
        def has_moved():
            return _links(former) == 0 and any(_links(host) for host in self.voters)

        wait_until(f"the gateway has moved all links away from {former.name}", has_moved)

    def counters(self):
        lines = wait_until("the gateway shows its metrics", lambda: page(ADDRESS, HTTP_PORT, "/metrics")).splitlines()

        def total(prefix):
            values = [int(line.split()[-1]) for line in lines if line.startswith(prefix)]
            if not values:
                raise Failure(f"the gateway has no metric {prefix}")
            return sum(values)

        closed = total("paxos_gateway_closed_clients_total")
        recovered = total('paxos_gateway_settled_total{outcome="executed"')
        return self._former_counters + Counter(closed=closed, recovered=recovered)

    def _log_in(self):
        connection = socket.create_connection((ADDRESS, PORT), timeout=30)
        connection.sendall(f"AUTH {self.password}\r\n".encode())
        if not (reply := connection.recv(100)).startswith(b"+OK"):
            raise Failure(f"a client cannot log in at the gateway: {reply}")
        return connection

    def _add_idle_client(self, command):
        connection = self._log_in()
        connection.sendall(f"{command}\r\n".encode())
        self._idle.append(connection)

    def _closed_idle_count(self):
        poller = select.poll()
        for connection in self._idle:
            poller.register(connection, select.POLLRDHUP)
        return len(poller.poll(0))

    def _pid_for_new_client(self):
        """Asks the kernel which process has accepted a new connection."""
        with self._log_in() as connection:
            _address, port = connection.getsockname()
            listed = run("ss", "--tcp", "--numeric", "--processes", "dst", f"{ADDRESS}:{port}")
        return int(re.search(r"pid=(\d+)", listed)[1])


def _listens(pid):
    return f"pid={pid}," in run("ss", "--tcp", "--listening", "--numeric", "--processes", "src", f"{ADDRESS}:{PORT}")


def _kill_users_of(mounts):
    """Kills the processes of a mount namespace, and returns their number."""
    count = 0
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.readlink(process / "ns/mnt") == mounts:
                os.kill(int(process.name), signal.SIGKILL)
                count += 1
    return count


def _links(host):
    """One connection to each node is no link, but carries the heartbeats."""
    return max(connections_to(host) - 1, 0)
