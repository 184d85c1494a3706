"""Takes turns with another process, under the lock of redis-py.

The holder reads the number of its turn from the store, and writes it back. So a turn is executed twice
if two processes hold the lock at once, or if the store loses the write.
"""

import time

import redis

from common import GATEWAY, INTERVAL_SECONDS, connect, witness, witness_error

# With a gateway, no lock may be left without a holder. The long time makes such a lock show as stuck workers.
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
