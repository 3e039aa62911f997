"""What `deploy/lab.sh openstack up` adds to the lab: Neutron's processes and database, and the driver's objects."""

import json
from functools import partial

import lab

CLOUD = lab.STATE / "openstack"
# Neutron's workers are slow on a busy machine.
DEADLINE = 90

eventually = partial(lab.eventually, seconds=DEADLINE, interval=0.1)


def sql(statements):
    options = ["--no-defaults", "--socket", CLOUD / "mariadb/socket", "--batch", "--skip-column-names"]
    return lab.run(None, "mariadb", *options, "neutron", stdin=statements)


def apply(*objects, host=lab.API_HOST, options=""):
    lab.fabricctl(f"apply {options} -f -", host, stdin="\n---\n".join(map(json.dumps, objects)))


def stored(domain, host=lab.API_HOST):
    """The domain's objects, by kind and name."""
    url = f"http://localhost/v1/watch?seconds=0&domain={domain}"
    socket = lab.STATE / host / "api.sock"
    lines = lab.run(None, "curl", "-q", "-fsS", "--noproxy", "*", "--unix-socket", socket, url).splitlines()
    objects = [event["object"] for event in map(json.loads, lines) if "object" in event]
    return {(it["kind"], it["name"]): it for it in objects}


def restart_neutron(*arguments):
    lab.lab_sh("openstack", "start", *arguments)


def worker_log(number="*"):
    return "".join(path.read_text() for path in sorted(CLOUD.glob(f"neutron-worker-{number}/log")))


def worker_group(number):
    return int((CLOUD / f"neutron-worker-{number}/pid").read_text().split()[0])


def log_lines():
    return [line for path in sorted(CLOUD.glob("neutron*/log")) for line in path.read_text().splitlines()]


def nova_events(port):
    events = map(json.loads, (CLOUD / "nova-events").read_text().splitlines())
    return [event["name"] for event in events if event.get("tag") == port["id"] and "plugged" in event["name"]]
