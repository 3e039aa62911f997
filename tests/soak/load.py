"""The short exchanges: HTTP and TFTP with curl, DNS with dnsperf, and DHCP renewals with dhclient."""

import asyncio
import itertools
import math
import time

from . import lab
from .machine import PAGE_BYTES
from .tenant import METADATA_ADDRESS, REJECTED_PORT, Path

TOTAL_RATES = {"http": 500, "dns": 1000}
# At the full rates, a debug build's daemons saturate two cores and fall seconds behind.
SHORT_RUN_SHARE = 0.4
TFTP_PATHS = {"snat", "internal-lb"}
TFTP_RATE = 0.5
BURST_SIZE = 300
BURST_INTERVAL = 10
# By then the half-open connection that a late copy of a SYN has opened is gone.
LATE_COPY_SECONDS = 2
RENEWAL_INTERVAL = 3
HTTP_TIMEOUT = 10
# Unoptimised daemons on a slow machine leave a burst little CPU time. Lost packets are found by the TCP counters.
BURST_TIMEOUT = 30
# Each datagram that a migrating guest misses costs a TFTP transfer about 5 s.
TIMEOUTS = {"http": HTTP_TIMEOUT, "tftp": 30}
DNS_TIMEOUT = 5
CURL_RESULT = r"%{time_total}|%{exitcode}|%{errormsg}|%{size_download}|%header{x-server}\n"
# Short texts for messages that would otherwise differ in their timings.
CURL_ERRORS = {"7": "cannot connect", "28": "timeout"}
# Fabric's leases last a day, so the client shortens them.
DHCLIENT = f"""supersede dhcp-lease-time 60; supersede dhcp-renewal-time {RENEWAL_INTERVAL};
initial-interval 2; backoff-cutoff 2;
"""


class Load:
    def __init__(self, recorder, paths, long):
        self.recorder, self.paths, self.long = recorder, paths, long
        # Nominal exchanges per second, by (kind, path).
        self.rates = {}

    def generators(self):
        """Yields coroutines that run until they are cancelled."""
        total_weight = sum(path.weight for path in self.paths)
        share = 1 if self.long else SHORT_RUN_SHARE
        for path in self.paths:
            for kind, rate in TOTAL_RATES.items():
                self.rates[kind, path] = share * rate * path.weight / total_weight
            yield self.fetch_steadily("http", path)
            yield self.resolve(path)
            if path.name in TFTP_PATHS:
                self.rates["tftp", path] = TFTP_RATE
                yield self.fetch_steadily("tftp", path)
            if path.name == "snat" and ":" not in path.address:
                self.rates["dhcp", path] = 1 / (RENEWAL_INTERVAL + 1)
                yield self.renew_leases(path)
        yield self.burst_periodically()

    async def fetch_steadily(self, scheme, path):
        # The fragment makes curl repeat the URL, and is not sent.
        url = f"{scheme}://{path.url_host}/page#[1-100000000]"
        rate = f"{round(60 * self.rates[scheme, path])}/m"
        await self.curl(scheme, path, "--rate", rate, "-m", TIMEOUTS[scheme], url)
        raise lab.StepError(f"curl ended on {path}")

    async def burst_periodically(self):
        paths = [path for path in self.paths if path.name == "snat"]
        # Consecutive bursts come from different tenants.
        for path in itertools.cycle(paths[::2] + paths[1::2]):
            await asyncio.sleep(BURST_INTERVAL)
            await self.burst(path)

    async def burst(self, path):
        """A debug build on a busy machine may hold SYNs for over a second while it allocates ports.

        The client then retransmits them, and the server gets both copies. Only a long run counts that. No run may drop.
        """
        server = next(tenant.outside for tenant in self.recorder.tenants if tenant.name == path.tenant)
        excused = [] if self.long else [path.client, server]
        self.recorder.count_retransmissions(excused)
        with self.recorder.ignoring_retransmissions(excused):
            await self.send_burst(path)
            await asyncio.sleep(LATE_COPY_SECONDS if excused else 0)

    async def send_burst(self, path):
        started = time.monotonic()
        size = round(BURST_SIZE * path.weight)
        url = f"http://{path.url_host}/page#[1-{size}]"
        parallel = ["-Z", "--parallel-immediate", "--parallel-max", size, "-m", BURST_TIMEOUT]
        # At normal priority, a busy machine would spread the burst over seconds.
        results = await self.curl("burst", path, *parallel, url, niceness=-10)
        self.recorder.log(f"  burst on {path} took {time.monotonic() - started:.1f} s")
        if results != size:
            raise lab.StepError(f"curl reported {results} requests of a burst on {path}")

    async def expect_rejection(self, client, addresses):
        for address in addresses:
            path = Path(client.domain, "rejected", client, address)
            url = f"http://{path.url_host}:{REJECTED_PORT}/#[1-5]"
            options = ["-q", "-s", "--noproxy", "*", "-m", HTTP_TIMEOUT, "-w", r"%{exitcode}\n"]
            async for code in output(path, "curl", *options, url):
                self.recorder.record("reject", path, None if code == "7" else f"curl {code}")

    async def expect_user_data(self, client, expected):
        path = Path(client.domain, "metadata", client, METADATA_ADDRESS)
        url = f"http://{path.address}/latest/user-data#[1-5]"
        async for line in output(path, "curl", "-q", "-s", "--noproxy", "*", "-m", HTTP_TIMEOUT, "-w", r"\n", url):
            self.recorder.record("metadata", path, None if line == expected else f"got '{line}'")

    async def curl(self, kind, path, *arguments, niceness=0):
        """Records each transfer, and returns their number."""
        options = ["-q", "-s", "--no-progress-meter", "--noproxy", "*", "-H", "Connection: close", "-m", HTTP_TIMEOUT]
        options += ["-o", "/dev/null", "-w", CURL_RESULT]
        results, expected = 0, path.server.name if path.server else f"{path.tenant}-"
        async for line in output(path, "nice", "-n", niceness, "curl", *options, *arguments):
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
        queries = lab.FILES / "queries"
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
        raise lab.StepError(f"dnsperf ended on {path}")

    async def renew_leases(self, path):
        files = lab.FILES / f"{path.client.name}-dhclient"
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
        raise lab.StepError(f"dhclient ended in {path.client.name}")


async def output(path, *command):
    """Runs a command on the path's client, and yields its lines as they are written."""
    process = await lab.spawn(path.client.name, "stdbuf", "-oL", *command)
    try:
        async for line in process.stdout:
            yield line.decode().rstrip("\n")
    except asyncio.CancelledError:
        await lab.stop([process])
        raise
