"""Sends keyless commands with redis-py's RedisCluster, before and after a leader change.

Prints "before", waits for a line on stdin, repeats the commands, and prints "after".
Arguments: NODE…
"""

import sys

from redis.cluster import ClusterNode, RedisCluster

nodes = [ClusterNode(*node.rsplit(":", 1)) for node in sys.argv[1:]]
client = RedisCluster(startup_nodes=nodes, socket_timeout=5)


def write_and_check():
    assert client.set("a", "1") is True
    check_keyspace()


def check_keyspace():
    assert client.dbsize() == 1, client.dbsize()
    assert client.keys("*") == [b"a"]
    assert client.randomkey() == b"a"
    assert list(client.scan_iter()) == [b"a"]


write_and_check()
print("before", flush=True)
sys.stdin.readline()
# The client still sends its commands to the old leader, which now serves them as a follower.
check_keyspace()
assert client.flushall() is True
assert client.dbsize() == 0
print("after", flush=True)
