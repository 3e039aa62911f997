"""The rows `dns` and `records` of segment.sh. Takes the row and the number of rounds, and prints "name value" lines."""

import itertools
import socket
import sys
import time
from ipaddress import ip_address, ip_network
from pathlib import Path
from statistics import mean
from subprocess import DEVNULL

import history_file

import lab

FORWARDER, ANSWERS = "192.0.2.53", ip_network("100.64.0.0/10")
LOOKUPS = 1000
# An endpoint keeps this many answers. From then on, it must evict some for new ones.
ANSWERS_KEPT = 8192
RECORDS = dict(large=1_000_000, small=100_000)


def pairs(rounds, measure, first, second):
    """Yields both results of each round. Every other round runs in reverse order."""
    for step in itertools.islice(itertools.cycle([1, -1]), rounds):
        yield [measure(each) for each in (first, second)[::step]][::step]


def dns(rounds):
    lab.lab_sh("vlan", "machine", "forwarder", "untagged", f"{FORWARDER}/24")
    rule = dict(action="allow", to=dict(dnsNames=["*.bench.test"]), protocol="tcp", ports=[443])
    clients = dns_client("named", ("SecurityPolicy", "out", dict(appliesTo={}, egress=[rule]))), dns_client("plain")
    options = f"--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --synth-domain=bench.test,{ANSWERS}"
    with lab.background("forwarder", "dnsmasq", *options.split(), "--local-ttl=60", stderr=DEVNULL):
        lab.eventually(lambda: ":53 " in lab.run("forwarder", "ss", "-Hlnu"))
        compare_lookups("repeated", rounds, clients, itertools.repeat(ANSWERS[1]), LOOKUPS)
        compare_lookups("fresh", rounds, clients, ANSWERS.hosts(), ANSWERS_KEPT)


def dns_client(domain, *policies):
    """Makes a domain with one endpoint, and returns its socket to Fabric's resolver."""
    network = "Network", "lan", dict(subnets=["10.50.0.0/24"], dns=dict(enabled=True, forwarders=[FORWARDER]))
    lab.apply(domain, ("Domain", domain, {}), network, ("Endpoint", "client", dict(network="lan")), *policies)
    lab.lab_sh("attach", lab.API_HOST, f"{domain}/client")
    with lab.inside(f"{domain}-client"):
        client = socket.socket(type=socket.SOCK_DGRAM)
    client.settimeout(lab.DEADLINE)
    client.connect(("10.50.0.1", 53))
    return client


def compare_lookups(name, rounds, clients, addresses, warm_up):
    def measure(client, count=LOOKUPS):
        return mean(lookup_seconds(client, next(addresses)) for _ in range(count))

    for client in clients:
        measure(client, warm_up)
    for named, plain in pairs(rounds, measure, *clients):
        print(f"{name}_us {plain * 1e6}\n{name} {named / plain}")


def lookup_seconds(client, address):
    labels = str(address).replace(".", "-"), "bench", "test", ""
    name = b"".join(bytes([len(label)]) + label.encode() for label in labels)
    query = bytes.fromhex(f"0001 0100 0001 0000 0000 0000 {name.hex()} 0001 0001")
    # An endpoint may send 5,000 queries per second.
    time.sleep(1 / 5000)
    began = time.perf_counter()
    client.send(query)
    answer = client.recv(512)
    seconds = time.perf_counter() - began
    assert answer.endswith(address.packed), f"the answer for {address} is {answer}"
    return seconds


def records(rounds):
    objects = [("Network", "lan", dict(subnets=["10.50.0.0/16"]))] + [
        ("Endpoint", name, dict(network="lan", addresses=[str(ip_address(address))], labels=labels))
        for name, address, labels in map(history_file.workload, range(history_file.WORKLOADS))
    ]
    for domain in RECORDS:
        lab.apply(domain, ("Domain", domain, dict(defaultPolicy="allow", trafficHistory="14d")), *objects)
    files = {domain: list(history_file.files(count, len(lab.HOSTS))) for domain, count in RECORDS.items()}
    before = daemon_megabytes("VmRSS")
    for results in pairs(rounds, lambda domain: query_seconds(domain, files[domain]), *RECORDS):
        for name, large, small in zip(["propose", "dry_run"], *results, strict=True):
            print(f"{name}_s {large}\n{name} {large / small}")
    print("query_mb", daemon_megabytes("VmHWM") - before)


def query_seconds(domain, files):
    """Times a proposal and its dry run."""
    paths = {
        lab.STATE / host / "data/traffic-history" / domain: file for host, file in zip(lab.HOSTS, files, strict=True)
    }
    for path, file in paths.items():
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(file)
    began = time.monotonic()
    proposal = lab.fabricctl(f"policy propose {domain} --by app")
    proposed = time.monotonic()
    verdict = lab.fabricctl("apply -f - --dry-run --since 7d", stdin=proposal)
    seconds = proposed - began, time.monotonic() - proposed
    # The daemons compact their files at the top of each hour.
    if not all(path.read_bytes().startswith(file) for path, file in paths.items()):
        return query_seconds(domain, files)
    assert f"from {RECORDS[domain]} recorded" in proposal, proposal[:1000]
    assert "would deny: 0" in verdict, verdict[:3000]
    return seconds


def daemon_megabytes(field):
    pid = (lab.STATE / lab.API_HOST / "pid").read_text().split()[0]
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) * 1024 / 1e6


if __name__ == "__main__":
    dict(dns=dns, records=records)[sys.argv[1]](int(sys.argv[2]))
