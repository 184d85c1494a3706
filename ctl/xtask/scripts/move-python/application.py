"""Runs the programs of the folder `programs`, and counts their jobs with the witness."""

import os
import signal
import sys
import time
from collections import Counter
from pathlib import Path

from processes import Failure, Process, happens_within, wait_until
from witness import Witness

PROGRAMS = Path(__file__).parent / "programs"
# The list of the waiting jobs of each library.
WAITING = {"celery": "celery", "bullmq": "bull:jobs:wait"}
# A library would later repeat the jobs in these keys.
UNFINISHED = ["unacked", "bull:jobs:active"]
# During a move, the workers are slower than the producers, so the backlog stays.
INTERVAL_SECONDS = 0.02
JOB_SECONDS = 0.04
STUCK_AFTER_SECONDS = 60


class Application:
    def __init__(self, folder):
        self._folder = folder
        self._witness = Witness(folder / "witness")
        # The running programs, by library and role.
        self._processes = {}

    def fill(self, server, jobs):
        self._start(server, "filler", jobs)
        self._work_until(lambda: all(process.has_ended() for process in self._processes.values()))
        self.stop()

    def start(self, server):
        self._start(server, "producer", INTERVAL_SECONDS)
        self._start(server, "worker", JOB_SECONDS)
        self.wait_for_success()

    def wait_for_success(self):
        began = time.monotonic()
        wait_until("each program has a success", lambda: self._witness.working_since(began) >= set(self._processes))

    def drain(self, server):
        self._start(server, "worker", 0)
        self._work_until(lambda: not server.client.exists(*WAITING.values(), *UNFINISHED))
        # For a moment, a job that Celery has fetched is in no key.
        happens_within(STUCK_AFTER_SECONDS, lambda: not self._not_executed("celery"))
        self.stop()

    def stop(self):
        """Each program first finishes its current job."""
        for process in self._processes.values():
            process.send_signal(signal.SIGTERM)
        for (library, role), process in self._processes.items():
            wait_until(f"the {role} of {library} stops", process.has_ended)
            if process.returncode != 0:
                raise Failure(f"the {role} of {library} has ended with code {process.returncode}")
        self._processes.clear()

    def close(self):
        for process in self._processes.values():
            process.end()

    def check_backlog(self, server):
        """Fails unless the server has as many jobs as have not run. Returns their number for each library."""
        backlog = {}
        for library, key in WAITING.items():
            expected = self._not_executed(library).total()
            backlog[library] = server.client.llen(key)
            if backlog[library] != expected:
                raise Failure(f"{server.url} has {backlog[library]} waiting jobs of {library}, and not {expected}")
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
                raise Failure(f"{library} has noticed the move; the first cases: {[*lost, *extra, *errors][:5]}")

    def _not_executed(self, library):
        return self._count(library, "acknowledged") - self._count(library, "executed")

    def _count(self, library, kind):
        return Counter(event.detail for event in self._witness.events() if (event.library, event.kind) == (library, kind))

    def _start(self, server, role, number):
        for library in WAITING:
            command = [sys.executable, PROGRAMS / f"{library}_backlog.py", server.url, role, str(number)]
            environment = {**os.environ, "WITNESS": str(self._witness.path), "LIBRARY": library, "CLIENT": role}
            self._processes[library, role] = Process(command, self._folder / f"{library}-{role}.log", env=environment)

    def _work_until(self, is_done):
        """Waits as long as the programs have successes."""
        checked_at = time.monotonic()
        while not is_done():
            time.sleep(0.2)
            if time.monotonic() > checked_at + STUCK_AFTER_SECONDS:
                if not self._witness.working_since(checked_at):
                    raise Failure(f"the programs have had no success for {STUCK_AFTER_SECONDS} s")
                checked_at = time.monotonic()
