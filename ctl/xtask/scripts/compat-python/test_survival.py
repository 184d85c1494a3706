"""Four processes use a library through a follower or a gateway, and one of them kills the leader with SIGKILL."""

import multiprocessing
import os
import signal
import subprocess
from dataclasses import dataclass

import pytest
import redis

PROCESSES = 4


@dataclass
class Cluster:
    leader_pid: int
    # The address of a follower, or of a gateway, which prefers the leader.
    url: str


@pytest.fixture
def cluster(url):
    """Finds the current roles. The test must kill the leader, and this fixture restarts it afterwards."""
    if "PAXOSCTL" not in os.environ:
        pytest.skip("redis-server has no leader")
    # A gateway rejects CLUSTER.
    node = redis.Redis("127.0.0.1", int(os.environ["COMPAT_NODE_PORT"]))
    nodes = node.execute_command("CLUSTER", "SLOTS")[0][2:]
    leader_url, follower_url, *_ = [f"redis://{host.decode()}:{port}" for host, port, *_ in nodes]
    leader = redis.Redis.from_url(leader_url)
    pid = leader.info("server")["process_id"]
    yield Cluster(pid, url if os.environ.get("COMPAT_GATEWAY") else follower_url)
    subprocess.run([os.environ["PAXOSCTL"], "start"], check=True)
    assert leader.info("server")["process_id"] != pid, "the test did not kill the leader"


def run_in_processes(work):
    """Calls `work` in all processes at the same time, and fails if it fails in one of them."""
    context = multiprocessing.get_context("fork")
    start = context.Barrier(PROCESSES)

    def wait_and_work():
        start.wait()
        work()

    processes = [context.Process(target=wait_and_work, daemon=True) for _ in range(PROCESSES)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    assert [process.exitcode for process in processes] == [0] * PROCESSES


@pytest.mark.usefixtures("django_caches")
def test_incr_through_failover(cluster):
    from django_redis.cache import RedisCache

    cache = RedisCache(cluster.url, {})
    cache.set("counter", 0, None)

    def work():
        for _ in range(200):
            if cache.incr("counter") == 300:
                os.kill(cluster.leader_pid, signal.SIGKILL)

    run_in_processes(work)
    assert cache.get("counter") == 800


def test_lock_through_failover(cluster, tmp_path):
    client = redis.Redis.from_url(cluster.url)
    # The file system verifies mutual exclusion: `mkdir` fails while another process holds the lock.
    held = tmp_path / "held"

    def work():
        for _ in range(50):
            with client.lock("lock", timeout=600, sleep=0.001, blocking_timeout=60):
                held.mkdir()
                turn = int(client.get("turns") or 0) + 1
                if turn == 70:
                    os.kill(cluster.leader_pid, signal.SIGKILL)
                client.set("turns", turn)
                held.rmdir()

    run_in_processes(work)
    assert client.get("turns") == b"200"
