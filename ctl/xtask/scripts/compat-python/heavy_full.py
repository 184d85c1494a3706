"""A backlog that fills the store. `compat` limits this group's cluster to 16 MiB."""

import os

import pytest
from backlog import WORKED
from bullmq import Queue
from heavy_bullmq import add, process_jobs
from redis.exceptions import OutOfMemoryError


@pytest.mark.skipif("PAXOSCTL" not in os.environ, reason="Redis also rejects the worker's scripts")
async def test_bullmq_drains_full_memory(url):
    queue = Queue("jobs", {"connection": url})
    # The first jobs are small, so completing them frees little memory.
    ids = await add(queue, WORKED, removeOnComplete=True)
    # Each size fills the space left over by the previous, larger size.
    for size in (500_000, 30_000, 2000, 1):
        with pytest.raises(OutOfMemoryError):
            for _ in range(1000):
                ids.append((await queue.add("job", "x" * size, {"removeOnComplete": True})).id)
    assert await queue.getWaitingCount() == len(ids) > WORKED + 10
    assert sorted(await process_jobs(url, len(ids))) == sorted(ids)
    await queue.add("job", "x" * 500_000)
    await queue.close()
