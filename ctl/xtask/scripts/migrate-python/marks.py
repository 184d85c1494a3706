"""Injects a fault in the middle of the first copy, and verifies its timing.

*Marks* are keys that exist only on the source before a migration. The fraction present on the target shows the
copy's progress. The tool runs in short steps until the fault, so it cannot finish while the marks are counted.
"""

import signal
import time

from processes import Failure
from tool import READY, STEP_WITHIN_SECONDS

# Many more keys than the tool has in flight.
COUNT = 40_000
SAMPLE_SIZE = 200
STEP_SECONDS = 0.01


class Marks:
    def __init__(self, name, source, target):
        self._keys = [f"mark:{name}:{number}" for number in range(COUNT)]
        self._target = target
        for keys in batches(self._keys):
            source.client.mset(dict.fromkeys(keys, name))

    def advance(self, tool):
        """Lets the tool copy another tenth of the marks, and leaves it frozen."""
        tool.send_signal(signal.SIGSTOP)
        wanted = min(self._percent() + 10, 100)
        deadline = time.monotonic() + STEP_WITHIN_SECONDS
        while self._percent() < wanted:
            if tool.has_printed(READY) or time.monotonic() > deadline:
                raise Failure("the marks are not arriving at the target")
            step(tool)

    def check_fault_timing(self, fault):
        """Checks that the fault hit the copy. The tool must have been dead or frozen since the fault."""
        percent = self._percent()
        if not 0 < percent < 100:
            raise Failure(f"the fault missed the copy: {fault} at {percent} %")
        print(f"    {fault} at {percent} % of the copy")

    def remove(self):
        """Removes the marks from the target, and fails if any are missing."""
        count = sum(self._target.client.delete(*keys) for keys in batches(self._keys))
        if count != COUNT:
            raise Failure(f"only {count} of {COUNT} marks arrived")

    def _percent(self):
        return 100 * self._target.client.exists(*self._keys[:: COUNT // SAMPLE_SIZE]) // SAMPLE_SIZE


def step(tool, fault=lambda: None):
    """Lets a frozen tool run for a moment. The fault happens while it runs."""
    tool.send_signal(signal.SIGCONT)
    time.sleep(STEP_SECONDS)
    fault()
    tool.send_signal(signal.SIGSTOP)


def batches(keys):
    return [keys[start : start + 1000] for start in range(0, len(keys), 1000)]
