"""The faults. Each function injects one fault into a healthy store, and then repairs it.

A fault that has no effect aborts the run: a leader must be replaced, a killed server must have been
running, a frozen one must not respond, and a filter must have dropped packets.
"""

import itertools
import signal
import time
from contextlib import contextmanager
from functools import partial

import network
from experiment import are_queues_idle
from processes import Failure, wait_until

# A failed server stays down this long after it is replaced as leader. This exceeds the guaranteed maximum pause,
# so the server's return cannot be the reason that work resumes in time.
DOWN_SECONDS = 3
# Longer than the 15 s for which a gateway holds a request.
OUTAGE_SECONDS = 20
# The name of the fault after which the gateway guarantees a shorter pause.
KILLED = "node in use killed"


def kill_leader(store):
    _fail(store, _killed, store.wait_for_leader())


def partition_then_kill(store):
    """Partitions the leader from the other hosts and kills it half a second later. Clients can reach it until then."""
    leader = store.wait_for_leader()
    with network.partitioned(leader):
        time.sleep(0.5)
        store.stop(leader)
        network.discard_unsent(leader)
    _stay_down(store, leader, was_leader=True)
    store.start(leader)


def planned_failover(store):
    store.transfer_leadership()


def rolling_restart(store):
    """Restarts the followers, then transfers leadership and restarts the old leader."""
    leader = store.wait_for_leader()
    for host in sorted(store.voters, key=lambda host: host == leader):
        if host == store.wait_for_leader():
            store.transfer_leadership()
        store.stop(host, signal.SIGTERM)
        store.start(host)
        wait_until("all servers are healthy", store.is_healthy)


def kill_node_of_clients(store):
    """The server executes the clients' last requests, but dies before the replies reach them."""
    host = store.host_of_clients()
    was_leader = host == store.wait_for_leader()
    with network.replies_dropped(host):
        time.sleep(0.3)
        store.stop(host)
        network.discard_unsent(host)
    _stay_down(store, host, was_leader)
    store.start(host)


def outage(store):
    """Kills a majority of the servers. The leader survives, unless it is the only server."""
    leader = store.wait_for_leader()
    victims = [host for host in store.voters if host != leader] or [leader]
    for host in victims:
        store.stop(host)
    time.sleep(OUTAGE_SECONDS)
    if store.witness.working_since(time.monotonic() - OUTAGE_SECONDS / 2):
        raise Failure("the fault had no effect: clients made progress without a majority")
    for host in victims:
        store.start(host)


def outage_with_idle_workers(store):
    with store.witness.producers_paused():
        wait_until("the workers have emptied the queues", lambda: are_queues_idle(store.witness))
        outage(store)
        store.settle()


def upgrade_gateway(store):
    store.upgrade_gateway()
    time.sleep(DOWN_SECONDS)


def of_other_nodes(count):
    """Returns (name, fault) pairs that spare the clients' node. Three out of four hit the leader."""
    kinds = {"killed": _killed, "frozen": _frozen, "partitioned": _partitioned}
    victims = ["leader", "leader", "leader", "follower"]
    pairs = itertools.islice(zip(itertools.cycle(kinds), itertools.cycle(victims)), count)
    return [(f"{victim} {kind}", partial(_fail_other_node, kinds[kind], victim == "leader")) for kind, victim in pairs]


def of_node_in_use(count):
    """Returns (name, fault) pairs for the node that the gateway uses, cycling through kills, freezes and partitions.
    Two operator commands come in the middle, so that later faults can hit the new member."""
    cuts = {
        "its replies dropped": lambda _store, host: network.replies_dropped(host),
        "partitioned": _partitioned,
        "fully isolated": lambda _store, host: network.unplugged(host),
    }
    kinds = []
    for cut in cuts.items():
        kinds += [(KILLED, _killed), ("node in use frozen", _frozen), cut]
    chosen = itertools.islice(itertools.cycle(kinds), count)
    faults = [(name, partial(_fail_node_in_use, failed)) for name, failed in chosen]
    commands = [
        ("paxosctl restart", lambda store: store.restart()),
        ("member replace", lambda store: store.replace(store.host_of_clients())),
    ]
    return faults[: count // 2] + commands + faults[count // 2 :]


def _fail_node_in_use(failed, store):
    host = store.host_of_clients()
    with failed(store, host):
        time.sleep(DOWN_SECONDS)
        store.wait_for_reroute(host)


def _fail_other_node(failed, hits_leader, store):
    leader = store.wait_for_leader()
    follower = next(host for host in store.voters if host not in [leader, store.fixed_host])
    _fail(store, failed, leader if hits_leader else follower)


def _fail(store, failed, host):
    was_leader = host == store.wait_for_leader()
    with failed(store, host):
        _stay_down(store, host, was_leader)


def _stay_down(store, host, was_leader):
    if was_leader:
        store.wait_for_leader(other_than=host)
    time.sleep(DOWN_SECONDS)


@contextmanager
def _killed(store, host):
    store.stop(host)
    yield
    store.start(host)


@contextmanager
def _frozen(store, host):
    store.send_signal(host, signal.SIGSTOP)
    yield
    if store.leader_according_to(host):
        raise Failure(f"the fault had no effect: {host.name} responds although it is frozen")
    store.send_signal(host, signal.SIGCONT)


def _partitioned(_store, host):
    return network.partitioned(host)
