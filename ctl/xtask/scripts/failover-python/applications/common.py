"""Code shared by the Python clients: the addresses, the witness file, and the producer loop.

The clients do not know which store they use. They get GATEWAY, HOST or SENTINELS. With GATEWAY, they set
only the address and the password. Otherwise they are configured to survive errors and to retry
unfinished jobs sooner.
"""

import json
import logging
import os
import signal
import time

import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

GATEWAY = os.environ.get("GATEWAY")
HOST = os.environ.get("HOST")
SENTINELS = [(host, int(port)) for host, port in (a.split(":") for a in os.environ.get("SENTINELS", "").split())]
PASSWORD = os.environ.get("PASSWORD")

# A producer sleeps this long after each job.
INTERVAL_SECONDS = 0.1
# Celery and BullMQ retry a job that has not finished within this time. Their defaults of 1 h and 30 s
# would make the run too long.
RETRY_AFTER_SECONDS = 10


def witness(kind, detail):
    line = json.dumps([time.monotonic(), os.environ["LIBRARY"], os.environ["CLIENT"], kind, detail])
    with open(os.environ["WITNESS"], "a") as file:
        file.write(line + "\n")


def witness_error(error):
    witness("error", f"{type(error).__name__}: {error}")


class WitnessedErrors(logging.Handler):
    """Passes the errors that a worker logs to the witness."""

    def emit(self, record):
        if record.exc_info:
            witness_error(record.exc_info[1])
        elif record.levelno >= logging.ERROR:
            witness("error", record.getMessage())


class WitnessedBackoff(ConstantBackoff):
    def compute(self, failures):
        witness("retry", "")
        return super().compute(failures)


def connect(package=redis, retry_class=Retry, **options):
    """Returns a redis-py client from the `redis` or `redis.asyncio` package."""
    if GATEWAY:
        return package.Redis(host=GATEWAY, password=PASSWORD, **options)
    options |= {"password": PASSWORD, "socket_timeout": 30}
    if HOST:
        return package.Redis(host=HOST, retry=retry_class(WitnessedBackoff(0.1), 100), **options)
    # No `retry`: redis-py would retry the request on the dead server instead of looking up the new master.
    return package.Sentinel(SENTINELS, sentinel_kwargs={"socket_timeout": 1}, **options).master_for("mymaster")


def produce(send, interval_seconds=INTERVAL_SECONDS):
    """Calls `send` with a new number each time, until SIGTERM. A number that fails is not resent.
    Pauses while the file created by `witness.producers_paused` exists."""
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _frame: signals.append(number))
    while not signals:
        while os.path.exists(os.environ["WITNESS"] + ".pause"):
            time.sleep(interval_seconds)
        number = time.monotonic_ns() // 1000
        try:
            send(number)
            witness("acknowledged", number)
        except Exception as error:
            witness_error(error)
        time.sleep(interval_seconds)
