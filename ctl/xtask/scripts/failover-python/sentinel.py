"""Redis or Valkey: a master and two replicas, and a Sentinel on each of the three hosts."""

import secrets
import signal
import time

import redis

from network import PORT, VOTERS
from processes import Failure, Process, run, wait_until
from store import Store

# The safest settings. A master without a replica rejects writes. A new replica syncs immediately.
SERVER_SETTINGS = {
    "appendonly": "yes",
    "appendfsync": "always",
    "min-replicas-to-write": 1,
    "min-replicas-max-lag": 1,
    "repl-diskless-sync-delay": 0,
}
# The defaults are 30 s and 3 min. A Sentinel can take a second to reconnect, so with 1000 ms it would
# suspect a healthy master after a planned failover.
SENTINEL_SETTINGS = {"down-after-milliseconds": 1500, "failover-timeout": 3000, "parallel-syncs": 2}
# After a failover, a Sentinel does not start another one for twice the timeout, plus up to one second.
COOLDOWN_SECONDS = 2 * SENTINEL_SETTINGS["failover-timeout"] / 1000 + 1
MASTER = "mymaster"


def describe(binary):
    version = next(word for word in run(binary, "--version").split() if word.startswith("v="))
    settings = ", ".join(f"{name} {value}" for name, value in (SERVER_SETTINGS | SENTINEL_SETTINGS).items())
    return f"{binary} {version.removeprefix('v=')}: {settings}"


class RedisWithSentinel(Store):
    sentinel_port = 26379

    def __init__(self, directory, binary, failover_options=()):
        super().__init__(directory)
        self.binary = binary
        self.failover_options = failover_options
        self.password = secrets.token_hex(32)
        self.servers = {}
        self.sentinels = []
        self.cooldown_until = 0

    def create(self):
        for host in VOTERS:
            (self.directory / host.name).mkdir()
            self.start(host)
        # A Sentinel checks for new replicas only every 10 s, so connect the replicas first.
        wait_until("the replicas are connected", lambda: self._has_all_replicas(VOTERS[0]))
        for host in VOTERS:
            self._start_sentinel(host)

    def start(self, host):
        directory = self.directory / host.name
        settings = {"dir": directory, "requirepass": self.password, "masterauth": self.password, **SERVER_SETTINGS}
        # An old master rejoins as a replica immediately. Sentinel would take 8 s to reconfigure it.
        master = self.wait_for_leader() if self.sentinels else VOTERS[0]
        if master != host:
            settings["replicaof"] = f"{master.address} {PORT}"
        (directory / "server.conf").write_text("".join(f"{name} {value}\n" for name, value in settings.items()))
        command = host.inside(self.binary, directory / "server.conf")
        self.servers[host] = Process(command, self.directory / f"{host.name}.log")

    def stop(self, host, how=signal.SIGKILL):
        if self.servers[host].has_exited():
            raise Failure(f"the server on {host.name} exited unexpectedly")
        self.servers[host].stop(how)

    def send_signal(self, host, number):
        self.servers[host].send_signal(number)

    def leader_according_to(self, host):
        try:
            address = self._sentinel(host).sentinel_master(MASTER)["ip"]
        except redis.RedisError:
            return None
        return next(voter for voter in VOTERS if voter.address == address)

    def wait_for_leader(self, other_than=None):
        leader = super().wait_for_leader(other_than)
        if other_than:
            self.cooldown_until = time.monotonic() + COOLDOWN_SECONDS
        return leader

    def is_healthy(self):
        master = self.leader()
        if master is None or time.monotonic() < self.cooldown_until:
            return False
        return self._has_all_replicas(master) and all(self._sees_all_up(host, master) for host in VOTERS)

    def request_failover(self):
        asked = VOTERS[0]
        previous = self.leader_according_to(asked)
        self._sentinel(asked).execute_command("SENTINEL", "FAILOVER", MASTER, *self.failover_options)
        wait_until("the failover has finished", lambda: self.leader_according_to(asked) not in [previous, None])

    def close(self):
        for process in [*self.servers.values(), *self.sentinels]:
            process.stop()

    def _start_sentinel(self, host):
        settings = {"monitor": f"{VOTERS[0].address} {PORT} 2", "auth-pass": self.password, **SENTINEL_SETTINGS}
        path = self.directory / host.name / "sentinel.conf"
        lines = [f"sentinel {name} {MASTER} {value}\n" for name, value in settings.items()]
        path.write_text("protected-mode no\n" + "".join(lines))
        log = self.directory / f"{host.name}-sentinel.log"
        self.sentinels.append(Process(host.inside(self.binary, path, "--sentinel"), log))

    def _sentinel(self, host):
        return redis.Redis(host.address, self.sentinel_port, decode_responses=True, retry=None)

    def _has_all_replicas(self, master):
        try:
            states = {host: self.connect(host).info("replication") for host in VOTERS}
        except redis.RedisError:
            return False
        links = [states[host].get("master_link_status") for host in VOTERS if host != master]
        return states[master].get("min_slaves_good_slaves") == 2 and links == ["up", "up"]

    def _sees_all_up(self, host, master):
        """Returns True if the Sentinel on `host` knows all servers and Sentinels, and suspects none."""
        sentinel = self._sentinel(host)
        try:
            state = sentinel.sentinel_master(MASTER)
            others = sentinel.sentinel_slaves(MASTER) + sentinel.sentinel_sentinels(MASTER)
        except redis.RedisError:
            return False
        are_up = not any(other["is_sdown"] or other["is_disconnected"] for other in others)
        return (state["ip"], state["flags"]) == (master.address, "master") and len(others) == 4 and are_up
