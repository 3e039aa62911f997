"""Generates traffic history files, in the format of fabric-node/src/observe/history/file.rs."""

import time
from functools import cache
from random import Random

# Workload n belongs to app n % APPS. The first apps serve outside clients.
WORKLOADS, APPS, PUBLIC_APPS, NAMES_PER_APP = 600, 20, 3, 10
VERSION, TCP, CONFIRMED = 1, 6, 2
BYTES_MAX = 16 << 20
DAY = 86400


def workload(number):
    """Its endpoint's name, address and labels."""
    return f"w-{number}", bytes([10, 50, 1 + number // 250, 1 + number % 250]), dict(app=f"app-{number % APPS}")


def files(count, hosts):
    """Yields a file for each host. Together they have `count` different records of the last six days."""
    random, now, connections = Random(0), int(time.time()), {}
    times = [varint(now - 6 * DAY) + varint(now - age) for age in range(0, 6 * DAY, 600)]
    for tenths, kind in (1, between_apps), (3, to_name), (10, from_outside):
        while len(connections) < count * tenths // 10:
            connections[kind(random)] = random.choice(times)
    records = [varint(TCP) + connection + varint(CONFIRMED) + seen for connection, seen in connections.items()]
    random.shuffle(records)
    workloads = [
        b"\1" + string(name) + sequence([string(key) + string(value) for key, value in labels.items()])
        for name, _, labels in map(workload, range(WORKLOADS))
    ]
    names = [string(f"api.service-{number}.test") for number in range(APPS * NAMES_PER_APP)]
    recorded, overflows = [varint(now - 14 * DAY) + varint(now)], []
    for host in range(hosts):
        fields = recorded, overflows, workloads, names, records[host::hosts]
        file = cobs(varint(VERSION) + b"".join(map(sequence, fields)))
        assert len(file) < BYTES_MAX
        yield file


def between_apps(random):
    """Each app calls the next four, on two ports."""
    client = random.randrange(WORKLOADS)
    server = random.randrange((client + random.randint(1, 4)) % APPS, WORKLOADS, APPS)
    return varint(random.choice([8080, 9090])) + reference(None) + inside(client) + inside(server)


def to_name(random):
    """Each name has had 64 addresses."""
    client = random.randrange(WORKLOADS)
    name = client % APPS * NAMES_PER_APP + random.randrange(NAMES_PER_APP)
    return varint(443) + reference(name) + inside(client) + outside(bytes([198, 18, name, random.randrange(64)]))


def from_outside(random):
    client = bytes([random.randint(11, 126)]) + random.randbytes(3)
    server = random.randrange(random.randrange(PUBLIC_APPS), WORKLOADS, APPS)
    return varint(443) + reference(None) + outside(client) + inside(server)


@cache
def inside(number):
    """An `End` with an IPv4 address that the workload owns and filters."""
    return reference(number) + b"\0" + workload(number)[1] + b"\1\1"


def outside(address):
    return reference(None) + b"\0" + address + b"\0\0"


def reference(index):
    """An `Option<Id>`."""
    return b"\0" if index is None else b"\1" + varint(index + 1)


def sequence(items):
    return varint(len(items)) + b"".join(items)


def string(text):
    return varint(len(text)) + text.encode()


@cache
def varint(number):
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def cobs(data):
    encoded = bytearray()
    for run in data.split(b"\0"):
        for start in range(0, len(run) + 1, 254):
            block = run[start : start + 254]
            encoded.append(len(block) + 1)
            encoded += block
    return b"\0" + encoded + b"\0"
