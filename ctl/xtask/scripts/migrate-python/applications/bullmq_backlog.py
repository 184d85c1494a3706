"""A BullMQ client: bullmq_backlog.py URL (filler JOBS | producer INTERVAL_SECONDS | worker JOB_SECONDS)."""

import asyncio
import signal
import sys

from bullmq import Queue, Worker

from common import produce, witness, witness_error

BULK_SIZE = 1000

url, role, amount = sys.argv[1:]


async def fill(numbers):
    queue = Queue("jobs", {"connection": url})
    for start in range(0, len(numbers), BULK_SIZE):
        bulk = numbers[start : start + BULK_SIZE]
        await queue.addBulk([{"name": "job", "data": number} for number in bulk])
        for number in bulk:
            witness("acknowledged", number)


async def work(job_seconds):
    async def job(job, _token):
        await asyncio.sleep(job_seconds)
        witness("executed", job.data)

    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    worker = Worker("jobs", job, {"connection": url, "concurrency": 1 if job_seconds else 32})
    worker.on("error", lambda error, *_job: witness_error(error))
    await stop.wait()
    # `close` alone would not wait for a job that the worker is still fetching.
    await worker.pause()
    await worker.close()


with asyncio.Runner() as runner:
    if role == "filler":
        runner.run(fill(range(1, int(amount) + 1)))
    elif role == "producer":
        queue = Queue("jobs", {"connection": url})
        produce(lambda number: runner.run(queue.add("job", number)), float(amount))
        runner.run(queue.close())
    else:
        runner.run(work(float(amount)))
