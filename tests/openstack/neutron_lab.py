"""What `deploy/lab.sh openstack up` adds to the lab: Neutron's processes and database, and the driver's objects."""

import json
from contextlib import closing
from functools import partial

import pymysql

import lab

CLOUD = lab.STATE / "openstack"
# Neutron's workers are slow on a busy machine.
DEADLINE = 90

eventually = partial(lab.eventually, seconds=DEADLINE, interval=0.1)


def sql(statements):
    options = ["--no-defaults", "--socket", CLOUD / "mariadb/socket", "--batch", "--skip-column-names"]
    return lab.run(None, "mariadb", *options, "neutron", stdin=statements)


def connect():
    address = str(CLOUD / "mariadb/socket")
    return closing(pymysql.connect(unix_socket=address, user="root", database="neutron", autocommit=True))


def apply(*objects, host=lab.API_HOST, options=""):
    lab.fabricctl(f"apply {options} -f -", host, stdin="\n---\n".join(map(json.dumps, objects)))


def _get(path, host=lab.API_HOST):
    socket = lab.STATE / host / "api.sock"
    return lab.run(None, "curl", "-q", "-sS", "--noproxy", "*", "--unix-socket", socket, f"http://localhost/v1/{path}")


def has_endpoint(domain, name):
    return "spec" in json.loads(_get(f"domains/{domain}/endpoints/{name}"))


def stored(domain, host=lab.API_HOST):
    """The domain's objects, by kind and name."""
    lines = _get(f"watch?seconds=0&domain={domain}", host).splitlines()
    objects = [event["object"] for event in map(json.loads, lines) if event["type"] == "added"]
    return {(it["kind"], it["name"]): it for it in objects}


def restart_neutron(*arguments):
    lab.lab_sh("openstack", "start", *arguments)


def worker_log(number="*"):
    return "".join(path.read_text() for path in sorted(CLOUD.glob(f"neutron-worker-{number}/log")))


def worker_group(number):
    return int((CLOUD / f"neutron-worker-{number}/pid").read_text().split()[0])


def log_lines():
    return [
        line
        for path in [*CLOUD.glob("neutron*/log"), *CLOUD.glob("octavia*/log")]
        for line in path.read_text().splitlines()
    ]


def nova_events(port):
    events = map(json.loads, (CLOUD / "nova-events").read_text().splitlines())
    return [event["name"] for event in events if event.get("tag") == port["id"] and "plugged" in event["name"]]
