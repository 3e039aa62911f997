"""The lab of `deploy/lab.sh` that FABRIC_LAB names: its namespaces, commands in them, and Fabric's API."""

import ctypes
import json
import os
import signal
import subprocess
import time
import unittest
from contextlib import contextmanager
from pathlib import Path

# Without FABRIC_LAB, the caller creates the lab. tests/run.sh removes one of this name if its process was killed.
ID = os.environ.get("FABRIC_LAB", f"t{os.getpid()}-py")
REPO = Path(__file__).resolve().parents[1]
SCRIPT = REPO / "deploy/lab.sh"
STATE = Path("/run/fabric-lab") / ID
HOSTS = ["fab1", "fab2", "fab3"]
API_HOST = os.environ.get("FABRIC_API_HOST", "fab3")
DEADLINE = 30
CLONE_NEWNET = 0x40000000

libc = ctypes.CDLL(None, use_errno=True)
long = unittest.skipUnless(os.environ.get("FABRIC_LONG"), "needs FABRIC_LONG=1")


def netns(name):
    return f"{ID}-{name}"


def command_in(namespace, *command):
    enter = ["nsenter", f"--net=/run/netns/{netns(namespace)}"] if namespace else []
    return [str(word) for word in [*enter, *command]]


def run(namespace, *command, stdin="", status=0):
    """Returns the output, with the errors unless `status` is 0. `status=None` accepts any exit status."""
    done = subprocess.run(command_in(namespace, *command), input=stdin, capture_output=True, text=True, timeout=600)
    assert status in (None, done.returncode), f"{command} returned {done.returncode}: {done.stdout}{done.stderr}"
    return done.stdout if status == 0 else done.stdout + done.stderr


def lab_sh(*arguments):
    return run(None, SCRIPT, "--id", ID, *arguments)


def ip(namespace, *commands):
    return run(namespace, "ip", "-batch", "-", stdin="\n".join(commands))


def vtysh(name, *commands):
    return lab_sh("bgp", "cli", name, *(word for command in commands for word in ("-c", command)))


def binaries():
    return Path((STATE / "bin").read_text().strip())


def api(host):
    return f"unix:{STATE}/{host}/api.sock"


def fabricctl_command(command, host=API_HOST):
    return [binaries() / "fabricctl", "--api", api(host), *command.split()]


def fabricctl(command, host=API_HOST, **options):
    return run(host, *fabricctl_command(command, host), **options)


def query(command, host=API_HOST):
    return json.loads(fabricctl(f"{command} -o json", host))


def apply(domain, *objects, **options):
    """Applies (kind, name, spec) triples, and waits for the hosts."""
    manifests = [dict(kind=kind, name=name, spec=spec) for kind, name, spec in objects]
    manifests = [each if each["kind"] == "Domain" else each | dict(domain=domain) for each in manifests]
    return fabricctl("apply --wait -f -", stdin="\n---\n".join(map(json.dumps, manifests)), **options)


def register_namespace(name):
    """Makes lab.sh remove the namespace with the lab, also after a test was killed."""
    with (STATE / "namespaces").open("a") as file:
        print(netns(name), file=file)


def add_namespace(name):
    register_namespace(name)
    run(None, "ip", "netns", "add", netns(name))
    ip(name, "link set lo up")


def delete_namespace(name):
    run(None, "ip", "netns", "delete", netns(name))


def sysctl(namespace, values):
    """Sets parameters by their paths below /proc/sys/net."""
    with inside(namespace):
        for key, value in values.items():
            Path("/proc/sys/net", key).write_text(str(value))


@contextmanager
def inside(namespace):
    """Moves this thread into a namespace, given by name or as a Path. A socket stays where it was made.

    The block must not await, or other tasks would run there too.
    """
    path = namespace if isinstance(namespace, Path) else f"/run/netns/{netns(namespace)}"
    with open("/proc/thread-self/ns/net") as original, open(path) as target:
        if libc.setns(target.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")
        try:
            yield
        finally:
            libc.setns(original.fileno(), CLONE_NEWNET)


@contextmanager
def background(namespace, *command, **options):
    """Runs a process until the block ends, or this process is killed."""
    command = ["setpriv", "--pdeathsig", "KILL", *command_in(namespace, *command)]
    with subprocess.Popen(command, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def paused(host):
    """Suspends a host's daemon until the block ends. Its datapath keeps forwarding."""
    pid = int((STATE / host / "pid").read_text().split()[0])
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def eventually(observe, expected=True, seconds=DEADLINE, interval=0.05):
    """Waits until `observe()` returns the expected value."""
    deadline = time.monotonic() + seconds
    while (observed := observe()) != expected:
        assert time.monotonic() < deadline, f"expected {expected!r}, and still {observed!r} after {seconds} s"
        time.sleep(interval)
