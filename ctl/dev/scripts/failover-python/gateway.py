"""This cluster, and a gateway with its default settings on the machine of the clients."""

import resource
import socket

from cluster import Cluster
from network import connections_to, page
from processes import Failure, Process, wait_until

ADDRESS = "127.0.0.1"
HTTP_PORT = 7382


class ClusterWithGateway(Cluster):
    # The programs have their default settings, so they would repeat a job only much later.
    recovery_seconds = 0
    _gateway = None

    def __init__(self, folder, programs, idle_count):
        super().__init__(folder, programs)
        self._idle_count = idle_count
        self._idle = []

    def create(self):
        super().create()
        addresses = [host.address for host in self.voters]
        command = [self.programs / "paxosctl", "gateway", *addresses, "--http", f"{ADDRESS}:{HTTP_PORT}"]
        self._gateway = Process(command, self.folder / "gateway.log")

    def add_idle_clients(self):
        """Connects workers that wait for ever, and subscribers. They must move after each fault too."""
        _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        for number in range(self._idle_count):
            wait = f"BLPOP idle:{number} 0" if number % 2 else f"SUBSCRIBE idle:{number}"
            connection = socket.create_connection((ADDRESS, 6379), timeout=30)
            self._idle.append(connection)
            connection.sendall(f"AUTH {self.password}\r\n{wait}\r\n".encode())
            if not (reply := connection.recv(100)).startswith(b"+OK"):
                raise Failure(f"idle client {number} cannot log in: {reply}")

    def close(self):
        for connection in self._idle:
            connection.close()
        if self._gateway:
            self._gateway.end()
        super().close()

    def addresses_for_clients(self):
        return {"GATEWAY": ADDRESS}

    def is_healthy(self):
        if self._gateway.has_ended():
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

        return {
            "closed": total("paxos_gateway_closed_clients_total"),
            "recovered": total('paxos_gateway_settled_total{outcome="executed"'),
        }


def _links(host):
    """One connection to each node is no link, but carries the heartbeats."""
    return max(connections_to(host) - 1, 0)
