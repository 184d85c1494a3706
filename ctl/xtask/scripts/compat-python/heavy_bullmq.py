"""BullMQ with a large backlog. Nearly all of its operations are scripts."""

import asyncio

from backlog import BACKLOG, CANCELLED, WORKED, batches, fill, middle, scaled
from bullmq import Queue, Worker


async def add(queue, count, **options):
    """Returns the ids of the new jobs."""
    ids = []
    for numbers in batches(count):
        jobs = await queue.addBulk([{"name": "job", "data": {"n": n}, "opts": options} for n in numbers])
        ids += [job.id for job in jobs]
    return ids


async def process_jobs(url, count):
    """Runs a worker until it has completed `count` jobs. Returns the ids of all jobs that it started."""
    # A closed worker can still take jobs until its event loop exits.
    return await asyncio.to_thread(asyncio.run, run_worker(url, count))


async def run_worker(url, count):
    started, results = [], asyncio.Queue()

    async def process(job, _token):
        started.append(job.id)

    worker = Worker("jobs", process, {"connection": url, "concurrency": 16})
    worker.on("completed", lambda *_: results.put_nowait(None))
    worker.on("failed", lambda _job, error: results.put_nowait(error))
    worker.on("error", lambda error, *_: results.put_nowait(error))
    try:
        for _ in range(count):
            if error := await asyncio.wait_for(results.get(), 60):
                raise AssertionError(error)
    finally:
        await worker.close(force=True)
    return started


async def test_bullmq(url, client):
    queue = Queue("jobs", {"connection": url})
    ids = await add(queue, BACKLOG)
    for job_id in middle(ids):
        assert await queue.remove(job_id) == 1
    assert await queue.getWaitingCount() == BACKLOG - CANCELLED
    started = await process_jobs(url, WORKED)
    assert len(set(started)) == len(started)
    assert len(await queue.clean(0, BACKLOG // 10, "wait")) == BACKLOG // 10
    await queue.drain()
    assert await queue.getWaitingCount() == 0
    await queue.obliterate(force=True)
    assert client.keys("bull:jobs:*[0-9]") == []
    await queue.close()


async def test_bullmq_bulk_is_added_once(host, port):
    """This connection has the default timeout. After 5 s, the library would resend the transaction."""
    queue = Queue("jobs", {"connection": {"host": host, "port": port}})
    count = scaled(25_000)
    await queue.addBulk([{"name": "job", "data": {"n": n}} for n in range(count)])
    assert await queue.getWaitingCount() == count
    await queue.close()


async def test_bullmq_delayed_jobs(url):
    queue = Queue("jobs", {"connection": url})
    ids = await add(queue, BACKLOG, delay=3_600_000)
    # A negative grace also selects jobs that are due in the future. A limit of 0 cleans all jobs in one script.
    assert sorted(await queue.clean(-7_200_000, 0, "delayed")) == sorted(ids)
    assert await queue.getDelayedCount() == 0
    await queue.close()


async def test_bullmq_remove_on_complete(url, client):
    """Completing one job removes nearly all earlier jobs."""
    queue = Queue("jobs", {"connection": url})
    [first] = await add(queue, 1)
    await process_jobs(url, 1)

    # A worker would need minutes to complete that many jobs.
    def copy_completed(pipeline, id):
        pipeline.copy(f"bull:jobs:{first}", f"bull:jobs:{id}")
        pipeline.zadd("bull:jobs:completed", {id: 1})

    fill(client, copy_completed, scaled(50_000))
    last = await add(queue, 1, removeOnComplete=scaled(1000), attempts=3)
    assert await process_jobs(url, 1) == last
    assert await queue.getJobCounts("completed", "failed") == {"completed": scaled(1000), "failed": 0}
    assert len(client.keys("bull:jobs:*[0-9]")) == scaled(1000)
    await queue.close()
