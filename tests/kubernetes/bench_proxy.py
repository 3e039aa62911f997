"""bench_proxy.py SERVICES fills a cluster for the comparison with kube-proxy, and leaves it running.

It prints the median milliseconds of a backend change, the namespaces of a client and a server, and a ClusterIP.
"""

import itertools
import statistics
import sys
import time
from contextlib import closing

import cluster

from bench import Bench, wait_for

CHANGES = 21
# kube-proxy delays a change that follows another within a second.
PAUSE = 1.5

Bench.setUpClass()
bench = Bench()
client, server = bench.clients[0], bench.webs[1]
with bench.servers, closing(cluster.api_connection()) as bench.api:
    cluster.patch(server.item, metadata={"labels": {"app": "load"}})
    load = bench.service("load", "load", 11113)
    for number in range(int(sys.argv[1])):
        last, _ = bench.add_service(f"service-{number}")
    wait_for(bench.paths_to(last), bench.webs, interval=0.1)
    with closing(cluster.api_connection()) as bench.api:
        times = []
        for milliseconds in itertools.islice(bench.readiness_changes(), CHANGES):
            times.append(milliseconds)
            time.sleep(PAUSE)
print(statistics.median(times), client.netns, server.netns, load["spec"]["clusterIP"])
