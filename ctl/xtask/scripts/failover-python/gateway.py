"""This cluster, and a gateway with its default settings on the clients' machine."""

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
from network import CLIENTS_ADDRESS, PORT, connections_to, http_get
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
    # The clients use their default settings, so they would retry a job only much later.
    recovery_seconds = 0
    _sshd = None
    # The process that accepts new clients.
    _gateway_pid = None

    def __init__(self, directory, bin_dir, idle_count):
        super().__init__(directory, bin_dir)
        self._idle_count = idle_count
        self._idle = []
        # The counters of the processes that an upgrade replaced.
        self._previous_counters = Counter()

    def create(self):
        super().create()
        self._sshd = self._add_machine(NAME, ["unshare", "--mount"], TABLE)
        self._paxosctl("up", "--node", NAME)
        self._gateway_pid = self._pid_for_new_client()

    def upgrade_gateway(self):
        """Installs a different build, made by appending one byte to each binary."""
        build = self.directory / NAME / "build"
        build.mkdir()
        for name in ["paxosctl", "paxos-host", "paxos-node"]:
            with open(shutil.copy(self.bin_dir / name, build), "ab") as binary:
                binary.write(b"\0")
        inventory = self._inventory.read_text()
        self._inventory.write_text(inventory.replace(f"{self.bin_dir}/paxos-node", f"{build}/paxos-node"))
        self.bin_dir = build

        # The old process's metrics disappear, so use our own connections to detect whether it disconnects clients.
        self._add_idle_client("SUBSCRIBE idle")
        self._previous_counters = self.counters()
        closed_before = self._closed_idle_count()
        (self.directory / "update.log").write_text(self._paxosctl("up", "--node", NAME))
        self._previous_counters["closed"] += self._closed_idle_count() - closed_before
        # A draining process closes the port on its next tick, up to 0.1 s after `up` returns.
        wait_until("the draining process has closed the port", lambda: not _listens(self._gateway_pid), seconds=5)
        self._gateway_pid = self._pid_for_new_client()
        if not filecmp.cmp(f"/proc/{self._gateway_pid}/exe", build / "paxos-node", shallow=False):
            raise Failure("the fault had no effect: new clients do not reach the new build")

    def connect_to_gateway(self):
        return redis.Redis(ADDRESS, PORT, password=self.password, socket_timeout=30, retry=None)

    def add_idle_clients(self):
        """Connects subscribers and workers that block forever. They too must be rerouted after each fault."""
        _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        for number in range(self._idle_count):
            self._add_idle_client(f"BLPOP idle:{number} 0" if number % 2 else f"SUBSCRIBE idle:{number}")

    def close(self):
        for connection in self._idle:
            connection.close()
        if self._sshd:
            mounts = os.readlink(f"/proc/{self._sshd.pid}/ns/mnt")
            wait_until("all gateway processes exit", lambda: not _kill_users_of(mounts))
            with suppress(FileNotFoundError):
                (self.directory / NAME / "data/trace").rename(self.directory / f"{NAME}-trace")
            shutil.rmtree(self.directory / NAME)
        super().close()

    def addresses_for_clients(self):
        return {"GATEWAY": ADDRESS}

    def is_healthy(self):
        if not Path(f"/proc/{self._gateway_pid}/exe").exists():
            raise Failure("the gateway exited unexpectedly")
        watches_all = all(connections_to(host) for host in self.voters)
        return watches_all and http_get(ADDRESS, HTTP_PORT, "/readyz") is not None and super().is_healthy()

    def host_of_clients(self):
        """Returns the node with the most upstream connections, as counted by the kernel rather than the gateway.
        Idle clients stay on a previous leader, so if there are any, returns the leader, which has the active ones."""
        upstreams = {host: _upstream_count(host) for host in self.voters}
        host = self.wait_for_leader() if self._idle else max(upstreams, key=upstreams.get)
        if upstreams[host] == 0:
            raise Failure("the fault would have no effect: the gateway has no upstream connections")
        print(f"    {host.name} has {upstreams[host]} of {sum(upstreams.values())} upstream connections", flush=True)
        return host

    def wait_for_reroute(self, previous):
        def is_rerouted():
            return _upstream_count(previous) == 0 and any(_upstream_count(host) for host in self.voters)

        wait_until(f"the gateway has rerouted all clients away from {previous.name}", is_rerouted)

    def counters(self):
        metrics = wait_until("the gateway serves its metrics", lambda: http_get(ADDRESS, HTTP_PORT, "/metrics"))
        lines = metrics.splitlines()

        def total(prefix):
            values = [int(line.split()[-1]) for line in lines if line.startswith(prefix)]
            if not values:
                raise Failure(f"the gateway has no metric {prefix}")
            return sum(values)

        closed = total("paxos_gateway_closed_clients_total")
        recovered = total('paxos_gateway_settled_total{outcome="executed"')
        return self._previous_counters + Counter(closed=closed, recovered=recovered)

    def _authenticate(self):
        connection = socket.create_connection((ADDRESS, PORT), timeout=30)
        connection.sendall(f"AUTH {self.password}\r\n".encode())
        if not (reply := connection.recv(100)).startswith(b"+OK"):
            raise Failure(f"a client cannot authenticate with the gateway: {reply}")
        return connection

    def _add_idle_client(self, command):
        connection = self._authenticate()
        connection.sendall(f"{command}\r\n".encode())
        self._idle.append(connection)

    def _closed_idle_count(self):
        poller = select.poll()
        for connection in self._idle:
            poller.register(connection, select.POLLRDHUP)
        return len(poller.poll(0))

    def _pid_for_new_client(self):
        """Asks the kernel which process accepts a new connection."""
        with self._authenticate() as connection:
            _address, port = connection.getsockname()
            listed = run("ss", "--tcp", "--numeric", "--processes", "dst", f"{ADDRESS}:{port}")
        return int(re.search(r"pid=(\d+)", listed)[1])


def _listens(pid):
    return f"pid={pid}," in run("ss", "--tcp", "--listening", "--numeric", "--processes", "src", f"{ADDRESS}:{PORT}")


def _kill_users_of(mounts):
    """Kills the processes in a mount namespace, and returns how many there were."""
    count = 0
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.readlink(process / "ns/mnt") == mounts:
                os.kill(int(process.name), signal.SIGKILL)
                count += 1
    return count


def _upstream_count(host):
    """Excludes the one connection per node that carries heartbeats."""
    return max(connections_to(host) - 1, 0)
