"""The short exchanges: HTTP and TFTP with curl, DNS with dnsperf, and DHCP renewals with dhclient."""

import asyncio
import itertools
import math
import time

from . import aio
from .allowances import REJECTION
from .machine import PAGE_BYTES
from .tenant import METADATA_ADDRESS, REJECTED_PORT, Path

TOTAL_RATES = {"http": 500, "dns": 1000}
TFTP_PATHS = {"snat", "internal-lb"}
TFTP_RATE = 0.5
BURST_SIZE = 300
BURST_INTERVAL = 10
RENEWAL_INTERVAL = 3
HTTP_TIMEOUT = 10
# Each datagram that a migrating guest misses costs a TFTP transfer about 5 s.
TIMEOUTS = {"http": HTTP_TIMEOUT, "tftp": 30}
# curl repeats its last datagram every 6 s until that timeout.
TFTP_RETRIES = 4
DNS_TIMEOUT = 5
CURL_RESULT = r"%{time_total}|%{exitcode}|%{errormsg}|%{size_download}|%header{x-server}\n"
# Short texts for messages that would otherwise differ in their timings.
CURL_ERRORS = {"7": "cannot connect", "28": "timeout"}
# Fabric's leases last a day, so the client shortens them.
DHCLIENT = f"""supersede dhcp-lease-time 60; supersede dhcp-renewal-time {RENEWAL_INTERVAL};
initial-interval 2; backoff-cutoff 2;
"""


class Load:
    def __init__(self, recorder, paths, control, share):
        """`control` is a path that does not cross Fabric, and `share` scales the steady rates."""
        self.recorder, self.paths, self.control, self.share = recorder, paths, control, share
        # Nominal exchanges per second, by (kind, path).
        self.rates = {}

    def generators(self):
        """Yields coroutines that run until they are cancelled."""
        scale = self.share / sum(path.weight for path in self.paths)
        for path in self.paths:
            for kind, rate in TOTAL_RATES.items():
                self.rates[kind, path] = rate * path.weight * scale
            yield self.fetch_steadily("http", path)
            yield self.resolve(path)
            if path.name in TFTP_PATHS:
                self.rates["tftp", path] = TFTP_RATE
                yield self.fetch_steadily("tftp", path)
            if path.name == "snat" and ":" not in path.address:
                self.rates["dhcp", path] = 1 / (RENEWAL_INTERVAL + 1)
                yield self.renew_leases(path)
        self.rates["http", self.control] = TOTAL_RATES["http"] * self.control.weight * scale
        yield self.fetch_steadily("http", self.control)
        yield self.burst_periodically()

    async def fetch_steadily(self, scheme, path):
        # The fragment makes curl repeat the URL, and is not sent.
        url = f"{scheme}://{path.url_host}/page#[1-100000000]"
        rate = f"{round(60 * self.rates[scheme, path])}/m"
        await self.curl(scheme, path, "--rate", rate, "-m", TIMEOUTS[scheme], url)
        raise aio.StepError(f"curl ended on {path}")

    async def burst_periodically(self):
        paths = [path for path in self.paths if path.name == "snat"]
        # Consecutive bursts come from different tenants.
        for path in itertools.cycle(paths[::2] + paths[1::2]):
            await asyncio.sleep(BURST_INTERVAL)
            await self.burst(path)

    async def burst(self, path):
        started = time.monotonic()
        size = round(BURST_SIZE * path.weight)
        url = f"http://{path.url_host}/page#[1-{size}]"
        parallel = ["-Z", "--parallel-immediate", "--parallel-max", size]
        results = await self.curl("burst", path, *parallel, url)
        self.recorder.log(f"  burst on {path} took {time.monotonic() - started:.1f} s")
        if results != size:
            raise aio.StepError(f"curl reported {results} requests of a burst on {path}")

    async def expect_rejection(self, client, addresses):
        for address in addresses:
            path = Path(client.domain, "rejected", client, address)
            url = f"http://{path.url_host}:{REJECTED_PORT}/#[1-5]"
            self.recorder.allow(REJECTION, [client], limit=5)
            options = ["-q", "-s", "--noproxy", "*", "-m", HTTP_TIMEOUT, "-w", r"%{exitcode}\n"]
            async for code in output(path, "curl", *options, url):
                self.recorder.record("reject", path, None if code == "7" else f"curl {code}")

    async def expect_user_data(self, client, expected):
        path = Path(client.domain, "metadata", client, METADATA_ADDRESS)
        url = f"http://{path.address}/latest/user-data#[1-5]"
        async for line in output(path, "curl", "-q", "-s", "--noproxy", "*", "-m", HTTP_TIMEOUT, "-w", r"\n", url):
            self.recorder.record("metadata", path, None if line == expected else f"got '{line}'")

    async def curl(self, kind, path, *arguments):
        """Records each transfer, and returns their number."""
        options = ["-q", "-s", "--no-progress-meter", "--noproxy", "*", "-H", "Connection: close", "-m", HTTP_TIMEOUT]
        options += ["-o", "/dev/null", "-w", CURL_RESULT]
        results, expected = 0, path.server.name if path.server else f"{path.tenant}-"
        # curl never makes up for a delay. At normal priority it would miss its rate, and spread a burst over seconds.
        async for line in output(path, "nice", "-n", -10, "curl", *options, *arguments):
            if line.count("|") != CURL_RESULT.count("|"):
                self.recorder.log(f"  {path}: {line}")
                continue
            seconds, code, message, size, server = line.split("|")
            error = None
            if code != "0":
                error = f"curl {code}: {CURL_ERRORS.get(code, message)}"
            elif int(size) != PAGE_BYTES or (kind != "tftp" and not server.startswith(expected)):
                error = f"{size} bytes from '{server}'"
            self.recorder.record(kind, path, error, float(seconds))
            results += 1
        return results

    async def resolve(self, path):
        queries = aio.FILES / "queries"
        if not queries.exists():
            queries.write_text("soak.test A\n")
        options = f"-v -c 8 -q 1000 -l 1000000 -t {DNS_TIMEOUT} -Q {math.ceil(self.rates['dns', path])}"
        # A loss is dated by its report, which therefore must not wait behind a burst.
        dnsperf = ["nice", "-n", -10, "dnsperf", "-s", path.address, "-d", queries]
        async for line in output(path, *dnsperf, *options.split()):
            match line.split():
                case [">", "T", *_]:
                    self.recorder.record("dns", path, "lost", DNS_TIMEOUT)
                case [">", code, *_, seconds]:
                    self.recorder.record("dns", path, None if code == "NOERROR" else code, float(seconds))
        raise aio.StepError(f"dnsperf ended on {path}")

    async def renew_leases(self, path):
        files = aio.FILES / f"{path.client.name}-dhclient"
        files.with_suffix(".conf").write_text(DHCLIENT)
        # Without a script, dhclient changes neither the guest's static address nor this machine's files.
        options = f"-4 -d -sf /bin/true -cf {files}.conf -lf {files}.leases --no-pid eth0"
        pending_since = None
        async for line in output(path, "dhclient", *options.split()):
            if line.startswith(("DHCPDISCOVER", "DHCPREQUEST")):
                if pending_since:
                    self.recorder.record("dhcp", path, "unanswered", time.monotonic() - pending_since)
                pending_since = time.monotonic()
            elif line.startswith(("DHCPOFFER", "DHCPACK", "DHCPNAK")):
                self.recorder.record("dhcp", path, None if f" of {path.client.addresses[0]} " in line else line)
                pending_since = None
        raise aio.StepError(f"dhclient ended in {path.client.name}")


async def output(path, *command):
    """Runs a command on the path's client, and yields its lines as they are written."""
    process = await aio.spawn(path.client.name, "stdbuf", "-oL", *command)
    try:
        async for line in process.stdout:
            yield line.decode().rstrip("\n")
    except asyncio.CancelledError:
        await aio.stop([process])
        raise
