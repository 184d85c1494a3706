"""Prints the results: first the impact on each library, then the table."""

from clients import LIBRARIES, QUEUES, WRITERS
from promises import KILL_PAUSE_SECONDS, OTHER_PAUSE_SECONDS
from slowness import REACTION_SECONDS

COLUMNS = "{:<25}{:<29}{:>7}{:>7}{:>6}{:>7}{:>7}{:>9}{:>9}{:>8}{:>9}{:>9}"
HEADINGS = [
    ["", "", "writes", "writes", "jobs", "jobs", "lock", "workers", "workers", "client", "clients", "longest"],
    ["fault", "store", "lost", "twice", "lost", "twice", "twice", "stuck", "crashed", "errors", "closed", "pause"],
]
SLOWDOWN_COLUMNS = "{:<25}{:>16}{:>12}{:>7}{:>14}{:>15}"
ERRORS_SHOWN = 2


def print_details(rounds):
    for round in rounds:
        pauses = ", ".join(f"{library} {impact.pause:.2f} s" for library, impact in round.impact.items())
        print(f"  {round.fault}: {pauses}")
        if round.recovered or round.closed:
            print(f"    gateway: lost replies recovered {round.recovered}, clients closed {round.closed}")
        for library, impact in round.impact.items():
            if impact.counts():
                print(f"    {library}: {impact.counts()}")
            for error, count in impact.errors.most_common(ERRORS_SHOWN):
                print(f"      {count:>4} × {error.splitlines()[0][:100]}")


def print_pauses(rounds, long_pauses):
    limits = f"below {KILL_PAUSE_SECONDS} s after a kill, and below {OTHER_PAUSE_SECONDS} s otherwise"
    print(f"  {len(rounds) - len(long_pauses)} of {len(rounds)} pauses are within the limits: {limits}")
    for text in long_pauses:
        print(f"    {text}")


def print_table(rows):
    """Each row holds a fault name, a store name, and the rounds to sum."""
    print()
    for heading in HEADINGS:
        print(COLUMNS.format(*heading))
    for fault, store, rounds in rows:
        everything = _impacts(rounds, LIBRARIES)
        cells = [
            sum(impact.lost for impact in _impacts(rounds, WRITERS)),
            sum(impact.twice for impact in _impacts(rounds, WRITERS)),
            sum(impact.lost for impact in _impacts(rounds, QUEUES)),
            sum(impact.twice for impact in _impacts(rounds, QUEUES)),
            sum(impact.twice for impact in _impacts(rounds, ["lock"])),
            sum(impact.stuck for impact in everything),
            sum(impact.crashed for impact in everything),
            sum(impact.errors.total() for impact in everything),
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


def _impacts(rounds, libraries):
    return [impact for round in rounds for library, impact in round.impact.items() if library in libraries]
