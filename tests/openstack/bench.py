"""bench.py ROW ROUNDS prints the samples of `tests/bench.sh openstack`. It leaves its projects in the lab."""

import socket
import statistics
import sys
import time
import uuid
from pathlib import Path

from case import Case
from cloud import admin
from guest import open_socket

import lab
import neutron_lab

BINDS_PER_ROUND, PAIRS_PER_ROUND = 100, 20
PROJECTS, PORTS = 10, 1000
POLL_INTERVAL = 0.005


def large_project(database, ports=PORTS):
    """The ports are written with SQL, because the API would take half an hour for all of them."""
    case = Case()
    case.tenant = case.new_tenant()
    admin().update("quota", {"id": case.tenant.project_id}, port=-1)
    network = case.network()
    pool = {"start": "10.0.0.2", "end": "10.0.9.254"}
    network["subnets"] = [subnet := case.subnet(network, "10.0.0.0/16", allocation_pools=[pool])]
    case.router(network, gateway=True)
    (group,) = case.tenant.list("security_group", name="default")
    database.begin()
    for number in range(ports):
        port_id, (high, low) = str(uuid.uuid4()), divmod(number, 250)
        attributes = insert(database, "standardattributes", resource_type="ports", revision_number=1)
        port = {"id": port_id, "project_id": case.tenant.project_id, "standard_attr_id": attributes}
        port |= {"mac_address": f"02:00:00:00:{high:02x}:{low:02x}", "admin_state_up": True, "status": "DOWN"}
        insert(database, "ports", network_id=network["id"], device_id=port_id, device_owner="compute:nova", **port)
        address = {"ip_address": f"10.0.{10 + high}.{1 + low}", "subnet_id": subnet["id"], "network_id": network["id"]}
        insert(database, "ipallocations", port_id=port_id, **address)
        insert(database, "securitygroupportbindings", port_id=port_id, security_group_id=group["id"])
        insert(database, "portsecuritybindings", port_id=port_id, port_security_enabled=True)
        insert(database, "ml2_port_bindings", port_id=port_id, host=f"fab{number % 3 + 1}", vif_type="tap")
    insert(database, "fabric_changes", project_id=case.tenant.project_id)
    database.commit()
    case.await_endpoint({"id": port_id})
    return case, network


def insert(database, table, **row):
    cursor = database.cursor()
    cursor.execute(f"INSERT INTO {table} SET {', '.join(f'{column} = %s' for column in row)}", list(row.values()))
    return cursor.lastrowid


def time_bind(database, case, network, peer):
    """The milliseconds of the request, and from its answer until the port is ACTIVE and a connection succeeds."""
    guest = case.guest(case.port(network))
    guest.plug("fab2")
    guest.run_on("fab2")

    def is_active():
        return database.cursor().execute("SELECT 1 FROM ports WHERE id = %s AND status = 'ACTIVE'", [guest.port["id"]])

    with open_socket(guest.namespace, socket.AF_INET) as client, open_socket(peer.namespace, socket.AF_INET) as server:
        server.bind(("", 0))
        server.listen()
        client.settimeout(neutron_lab.DEADLINE)
        asked = time.monotonic()
        case.bind(guest.port, "fab2")
        bound = time.monotonic()
        neutron_lab.eventually(is_active, interval=POLL_INTERVAL)
        client.connect((peer.v4, server.getsockname()[1]))
        forwarding = time.monotonic()
    admin().delete("port", guest.port)
    neutron_lab.eventually(lambda: neutron_lab.has_endpoint(case.tenant.domain, guest.port["id"]), False)
    return (bound - asked) * 1000, (forwarding - bound) * 1000


def time_repair(domains):
    """From a running worker until another node than its own has every object again."""
    counts = {domain: len(neutron_lab.stored(domain)) for domain in domains}
    neutron_lab.restart_neutron("--workers", 0)
    # The killed worker's lease would have to expire first.
    neutron_lab.sql("DELETE FROM fabric_lease")
    for domain in domains:
        lab.fabricctl(f"delete domain {domain} --cascade --replicas 2")
    neutron_lab.restart_neutron("--workers", 1)
    began = time.monotonic()
    for domain, count in counts.items():
        neutron_lab.eventually(lambda domain=domain: len(neutron_lab.stored(domain)), count, interval=0.5)
    return time.monotonic() - began


def worker_megabytes():
    pids = lab.run(None, "pgrep", "--pgroup", neutron_lab.worker_group(1)).split()
    lines = [line for pid in pids for line in Path(f"/proc/{pid}/status").read_text().splitlines()]
    return max(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) * 1024 / 1e6


def compare_sizes(database, rounds):
    """Binds ports in turn in a project of 5,000 ports and in one of 10."""
    projects = [large_project(database, ports) for ports in (5000, 10)]
    peers = [case.boot(network, "fab3") for case, network in projects]
    for _ in range(rounds * PAIRS_PER_ROUND):
        large, small = (time_bind(database, *project, peer)[1] for project, peer in zip(projects, peers, strict=True))
        print("size_ratio", large / small)
        print("small_ms", small)


def measure_repair(database, rounds):
    case, network = large_project(database)
    peer = case.boot(network, "fab3")
    samples = [time_bind(database, case, network, peer) for _ in range(rounds * BINDS_PER_ROUND)]
    for request, active in samples:
        print("request_ms", request)
        print("active_ms", active)
    print("active_p99_ms", statistics.quantiles([active for _, active in samples], n=100, method="inclusive")[-1])

    cases = [case] + [large_project(database)[0] for _ in range(PROJECTS - 1)]
    for _ in range(rounds):
        print("repair_s", time_repair([case.tenant.domain for case in cases]))
        print("worker_mb", worker_megabytes())


if __name__ == "__main__":
    with neutron_lab.connect() as connection:
        {"repair": measure_repair, "sizes": compare_sizes}[sys.argv[1]](connection, int(sys.argv[2]))
