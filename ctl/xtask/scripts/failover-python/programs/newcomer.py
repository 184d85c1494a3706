"""Like writes.py, but with a new connection for each write, as in PHP. So it notices a port that is closed briefly."""

import redis
from common import GATEWAY, PASSWORD, produce

client = redis.Redis(host=GATEWAY, password=PASSWORD, retry=None)


def write(number):
    client.connection_pool.disconnect()
    client.rpush("newcomer", number)


produce(write, interval_seconds=0.02)
