"""Starts five BullMQ workers through one gateway, and lists them through another.

Usage: bullmq_workers.py WORKER_URL OBSERVER_URL. Prints the number of listed connections for each poll,
until stdin is closed.
"""

import asyncio
import sys

from bullmq import Queue, Worker


async def process(job, token):
    await asyncio.sleep(0.05)


async def main(worker_url, observer_url):
    workers = [Worker("mail", process, {"connection": worker_url}) for _ in range(5)]
    queue = Queue("mail", {"connection": observer_url})
    has_ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    poll = 0
    while not has_ended.done():
        poll += 1
        if poll % 20 == 0:
            await queue.add("job", {})
        print(len(await queue.get_workers()), flush=True)
        await asyncio.sleep(0.02)
    for worker in workers:
        await worker.close(force=True)
    await queue.close()


asyncio.run(main(*sys.argv[1:]))
