"""Runs the same programs at this cluster, at Redis and at Valkey, under the same faults.

Without --check, it prints a table of the damage. With --check, it tests the promises of this cluster,
and fails if one is broken. NAME selects stores, faults and libraries. If no store is named, all run,
and the same holds for faults and libraries.
"""

import argparse
import math
import os
import shutil
import sys
from pathlib import Path

import experiment
import faults
import network
import promises
import report
import sentinel
from clients import LIBRARIES
from cluster import Cluster
from gateway import ClusterWithGateway
from network import VOTERS
from processes import Failure, exit_on_signals
from sentinel import RedisWithSentinel

STORES = {
    "gateway": "this cluster, with a gateway",
    "follower": "this cluster, at a follower",
    "sentinel": "this cluster, with Sentinel",
    "redis": "Redis with Sentinel",
    "valkey": "Valkey with Sentinel",
}
FAULTS = {
    "kill": ("leader killed", faults.kill_leader),
    "partition": ("partition, then kill", faults.partition_then_kill),
    "planned": ("planned fail-over", faults.planned_failover),
    "restart": ("rolling restart", faults.rolling_restart),
    "own": ("clients' node killed", faults.kill_node_of_clients),
}
# These run only if their program is on the PATH.
OPTIONAL = {"valkey": "valkey-server", "sidekiq": "sidekiq"}


class Run:
    def __init__(self, arguments):
        self.folder = arguments.folder
        self.programs = arguments.programs.resolve()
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

    def store(self, name):
        folder = self.folder / name
        if name == "redis":
            return RedisWithSentinel(folder, "redis-server")
        if name == "valkey":
            return RedisWithSentinel(folder, "valkey-server", ["COORDINATED"])
        if name == "gateway":
            return ClusterWithGateway(folder, self.programs, self.idle_count)
        return Cluster(folder, self.programs, VOTERS[1] if name == "follower" else None)

    def experiment(self, name, faults):
        store = self.store(name)
        print(STORES[name], flush=True)
        if isinstance(store, RedisWithSentinel):
            print(f"  {sentinel.describe(store.program)}")
        # Without a gateway, a client must not repeat a write.
        libraries = [library for library in self.libraries if name == "gateway" or library != "impatient"]
        rounds = experiment.run(store, faults, libraries)
        report.print_details(rounds)
        return rounds

    def compare(self):
        chosen = [FAULTS[name] for name in self.selected(FAULTS)]
        stores = self.selected(STORES)
        results = {name: self.experiment(name, chosen) for name in stores}
        rows = []
        for number, (fault, _function) in enumerate(chosen):
            rows += [(fault, STORES[name], [rounds[number]]) for name, rounds in results.items()]
        report.print_table(rows)

    def check(self, count, is_strict):
        if any(name in [*FAULTS, "redis", "valkey"] for name in self.names):
            raise Failure("the check has its own faults and stores; select libraries, gateway, follower or sentinel")
        rows = []
        broken = []
        for name in self.selected(["gateway", "follower", "sentinel"]):
            if name == "gateway":
                rounds = self.experiment(name, faults.of_node_in_use(count))
                for fault in dict.fromkeys(round.fault for round in rounds):
                    alike = [round for round in rounds if round.fault == fault]
                    rows.append((f"{fault}: {len(alike)}", STORES[name], alike))
                long_pauses = list(promises.short_pauses(rounds))
                report.print_pauses(rounds, long_pauses)
                texts = [*promises.no_damage(rounds), *(long_pauses if is_strict else [])]
            elif name == "sentinel":
                rounds = self.experiment(name, [FAULTS["kill"]] * math.ceil(count / 4))
                rows.append((f"leaders killed: {len(rounds)}", STORES[name], rounds))
                texts = promises.with_sentinel(rounds)
            else:
                rounds = self.experiment(name, faults.of_other_nodes(count))
                rows.append((f"other nodes failed: {count}", STORES[name], rounds))
                texts = promises.no_damage(rounds)
            broken += [f"{STORES[name]}: {text}" for text in texts]
        report.print_table(rows)
        if broken:
            raise Failure("\n  ".join(["promises are broken:", *broken]))
        print("the check has passed")


def main():
    known = [*STORES, *FAULTS, *LIBRARIES]
    parser = argparse.ArgumentParser(prog="failover", description=__doc__)
    parser.add_argument("folder", type=Path, help="for data and logs; its former content is removed")
    parser.add_argument("programs", type=Path, help="the folder with paxosctl, paxos-host and paxos-node")
    parser.add_argument("--check", action="store_true")
    parser.add_argument("--strict", action="store_true", help="also fail after a long pause with a gateway")
    parser.add_argument("--faults", type=int, default=30, help="for each store of the check; Sentinel gets a quarter")
    parser.add_argument("--idle", type=int, default=1000, help="idle clients at the gateway of the check")
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(known))
    arguments = parser.parse_intermixed_args()
    if arguments.faults < 1:
        sys.exit(f"error: FAULTS is {arguments.faults}, but must be at least 1")
    for name in arguments.names:
        if name not in known:
            sys.exit(f"error: {name} is not one of: {' '.join(known)}")

    if os.getpid() != 1:
        sys.exit("error: this program changes the network, so it needs its own namespaces; run `make failover`")
    # The first process of a namespace would ignore a signal without a handler.
    exit_on_signals()
    shutil.rmtree(arguments.folder, ignore_errors=True)
    arguments.folder.mkdir()
    try:
        run = Run(arguments)
        network.create()
        if arguments.check:
            run.check(arguments.faults, arguments.strict)
        else:
            run.compare()
    except Failure as failure:
        sys.exit(f"error: {failure}\nthe logs are in {arguments.folder}")
    finally:
        for data in arguments.folder.glob("*/n?/"):
            shutil.rmtree(data)


if __name__ == "__main__":
    main()
