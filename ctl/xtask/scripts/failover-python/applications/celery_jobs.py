"""A Celery producer or worker: celery_jobs.py producer|worker."""

import sys

from celery import Celery
from celery.signals import after_setup_logger

from common import GATEWAY, HOST, PASSWORD, RETRY_AFTER_SECONDS, SENTINELS, WitnessedErrors, produce, witness

if GATEWAY or HOST:
    broker = f"redis://:{PASSWORD}@{GATEWAY or HOST}"
else:
    broker = ";".join(f"sentinel://:{PASSWORD}@{host}:{port}" for host, port in SENTINELS)
app = Celery(broker=broker)
worker_options = ["--concurrency", "1"]
if not GATEWAY:
    worker_options.append("--without-mingle")
    app.conf.task_acks_late = True
    app.conf.broker_transport_options = {
        "master_name": "mymaster",
        "visibility_timeout": RETRY_AFTER_SECONDS,
        # Check for unfinished jobs every second instead of every 100 s.
        "unacked_restore_interval": 1,
        "unacked_restore_throttle": 1,
        "unacked_mutex_expire": 1,
    }


@app.task(name="job")
def job(number):
    witness("executed", number)


@after_setup_logger.connect
def witness_errors(logger, **_others):
    logger.addHandler(WitnessedErrors())


if sys.argv[1] == "producer":
    produce(job.delay)
else:
    app.worker_main(["worker", *worker_options])
