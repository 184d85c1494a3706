"""Increments KEY with redis-py as a plain client until a reply is not the next number.

Prints how far that reply exceeds the expected one. Arguments: KEY ADDRESS
"""

import sys

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

key, address = sys.argv[1:]
host, port = address.rsplit(":", 1)
# Newer versions of redis-py retry by default.
client = redis.Redis(
    host, int(port), retry=Retry(NoBackoff(), 3), retry_on_error=[redis.ConnectionError]
)
expected = 1
while (reply := client.incr(key)) == expected:
    expected += 1
print(reply - expected)
