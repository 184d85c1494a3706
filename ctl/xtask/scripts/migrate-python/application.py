"""Runs the clients in applications/, and counts their jobs using the witness file."""

import os
import signal
import sys
import time
from collections import Counter
from pathlib import Path

from processes import Failure, Process, happens_within, wait_until
from witness import Witness

CLIENTS_DIR = Path(__file__).parent / "applications"
# The key of each library's list of waiting jobs.
WAITING = {"celery": "celery", "bullmq": "bull:jobs:wait"}
# A library would later retry the jobs in these keys.
UNFINISHED = ["unacked", "bull:jobs:active"]
# During a migration, the workers are slower than the producers, so the backlog does not shrink.
INTERVAL_SECONDS = 0.02
JOB_SECONDS = 0.04
STUCK_AFTER_SECONDS = 60


class Application:
    def __init__(self, directory):
        self._directory = directory
        self._witness = Witness(directory / "witness")
        # The running clients, by library and role.
        self._processes = {}

    def fill(self, server, jobs):
        self._start(server, "filler", jobs)
        self._work_until(lambda: all(process.has_exited() for process in self._processes.values()))
        self.stop()

    def start(self, server):
        self._start(server, "producer", INTERVAL_SECONDS)
        self._start(server, "worker", JOB_SECONDS)
        self.wait_for_success()

    def wait_for_success(self):
        started_at = time.monotonic()
        clients = set(self._processes)
        wait_until("every client has made progress", lambda: self._witness.working_since(started_at) >= clients)

    def drain(self, server):
        self._start(server, "worker", 0)
        self._work_until(lambda: not server.client.exists(*WAITING.values(), *UNFINISHED))
        # A job that Celery has just fetched is briefly in none of the keys.
        happens_within(STUCK_AFTER_SECONDS, lambda: not self._not_executed("celery"))
        self.stop()

    def stop(self):
        """Stops all clients. Each finishes its current job first."""
        for process in self._processes.values():
            process.send_signal(signal.SIGTERM)
        for (library, role), process in self._processes.items():
            wait_until(f"the {library} {role} exits", process.has_exited)
            if process.returncode != 0:
                raise Failure(f"the {library} {role} exited with code {process.returncode}")
        self._processes.clear()

    def close(self):
        for process in self._processes.values():
            process.stop()

    def check_backlog(self, server):
        """Fails unless the server holds exactly as many jobs as have yet to run. Returns the count per library."""
        backlog = {}
        for library, key in WAITING.items():
            expected = self._not_executed(library).total()
            backlog[library] = server.client.llen(key)
            if backlog[library] != expected:
                raise Failure(f"{server.url} has {backlog[library]} waiting {library} jobs, expected {expected}")
        return backlog

    def check_each_job_ran_once(self):
        for library in WAITING:
            sent = self._count(library, "acknowledged")
            executed = self._count(library, "executed")
            errors = self._count(library, "error")
            lost = sent - executed
            extra = executed - sent
            print(f"  {library}: {len(sent)} jobs, {len(lost)} lost, {len(extra)} run twice, {errors.total()} errors")
            if lost or extra or errors:
                raise Failure(f"the migration affected {library}; first cases: {[*lost, *extra, *errors][:5]}")

    def _not_executed(self, library):
        return self._count(library, "acknowledged") - self._count(library, "executed")

    def _count(self, library, kind):
        return Counter(event.detail for event in self._witness.events() if (event.library, event.kind) == (library, kind))

    def _start(self, server, role, number):
        for library in WAITING:
            command = [sys.executable, CLIENTS_DIR / f"{library}_backlog.py", server.url, role, str(number)]
            environment = {**os.environ, "WITNESS": str(self._witness.path), "LIBRARY": library, "CLIENT": role}
            self._processes[library, role] = Process(command, self._directory / f"{library}-{role}.log", env=environment)

    def _work_until(self, is_done):
        """Waits until `is_done` returns True. Fails if the clients stop making progress."""
        checked_at = time.monotonic()
        while not is_done():
            time.sleep(0.2)
            if time.monotonic() > checked_at + STUCK_AFTER_SECONDS:
                if not self._witness.working_since(checked_at):
                    raise Failure(f"the clients made no progress for {STUCK_AFTER_SECONDS} s")
                checked_at = time.monotonic()
