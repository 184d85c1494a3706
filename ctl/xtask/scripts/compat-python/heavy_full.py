"""What each job queue does in a full store, as deploy/manual/limits.md states it.

`compat` limits this group's cluster to 16 MiB.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from uuid import uuid4

import pytest
from backlog import WORKED
from bullmq import Queue
from heavy_bullmq import add, process_jobs
from redis import Redis
from redis.exceptions import OutOfMemoryError, ResponseError

pytestmark = pytest.mark.skipif("PAXOSCTL" not in os.environ, reason="Redis runs without a memory limit")


def fill_store(url):
    client = Redis.from_url(url)
    for size in (500_000, 30_000, 2000, 1):
        with pytest.raises(OutOfMemoryError):
            for _ in range(1000):
                client.set(uuid4().hex, "x" * size)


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


@pytest.mark.skipif(not shutil.which("sidekiq"), reason="needs Sidekiq (Debian: ruby-sidekiq)")
def test_sidekiq_drains_its_queue_but_loses_failed_jobs(url, client):
    application = Path(__file__).with_name("full_sidekiq.rb")
    environment = {**os.environ, "REDIS_URL": url}
    enqueue = "10.times { FailingJob.perform_async }"
    subprocess.run(["ruby", "-r", application, "-e", enqueue], env=environment, check=True)
    fill_store(url)
    command = ["sidekiq", "-r", application, "-c", "1"]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as worker:
        try:
            started = (line for line in worker.stdout if line == "job started\n")
            for _ in range(10):
                next(started)
        finally:
            worker.terminate()
            worker.stdout.read()
    assert client.llen("queue:default") == 0
    # A retry is longer than its job, so only some fit into the memory that the queue has freed.
    assert client.zcard("retry") + client.zcard("dead") < 10


def test_rq_worker_exits_and_cannot_start(url, client):
    import rq

    jobs = rq.Queue(connection=client)
    jobs.enqueue(fill_store, url)
    waiting = [jobs.enqueue(os.getpid) for _ in range(10)]
    rq.SimpleWorker([jobs], connection=client).work(burst=True)
    assert jobs.count > 0
    fill_store(url)
    with pytest.raises(ResponseError, match="maxmemory"):
        rq.SimpleWorker([jobs], connection=client).work(burst=True)
    taken = jobs.intermediate_queue.get_job_ids() + jobs.finished_job_registry.get_job_ids(cleanup=False)
    assert {job.id for job in waiting} <= {*jobs.job_ids, *taken}


def test_celery_worker_cannot_start(url):
    fill_store(url)
    command = [sys.executable, "-m", "celery", "--broker", url, "worker", "--pool", "solo"]
    worker = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert worker.returncode != 0 and "maxmemory" in worker.stderr


def test_celery_loses_the_job_that_it_has_popped(url, client):
    """This uses Celery's transport directly, because a worker's periodic writes may make it exit first."""
    from kombu import Connection

    with Connection(url) as connection:
        jobs = connection.SimpleQueue("celery")
        for number in range(2):
            jobs.put(number)
        fill_store(url)
        with pytest.raises(ResponseError, match="maxmemory"):
            jobs.get_nowait()
        assert (client.llen("celery"), client.hlen("unacked")) == (1, 0)
