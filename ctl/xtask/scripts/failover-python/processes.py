"""Starts other programs, and waits for conditions."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress


class Failure(Exception):
    """The run cannot continue, or its statistics would mean nothing."""


def exit_on_signals():
    """Lets the usual signals raise SystemExit, so that the program cleans up."""
    for number in [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]:
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))


def run(*command):
    """Runs a command to its end, and returns its output."""
    result = subprocess.run([str(word) for word in command], capture_output=True, text=True)
    if result.returncode != 0:
        raise Failure(f"`{' '.join(result.args)}` has failed: {result.stderr.strip()}")
    return result.stdout


def happens_within(seconds, condition):
    """Returns the first true result of `condition`, or None after this time."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if result := condition():
            return result
        time.sleep(0.1)
    return None


def wait_until(expected, condition, seconds=60):
    """Returns the first true result of `condition`. `expected` describes it for the message."""
    result = happens_within(seconds, condition)
    if not result:
        raise Failure(f"waited {seconds} s in vain until {expected}")
    return result


class Process(subprocess.Popen):
    """A program in the background. It has its own process group, and appends its output to `log`."""

    def __init__(self, command, log, **options):
        with log.open("a") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            super().__init__(command, start_new_session=True, **(streams | options))

    def has_ended(self):
        return self.poll() is not None

    def end(self, how=signal.SIGKILL):
        """Sends the signal to the program and its children, and waits until the program has ended."""
        with suppress(ProcessLookupError):
            os.killpg(self.pid, how)
        wait_until(f"{self.args} ends", self.has_ended)
