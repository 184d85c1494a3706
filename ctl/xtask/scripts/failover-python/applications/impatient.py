"""Like writes.py, but retries a write after one second without a reply, as redis-rb 6 does by default."""

import redis
from common import GATEWAY, PASSWORD, WitnessedBackoff, produce
from redis.retry import Retry

client = redis.Redis(host=GATEWAY, password=PASSWORD, socket_timeout=1, retry=Retry(WitnessedBackoff(0), 10))
produce(lambda number: client.rpush("impatient", number), interval_seconds=0.02)
