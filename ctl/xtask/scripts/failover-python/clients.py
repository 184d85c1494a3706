"""Runs the clients in applications/, and restarts any that exit or get stuck."""

import os
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from processes import Failure, Process, happens_within

CLIENTS_DIR = Path(__file__).parent / "applications"
# A client is stuck if it makes no progress for this long while the store is healthy.
STUCK_AFTER_SECONDS = 20


@dataclass(frozen=True)
class Library:
    producer: list | None
    worker: list | None


def _python(*arguments):
    return [sys.executable, *arguments]


QUEUES = {
    "celery": Library(_python("celery_jobs.py", "producer"), _python("celery_jobs.py", "worker")),
    "rq": Library(_python("rq_jobs.py", "producer"), _python("rq_jobs.py", "worker")),
    "bullmq": Library(_python("bullmq_jobs.py", "producer"), _python("bullmq_jobs.py", "worker")),
    "sidekiq": Library(["ruby", "sidekiq_jobs.rb"], ["sidekiq", "-r", "./sidekiq_jobs.rb", "-c", "5"]),
}
# Each writer appends numbers to a list named after it.
WRITERS = {name: Library(_python(f"{name}.py"), None) for name in ["writes", "impatient", "newcomer"]}
LIBRARIES = {**QUEUES, "lock": Library(None, _python("lock.py")), **WRITERS}


class Client:
    """A supervised client process that is restarted when it exits, as under systemd."""

    def __init__(self, library, name, command, directory, environment):
        self.library = library
        self.name = name
        self.command = command
        self.log = directory / f"{library}-{name}.log"
        self.environment = {**os.environ, **environment, "LIBRARY": library, "CLIENT": name}
        # When the process last exited on its own.
        self.exited_at = 0
        self._is_closed = False
        self._lock = threading.Lock()
        self._start()
        threading.Thread(target=self._supervise, daemon=True).start()

    def restart(self):
        with self._lock:
            self._process.stop()
            self._start()

    def close(self):
        with self._lock:
            self._is_closed = True
            self._process.stop()

    def _start(self):
        self._process = Process(self.command, self.log, cwd=CLIENTS_DIR, env=self.environment)

    def _supervise(self):
        while True:
            time.sleep(0.1)
            with self._lock:
                if self._is_closed:
                    return
                if self._process.has_exited():
                    self.exited_at = time.monotonic()
                    # Its children may still be running.
                    self._process.stop()
                    self._start()


class Clients:
    """One producer and two workers for each library."""

    def __init__(self, libraries, store, witness):
        self.witness = witness
        environment = {"WITNESS": str(witness.path), "PASSWORD": store.password, **store.addresses_for_clients()}
        self.producers = []
        self.workers = []
        for name in libraries:
            library = LIBRARIES[name]
            if library.worker:
                for worker in ["worker1", "worker2"]:
                    self.workers.append(Client(name, worker, library.worker, store.directory, environment))
            if library.producer:
                self.producers.append(Client(name, "producer", library.producer, store.directory, environment))
        self.all = self.producers + self.workers

    def wait_for_success(self, clients):
        started_at = time.monotonic()
        if not happens_within(60, lambda: not self._idle(clients, started_at)):
            logs = ", ".join(client.log.name for client in self._idle(clients, started_at))
            raise Failure(f"some clients are not making progress; see {logs}")

    def replace_stuck(self):
        """Restarts the stuck clients, and returns them once all clients are working again."""
        # Producers come first, because a worker without jobs would appear to be stuck.
        return self._replace_stuck(self.producers) + self._replace_stuck(self.workers)

    def stop_producers(self):
        for client in self.producers:
            client.close()

    def close(self):
        for client in self.all:
            client.close()

    def _replace_stuck(self, clients):
        started_at = time.monotonic()
        happens_within(STUCK_AFTER_SECONDS, lambda: not self._idle(clients, started_at))
        stuck = self._idle(clients, started_at)
        for client in stuck:
            client.restart()
        self.wait_for_success(stuck)
        return stuck

    def _idle(self, clients, since):
        working = self.witness.working_since(since)
        return [client for client in clients if (client.library, client.name) not in working]
