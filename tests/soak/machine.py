"""A namespace with clients and servers: a guest, a container or a machine outside."""

import os
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

import lab

from . import aio

# Long connections use several ports, because SNAT limits the connections per destination address and port.
LONG_PORTS = range(8000, 8016)
PAGE_BYTES = 4000
DNSMASQ = "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts"
NGINX = """
daemon off; master_process off; pid {files}/{name}.pid;
events {{ worker_connections 16384; multi_accept on; }}
http {{
    access_log off; keepalive_timeout 1d; keepalive_time 1d;
    server {{
        {listen}
        root {files};
        add_header X-Server {name};
        add_header X-Client "$remote_addr $remote_port";
        location /stream {{ limit_rate 1000; }}
    }}
}}
"""


@dataclass(eq=False)
class Machine:
    name: str
    addresses: tuple[str, ...] = ()
    processes: list = field(default_factory=list)

    async def serve(self):
        """Starts HTTP, DNS and TFTP servers."""
        listen = "".join(f"listen [::]:{port} ipv6only=off backlog=4096;" for port in [80, *LONG_PORTS])
        config = aio.FILES / f"{self.name}.conf"
        config.write_text(NGINX.format(files=aio.FILES, name=self.name, listen=listen))
        # Servers must not wait behind their clients: requests would time out and sockets overflow.
        http = f"nice -n -10 nginx -c {config}"
        # dnsmasq cannot enlarge its receive buffer, and dnsperf makes up for a delay with a burst.
        dns = f"nice -n -20 {DNSMASQ} --host-record=soak.test,192.0.2.99"
        # TFTP has its own process, because it waits for the kernel's link lock.
        tftp = f"{DNSMASQ} --port=0 --enable-tftp --quiet-tftp --tftp-root={aio.FILES}"
        with (aio.FILES / f"{self.name}.log").open("a") as log:
            for command in http, dns, tftp:
                self.processes.append(await aio.spawn(self.name, *command.split(), stdout=log))
        await aio.eventually(f"the servers of {self.name} listen", self.listens)

    async def listens(self):
        # Reading /proc/net/tcp6 would walk the connections of all namespaces, and block this process for seconds.
        sockets = await aio.run(self.name, "ss", "-Hnltu6")
        return all(f":{port} " in sockets for port in (LONG_PORTS[-1], 53, 69))

    async def remove(self):
        await aio.stop(self.processes)
        await aio.delete_namespace(self.name)

    def counters(self):
        """The kernel's SNMP counters, named as by nstat."""
        lines = [line.split() for line in (self.read_proc("netstat") + self.read_proc("snmp")).splitlines()]
        values = dict(line.split() for line in self.read_proc("snmp6").splitlines())
        for (group, *names), (_, *numbers) in zip(lines[::2], lines[1::2], strict=True):
            values |= {group.rstrip(":") + name: number for name, number in zip(names, numbers, strict=True)}
        return Counter({name: int(value) for name, value in values.items()})

    def read_proc(self, name):
        with lab.inside(self.name):
            return Path("/proc/thread-self/net", name).read_text()


def write_served_files():
    for name, size in ("empty", 0), ("page", PAGE_BYTES), ("stream", 1 << 30):
        (aio.FILES / name).touch()
        os.truncate(aio.FILES / name, size)


def configure(interface, addresses, routers=()):
    """The `ip` commands that bring up an interface with an IPv4 and an IPv6 address."""
    return [
        "link set lo up",
        f"link set {interface} up",
        f"address add {addresses[0]}/24 dev {interface}",
        f"address add {addresses[1]}/64 dev {interface} nodad",
        *(f"route add default via {router}" for router in routers),
    ]
