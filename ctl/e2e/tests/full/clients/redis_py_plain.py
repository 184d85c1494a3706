"""Increments KEY with redis-py as a plain client, using both INCR and WATCH transactions.

No command may fail, even if the leader changes. Prints the number of increments.
Arguments: KEY ADDRESS SECONDS
"""

import sys
import time

import redis

key, address, seconds = sys.argv[1], sys.argv[2], float(sys.argv[3])
host, port = address.rsplit(":", 1)
client = redis.Redis(host, int(port), socket_timeout=60)
assert client.info()["redis_mode"] == "standalone"
assert client.info("replication")["role"] == "master"
print("ready", flush=True)


def add(pipe):
    value = int(pipe.get(key) or 0)
    pipe.multi()
    pipe.set(key, value + 1)
    pipe.get(key)


done = 0
until = time.monotonic() + seconds
while time.monotonic() < until:
    client.incr(key)
    client.transaction(add, key)
    done += 2
    with client.pipeline(transaction=False) as pipe:
        for _ in range(10):
            pipe.incr(key)
        replies = pipe.execute()
    # Other clients' requests may be executed in between.
    assert replies == sorted(set(replies)), replies
    done += 10
print(done)
