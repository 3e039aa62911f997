"""A mock of the two Nova APIs that networking uses: nova_mock.py ADDRESS PORT SECRET-FILE EVENT-FILE.

GET is the metadata API. Like Nova's, it requires X-Instance-ID-Signature to be the HMAC of X-Instance-ID under the
shared secret. It returns the identity that it got: the instance ID for `…/instance-id`, otherwise all of it as JSON.
POST receives Neutron's external events, and appends them to the file, one JSON object per line.
"""

import hmac
import json
import sys
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

IDENTITY = {"uuid": "X-Instance-ID", "project_id": "X-Tenant-ID", "address": "X-Forwarded-For"}


class Handler(BaseHTTPRequestHandler):
    secret: bytes
    event_file: Path

    def do_GET(self) -> None:
        identity = {key: self.headers.get(header, "") for key, header in IDENTITY.items()}
        signature = self.headers.get("X-Instance-ID-Signature", "")
        expected = hmac.new(self.secret, identity["uuid"].encode(), "sha256").hexdigest()
        if not all(identity.values()):
            self.send_error(HTTPStatus.BAD_REQUEST, "an identity header is missing")
        elif not hmac.compare_digest(signature.encode(), expected.encode()):
            self.send_error(HTTPStatus.FORBIDDEN, "the signature is wrong")
        else:
            self.reply(identity["uuid"] if self.path.endswith("/instance-id") else json.dumps(identity))

    def do_POST(self) -> None:
        events = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["events"]
        with self.event_file.open("a") as file:
            file.writelines(f"{json.dumps(event)}\n" for event in events)
        self.reply(json.dumps({"events": [{**event, "code": HTTPStatus.OK} for event in events]}))

    def reply(self, text: str) -> None:
        body = text.encode()
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    address, port, secret_file, event_file = sys.argv[1:]
    Handler.secret = Path(secret_file).read_bytes().strip()
    Handler.event_file = Path(event_file)
    ThreadingHTTPServer((address, int(port)), Handler).serve_forever()
