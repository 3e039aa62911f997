"""The lab named by FABRIC_LAB: its hosts, Fabric's API on them, and Neutron's processes."""

import json
import os
import subprocess
import time
from pathlib import Path

ID = os.environ["FABRIC_LAB"]
SCRIPT = Path(__file__).resolve().parents[2] / "deploy/lab.sh"
STATE = Path("/run/fabric-lab") / ID
CLOUD = STATE / "openstack"
OUTSIDE = f"{ID}-outside"
DEADLINE = 90


def run(*command, stdin=None):
    done = subprocess.run([str(word) for word in command], input=stdin, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def lab(*arguments, stdin=None):
    return run(SCRIPT, "--id", ID, *arguments, stdin=stdin)


def ip(namespace, *commands):
    run("ip", "-n", namespace, "-batch", "-", stdin="\n".join(commands))


def sql(statements):
    options = ["--no-defaults", "--socket", CLOUD / "mariadb/socket", "--batch", "--skip-column-names"]
    return run("mariadb", *options, "neutron", stdin=statements)


def fabricctl(*arguments, host="fab3", stdin=None):
    return lab("exec", host, "--", "fabricctl", *arguments, stdin=stdin)


def apply(*objects, host="fab3", options=()):
    fabricctl("apply", *options, "-f", "-", host=host, stdin="\n---\n".join(map(json.dumps, objects)))


def stored(domain, host="fab3"):
    """The domain's objects, by kind and name."""
    url = f"http://localhost/v1/watch?seconds=0&domain={domain}"
    lines = run("curl", "-q", "-fsS", "--noproxy", "*", "--unix-socket", STATE / host / "api.sock", url).splitlines()
    objects = [event["object"] for event in map(json.loads, lines) if "object" in event]
    return {(it["kind"], it["name"]): it for it in objects}


def restart_neutron(*arguments):
    lab("openstack", "start", *arguments)


def worker_log(number="*"):
    return "".join(path.read_text() for path in sorted(CLOUD.glob(f"neutron-worker-{number}/log")))


def worker_group(number):
    return int((CLOUD / f"neutron-worker-{number}/pid").read_text().split()[0])


def log_lines():
    return [line for path in sorted(CLOUD.glob("neutron*/log")) for line in path.read_text().splitlines()]


def nova_events(port):
    events = map(json.loads, (CLOUD / "nova-events").read_text().splitlines())
    return [event["name"] for event in events if event.get("tag") == port["id"] and "plugged" in event["name"]]


def eventually(observe, expected=True, interval=0.1):
    """Waits until `observe()` returns the expected value."""
    deadline = time.monotonic() + DEADLINE
    while (observed := observe()) != expected:
        assert time.monotonic() < deadline, f"expected {expected!r}, and still {observed!r} after {DEADLINE} s"
        time.sleep(interval)
