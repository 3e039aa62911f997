"""Checks that Fabric restores what other software removes from the kernel."""

import lab
from lab import eventually

# Half the period of the daemon's full check.
SECONDS = 5


def shell(host, script):
    """Returns the set of output lines."""
    return set(lab.run(host, "sh", "-c", script, status=None).splitlines())


def assert_repaired(host, command, state):
    """Does the damage twice, so that a periodic check cannot meet the deadline by chance."""
    before = state()
    try:
        for _ in range(2):
            lab.run(host, "sh", "-c", command)
            eventually(lambda: before - state(), set(), seconds=SECONDS)
    finally:
        eventually(lambda: before - state(), set())
