"""A BullMQ producer or worker: bullmq_jobs.py producer|worker."""

import asyncio
import sys

import redis.asyncio
from bullmq import Queue, Worker
from redis.asyncio.retry import Retry

from common import GATEWAY, RETRY_AFTER_SECONDS, connect, produce, witness, witness_error


async def job(job, _token):
    witness("executed", job.data)


async def work(connection):
    timers = {"lockDuration": RETRY_AFTER_SECONDS * 1000, "stalledInterval": 1000, "runRetryDelay": 100}
    worker = Worker("jobs", job, {"connection": connection, "autorun": False, **({} if GATEWAY else timers)})
    worker.on("error", lambda error, *_job: witness_error(error))
    await worker.run()


with asyncio.Runner() as runner:
    connection = connect(redis.asyncio, Retry, decode_responses=True)
    if sys.argv[1] == "producer":
        queue = Queue("jobs", {"connection": connection})
        produce(lambda number: runner.run(queue.add("job", number, {} if GATEWAY else {"jobId": f"job{number}"})))
    else:
        runner.run(work(connection))
