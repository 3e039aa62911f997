"""The hosts of deploy/lab.sh, and the namespaces and processes that the test adds to them."""

import asyncio
import ctypes
import json
import os
import shutil
import subprocess
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE, STDOUT

REPO = Path(__file__).resolve().parents[2]
BINARIES = Path(os.environ.get("FABRIC_BIN", REPO / "target/debug")).resolve()
LAB_ID = f"t{os.getpid()}-soak"
LAB_SH = [REPO / "deploy/lab.sh", "--id", LAB_ID]
STATE = Path("/run/fabric-lab") / LAB_ID
FILES = STATE / "soak"
KEPT_LOGS = REPO / "target/soak-logs"
HOSTS = ["fab1", "fab2", "fab3", "fab4"]
CLONE_NEWNET = 0x40000000

libc = ctypes.CDLL(None, use_errno=True)
children = []
namespaces = set()


class StepError(Exception):
    """A command failed or a deadline passed, so the run cannot continue."""


async def up():
    # On a shared disk, one slow fsync would stall all four hosts at once.
    os.environ.update(FABRIC_BIN=str(BINARIES), FABRIC_TMPFS="1")
    await lab_sh("up", "--hosts", len(HOSTS), "--empty")
    FILES.mkdir()


async def down():
    await stop(children)
    KEPT_LOGS.mkdir(parents=True, exist_ok=True)
    for log in STATE.glob("*/log"):
        shutil.copy(log, KEPT_LOGS / f"{log.parent.name}.log")
    batch = "".join(f"netns delete {netns(name)}\n" for name in namespaces)
    subprocess.run(["ip", "-force", "-batch", "-"], input=batch, text=True)
    if STATE.exists():
        subprocess.run([*LAB_SH, "down"], check=True)


async def lab_sh(*arguments):
    await run(None, *LAB_SH, *arguments)


async def fabricctl(host, command, stdin=""):
    return await run(host, BINARIES / "fabricctl", "--api", api(host), *command.split(), stdin=stdin)


async def query(host, command):
    return json.loads(await fabricctl(host, f"{command} -o json"))


def api(host):
    return f"unix:{STATE}/{host}/api.sock"


def netns(name):
    return f"{LAB_ID}-{name}"


async def add_namespace(name, sysctls=None):
    # lab.sh removes the namespaces in this file, also after the test was killed.
    with (STATE / "namespaces").open("a") as file:
        print(netns(name), file=file)
    namespaces.add(name)
    await run(None, "ip", "netns", "add", netns(name))
    sysctl(name, {"ipv6/conf/default/accept_dad": 0, "ipv6/conf/default/accept_ra": 0, **(sysctls or {})})


async def delete_namespace(name):
    await run(None, "ip", "netns", "delete", netns(name))
    namespaces.remove(name)


def sysctl(namespace, values):
    with inside(namespace):
        for key, value in values.items():
            Path("/proc/sys/net", key).write_text(str(value))


@contextmanager
def inside(namespace):
    """Moves this thread into a namespace. The block must not await, or other tasks would run there too."""
    with open("/proc/thread-self/ns/net") as original, open(f"/run/netns/{netns(namespace)}") as target:
        if libc.setns(target.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")
        try:
            yield
        finally:
            libc.setns(original.fileno(), CLONE_NEWNET)


async def ip(namespace, *commands):
    await run(namespace, "ip", "-batch", "-", stdin="\n".join(commands))


async def run(namespace, *command, stdin=""):
    process = await spawn(namespace, *command, stdin=PIPE, stderr=PIPE)
    output, errors = await process.communicate(stdin.encode())
    if process.returncode:
        raise StepError(f"{' '.join(map(str, command))} in {namespace}: {(errors + output).decode().strip()}")
    return output.decode()


async def spawn(namespace, *command, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT):
    """Starts a process that ends with the test, even if the test is killed."""
    enter = ["nsenter", f"--net=/run/netns/{netns(namespace)}"] if namespace else []
    command = map(str, ["setpriv", "--pdeathsig", "TERM", *enter, *command])
    process = await asyncio.create_subprocess_exec(*command, stdin=stdin, stdout=stdout, stderr=stderr, process_group=0)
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
