"""The two ends of a move: the old server, and a cluster of `paxosctl run`."""

import json
import os
import shutil
import signal
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import redis

from network import page
from processes import Failure, Process, run, wait_until

ADDRESS = "127.0.0.1"


@dataclass(frozen=True)
class Setup:
    # For data and logs.
    folder: Path
    # The folder with paxosctl and paxos-node.
    programs: Path
    base_port: int

    @property
    def cluster_folder(self):
        return self.folder / str(self.base_port)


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

    def answers(self):
        try:
            self.client.dbsize()
        except redis.RedisError:
            return False
        return True

    def version(self):
        info = self.client.info("server")
        return f"Valkey {info['valkey_version']}" if "valkey_version" in info else f"Redis {info['redis_version']}"


class Cluster(Server):
    """Three nodes. `url` and `client` lead to their gateway."""

    def __init__(self, setup):
        super().__init__(setup.base_port + 3)
        self.paxosctl = [setup.programs / "paxosctl", "--inventory", setup.cluster_folder]
        self._ports = {number + 1: setup.base_port + 10 * number for number in range(3)}

    def leader(self):
        def find():
            for id, port in self._ports.items():
                if json.loads(page(ADDRESS, port + 2, "/status") or "{}").get("leader") == id:
                    return Node(f"n{id}", port, Server(port).client.info("server")["process_id"])
            return None

        return wait_until("a node leads", find)

    def kill(self, node):
        os.kill(node.pid, signal.SIGKILL)

    def start_again(self, node):
        wait_until(f"{node.name} has ended", lambda: not Path(f"/proc/{node.pid}").exists())
        run(*self.paxosctl, "start", "--node", node.name)


def installed(server, program):
    """Installs a server of `ctl/xtask/scripts/servers`, and returns the path of one of its programs."""
    run("ctl/xtask/scripts/servers", server)
    return Path("target/servers", server, "bin", program)


def old_server(setup, name):
    program = shutil.which("redis-server") if name == "redis" else installed(name, "redis-server")
    if not program:
        raise Failure("redis-server is missing; install it: apt-get install redis-server")
    server = Server(setup.base_port + 30)
    command = [program, "--bind", ADDRESS, "--port", str(server.port), "--save", "", "--dir", setup.folder]
    return _running(server, command, setup.folder / "old-server.log")


def empty_cluster(setup):
    options = ["--clients", "0", "--base-port", str(setup.base_port), "--dir", setup.folder]
    return _running(Cluster(setup), [setup.programs / "paxosctl", "run", *options], setup.folder / "cluster.log")


@contextmanager
def _running(server, command, log):
    if server.answers():
        raise Failure(f"another server uses the port {server.port}; choose other ports with BASE_PORT")
    process = Process(command, log)
    try:
        wait_until(f"{server.url} answers", lambda: process.has_ended() or server.answers())
        if process.has_ended():
            raise Failure(f"a server does not start; see {log.name}")
        yield server
    finally:
        process.end(signal.SIGINT)
