"""The 100,000 idle connections. Each path has a process, because open files are limited."""

import math
import socket
import sys
import time
from contextlib import suppress
from subprocess import PIPE

import lab

from . import aio
from .machine import LONG_PORTS

TOTAL = 100_000
BATCH_SIZE = 50
TIMEOUT = 15


async def open_all(paths):
    """Returns the process that holds each path's connections."""
    command = ["env", "-C", lab.REPO / "tests", sys.executable, "-B", "-m", __name__]
    count = math.ceil(TOTAL / len(paths))
    holders = {path: await aio.spawn(path.client.name, *command, path.address, count, stdin=PIPE) for path in paths}
    for path, holder in holders.items():
        if (line := await holder.stdout.readline()) != b"open\n":
            raise aio.StepError(f"idle connections on {path}: {(line + await holder.stdout.read()).decode()}")
    return holders


async def verify(recorder, holders):
    reports = await aio.concurrently(holder.communicate(b"\n") for holder in holders.values())
    for (path, holder), (report, _) in zip(holders.items(), reports, strict=True):
        if holder.returncode:
            raise aio.StepError(f"idle connections on {path}: {report.decode()}")
        for answered in report.split():
            recorder.record("bulk", path, None if int(answered) else "no answer")


def hold(address, count):
    """Opens connections, waits for a line of input, and prints 1 for each that still answers, or 0."""
    connections = []
    for number in range(count):
        connections.append(socket.create_connection((address, LONG_PORTS[number % len(LONG_PORTS)]), TIMEOUT))
        # nginx closes a connection that never sent a request.
        if not all(answers(connections[-1:])):
            sys.exit(f"{address} does not answer")
        time.sleep(0.01)
    print("open", flush=True)
    sys.stdin.readline()
    for first in range(0, count, BATCH_SIZE):
        for answered in answers(connections[first : first + BATCH_SIZE]):
            print(int(answered))


def answers(connections):
    deadline = time.monotonic() + TIMEOUT
    for connection in connections:
        with suppress(OSError):
            connection.send(b"GET /empty HTTP/1.1\r\nHost: soak.test\r\n\r\n")
    for connection in connections:
        connection.settimeout(max(deadline - time.monotonic(), 0))
        try:
            yield connection.recv(4096).startswith(b"HTTP/1.1 200")
        except OSError:
            yield False


if __name__ == "__main__":
    hold(sys.argv[1], int(sys.argv[2]))
