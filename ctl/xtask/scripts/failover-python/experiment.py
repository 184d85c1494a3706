"""Injects a series of faults into a store while all clients are running, and measures the impact."""

import time
from collections import Counter
from contextlib import closing
from dataclasses import dataclass, field, replace
from itertools import pairwise

from clients import QUEUES, WRITERS, Clients
from processes import Failure, happens_within, wait_until
from slowness import Slowdown


@dataclass
class Impact:
    """The impact of one fault on one library."""

    # Jobs that were acknowledged to the producer, but never executed. For a writer: missing elements.
    lost: int = 0
    # Jobs that were executed more than once. For `lock`: turn numbers that two holders both used.
    # For a writer: repeated elements.
    twice: int = 0
    # Clients that kept running but stopped making progress.
    stuck: int = 0
    # Clients that exited on their own at least once.
    crashed: int = 0
    # How often each error reached the application or its log.
    errors: Counter = field(default_factory=Counter)
    # Failed requests that redis-py retried without raising an error. Celery and Sidekiq do not report retries.
    # With a gateway, `Round.closed` reveals them for all libraries.
    retries: int = 0
    # The longest time between two executed jobs, in seconds.
    pause: float = 0

    def counts(self):
        """Formats the nonzero counts as a string."""
        names = ["lost", "twice", "stuck", "crashed", "retries"]
        counts = {name: getattr(self, name) for name in names} | {"errors": self.errors.total()}
        return ", ".join(f"{name} {count}" for name, count in counts.items() if count)


@dataclass
class Round:
    """One fault, and the time until all clients are working again."""

    fault: str
    started_at: float
    ended: float
    # The impact on each library.
    impact: dict
    # Only the faults in slowness.py measure this.
    slowdown: Slowdown | None
    # Client connections that the gateway closed. Libraries can hide this by reconnecting.
    closed: int = 0
    # Executed writes whose replies the gateway recovered from another node. A plain proxy would execute them twice.
    recovered: int = 0

    def pause(self):
        return max(impact.pause for impact in self.impact.values())


def run(store, faults, libraries):
    """Returns a `Round` for each fault."""
    witness = store.witness
    with closing(store):
        store.create()
        store.settle()
        with closing(Clients(libraries, store, witness)) as clients:
            clients.wait_for_success(clients.all)
            store.add_idle_clients()
            rounds = []
            counted = Counter()
            for name, fault in faults:
                round = _run_round(store, clients, libraries, name, fault)
                added = Counter(store.counters()) - counted
                counted += added
                rounds.append(replace(round, **added))
            clients.stop_producers()
            time.sleep(store.recovery_seconds)
            wait_until("the workers have emptied the queues", lambda: are_queues_idle(witness))
        leader = store.connect(store.wait_for_leader())
        written = {name: Counter(map(int, leader.lrange(name, 0, -1))) for name in WRITERS}
    for library in libraries:
        events = [event for event in witness.events() if event.library == library]
        _count(rounds, library, events, written.get(library))
    return rounds


def _run_round(store, clients, libraries, name, fault):
    _wait_for_empty_queues(clients.witness, libraries)
    print(f"  {name}", flush=True)
    impact = {library: Impact() for library in libraries}
    started_at = time.monotonic()
    slowdown = fault(store)
    store.settle()
    for client in clients.replace_stuck():
        impact[client.library].stuck += 1
    for client in clients.all:
        if client.exited_at > started_at:
            impact[client.library].crashed += 1
    return Round(name, started_at, time.monotonic(), impact, slowdown)


def _wait_for_empty_queues(witness, libraries):
    """Waits until each queue has executed a job that was sent after this call. A fault would have more
    impact on workers that are still catching up."""
    started_at = time.monotonic()

    def lagging():
        recent = [event for event in witness.events() if event.time > started_at]
        sent = {(event.library, event.detail) for event in recent if event.kind == "acknowledged"}
        done = {(event.library, event.detail) for event in recent if event.kind == "executed"}
        caught_up = {library for library, _job in sent & done}
        return [library for library in libraries if library in QUEUES and library not in caught_up]

    if not happens_within(60, lambda: not lagging()):
        raise Failure(f"the workers of {', '.join(lagging())} are not catching up; select fewer libraries")


def are_queues_idle(witness):
    return not any(library in QUEUES for library, _client in witness.working_since(time.monotonic() - 2))


def _count(rounds, library, events, written):
    def impact_at(moment):
        """Events before the first fault are attributed to it, so that none are hidden."""
        begun = [round for round in rounds if round.started_at <= moment]
        return (begun[-1] if begun else rounds[0]).impact[library]

    executions = {}
    for event in events:
        if event.kind == "executed":
            executions.setdefault(event.detail, []).append(event.time)
        elif event.kind == "error":
            impact_at(event.time).errors[event.detail] += 1
        elif event.kind == "retry":
            impact_at(event.time).retries += 1

    for times in executions.values():
        if len(times) > 1:
            impact_at(times[0]).twice += 1

    acknowledgements = [event for event in events if event.kind == "acknowledged"]
    found = written if library in WRITERS else executions
    for event in acknowledgements:
        if event.detail not in found:
            impact_at(event.time).lost += 1
        elif library in WRITERS and written[event.detail] > 1:
            impact_at(event.time).twice += 1

    progress = "acknowledged" if library in WRITERS else "executed"
    times = sorted(event.time for event in events if event.kind == progress)
    for earlier, later in pairwise(times):
        if rounds[0].started_at < later < rounds[-1].ended:
            impact = impact_at(later)
            impact.pause = max(impact.pause, later - earlier)
