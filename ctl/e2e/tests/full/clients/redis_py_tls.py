"""Uses the plain, Sentinel and Cluster clients of redis-py over TLS, and prints ok.

Arguments: CA PASSWORD NODE
"""

import sys

from redis import Redis, RedisCluster, Sentinel

ca, password, node = sys.argv[1:]
url = f"rediss://:{password}@{node}"
trust = {"ssl_ca_certs": ca, "ssl_check_hostname": True}
tls = {"ssl": True, **trust}
host, port = node.rsplit(":", 1)
sentinel = Sentinel([(host, int(port))], sentinel_kwargs=tls, **tls)
clients = [
    Redis.from_url(url, **trust),
    sentinel.master_for("mymaster", password=password),
    RedisCluster.from_url(url, **trust),
]
assert [client.incr("redis-py") for client in clients] == [1, 2, 3]
print("ok")
