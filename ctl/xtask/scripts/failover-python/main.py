"""Runs the same clients against this cluster, Redis and Valkey, under the same faults.

Without --check, it prints a table of each fault's impact. With --check, it tests this cluster's guarantees
and fails if any is violated. NAME selects stores, faults and libraries. If no store is named, all stores run,
and likewise for faults and libraries.
"""

import argparse
import math
import os
import shutil
import sys
from pathlib import Path

import backlog
import experiment
import faults
import network
import promises
import report
import sentinel
import slowness
from clients import LIBRARIES
from cluster import Cluster
from gateway import ClusterWithGateway
from network import VOTERS
from processes import Failure, exit_on_signals
from sentinel import RedisWithSentinel
from single import SingleRedis

STORES = {
    "gateway": "this cluster, with a gateway",
    "follower": "this cluster, via a follower",
    "sentinel": "this cluster, with Sentinel",
    "redis": "Redis with Sentinel",
    "valkey": "Valkey with Sentinel",
    "single": "one Redis",
}
FAULTS = {
    "kill": ("leader killed", faults.kill_leader),
    "partition": ("partition, then kill", faults.partition_then_kill),
    "planned": ("planned failover", faults.planned_failover),
    "restart": ("rolling restart", faults.rolling_restart),
    "own": ("clients' node killed", faults.kill_node_of_clients),
    "delayed": ("leader delayed by 25 ms", slowness.delay_leader),
    "starved": ("leader at 2 % of a core", slowness.starve_leader),
    "lossy": ("20 % loss to the leader", slowness.lose_packets),
    "outage": ("no quorum, busy workers", faults.outage),
    "idle-outage": ("no quorum, idle workers", faults.outage_with_idle_workers),
    "update": ("gateway upgraded", faults.upgrade_gateway),
}
# Series of faults that run on a single installation, and the stores they apply to. Nodes and gateways remember
# a slow node, so each slowdown fault gets a fresh installation.
SERIES = [
    (["kill", "partition", "planned", "restart", "own"], ["gateway", "follower", "sentinel", "redis", "valkey"]),
    (["delayed"], ["gateway"]),
    (["starved"], ["gateway"]),
    (["lossy"], ["gateway"]),
    (["outage", "idle-outage"], ["gateway", "single"]),
    (["update"], ["gateway"]),
]
# These run only if their binary is on the PATH.
OPTIONAL = {"valkey": "valkey-server", "sidekiq": "sidekiq"}


class Run:
    def __init__(self, arguments):
        self.directory = arguments.directory
        self.bin_dir = arguments.bin_dir.resolve()
        self.names = arguments.names
        self.libraries = self.selected(LIBRARIES)
        self.idle_count = arguments.idle if arguments.check else 0

    def selected(self, known):
        named = [name for name in known if name in self.names]
        available = []
        for name in named or known:
            if name not in OPTIONAL or shutil.which(OPTIONAL[name]):
                available.append(name)
            elif named:
                raise Failure(f"{name} is selected, but {OPTIONAL[name]} is not on the PATH")
            else:
                print(f"skipped: {name}, because {OPTIONAL[name]} is not on the PATH")
        return available

    def store(self, name, directory):
        if name == "single":
            return SingleRedis(directory)
        if name == "redis":
            return RedisWithSentinel(directory, "redis-server")
        if name == "valkey":
            return RedisWithSentinel(directory, "valkey-server", ["COORDINATED"])
        if name == "gateway":
            return ClusterWithGateway(directory, self.bin_dir, self.idle_count)
        return Cluster(directory, self.bin_dir, VOTERS[1] if name == "follower" else None)

    def experiment(self, name, faults, series="check", only=None):
        store = self.store(name, self.directory / f"{name}-{series}")
        print(STORES[name], flush=True)
        if isinstance(store, RedisWithSentinel):
            print(f"  {sentinel.describe(store.binary)}")
        # These two writers need a single address that always reaches the data.
        unfit = [] if name in ["gateway", "single"] else ["impatient", "newcomer"]
        libraries = [library for library in only or self.libraries if library not in unfit]
        rounds = experiment.run(store, faults, libraries)
        report.print_details(rounds)
        return rounds

    def compare(self):
        selected = [*self.selected(FAULTS), *self.selected(STORES)]
        rows = []
        for series, stores in SERIES:
            chosen = [FAULTS[name] for name in series if name in selected]
            if not chosen:
                continue
            results = {name: self.experiment(name, chosen, series[0]) for name in stores if name in selected}
            for number, (fault, _function) in enumerate(chosen):
                rows += [(fault, STORES[name], [rounds[number]]) for name, rounds in results.items()]
        if not rows:
            raise Failure("the selected stores support none of the selected faults; add `gateway`, which supports all")
        report.print_table(rows)
        report.print_slowdowns(rounds[0] for _fault, _store, rounds in rows)

    def check(self, count, is_strict):
        if any(name in [*FAULTS, "redis", "valkey", "single"] for name in self.names):
            raise Failure("the check has its own faults and stores; select libraries, gateway, follower or sentinel")
        rows = []
        broken = []
        for name in self.selected(["gateway", "follower", "sentinel"]):
            if name == "gateway":
                rounds = self.experiment(name, [*faults.of_node_in_use(count), FAULTS["update"]])
                for fault in dict.fromkeys(round.fault for round in rounds):
                    alike = [round for round in rounds if round.fault == fault]
                    rows.append((f"{fault}: {len(alike)}", STORES[name], alike))
                long_pauses = list(promises.short_pauses(rounds))
                report.print_pauses(rounds, long_pauses)
                violations = [*promises.no_impact(rounds), *(long_pauses if is_strict else [])]
                if "sidekiq" in self.libraries:
                    rounds = self.experiment(name, backlog.faults(), "backlog", only=["sidekiq"])
                    rows += [(round.fault, STORES[name], [round]) for round in rounds]
                    violations += backlog.violations(rounds)
            elif name == "sentinel":
                rounds = self.experiment(name, [FAULTS["kill"]] * math.ceil(count / 4))
                rows.append((f"leaders killed: {len(rounds)}", STORES[name], rounds))
                violations = promises.with_sentinel(rounds)
            else:
                rounds = self.experiment(name, faults.of_other_nodes(count))
                rows.append((f"other nodes failed: {count}", STORES[name], rounds))
                violations = promises.no_impact(rounds)
            broken += [f"{STORES[name]}: {text}" for text in violations]
        report.print_table(rows)
        if broken:
            raise Failure("\n  ".join(["guarantees were violated:", *broken]))
        print("the check passed")


def main():
    known = [*STORES, *FAULTS, *LIBRARIES]
    parser = argparse.ArgumentParser(prog="failover", description=__doc__)
    parser.add_argument("directory", type=Path, help="for data and logs; existing content is deleted")
    parser.add_argument("bin_dir", type=Path, help="the directory with paxosctl, paxos-host and paxos-node")
    parser.add_argument("--check", action="store_true")
    parser.add_argument("--strict", action="store_true", help="also fail after a long pause with a gateway")
    parser.add_argument("--faults", type=int, default=30, help="faults per store for --check; Sentinel gets a quarter")
    parser.add_argument("--idle", type=int, default=1000, help="idle gateway clients for --check")
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(known))
    arguments = parser.parse_intermixed_args()
    if arguments.faults < 1:
        sys.exit(f"error: FAULTS is {arguments.faults}, but must be at least 1")
    for name in arguments.names:
        if name not in known:
            sys.exit(f"error: {name} is not one of: {' '.join(known)}")

    if os.getpid() != 1:
        sys.exit("error: this script changes the network, so it needs its own namespaces; run `cargo xtask failover`")
    # PID 1 of a namespace ignores signals that have no handler.
    exit_on_signals()
    shutil.rmtree(arguments.directory, ignore_errors=True)
    arguments.directory.mkdir()
    try:
        run = Run(arguments)
        network.create()
        if arguments.check:
            run.check(arguments.faults, arguments.strict)
        else:
            run.compare()
    except Failure as failure:
        sys.exit(f"error: {failure}\nthe logs are in {arguments.directory}")
    finally:
        for data in arguments.directory.glob("*/n?/"):
            shutil.rmtree(data)


if __name__ == "__main__":
    main()
