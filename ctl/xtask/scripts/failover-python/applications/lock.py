"""Competes with another process for a redis-py lock.

The holder reads a turn counter from the store, increments it and writes it back. A turn therefore runs twice
if two processes hold the lock at once, or if the store loses the write.
"""

import time

import redis

from common import GATEWAY, INTERVAL_SECONDS, connect, witness, witness_error

# With a gateway, a lock must never be orphaned. The long expiry makes an orphaned lock show up as stuck workers.
EXPIRY_SECONDS = 40 if GATEWAY else 2

client = connect()
while True:
    try:
        with client.lock("lock", timeout=EXPIRY_SECONDS, sleep=0.01):
            turn = int(client.get("turn") or 0) + 1
            client.set("turn", turn)
            witness("executed", turn)
    except redis.RedisError as error:
        witness_error(error)
    time.sleep(2 * INTERVAL_SECONDS)
