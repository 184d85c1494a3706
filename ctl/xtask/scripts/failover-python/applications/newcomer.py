"""Like writes.py, but reconnects for each write, as PHP does, so it notices if the port closes even briefly."""

import redis
from common import GATEWAY, PASSWORD, produce

client = redis.Redis(host=GATEWAY, password=PASSWORD, retry=None)


def write(number):
    client.connection_pool.disconnect()
    client.rpush("newcomer", number)


produce(write, interval_seconds=0.02)
