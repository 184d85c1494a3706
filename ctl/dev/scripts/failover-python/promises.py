"""The promises that `make failover CHECK=1` tests. Each function yields a text for each violation."""

PAUSE_SECONDS_MAX = 3


def at_fixed_address(rounds):
    """Clients notice the failure of another node only as a pause."""
    for number, round in enumerate(rounds, 1):
        for library, damage in round.damage.items():
            if damage.counts():
                yield f"fault {number} ({round.fault}): {library}: {damage.counts()}"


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
            if damage.pause > PAUSE_SECONDS_MAX and not is_excused:
                yield f"kill {number}: {library} has paused for {damage.pause:.1f} s"
