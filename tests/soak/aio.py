"""The commands of the module `lab` as coroutines, and the processes and namespaces that the test adds to the lab."""

import asyncio
import json
import os
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE, STDOUT

import lab

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", lab.REPO / "target"))
BINARIES = Path(os.environ.get("FABRIC_BIN", TARGET / "release")).resolve()
FILES = lab.STATE / "soak"
KEPT_LOGS = TARGET / "soak-logs"
HOSTS = ["fab1", "fab2", "fab3", "fab4"]

children = []
namespaces = set()


class StepError(Exception):
    """A command failed or a deadline passed, so the run cannot continue."""


async def up():
    KEPT_LOGS.mkdir(parents=True, exist_ok=True)
    os.environ.update(FABRIC_BIN=str(BINARIES))
    await lab_sh("up", "--hosts", len(HOSTS), "--empty")
    await lab_sh("vlan", "up")
    FILES.mkdir()


async def down():
    try:
        await stop(children)
    finally:
        remove_lab()


def remove_lab():
    for log in lab.STATE.glob("*/log"):
        shutil.copy(log, KEPT_LOGS / f"{log.parent.name}.log")
    batch = "".join(f"netns delete {lab.netns(name)}\n" for name in namespaces)
    subprocess.run(["ip", "-force", "-batch", "-"], input=batch, text=True)
    if lab.STATE.exists():
        lab.lab_sh("down")


async def lab_sh(*arguments):
    await run(None, lab.SCRIPT, "--id", lab.ID, *arguments)


async def fabricctl(host, command, stdin=""):
    return await run(host, *lab.fabricctl_command(command, host), stdin=stdin)


async def query(host, command):
    return json.loads(await fabricctl(host, f"{command} -o json"))


async def add_namespace(name, sysctls=None):
    lab.register_namespace(name)
    namespaces.add(name)
    await run(None, "ip", "netns", "add", lab.netns(name))
    lab.sysctl(name, {"ipv6/conf/default/accept_dad": 0, "ipv6/conf/default/accept_ra": 0, **(sysctls or {})})


async def delete_namespace(name):
    await run(None, "ip", "netns", "delete", lab.netns(name))
    namespaces.remove(name)


async def ip(namespace, *commands):
    await run(namespace, "ip", "-batch", "-", stdin="\n".join(commands))


async def run(namespace, *command, stdin=""):
    process = await spawn(namespace, *command, stdin=PIPE, stderr=PIPE)
    output, errors = await process.communicate(stdin.encode())
    if process.returncode:
        raise StepError(f"{' '.join(map(str, command))} in {namespace}: {(errors + output).decode().strip()}")
    return output.decode()


async def spawn(namespace, *command, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT, own_session=False):
    """Starts a process that ends with the test, even if the test is killed."""
    command = ["setpriv", "--pdeathsig", "TERM", *lab.command_in(namespace, *command)]
    group = dict(start_new_session=True) if own_session else dict(process_group=0)
    process = await asyncio.create_subprocess_exec(*command, stdin=stdin, stdout=stdout, stderr=stderr, **group)
    children[:] = [child for child in children if child.returncode is None] + [process]
    return process


async def stop(processes):
    processes = [process for process in processes if process.returncode is None]
    for process in processes:
        with suppress(ProcessLookupError):
            process.terminate()
    await eventually("the processes have ended", lambda: all(process.returncode is not None for process in processes))


async def eventually(description, condition, seconds=30):
    """Polls a function or coroutine function until it returns a true value."""
    deadline = time.monotonic() + seconds
    while True:
        result = condition()
        if await result if asyncio.iscoroutine(result) else result:
            return
        if time.monotonic() > deadline:
            raise StepError(f"waited {seconds} s until {description}")
        await asyncio.sleep(0.1)


async def concurrently(coroutines):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(coroutine) for coroutine in coroutines]
    return [task.result() for task in tasks]


async def sleep_until(moment):
    await asyncio.sleep(moment - time.monotonic())
