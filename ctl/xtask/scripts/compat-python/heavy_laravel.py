"""Laravel's queue with a large backlog of 1 KB jobs. Laravel reports a failed script as "no job"."""

import subprocess
from pathlib import Path

import pytest
from backlog import BACKLOG, CANCELLED, WORKED, scaled


@pytest.fixture
def laravel(port):
    script = Path(__file__).parent.parent / "compat-laravel.php"
    return lambda action, count=0: int(subprocess.check_output(["php", script, str(port), action, str(count)]))


def test_laravel(laravel, client):
    assert laravel("push", BACKLOG) == BACKLOG
    # Laravel cannot cancel a waiting job.
    assert laravel("postpone", CANCELLED) == CANCELLED
    assert laravel("work", WORKED) == WORKED
    assert laravel("clear") == BACKLOG - WORKED
    assert client.dbsize() == 0


def test_laravel_jobs_due_together(laravel, client):
    count = scaled(20_000)
    assert laravel("push-due", count) == count
    assert laravel("work", count + 1) == count
    assert client.dbsize() == 0
