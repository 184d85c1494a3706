"""What the faults need from a store: this cluster, or Redis with Sentinel."""

import secrets
import signal
from abc import ABC, abstractmethod
from collections import Counter

import redis

from network import PORT, VOTERS
from processes import Failure, Process, wait_until

PASSWORD = secrets.token_hex(32)


class Store(ABC):
    """Servers on several hosts. The master of Redis is called the leader too."""

    # The port at which each voter answers the Sentinel protocol.
    sentinel_port: int
    # The host whose address the clients have. None if they have the Sentinel addresses.
    fixed_host = None

    def __init__(self, folder):
        self.folder = folder
        self.servers = {}

    @abstractmethod
    def create(self):
        """Writes the settings, and starts all servers without data."""

    @abstractmethod
    def command(self, host):
        """Returns the command line of the server of this host."""

    @abstractmethod
    def leader_according_to(self, host):
        """Returns the host that this voter names as the leader, or None."""

    @abstractmethod
    def is_healthy(self):
        """Returns True if all servers are connected, and can survive the next fault."""

    @abstractmethod
    def ask_for_new_leader(self):
        """Runs the command for a planned fail-over."""

    def start(self, host):
        self.servers[host] = Process(host.inside(*self.command(host)), self.folder / f"{host.name}.log")

    def stop(self, host, how=signal.SIGKILL):
        if self.servers[host].has_ended():
            raise Failure(f"the server of {host.name} has ended by itself")
        self.servers[host].end(how)

    def close(self):
        for server in self.servers.values():
            server.end()

    def leader(self):
        """Returns the leader that a majority names, or None."""
        leader, votes = Counter(map(self.leader_according_to, VOTERS)).most_common(1)[0]
        return leader if votes > len(VOTERS) / 2 else None

    def wait_for_leader(self, other_than=None):
        def wanted_leader():
            leader = self.leader()
            return leader if leader != other_than else None

        return wait_until("a majority names a new leader", wanted_leader)

    def hand_over(self):
        former = self.wait_for_leader()
        self.ask_for_new_leader()
        self.wait_for_leader(other_than=former)

    def settle(self):
        """Waits until the store is healthy. Clients with a fixed address are then not at the leader."""
        wait_until("all servers are healthy", self.is_healthy)
        if self.wait_for_leader() == self.fixed_host:
            self.hand_over()
            wait_until("all servers are healthy", self.is_healthy)

    def host_of_clients(self):
        return self.fixed_host or self.wait_for_leader()

    def connect(self, host):
        return redis.Redis(host.address, PORT, password=PASSWORD, decode_responses=True, retry=None)
