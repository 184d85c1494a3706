"""Tests and measures `paxosctl import` and `paxosctl export` while programs run.

The name of a server moves job queues from this server into a cluster, and back. `redis` is the
redis-server on the PATH. `speed` is the benchmark. Without a NAME, all run.
"""

import argparse
import shutil
import sys
from pathlib import Path

import queues
import speed
from processes import Failure, exit_on_signals
from servers import Setup

NAMES = ["redis", "redis-8.8", "valkey-9", "speed"]
SIZE_MIN = 1000


def main():
    parser = argparse.ArgumentParser(prog="move", description=__doc__)
    parser.add_argument("folder", type=Path, help="for data and logs; its former content is removed")
    parser.add_argument("programs", type=Path, help="the folder with paxosctl and paxos-node")
    parser.add_argument("--jobs", type=int, default=50_000, help="the backlog of each library")
    parser.add_argument("--keys", type=int, default=1_000_000, help="for the benchmark")
    parser.add_argument("--base-port", type=int, default=24379, help="the first of 31 ports")
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(NAMES))
    arguments = parser.parse_intermixed_args()
    if min(arguments.jobs, arguments.keys) < SIZE_MIN:
        sys.exit(f"error: JOBS and KEYS must be at least {SIZE_MIN}")
    for name in arguments.names:
        if name not in NAMES:
            sys.exit(f"error: {name} is not one of: {' '.join(NAMES)}")

    exit_on_signals()
    shutil.rmtree(arguments.folder, ignore_errors=True)
    for name in dict.fromkeys(arguments.names or NAMES):
        setup = Setup(arguments.folder / name, arguments.programs.resolve(), arguments.base_port)
        setup.folder.mkdir(parents=True)
        try:
            if name == "speed":
                speed.measure(setup, arguments.keys)
            else:
                queues.move_in_and_out(setup, name, arguments.jobs)
        except Failure as failure:
            sys.exit(f"error: {failure}\nthe logs are in {setup.folder}")
        shutil.rmtree(setup.cluster_folder)


if __name__ == "__main__":
    main()
