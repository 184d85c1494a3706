"""An RQ producer or worker: rq_jobs.py producer|worker."""

import logging
import sys

from rq import Queue, Retry, SimpleWorker

from common import GATEWAY, WitnessedErrors, connect, produce, witness

queue = Queue(connection=connect())
if sys.argv[1] == "producer":
    retry = None if GATEWAY else Retry(max=3)
    produce(lambda number: queue.enqueue(witness, "executed", number, retry=retry))
else:
    logging.basicConfig(handlers=[logging.StreamHandler(), WitnessedErrors()])
    # The default worker forks for each job. On a small machine, this would delay all other clients.
    SimpleWorker([queue], connection=queue.connection).work(logging_level="WARNING")
