"""A Celery client: celery_backlog.py URL (filler JOBS | producer INTERVAL_SECONDS | worker JOB_SECONDS)."""

import sys
import time

from celery import Celery
from celery.signals import after_setup_logger

from common import WitnessedErrors, produce, witness

url, role, amount = sys.argv[1:]
app = Celery(broker=url)


@app.task(name="job", ignore_result=True)
def job(number):
    time.sleep(float(amount))
    witness("executed", number)


@after_setup_logger.connect
def witness_errors(logger, **_others):
    logger.addHandler(WitnessedErrors())


if role == "filler":
    with app.producer_or_acquire() as producer:
        for number in range(1, int(amount) + 1):
            job.apply_async([number], producer=producer, retry=False, declare=[])
            witness("acknowledged", number)
elif role == "producer":
    produce(job.delay, float(amount))
else:
    app.worker_main(["worker", "--pool", "solo", "--without-mingle"])
