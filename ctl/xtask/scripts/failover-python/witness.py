"""Reads the witness: a file outside the store in which all clients record their operations.

Each line is a JSON list with the fields of `Event`. `applications/common.py` writes them.
"""

import json
from contextlib import contextmanager
from dataclasses import dataclass


@dataclass(frozen=True)
class Event:
    # In seconds of the monotonic clock, which all processes share.
    time: float
    library: str
    # The name of the process, such as `producer` or `worker1`.
    client: str
    # The detail is a job number for `acknowledged` and `executed`, and a string for `error` and `retry`.
    kind: str
    detail: int | str


class Witness:
    def __init__(self, path):
        path.touch()
        self.path = path
        self._bytes_read = 0
        self._events = []

    def events(self):
        """Returns all events so far."""
        with self.path.open("rb") as file:
            file.seek(self._bytes_read)
            for line in file:
                if not line.endswith(b"\n"):
                    break
                self._bytes_read += len(line)
                self._events.append(Event(*json.loads(line)))
        return self._events

    @contextmanager
    def producers_paused(self):
        """The producers send nothing during this `with` block, but keep their connections."""
        flag = self.path.with_suffix(".pause")
        flag.touch()
        yield
        flag.unlink()

    def working_since(self, time):
        """Returns the library and the name of each client that completed an operation after this time."""
        successes = (event for event in self.events() if event.kind in ["acknowledged", "executed"])
        return {(event.library, event.client) for event in successes if event.time > time}
