"""Faults that slow the leader down without killing it. Each measures the cost to clients behind a gateway."""

import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import network
import redis
from processes import Failure

CLIENT_COUNT = 5
# Each paced client sleeps this long after each write.
INTERVAL_SECONDS = 0.01
HEALTHY_SECONDS = 8
SLOW_SECONDS = 20
# Measurement of the second rate starts this long after the fault is injected.
REACTION_SECONDS = 10
CPU_PERIOD_MICROSECONDS = 100_000


@dataclass
class Slowdown:
    # Writes per second, summed over all paced clients.
    rate_before: float = 0
    rate_after: float = 0
    # Seconds until the slow node stopped being the leader. None if it was still the leader at the end.
    leader_moved: float | None = None
    # The same for the node to which the gateway sends the most bytes.
    gateway_moved: float | None = None


def delay_leader(store):
    return _measure(store, lambda host: network.delayed(host, 0.025, store.directory / "delay.log"))


def starve_leader(store):
    return _measure(store, lambda host: _throttled(store.node_pid(host), percent=2))


def lose_packets(store):
    return _measure(store, lambda host: network.lossy(host, percent=20))


def _measure(store, slow_down):
    leader = store.wait_for_leader()
    with _paced_clients(store) as replies:
        time.sleep(HEALTHY_SECONDS)
        if store.wait_for_leader() != leader:
            raise Failure("the leader changed without a fault")
        healthy_until = time.monotonic()
        with slow_down(leader):
            started_at = time.monotonic()
            slowdown = _watch_moves(store, leader, started_at)
    slowdown.rate_before = _rate(replies, healthy_until - HEALTHY_SECONDS, healthy_until)
    slowdown.rate_after = _rate(replies, started_at + REACTION_SECONDS, started_at + SLOW_SECONDS)
    return slowdown


def _rate(times, start, end):
    return sum(start <= moment < end for moment in times) / (end - start)


def _watch_moves(store, slow_host, started_at):
    slowdown = Slowdown()
    observer = next(host for host in store.voters if host != slow_host)
    with network.metered(store.voters) as busiest:
        while time.monotonic() < started_at + SLOW_SECONDS:
            time.sleep(0.5)
            seconds = time.monotonic() - started_at
            leader = store.leader_according_to(observer)
            if leader == slow_host:
                slowdown.leader_moved = None
            elif leader and slowdown.leader_moved is None:
                slowdown.leader_moved = seconds
            if busiest() == slow_host:
                slowdown.gateway_moved = None
            elif slowdown.gateway_moved is None:
                slowdown.gateway_moved = seconds
    return slowdown


@contextmanager
def _paced_clients(store):
    """Yields a growing list with the time of each reply."""
    replies = []
    ended = threading.Event()

    def write():
        with store.connect_to_gateway() as client:
            while not ended.wait(INTERVAL_SECONDS):
                try:
                    client.incr("paced")
                except redis.RedisError as error:
                    raise Failure(f"a paced client got an error: {error}") from error
                replies.append(time.monotonic())

    with ThreadPoolExecutor(CLIENT_COUNT) as pool:
        writers = [pool.submit(write) for _ in range(CLIENT_COUNT)]
        try:
            yield replies
        finally:
            ended.set()
        for writer in writers:
            writer.result()


@contextmanager
def _throttled(pid, percent):
    """Limits a process to a fraction of one core, using cgroup v1 or v2."""
    quota = CPU_PERIOD_MICROSECONDS * percent // 100
    if Path("/sys/fs/cgroup/cpu/cpu.cfs_quota_us").exists():
        root, controller = Path("/sys/fs/cgroup/cpu"), "cpu"
        limits = {"cpu.cfs_period_us": CPU_PERIOD_MICROSECONDS, "cpu.cfs_quota_us": quota}
    else:
        root, controller = Path("/sys/fs/cgroup"), ""
        limits = {"cpu.max": f"{quota} {CPU_PERIOD_MICROSECONDS}"}
    memberships = [line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines()]
    previous = next(root / path[1:] for _id, names, path in memberships if controller in names.split(","))
    group = Path(tempfile.mkdtemp(prefix="paxos-failover-", dir=root))
    try:
        for name, value in limits.items():
            if not (group / name).exists():
                raise Failure(f"{root} has no CPU controller; select faults other than `starved`")
            (group / name).write_text(str(value))
        (group / "cgroup.procs").write_text(str(pid))
        yield
        if "nr_throttled 0" in (group / "cpu.stat").read_text().splitlines():
            raise Failure("the fault had no effect: the node never reached its limit")
    finally:
        for member in (group / "cgroup.procs").read_text().split():
            (previous / "cgroup.procs").write_text(member)
        group.rmdir()
