"""The interface that the faults need from a store: this cluster, or Redis with Sentinel."""

import signal
from abc import ABC, abstractmethod
from collections import Counter

import redis

from network import PORT, VOTERS
from processes import wait_until
from witness import Witness


class Store(ABC):
    """Servers on several hosts. A Redis master is also called the leader here."""

    # The port on which each voter serves the Sentinel protocol.
    sentinel_port: int
    # The host that the clients connect to. None if they use the Sentinel addresses or a gateway.
    fixed_host = None
    # The clients' password, available after `create`.
    password: str
    # After the last fault, Celery and BullMQ get this long to retry unfinished jobs. See applications/common.py.
    recovery_seconds = 15

    def __init__(self, directory):
        directory.mkdir()
        self.directory = directory
        self.witness = Witness(directory / "witness")
        self.voters = list(VOTERS)

    @abstractmethod
    def create(self):
        """Writes the settings, and starts all servers without data."""

    @abstractmethod
    def start(self, host):
        """Starts the server on this host."""

    @abstractmethod
    def stop(self, host, how=signal.SIGKILL):
        """Stops the server on this host and waits for it to exit. Fails if it is not running."""

    @abstractmethod
    def send_signal(self, host, number):
        """Sends a signal to the server on this host."""

    @abstractmethod
    def close(self):
        """Kills all servers."""

    @abstractmethod
    def leader_according_to(self, host):
        """Returns the host that this voter reports as the leader, or None."""

    @abstractmethod
    def is_healthy(self):
        """Returns True if all servers are connected, and can survive the next fault."""

    @abstractmethod
    def request_failover(self):
        """Runs the command for a planned failover."""

    def addresses_for_clients(self):
        """Returns the environment variable for applications/common.py."""
        if self.fixed_host:
            return {"HOST": self.fixed_host.address}
        return {"SENTINELS": " ".join(f"{host.address}:{self.sentinel_port}" for host in self.voters)}

    def add_idle_clients(self):  # noqa: B027 (a subclass need not override this)
        """Only a gateway gets idle clients."""

    def counters(self):
        """Returns the gateway's counters since it started. The keys are fields of `experiment.Round`."""
        return {}

    def leader(self):
        """Returns the leader that a majority reports, or None."""
        leader, votes = Counter(map(self.leader_according_to, self.voters)).most_common(1)[0]
        return leader if votes > len(self.voters) / 2 else None

    def wait_for_leader(self, other_than=None):
        def wanted_leader():
            leader = self.leader()
            return leader if leader != other_than else None

        return wait_until("a majority reports a new leader", wanted_leader)

    def transfer_leadership(self):
        previous = self.wait_for_leader()
        self.request_failover()
        self.wait_for_leader(other_than=previous)

    def settle(self):
        """Waits until the store is healthy, and ensures that clients with a fixed address are not on the leader."""
        wait_until("all servers are healthy", self.is_healthy)
        if self.wait_for_leader() == self.fixed_host:
            self.transfer_leadership()
            wait_until("all servers are healthy", self.is_healthy)

    def host_of_clients(self):
        return self.fixed_host or self.wait_for_leader()

    def connect(self, host):
        return redis.Redis(host.address, PORT, password=self.password, decode_responses=True, retry=None)
