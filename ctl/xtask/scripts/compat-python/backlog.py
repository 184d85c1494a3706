"""Backlog sizes for the `heavy` groups of `cargo xtask compat`.

Bulk operations process the whole backlog. Operations that need a round trip per job process only
part of it, while the rest stays in the queue.
"""

import os


def scaled(count):
    return max(1, count * int(os.environ.get("COMPAT_PERCENT", 100)) // 100)


BACKLOG = scaled(100_000)
WORKED = scaled(1000)
CANCELLED = scaled(100)
IDS = [f"{number:036}" for number in range(BACKLOG)]


def batches(count, size=10_000):
    """Splits the numbers below `count` into ranges."""
    return [range(start, min(start + size, count)) for start in range(0, count, size)]


def fill(client, add, count=BACKLOG):
    """Calls `add` with a pipeline and an id, for each job."""
    for numbers in batches(count, 1000):
        with client.pipeline(transaction=False) as pipeline:
            for number in numbers:
                add(pipeline, IDS[number])
            pipeline.execute()


def middle(jobs):
    """The jobs to cancel. They are far from both ends of the list, so finding them takes a long scan."""
    return jobs[len(jobs) // 2 :][:CANCELLED]
