"""The promises that `cargo xtask failover --check` tests. Each function yields a text for each violation."""

from faults import KILLED

SENTINEL_PAUSE_SECONDS_MAX = 3
# The limits with a gateway. A measured pause includes the 0.1 s between two jobs.
KILL_PAUSE_SECONDS = 0.5
OTHER_PAUSE_SECONDS = 0.6


def no_damage(rounds):
    """Clients notice each fault only as a pause."""
    for number, round in enumerate(rounds, 1):
        if round.closed:
            yield f"fault {number} ({round.fault}): the gateway has closed {round.closed} clients"
        for library, damage in round.damage.items():
            if damage.counts():
                yield f"fault {number} ({round.fault}): {library}: {damage.counts()}"


def short_pauses(rounds):
    """With a gateway, each pause is short. This holds only if the machine has no other work."""
    for number, round in enumerate(rounds, 1):
        limit = KILL_PAUSE_SECONDS if round.fault == KILLED else OTHER_PAUSE_SECONDS
        if round.pause() >= limit:
            yield f"fault {number} ({round.fault}): the pause of {round.pause():.2f} s is not below {limit} s"


def with_sentinel(rounds):
    """The death of the leader loses no acknowledged write, and work continues soon. The leader is the
    node of these clients, so they can get errors, and a popped job can be lost."""
    for number, round in enumerate(rounds, 1):
        for library, damage in round.damage.items():
            if damage.stuck or (library == "writes" and damage.lost):
                yield f"kill {number}: {library}: {damage.counts()}"
            # RQ does not survive this at Redis either: a worker exits if its connection ends during a job.
            # If both workers exit, the pause is the time of their restart.
            is_excused = library == "rq" and damage.crashed == 2
            if damage.pause > SENTINEL_PAUSE_SECONDS_MAX and not is_excused:
                yield f"kill {number}: {library} has paused for {damage.pause:.1f} s"
