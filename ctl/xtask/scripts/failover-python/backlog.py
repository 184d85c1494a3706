"""Outages that hit Sidekiq's workers while they are working off a backlog."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from functools import partial

from clients import CLIENTS_DIR
from experiment import Round
from processes import Failure, Process, wait_until
from store import Store

JOB_COUNT = 5000
# A worker gives up on its pop during the first outage, and the gateway closes the workers during the second.
OUTAGES_SECONDS = [9, 30]


def faults() -> list[tuple[str, Callable[[Store], None]]]:
    return [(f"followers frozen, {seconds} s", partial(_freeze_followers, seconds)) for seconds in OUTAGES_SECONDS]


def violations(rounds: list[Round]) -> Iterator[str]:
    """Workers see errors, but each job runs exactly once."""
    for round in rounds:
        impact = round.impact["sidekiq"]
        if impact.lost or impact.twice or impact.stuck or impact.crashed:
            yield f"{round.fault}: sidekiq: {impact.counts()}"


def _freeze_followers(seconds: int, store: Store) -> None:
    leader = store.wait_for_leader()
    followers = [host for host in store.voters if host != leader]
    # A producer would retry its push, which could then run twice.
    with store.witness.producers_paused():
        started_at = time.monotonic()

        def executed_count() -> int:
            return sum(event.kind == "executed" and event.time > started_at for event in store.witness.events())

        environment = {**os.environ, **store.addresses_for_clients(), "PASSWORD": store.password}
        environment |= {"WITNESS": str(store.witness.path), "LIBRARY": "sidekiq", "CLIENT": "backlog"}
        command = ["ruby", "sidekiq_jobs.rb", str(JOB_COUNT)]
        producer = Process(command, store.directory / "sidekiq-backlog.log", cwd=CLIENTS_DIR, env=environment)
        wait_until("the workers have begun the backlog", lambda: executed_count() > 20)
        for host in followers:
            store.send_signal(host, signal.SIGSTOP)
        time.sleep(seconds)
        if producer.poll() != 0 or executed_count() >= JOB_COUNT:
            raise Failure("the fault had no effect: there was no backlog; see sidekiq-backlog.log")
        for host in followers:
            store.send_signal(host, signal.SIGCONT)
