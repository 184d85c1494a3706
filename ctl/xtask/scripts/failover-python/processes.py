"""Starts subprocesses and waits for conditions."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress


class Failure(Exception):
    """The run cannot continue, or its statistics would be meaningless."""


def exit_on_signals():
    """Makes the usual termination signals raise SystemExit, so that cleanup code runs."""
    for number in [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]:
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))


def run(*command):
    """Runs a command to completion and returns its output."""
    result = subprocess.run([str(word) for word in command], capture_output=True, text=True)
    if result.returncode != 0:
        raise Failure(f"`{' '.join(result.args)}` failed: {result.stderr.strip()}")
    return result.stdout


def happens_within(seconds, condition):
    """Returns the first truthy result of `condition`, or None on timeout."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if result := condition():
            return result
        time.sleep(0.1)
    return None


def wait_until(expected, condition, seconds=60):
    """Returns the first truthy result of `condition`. `expected` describes it in the error message."""
    result = happens_within(seconds, condition)
    if not result:
        raise Failure(f"timed out after {seconds} s waiting until {expected}")
    return result


class Process(subprocess.Popen):
    """A background process. It has its own process group, and appends its output to `log`."""

    def __init__(self, command, log, **options):
        with log.open("a") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            super().__init__(command, start_new_session=True, **(streams | options))

    def has_exited(self):
        return self.poll() is not None

    def stop(self, how=signal.SIGKILL):
        """Sends the signal to the process and its children, and waits for the process to exit."""
        with suppress(ProcessLookupError):
            os.killpg(self.pid, how)
        wait_until(f"{self.args} exits", self.has_exited)
