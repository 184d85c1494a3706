"""What the faults need from a store: this cluster, or Redis with Sentinel."""

import signal
from abc import ABC, abstractmethod
from collections import Counter

import redis

from network import PORT, VOTERS
from processes import wait_until
from witness import Witness


class Store(ABC):
    """Servers on several hosts. The master of Redis is called the leader too."""

    # The port at which each voter answers the Sentinel protocol.
    sentinel_port: int
    # The host whose address the clients have. None if they have the Sentinel addresses, or a gateway.
    fixed_host = None
    # The password of the clients. It is known after `create`.
    password: str
    # After the last fault, Celery and BullMQ get this time to repeat unfinished jobs. See programs/common.py.
    recovery_seconds = 15

    def __init__(self, folder):
        folder.mkdir()
        self.folder = folder
        self.witness = Witness(folder / "witness")
        self.voters = list(VOTERS)

    @abstractmethod
    def create(self):
        """Writes the settings, and starts all servers without data."""

    @abstractmethod
    def start(self, host):
        """Starts the server of this host."""

    @abstractmethod
    def stop(self, host, how=signal.SIGKILL):
        """Ends the server of this host, and waits for its end. Fails if it does not run."""

    @abstractmethod
    def send_signal(self, host, number):
        """Sends a signal to the server of this host."""

    @abstractmethod
    def close(self):
        """Kills all servers."""

    @abstractmethod
    def leader_according_to(self, host):
        """Returns the host that this voter names as the leader, or None."""

    @abstractmethod
    def is_healthy(self):
        """Returns True if all servers are connected, and can survive the next fault."""

    @abstractmethod
    def ask_for_new_leader(self):
        """Runs the command for a planned fail-over."""

    def addresses_for_clients(self):
        """Returns a variable for programs/common.py."""
        if self.fixed_host:
            return {"HOST": self.fixed_host.address}
        return {"SENTINELS": " ".join(f"{host.address}:{self.sentinel_port}" for host in self.voters)}

    def add_idle_clients(self):  # noqa: B027 (a subclass need not override this)
        """Only a gateway gets idle clients."""

    def counters(self):
        """Returns what a gateway has counted since its start. The names are fields of `experiment.Round`."""
        return {}

    def leader(self):
        """Returns the leader that a majority names, or None."""
        leader, votes = Counter(map(self.leader_according_to, self.voters)).most_common(1)[0]
        return leader if votes > len(self.voters) / 2 else None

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
        return redis.Redis(host.address, PORT, password=self.password, decode_responses=True, retry=None)
