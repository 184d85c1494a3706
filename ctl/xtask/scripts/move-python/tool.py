"""Runs `paxosctl import` or `paxosctl export` with --follow, and answers as an operator would."""

import json
import subprocess

from processes import Failure, Process, wait_until

STEP_WITHIN_SECONDS = 1200
READY = "stop your programs"


class Tool(Process):
    def __init__(self, cluster, arguments, log):
        self._log = log
        command = [*cluster.paxosctl, "--output", "json", *arguments, "--follow", "--yes", "--watch", "0s"]
        super().__init__(command, log, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def __exit__(self, *error):
        self.end()
        super().__exit__(*error)

    def has_said(self, text):
        """Fails if the tool has ended without this text."""
        has_ended = self.has_ended()
        if text in self._log.read_text():
            return True
        if has_ended:
            raise self._failure()
        return False

    def wait_for(self, text):
        wait_until(f"{self._log.name} says `{text}`", lambda: self.has_said(text), STEP_WITHIN_SECONDS)

    def switch(self):
        """Confirms that the programs have stopped, and waits until they may start at the target."""
        if self.has_ended():
            raise self._failure()
        questions = self._log.read_text().count(READY)
        self.stdin.write(b"\n")

        def has_switched():
            if self._log.read_text().count(READY) > questions:
                raise Failure(f"the tool asks again, although the programs have stopped; see {self._log.name}")
            return self.has_said("start your programs")

        wait_until("the last round has ended", has_switched, STEP_WITHIN_SECONDS)

    def summary(self):
        output, _errors = self.communicate(timeout=STEP_WITHIN_SECONDS)
        if self.returncode != 0:
            raise self._failure()
        return json.loads(output)

    def _failure(self):
        return Failure(f"the tool has ended with code {self.returncode}:\n{self._log.read_text()[-2000:]}")
