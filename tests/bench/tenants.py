"""Prints the samples of `tests/bench.sh tenants`. The arguments are a row and the number of rounds."""

import http.client
import itertools
import json
import multiprocessing
import ssl
import statistics
import sys
import time
from contextlib import contextmanager

import lab

HOST = "fab1"
LARGE = 20_000
SAMPLES = 100
FLOOD_CLIENTS = 8
IDENTITY = lab.STATE / "neighbour.pem"
serial = itertools.count(1)


def endpoints(count, **fields):
    for n in range(count):
        yield "Endpoint", f"e{n}", dict(network="lan", addresses=[f"10.1.{n // 250}.{n % 250 + 1}"], **fields)


def create_domain(name, size):
    objects = [
        ("Domain", name, {}),
        ("Network", "lan", dict(subnets=["10.0.0.0/8", "fd00::/64"], dns=dict(enabled=True))),
        ("Router", "core", dict(networks=["lan"])),
    ]
    lab.apply(name, *objects, *endpoints(size), host=HOST)
    for host in ("fab1", "fab2"):
        add(name, host)


def timed(action, *arguments, **options):
    began = time.monotonic()
    action(*arguments, **options)
    return (time.monotonic() - began) * 1000


def cni(command, domain, container, host=HOST):
    config = dict(cniVersion="1.0.0", name="n", type="fabric-cni", domain=domain, network="lan", api=lab.api(host))
    variables = dict(COMMAND=command, CONTAINERID=container, NETNS=f"/run/netns/{lab.netns(container)}", IFNAME="eth0")
    settings = (f"CNI_{name}={value}" for name, value in variables.items())
    return timed(lab.run, None, "env", *settings, lab.binaries() / "fabric-cni", stdin=json.dumps(config))


def add(domain, host=HOST, stays=True):
    """Starts a container, and returns the milliseconds of its ADD."""
    container = f"c{next(serial)}"
    lab.add_namespace(container)
    took = cni("ADD", domain, container, host)
    if not stays:
        cni("DEL", domain, container, host)
    return took


def edit():
    policy = dict(appliesTo={}, ingress=[dict(action="allow", protocol="tcp", ports=[next(serial)])])
    return timed(lab.apply, "small", ("SecurityPolicy", "web", policy), host=HOST)


def medians(*actions):
    """Runs the actions in turn."""
    times = [[action() for action in actions] for _ in range(21)]
    return map(statistics.median, zip(*times, strict=True))


def endpoints_row(rounds):
    create_domain("large", LARGE)
    for _ in range(rounds):
        small, large = medians(lambda: add("small"), lambda: add("large"))
        print("add_ms", small)
        print("endpoints", large / small)


def interfaces_row(rounds):
    """The further ports are first in another domain, and then in the measured one."""

    def series(domain):
        return [next(medians(lambda: add(domain, stays=False))) for _ in range(rounds)]

    create_domain("crowded", 10)
    for _ in range(3):
        add("small")
    few = series("small")
    for _ in range(495):
        add("crowded")
    for name, domain in (("interfaces", "small"), ("own_interfaces", "crowded")):
        for before, after in zip(few, series(domain), strict=True):
            print(name, after / before)


def apply_request(objects):
    manifests = [dict(kind=kind, domain="large", name=name, spec=spec) for kind, name, spec in objects]
    return "POST", "/v1/apply", json.dumps(dict(objects=manifests, wait=True))


def route_edit(version):
    routes = [dict(prefix=f"172.16.{version}.0/24", blackhole=True)]
    return apply_request([("Router", "core", dict(networks=["lan"], routes=routes))])


def rule_edit(version):
    rules = [
        {"action": "allow", "protocol": "tcp", "ports": [version], "from": dict(cidrs=[f"11.{n >> 8}.{n & 255}.0/24"])}
        for n in range(20_000)
    ]
    policies = (dict(appliesTo={}, ingress=rules[n : n + 100]) for n in range(0, len(rules), 100))
    return apply_request(("SecurityPolicy", f"p{n}", spec) for n, spec in enumerate(policies))


def repeat(requests, busy, stop):
    """Sends the requests in a loop, as the other tenant's editor."""
    context = ssl.create_default_context(cafile=IDENTITY)
    context.check_hostname = False
    context.load_cert_chain(IDENTITY)
    with lab.inside("fab2"):
        connection = http.client.HTTPSConnection("192.0.2.1", 7791, context=context, timeout=90)
        for method, path, body in itertools.takewhile(lambda _: not stop.is_set(), itertools.cycle(requests)):
            connection.request(method, path, body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read()
            assert response.status in (200, 503), text[:1000]
            busy.set()


@contextmanager
def beside(clients):
    busy, stop = multiprocessing.Event(), multiprocessing.Event()
    processes = [multiprocessing.Process(target=repeat, args=(each, busy, stop), daemon=True) for each in clients]
    for process in processes:
        process.start()
    assert busy.wait(lab.DEADLINE), "the other tenant got no answer"
    yield
    stop.set()
    for process in processes:
        process.join()
        assert process.exitcode == 0, "the other tenant failed"


def tails(load):
    times = [(add("small", stays=False), edit()) for _ in range(SAMPLES)]
    series = dict(zip(("add", "edit"), map(sorted, zip(*times, strict=True)), strict=True))
    for name, each in series.items():
        print(f"{name}, {load}: median {statistics.median(each):.0f} ms, maximum {each[-1]:.0f} ms", file=sys.stderr)
    return {name: each[SAMPLES * 99 // 100 - 1] for name, each in series.items()}


def neighbour_row(rounds):
    create_domain("large", LARGE)
    lab.fabricctl(f"user create neighbour --role editor --domain large --out {IDENTITY}", HOST)
    reads = [("GET", f"/v1/domains/large/{path}", None) for path in ("endpoints", "endpoints/e1", "networks/lan")]
    writes = [apply_request(endpoints(1, description=text)) for text in "ab"]
    loads = dict(
        routes=[[route_edit(1), route_edit(2)]],
        labels=[[apply_request(endpoints(5000, labels=dict(version=text))) for text in "ab"]],
        flood=[reads, writes] * (FLOOD_CLIENTS // 2),
        rules=[[rule_edit(1), rule_edit(2)]],
    )
    for _ in range(rounds):
        alone = tails("alone")
        for name, tail in alone.items():
            print(f"{name}_alone_ms", tail)
        for load, clients in loads.items():
            with beside(clients):
                for name, tail in tails(load).items():
                    print(f"{name}_{load}", tail / alone[name])


if __name__ == "__main__":
    create_domain("small", 10)
    dict(endpoints=endpoints_row, interfaces=interfaces_row, neighbour=neighbour_row)[sys.argv[1]](int(sys.argv[2]))
