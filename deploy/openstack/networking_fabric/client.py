"""A client for the REST API of one Fabric node."""

import http.client
import json
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

CONNECT_TIMEOUT = 5
WRITE_TIMEOUT = 120
# The stream has a heartbeat every 10 s.
WATCH_TIMEOUT = 25
DEFAULT_PORT = 7791
REFUSALS = (404, 409, 412, 413, 422)


class UnavailableError(Exception):
    """The node did not answer, or cannot serve the driver. Another one may."""


class RefusedError(Exception):
    """The node refused this request, and changed nothing."""

    def __init__(self, error: dict[str, Any]) -> None:
        super().__init__(error["message"])
        self.code: str = error["code"]
        self.details: list[dict[str, Any]] = error.get("details", [])


def tls_context(cert_file: str, key_file: str | None, ca_file: str | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # A node's certificate has no address. The cluster's roots issue server certificates only to its nodes.
    context.check_hostname = False
    context.load_verify_locations(ca_file or cert_file)
    context.load_cert_chain(cert_file, key_file)
    return context


@dataclass(frozen=True)
class Node:
    url: str
    tls: ssl.SSLContext | None = field(default=None, compare=False)

    def get(self, path: str) -> Any:
        with self._request("GET", path, None, CONNECT_TIMEOUT) as response:
            return json.load(response)

    def apply(self, request: dict[str, Any]) -> Any:
        with self._request("POST", "/v1/apply", json.dumps(request).encode(), WRITE_TIMEOUT) as response:
            return json.load(response)

    def delete(self, domain: str, kind: str, name: str) -> None:
        with self._request("DELETE", f"/v1/domains/{domain}/{kind}/{name}", None, WRITE_TIMEOUT) as response:
            response.read()

    def watch(self) -> Iterator[dict[str, Any]]:
        with self._request("GET", "/v1/watch", None, WATCH_TIMEOUT) as response:
            yield from map(json.loads, response)

    def has_quorum(self) -> bool:
        """False on the minority's side of a partition."""
        answer = self.get("/v1/anchors")
        return bool(sum(anchor["state"] == "live" for anchor in answer["anchors"]) >= answer["majority"])

    def members(self) -> dict[str, bool]:
        """Whether each node of the cluster is alive, by name."""
        peers = {peer["name"]: peer["state"] != "dead" for peer in self.get("/v1/peers")}
        return peers | {self.get("/v1/node")["name"]: True}

    def cluster_version(self) -> int:
        return int(self.get("/v1/cluster/upgrade").get("agreed") or 0)

    @contextmanager
    def _request(self, method: str, path: str, body: bytes | None, timeout: int) -> Iterator[http.client.HTTPResponse]:
        try:
            with closing(self._connect()) as connection:
                connection.sock.settimeout(timeout)
                connection.request(method, path, body, {"Content-Type": "application/json"} if body else {})
                with connection.getresponse() as response:
                    if response.status in REFUSALS:
                        raise RefusedError(json.load(response))
                    if response.status != 200:
                        raise UnavailableError(f"{self.url}: HTTP {response.status}: {json.load(response)['message']}")
                    yield response
        except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
            raise UnavailableError(f"{self.url}: {error}") from error

    def _connect(self) -> http.client.HTTPConnection:
        url = urlsplit(self.url)
        connection: http.client.HTTPConnection
        if url.scheme == "https":
            host, port = url.hostname or "", url.port or DEFAULT_PORT
            connection = http.client.HTTPSConnection(host, port, timeout=CONNECT_TIMEOUT, context=self.tls)
            connection.connect()
        else:
            connection = http.client.HTTPConnection("localhost")
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(CONNECT_TIMEOUT)
            connection.sock.connect(url.path)
        return connection
