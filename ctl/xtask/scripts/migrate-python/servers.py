"""The two sides of a migration: the old server, and a cluster started by `paxosctl run`."""

import json
import os
import shutil
import signal
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import redis

from network import http_get
from processes import Failure, Process, run, wait_until

ADDRESS = "127.0.0.1"


@dataclass(frozen=True)
class Setup:
    # For data and logs.
    directory: Path
    # The directory with paxosctl and paxos-node.
    bin_dir: Path
    base_port: int

    @property
    def cluster_dir(self):
        return self.directory / str(self.base_port)


@dataclass(frozen=True)
class Node:
    name: str
    port: int
    pid: int


class Server:
    def __init__(self, port):
        self.port = port
        self.url = f"redis://{ADDRESS}:{port}"
        self.client = redis.Redis(ADDRESS, port, decode_responses=True, retry=None, socket_timeout=60)

    def is_responding(self):
        try:
            self.client.dbsize()
        except redis.RedisError:
            return False
        return True

    def accepts_writes(self):
        try:
            self.client.delete("absent")
        except redis.ResponseError:
            return False
        return True

    def version(self):
        info = self.client.info("server")
        return f"Valkey {info['valkey_version']}" if "valkey_version" in info else f"Redis {info['redis_version']}"


class Cluster(Server):
    """Three nodes. `url` and `client` point to their gateway."""

    def __init__(self, setup):
        super().__init__(setup.base_port + 3)
        self.paxosctl = [setup.bin_dir / "paxosctl", "--inventory", setup.cluster_dir]
        self._ports = {number + 1: setup.base_port + 10 * number for number in range(3)}

    def leader(self):
        def find():
            for id, port in self._ports.items():
                if json.loads(http_get(ADDRESS, port + 2, "/status") or "{}").get("leader") == id:
                    return Node(f"n{id}", port, Server(port).client.info("server")["process_id"])
            return None

        return wait_until("a leader is elected", find)

    def kill(self, node):
        os.kill(node.pid, signal.SIGKILL)

    def restart_node(self, node):
        wait_until(f"{node.name} has exited", lambda: not Path(f"/proc/{node.pid}").exists())
        run(*self.paxosctl, "start", "--node", node.name)


def installed(server, binary):
    """Installs a server with `ctl/xtask/scripts/servers`, and returns the path of one of its binaries."""
    run("ctl/xtask/scripts/servers", server)
    return Path("target/servers", server, "bin", binary)


def old_server(setup, name):
    binary = shutil.which("redis-server") if name == "redis" else installed(name, "redis-server")
    if not binary:
        raise Failure("redis-server is missing; install it: apt-get install redis-server")
    server = Server(setup.base_port + 30)
    command = [binary, "--bind", ADDRESS, "--port", str(server.port), "--save", "", "--dir", setup.directory]
    return _running(server, command, setup.directory / "old-server.log")


def empty_cluster(setup):
    options = ["--clients", "0", "--base-port", str(setup.base_port), "--dir", setup.directory]
    return _running(Cluster(setup), [setup.bin_dir / "paxosctl", "run", *options], setup.directory / "cluster.log")


@contextmanager
def _running(server, command, log):
    if server.is_responding():
        raise Failure(f"another server is using port {server.port}; choose other ports with --base-port")
    process = Process(command, log)
    try:
        wait_until(f"{server.url} responds", lambda: process.has_exited() or server.is_responding())
        if process.has_exited():
            raise Failure(f"a server failed to start; see {log.name}")
        yield server
    finally:
        process.stop(signal.SIGINT)
