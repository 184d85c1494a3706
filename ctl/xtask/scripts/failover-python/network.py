"""The server hosts. Each is a network namespace connected to a single switch.

The clients and this script run on the switch itself, so they can still reach a host that is partitioned
from the other hosts.
"""

import json
import shutil
import socket
import sys
import time
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from processes import Failure, Process, run, wait_until

CLIENTS_ADDRESS = "10.0.0.1"
PORT = 6379


@dataclass(frozen=True)
class Host:
    id: int

    @property
    def name(self):
        return f"n{self.id}"

    @property
    def address(self):
        return f"10.0.0.{10 + self.id}"

    def inside(self, *command):
        """Returns the command line that runs `command` on this host."""
        return ["ip", "netns", "exec", self.name, *command]

    def pids(self):
        return [int(pid) for pid in run("ip", "netns", "pids", self.name).split()]


VOTERS = [Host(1), Host(2), Host(3)]
# The host for `member replace`.
SPARE = Host(4)


def create():
    # A private directory for the namespace names, so that they disappear with this process.
    Path("/run/netns").mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "none", "/run/netns")
    run("ip", "link", "set", "dev", "lo", "up")
    run("ip", "link", "add", "name", "switch", "up", "type", "bridge")
    run("ip", "address", "add", f"{CLIENTS_ADDRESS}/24", "dev", "switch")
    for host in [*VOTERS, SPARE]:
        run("ip", "netns", "add", host.name)
        run("ip", "link", "add", "name", host.name, "type", "veth", "peer", "name", "eth0", "netns", host.name)
        run("ip", "link", "set", "dev", host.name, "master", "switch", "up")
        run(*host.inside("ip", "address", "add", f"{host.address}/24", "dev", "eth0"))
        for device in ["eth0", "lo"]:
            run(*host.inside("ip", "link", "set", "dev", device, "up"))


def http_get(address, port, path):
    """Returns the response body, or None unless the server responds with status 200."""
    connection = HTTPConnection(address, port, timeout=0.5)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else None
    except (OSError, HTTPException):
        return None
    finally:
        connection.close()


def connections_to(host):
    """Counts the connections from the clients' machine to the client port of `host`."""
    listed = run("ss", "--tcp", "--numeric", "--no-header", "state", "established", "dst", f"{host.address}:{PORT}")
    return len(listed.splitlines())


def partitioned(host):
    """Drops all packets between `host` and the other hosts, during a `with` block."""
    return _drop(["forward"], [f"ip saddr {host.address}", f"ip daddr {host.address}"])


def unplugged(host):
    """Like `partitioned`, but the clients cannot reach `host` either."""
    return _drop(["forward", "input", "output"], [f"ip saddr {host.address}", f"ip daddr {host.address}"])


def replies_dropped(host):
    """Drops all replies from `host` to the clients, during a `with` block. Requests still arrive."""
    return _drop(["input"], [f"ip saddr {host.address} tcp sport {PORT} tcp flags psh"])


def lossy(host, percent):
    """Drops some packets between `host` and the clients, in both directions, during a `with` block."""
    chance = f"numgen random mod 100 < {percent}"
    return _drop(["input", "output"], [f"ip {end} {host.address} {chance}" for end in ["saddr", "daddr"]])


@contextmanager
def delayed(host, seconds, log):
    """Delays each packet to and from `host`, during a `with` block."""
    if not shutil.which("iptables"):
        raise Failure("iptables is missing; install it: apt-get install iptables")
    holder = Process(host.inside(sys.executable, Path(__file__).parent / "delay.py", str(seconds)), log)
    wait_until("delay.py has bound its queue", lambda: run(*host.inside("cat", "/proc/net/netfilter/nfnetlink_queue")))
    for chain, device in [("INPUT", "--in-interface"), ("OUTPUT", "--out-interface")]:
        run(*host.inside("iptables", "--append", chain, device, "eth0", "--jump", "NFQUEUE"))
    yield
    if holder.has_exited():
        raise Failure(f"delay.py exited unexpectedly; see {log.name}")
    started_at = time.monotonic()
    socket.create_connection((host.address, PORT)).close()
    if time.monotonic() - started_at < 2 * seconds:
        raise Failure(f"the fault had no effect: {host.name} responds without a delay")
    run(*host.inside("iptables", "--flush"))
    # The kernel would drop the packets that are still queued.
    time.sleep(10 * seconds)
    holder.stop()


@contextmanager
def metered(hosts):
    """Yields a function that returns the host that received the most client bytes since the previous call."""
    counters = "".join(f"counter {host.name} {{ }}; " for host in hosts)
    rules = "".join(f"ip daddr {host.address} tcp dport {PORT} counter name {host.name}; " for host in hosts)
    run("nft", f"table ip meters {{ {counters}chain sent {{ type filter hook output priority 0; {rules}}}; }}")

    def busiest():
        items = json.loads(run("nft", "--json", "reset counters table ip meters"))["nftables"]
        sent = {item["counter"]["name"]: item["counter"]["bytes"] for item in items if "counter" in item}
        return max(hosts, key=lambda host: sent[host.name])

    yield busiest
    run("nft", "delete table ip meters")


def discard_unsent(host):
    """Resets the connections of a killed server. Otherwise the kernel would still deliver their data,
    which a dead machine does not do."""
    closed = ["--tcp", "--no-header", "state", "fin-wait-1"]
    run(*host.inside("ss", "--kill", *closed))
    if run(*host.inside("ss", *closed, "sport", f":{PORT}")):
        raise Failure("`ss --kill` has no effect; it needs a kernel with CONFIG_INET_DIAG_DESTROY")


@contextmanager
def _drop(hooks, matches):
    rules = "".join(f"{match} counter name dropped drop; " for match in matches)
    chains = "".join(f"chain at_{hook} {{ type filter hook {hook} priority 0; {rules}}}; " for hook in hooks)
    run("nft", f"table bridge fault {{ counter dropped {{ }}; {chains}}}")
    yield
    counter = json.loads(run("nft", "--json", "list counter bridge fault dropped"))["nftables"][-1]["counter"]
    run("nft", "delete table bridge fault")
    if counter["packets"] == 0:
        raise Failure(f"the fault had no effect: no packet matched {matches}")
