"""Long connections. An idle one is checked with a request; a reader only receives a slow download."""

import asyncio
import socket
import struct
import time
from contextlib import suppress
from dataclasses import dataclass

import lab

from . import aio
from .machine import LONG_PORTS
from .tenant import Path

# Idle connections per path, and as many readers.
PER_PATH = 4
# TCP retransmits after about 13, 26 and 52 s, and a lost host may be declared dead just after one of those.
DEADLINE = 60
RESET = "reset"
TCPI_TOTAL_RETRANS = struct.Struct("100xI")


@dataclass(eq=False)
class Connection:
    path: Path
    reader: bool
    sock: socket.socket | None = None
    # The server's name, and the client's address and port as the server sees them.
    server: str = ""
    source: str = ""
    source_port: str = ""
    opened: float = 0

    async def open(self):
        with lab.inside(self.path.client.name):
            self.sock = socket.socket(socket.AF_INET6 if ":" in self.path.address else socket.AF_INET)
        self.sock.setblocking(False)
        self.opened = time.monotonic()
        await asyncio.get_running_loop().sock_connect(self.sock, (self.path.address, LONG_PORTS[0]))
        info = self.sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCPI_TOTAL_RETRANS.size)
        headers = await self.request("stream" if self.reader else "empty")
        self.server = headers["X-Server"]
        self.source, self.source_port = headers["X-Client"].removeprefix("::ffff:").split()
        if not self.server.startswith(f"{self.path.tenant}-"):
            return f"answered by {self.server}"
        return "SYN retransmitted" if TCPI_TOTAL_RETRANS.unpack(info)[0] else None

    async def request(self, name):
        self.sock.send(f"GET /{name} HTTP/1.1\r\nHost: soak.test\r\n\r\n".encode())
        response = b""
        while b"\r\n\r\n" not in response:
            response += await self.receive()
        return dict(line.split(": ", 1) for line in response.partition(b"\r\n\r\n")[0].decode().splitlines()[1:])

    async def receive(self):
        if data := await asyncio.get_running_loop().sock_recv(self.sock, 1 << 20):
            return data
        raise EOFError

    async def exchange(self):
        if not self.reader:
            await self.request("empty")
            return
        # Data that is already buffered does not prove that the connection still works.
        with suppress(BlockingIOError):
            self.sock.recv(1 << 20)
        await self.receive()

    async def await_end(self):
        """Uses the connection until it fails. Exchanges succeed for up to a second after a change."""
        while True:
            await self.exchange()
            await asyncio.sleep(0.2)

    def close(self):
        self.sock.close()
        self.sock = None

    def abort(self):
        """Closes without a FIN, whose retransmissions would count against later events."""
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()


class LongConnections:
    def __init__(self, recorder, paths):
        self.recorder, self.paths = recorder, paths
        self.all = [Connection(path, reader) for path in paths for reader in [False, True] * PER_PATH]

    def select(self, predicate):
        return [connection for connection in self.all if connection.sock and predicate(connection)]

    async def reopen(self):
        closed = [connection for connection in self.all if not connection.sock]
        await self.attempt("open", closed, Connection.open)

    async def verify(self, predicate):
        await self.attempt("survive", self.select(predicate), Connection.exchange)

    async def expect_reset(self, connections, since):
        await self.attempt("reset", connections, Connection.await_end, since, expected=RESET)

    async def probe(self):
        """Checks that new connections succeed at their first attempt on every path."""
        probes = [Connection(path, reader=False) for path in self.paths for _ in range(PER_PATH)]
        await self.attempt("recover", probes, Connection.open)
        for probe in probes:
            if probe.sock:
                probe.close()

    async def attempt(self, kind, connections, action, since=None, expected=None):
        deadline = (since or time.monotonic()) + DEADLINE
        outcomes = await aio.concurrently(outcome(action(connection), deadline) for connection in connections)
        for connection, result in zip(connections, outcomes, strict=True):
            error = f"{'reader' if connection.reader else 'idle'}: {result}" if result != expected else None
            self.recorder.record(kind, connection.path, error)
            if result:
                connection.abort()
        await abort_at_servers([connection for connection in connections if not connection.sock])


async def try_path(path, seconds):
    """Opens and closes a connection, and returns its `outcome`."""
    connection = Connection(path, reader=False)
    error = await outcome(connection.open(), time.monotonic() + seconds)
    connection.close()
    return error


async def outcome(action, deadline):
    """Returns None if the action succeeds, and otherwise how it ended."""
    try:
        async with asyncio.timeout_at(deadline):
            return await action
    except TimeoutError:
        return "hangs"
    except (ConnectionResetError, BrokenPipeError):
        return RESET
    except EOFError:
        return "closed by FIN"
    except OSError as error:
        return type(error).__name__


async def abort_at_servers(connections):
    """Removes the servers' ends, whose retransmissions would otherwise count against later events."""
    for server in {connection.server for connection in connections} & aio.namespaces:
        peers = [f"dst [{each.source}]:{each.source_port}" for each in connections if each.server == server]
        await aio.run(server, "ss", "--kill", "--tcp", f"sport = {LONG_PORTS[0]} and ( {' or '.join(peers)} )")
