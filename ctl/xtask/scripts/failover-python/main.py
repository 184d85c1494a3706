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
import sickness
from clients import LIBRARIES
from cluster import Cluster
from gateway import ClusterWithGateway
from network import VOTERS
from processes import Failure, exit_on_signals
from sentinel import RedisWithSentinel
from single import SingleRedis

STORES = {
    "gateway": "this cluster, with a gateway",
    "follower": "this cluster, at a follower",
    "sentinel": "this cluster, with Sentinel",
    "redis": "Redis with Sentinel",
    "valkey": "Valkey with Sentinel",
    "single": "one Redis",
}
FAULTS = {
    "kill": ("leader killed", faults.kill_leader),
    "partition": ("partition, then kill", faults.partition_then_kill),
    "planned": ("planned fail-over", faults.planned_failover),
    "restart": ("rolling restart", faults.rolling_restart),
    "own": ("clients' node killed", faults.kill_node_of_clients),
    "delayed": ("leader delayed by 25 ms", sickness.delay_leader),
    "starved": ("leader at 2 % of a core", sickness.starve_leader),
    "lossy": ("20 % loss to the leader", sickness.lose_packets),
    "outage": ("no quorum, busy workers", faults.outage),
    "idle-outage": ("no quorum, idle workers", faults.outage_with_idle_workers),
    "update": ("gateway updated", faults.update_gateway),
}
# The faults that follow each other in one installation, and their stores. Nodes and gateways remember
# a sick node, so each sickness gets a new installation.
SERIES = [
    (["kill", "partition", "planned", "restart", "own"], ["gateway", "follower", "sentinel", "redis", "valkey"]),
    (["delayed"], ["gateway"]),
    (["starved"], ["gateway"]),
    (["lossy"], ["gateway"]),
    (["outage", "idle-outage"], ["gateway", "single"]),
    (["update"], ["gateway"]),
]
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

    def store(self, name, folder):
        if name == "single":
            return SingleRedis(folder)
        if name == "redis":
            return RedisWithSentinel(folder, "redis-server")
        if name == "valkey":
            return RedisWithSentinel(folder, "valkey-server", ["COORDINATED"])
        if name == "gateway":
            return ClusterWithGateway(folder, self.programs, self.idle_count)
        return Cluster(folder, self.programs, VOTERS[1] if name == "follower" else None)

    def experiment(self, name, faults, series="check"):
        store = self.store(name, self.folder / f"{name}-{series}")
        print(STORES[name], flush=True)
        if isinstance(store, RedisWithSentinel):
            print(f"  {sentinel.describe(store.program)}")
        # These two writers need one address that always leads to the data.
        unfit = [] if name in ["gateway", "single"] else ["impatient", "newcomer"]
        libraries = [library for library in self.libraries if library not in unfit]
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
            raise Failure("the selected stores have none of the selected faults; add `gateway`, which has all")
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
        sys.exit("error: this program changes the network, so it needs its own namespaces; run `cargo xtask failover`")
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
