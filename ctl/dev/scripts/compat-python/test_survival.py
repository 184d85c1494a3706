"""Four processes use a library at a follower, and one of them kills the leader with SIGKILL."""

import multiprocessing
import os
import signal
import subprocess

import pytest
import redis

PROCESSES = 4


@pytest.fixture
def leader_pid(client, port):
    """The process of the leader. The test must kill it. Afterwards, the fixture starts it again."""
    if "PAXOSCTL" not in os.environ:
        pytest.skip("redis-server has no leader")
    leader_host, leader_port, *_ = client.execute_command("CLUSTER", "SLOTS")[0][2]
    assert leader_port != port, "the clients must be at a follower"
    leader = redis.Redis(leader_host, leader_port)
    pid = leader.info("server")["process_id"]
    yield pid
    subprocess.run([os.environ["PAXOSCTL"], "start"], check=True)
    assert leader.info("server")["process_id"] != pid, "the test has not killed the leader"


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


def test_incr_through_failover(django_caches, leader_pid):
    cache = django_caches["django-redis"]
    cache.set("counter", 0, None)

    def work():
        for _ in range(200):
            if cache.incr("counter") == 300:
                os.kill(leader_pid, signal.SIGKILL)

    run_in_processes(work)
    assert cache.get("counter") == 800


def test_lock_through_failover(client, leader_pid, tmp_path):
    # The file system is the witness: `mkdir` fails while another holder has the folder.
    held = tmp_path / "held"

    def work():
        for _ in range(50):
            with client.lock("lock", timeout=600, sleep=0.001, blocking_timeout=60):
                held.mkdir()
                turn = int(client.get("turns") or 0) + 1
                if turn == 70:
                    os.kill(leader_pid, signal.SIGKILL)
                client.set("turns", turn)
                held.rmdir()

    run_in_processes(work)
    assert client.get("turns") == b"200"
