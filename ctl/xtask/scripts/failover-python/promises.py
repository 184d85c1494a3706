"""The guarantees that `cargo xtask failover --check` tests. Each function yields a message for each violation."""

from faults import KILLED

SENTINEL_PAUSE_SECONDS_MAX = 3
# The limits with a gateway. A measured pause includes the 0.1 s between two jobs.
KILL_PAUSE_SECONDS = 0.5
OTHER_PAUSE_SECONDS = 0.6


def no_impact(rounds):
    """Clients notice each fault only as a pause."""
    for number, round in enumerate(rounds, 1):
        if round.closed:
            yield f"fault {number} ({round.fault}): the gateway disconnected {round.closed} clients"
        for library, impact in round.impact.items():
            if impact.counts():
                yield f"fault {number} ({round.fault}): {library}: {impact.counts()}"


def short_pauses(rounds):
    """With a gateway, each pause is short. This holds only if the machine is otherwise idle."""
    for number, round in enumerate(rounds, 1):
        limit = KILL_PAUSE_SECONDS if round.fault == KILLED else OTHER_PAUSE_SECONDS
        if round.pause() >= limit:
            yield f"fault {number} ({round.fault}): the pause of {round.pause():.2f} s is not below {limit} s"


def with_sentinel(rounds):
    """Killing the leader loses no acknowledged write, and work resumes quickly. These clients connect directly
    to the leader, so they can get errors, and a popped job can be lost."""
    for number, round in enumerate(rounds, 1):
        for library, impact in round.impact.items():
            if impact.stuck or (library == "writes" and impact.lost):
                yield f"kill {number}: {library}: {impact.counts()}"
            # RQ does not survive this on Redis either: a worker exits if its connection closes during a job.
            # If both workers exit, the pause is the time they take to restart.
            is_excused = library == "rq" and impact.crashed == 2
            if impact.pause > SENTINEL_PAUSE_SECONDS_MAX and not is_excused:
                yield f"kill {number}: {library} paused for {impact.pause:.1f} s"
