"""A single Redis server without replicas. Its clients use their default settings, as they do with a gateway."""

import secrets
import signal

import redis

from processes import Failure, Process
from store import Store


class SingleRedis(Store):
    recovery_seconds = 0
    _server = None

    def __init__(self, directory):
        super().__init__(directory)
        self.voters = self.voters[:1]
        self.password = secrets.token_hex(32)

    def create(self):
        (self.directory / self.voters[0].name).mkdir()
        self.start(self.voters[0])

    def start(self, host):
        storage = ["--dir", self.directory / host.name, "--appendonly", "yes", "--appendfsync", "always"]
        command = host.inside("redis-server", *storage, "--requirepass", self.password)
        self._server = Process(command, self.directory / f"{host.name}.log")

    def stop(self, host, how=signal.SIGKILL):
        if self._server.has_exited():
            raise Failure(f"the server on {host.name} exited unexpectedly")
        self._server.stop(how)

    def send_signal(self, _host, number):
        self._server.send_signal(number)

    def close(self):
        if self._server:
            self._server.stop()

    def addresses_for_clients(self):
        return {"GATEWAY": self.voters[0].address}

    def leader_according_to(self, host):
        try:
            self.connect(host).ping()
        except redis.RedisError:
            return None
        return host

    def is_healthy(self):
        return self.leader() is not None

    def request_failover(self):
        raise Failure("a single Redis has no failover")
