"""Prints the results: first the damage of each library, then the table."""

from clients import LIBRARIES, QUEUES, WRITERS
from promises import KILL_PAUSE_SECONDS, OTHER_PAUSE_SECONDS
from sickness import REACTION_SECONDS

COLUMNS = "{:<25}{:<29}{:>7}{:>7}{:>6}{:>7}{:>7}{:>9}{:>9}{:>8}{:>9}{:>9}"
HEADINGS = [
    ["", "", "writes", "writes", "jobs", "jobs", "lock", "workers", "workers", "client", "clients", "longest"],
    ["fault", "store", "lost", "twice", "lost", "twice", "twice", "stuck", "crashed", "errors", "closed", "pause"],
]
SLOWDOWN_COLUMNS = "{:<25}{:>16}{:>12}{:>7}{:>14}{:>15}"
ERRORS_SHOWN = 2


def print_details(rounds):
    for round in rounds:
        pauses = ", ".join(f"{library} {damage.pause:.2f} s" for library, damage in round.damage.items())
        print(f"  {round.fault}: {pauses}")
        if round.recovered or round.closed:
            print(f"    gateway: lost replies recovered {round.recovered}, clients closed {round.closed}")
        for library, damage in round.damage.items():
            if damage.counts():
                print(f"    {library}: {damage.counts()}")
            for error, count in damage.errors.most_common(ERRORS_SHOWN):
                print(f"      {count:>4} × {error.splitlines()[0][:100]}")


def print_pauses(rounds, long_pauses):
    limits = f"below {KILL_PAUSE_SECONDS} s after a kill, and below {OTHER_PAUSE_SECONDS} s otherwise"
    print(f"  {len(rounds) - len(long_pauses)} of {len(rounds)} pauses are as promised: {limits}")
    for text in long_pauses:
        print(f"    {text}")


def print_table(rows):
    """Each row is the name of a fault, the name of a store, and the rounds to add up."""
    print()
    for heading in HEADINGS:
        print(COLUMNS.format(*heading))
    for fault, store, rounds in rows:
        everything = _damages(rounds, LIBRARIES)
        cells = [
            sum(damage.lost for damage in _damages(rounds, WRITERS)),
            sum(damage.twice for damage in _damages(rounds, WRITERS)),
            sum(damage.lost for damage in _damages(rounds, QUEUES)),
            sum(damage.twice for damage in _damages(rounds, QUEUES)),
            sum(damage.twice for damage in _damages(rounds, ["lock"])),
            sum(damage.stuck for damage in everything),
            sum(damage.crashed for damage in everything),
            sum(damage.errors.total() for damage in everything),
            sum(round.closed for round in rounds),
            f"{max(round.pause() for round in rounds):.2f} s",
        ]
        print(COLUMNS.format(fault, store, *cells))


def print_slowdowns(rounds):
    slowdowns = {round.fault: round.slowdown for round in rounds if round.slowdown}
    if slowdowns:
        rates = ["writes/s before", f"after {REACTION_SECONDS} s", "share"]
        print()
        print(SLOWDOWN_COLUMNS.format("fault", *rates, "leader moved", "gateway moved"))
    for fault, slowdown in slowdowns.items():
        before, after = slowdown.rate_before, slowdown.rate_after
        moves = [f"{seconds:.1f} s" if seconds else "no" for seconds in [slowdown.leader_moved, slowdown.gateway_moved]]
        print(SLOWDOWN_COLUMNS.format(fault, f"{before:.0f}", f"{after:.0f}", f"{after / before:.0%}", *moves))


def _damages(rounds, libraries):
    return [damage for round in rounds for library, damage in round.damage.items() if library in libraries]
