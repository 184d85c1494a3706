"""Tests and measures `paxosctl import` and `paxosctl export` while applications are running.

If NAME is a server, job queues are migrated from that server into a cluster and back. `redis` is the
redis-server on the PATH. `speed` is the benchmark. Without a NAME, everything runs.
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
    parser = argparse.ArgumentParser(prog="migrate", description=__doc__)
    parser.add_argument("directory", type=Path, help="for data and logs; existing content is deleted")
    parser.add_argument("bin_dir", type=Path, help="the directory with paxosctl and paxos-node")
    parser.add_argument("--jobs", type=int, default=50_000, help="the backlog size per library")
    parser.add_argument("--keys", type=int, default=1_000_000, help="the number of keys in the benchmark")
    parser.add_argument("--base-port", type=int, default=24379, help="the first of 31 ports")
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(NAMES))
    arguments = parser.parse_intermixed_args()
    if min(arguments.jobs, arguments.keys) < SIZE_MIN:
        sys.exit(f"error: JOBS and KEYS must be at least {SIZE_MIN}")
    for name in arguments.names:
        if name not in NAMES:
            sys.exit(f"error: {name} is not one of: {' '.join(NAMES)}")

    exit_on_signals()
    shutil.rmtree(arguments.directory, ignore_errors=True)
    for name in dict.fromkeys(arguments.names or NAMES):
        setup = Setup(arguments.directory / name, arguments.bin_dir.resolve(), arguments.base_port)
        setup.directory.mkdir(parents=True)
        try:
            if name == "speed":
                speed.measure(setup, arguments.keys)
            else:
                queues.migrate_in_and_out(setup, name, arguments.jobs)
        except Failure as failure:
            sys.exit(f"error: {failure}\nthe logs are in {setup.directory}")
        shutil.rmtree(setup.cluster_dir)


if __name__ == "__main__":
    main()
