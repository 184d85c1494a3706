"""Measures a migration under load: the throughput of the first copy, and how long a writer is paused."""

import csv
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from marks import batches
from processes import Failure, run
from servers import empty_cluster, installed, old_server
from tool import READY, Tool

VALUE_BYTES = 100
WRITES_PER_SECOND = 1000
TICK_SECONDS = 0.01


class Writer:
    """Overwrites random keys, each time with a new value."""

    def __init__(self, key_count):
        self._key_count = key_count
        self._values = {}
        self.count = 0
        self.acknowledged_at = None

    def write(self, server, count):
        with server.client.pipeline(transaction=False) as pipeline:
            for _ in range(count):
                self.count += 1
                key = f"key:{random.randrange(self._key_count):012}"
                self._values[key] = str(self.count).zfill(VALUE_BYTES)
                pipeline.set(key, self._values[key])
            pipeline.execute()
        self.acknowledged_at = time.monotonic()

    @contextmanager
    def running(self, server):
        stop = threading.Event()

        def write_steadily():
            started_at = time.monotonic()
            while not stop.wait(TICK_SECONDS):
                self.write(server, int((time.monotonic() - started_at) * WRITES_PER_SECOND) - self.count)

        with ThreadPoolExecutor() as threads:
            thread = threads.submit(write_steadily)
            try:
                yield
            finally:
                stop.set()
            thread.result()

    def check(self, server):
        for keys in batches(list(self._values)):
            for key, value in zip(keys, server.client.mget(keys), strict=True):
                if value != self._values[key]:
                    raise Failure(f"{key} has the value {value}, expected {self._values[key]}")


def measure(setup, key_count):
    with old_server(setup, "redis-8.8") as old:
        print(f"{old.version()}, with {key_count} keys of {VALUE_BYTES} B")
        _set_all(old.port, key_count)
        with empty_cluster(setup) as cluster:
            set_rate = _set_all(cluster.leader().port, key_count)
            _check_size(cluster, key_count)
        print(f"  pipelined SETs  {set_rate:.0f} keys/s, with 64 × pipeline 16 on the leader of an empty cluster")

        writer = Writer(key_count)
        with empty_cluster(setup) as cluster, Tool(cluster, ["import", old.url], setup.directory / "import.log") as tool:
            started_at = time.monotonic()
            with writer.running(old):
                tool.wait_for(READY)
            stopped_at = writer.acknowledged_at
            tool.switch()
            writer.write(cluster, 1)
            summary = tool.summary()
            writer.check(cluster)
            _check_size(cluster, key_count)

    copy_rate = summary["first_copy_keys"] / summary["first_copy_seconds"]
    pause = writer.acknowledged_at - stopped_at
    print(f"  first copy      {copy_rate:.0f} keys/s")
    print(f"  ratio           {copy_rate / set_rate:.2f} (goal: at least 0.5)")
    print(f"  writer          {writer.count} writes in {stopped_at - started_at:.1f} s; each key has its last value")
    print(f"  its pause       {pause:.2f} s, from the last write to Redis to the first to the cluster (goal: below 3 s)")


def _set_all(port, key_count):
    """Writes each key once, and returns the writes per second. redis-benchmark supports only random keys."""
    keys = ["-n", key_count, "-r", key_count, "--sequential", "-d", VALUE_BYTES]
    output = run(installed("valkey-9", "valkey-benchmark"), "-p", port, "-t", "set", "-c", 64, "-P", 16, "--csv", *keys)
    return float(next(csv.DictReader(output.splitlines()))["rps"])


def _check_size(cluster, key_count):
    size = cluster.client.dbsize()
    if size != key_count:
        raise Failure(f"the cluster has {size} keys, expected {key_count}")
