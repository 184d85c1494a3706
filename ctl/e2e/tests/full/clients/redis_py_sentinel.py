"""Increments KEY with redis-py, which finds the leader of three nodes through Sentinel.

Prints ok after COUNT acknowledged increments. Arguments: KEY COUNT SENTINEL…
"""

import sys
import time

from redis.exceptions import RedisError
from redis.sentinel import Sentinel

key, count = sys.argv[1], int(sys.argv[2])
nodes = [tuple(node.rsplit(":", 1)) for node in sys.argv[3:]]
sentinel = Sentinel(nodes, socket_timeout=5)
assert len(sentinel.sentinels[0].sentinel_sentinels("mymaster")) == 2
assert sentinel.discover_slaves("mymaster") == []
master = sentinel.master_for("mymaster", socket_timeout=None)
assert sentinel.slave_for("mymaster", socket_timeout=5).get("nothing") is None

acknowledged = 0
while acknowledged < count:
    try:
        master.incr(key)
        acknowledged += 1
    except RedisError:
        time.sleep(0.05)
    time.sleep(0.005)
print("ok")
