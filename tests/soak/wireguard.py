"""Makes `wireguard-go` resemble the kernel's module, which neither waits behind the load nor has a socket buffer."""

import asyncio
import ctypes
import os
import socket
from contextlib import suppress
from pathlib import Path

from . import lab
from .outside import ROUTER

NICENESS = -15
BUFFER_BYTES = 8 << 20
SYS_PIDFD_GETFD, SO_RCVBUFFORCE = 438, 33
# Shorter than the time between a new device's start and its first traffic.
INTERVAL = 0.5


async def tune_periodically():
    while True:
        tune_all()
        await asyncio.sleep(INTERVAL)


def tune_all():
    for process in Path("/proc").glob("[0-9]*"):
        # The process or one of its files may be gone.
        with suppress(OSError):
            if (process / "comm").read_text() == "wireguard-go\n" and is_in_lab(process):
                tune(process)


def is_in_lab(process):
    namespaces = (Path("/run/netns") / lab.netns(host) for host in [*lab.HOSTS, ROUTER])
    return any(namespace.exists() and namespace.samefile(process / "ns/net") for namespace in namespaces)


def tune(process):
    for thread in (process / "task").iterdir():
        os.setpriority(os.PRIO_PROCESS, int(thread.name), NICENESS)
    pidfd = os.pidfd_open(int(process.name))
    try:
        for file in (process / "fd").iterdir():
            if file.is_socket() and (copy := ctypes.CDLL(None).syscall(SYS_PIDFD_GETFD, pidfd, int(file.name), 0)) >= 0:
                with socket.socket(fileno=copy) as opened:
                    opened.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
    finally:
        os.close(pidfd)
