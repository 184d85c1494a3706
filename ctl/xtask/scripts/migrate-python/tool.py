"""Runs `paxosctl import` or `paxosctl export` with --follow, and answers its prompt as an operator would."""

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
        self.stop()
        super().__exit__(*error)

    def has_printed(self, text):
        """Returns whether the tool has printed `text`. Fails if it exited without doing so."""
        has_exited = self.has_exited()
        if text in self._log.read_text():
            return True
        if has_exited:
            raise self._failure()
        return False

    def wait_for(self, text):
        wait_until(f"{self._log.name} contains `{text}`", lambda: self.has_printed(text), STEP_WITHIN_SECONDS)

    def switch(self):
        """Confirms that the applications have stopped, and waits until they may start against the target."""
        if self.has_exited():
            raise self._failure()
        prompts = self._log.read_text().count(READY)
        self.stdin.write(b"\n")

        def has_switched():
            if self._log.read_text().count(READY) > prompts:
                raise Failure(f"the tool prompted again, although the applications have stopped; see {self._log.name}")
            return self.has_printed("start your programs")

        wait_until("the final round has finished", has_switched, STEP_WITHIN_SECONDS)

    def summary(self):
        output, _errors = self.communicate(timeout=STEP_WITHIN_SECONDS)
        if self.returncode != 0:
            raise self._failure()
        return json.loads(output)

    def _failure(self):
        return Failure(f"the tool exited with code {self.returncode}:\n{self._log.read_text()[-2000:]}")
