"""A mock of Nova's metadata API: nova_metadata.py ADDRESS PORT SECRET-FILE.

Like Nova, it refuses a request unless X-Instance-ID-Signature is the HMAC of X-Instance-ID under the shared secret.
It answers each path with the identity that it was given: the instance ID for `…/instance-id`, otherwise all as JSON.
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

    def do_GET(self) -> None:
        identity = {key: self.headers.get(header, "") for key, header in IDENTITY.items()}
        signature = self.headers.get("X-Instance-ID-Signature", "")
        expected = hmac.new(self.secret, identity["uuid"].encode(), "sha256").hexdigest()
        if not all(identity.values()):
            self.send_error(HTTPStatus.BAD_REQUEST, "an identity header is missing")
        elif not hmac.compare_digest(signature.encode(), expected.encode()):
            self.send_error(HTTPStatus.FORBIDDEN, "the signature is wrong")
        else:
            body = (identity["uuid"] if self.path.endswith("/instance-id") else json.dumps(identity)).encode()
            self.send_response(HTTPStatus.OK)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)


if __name__ == "__main__":
    address, port, secret_file = sys.argv[1:]
    Handler.secret = Path(secret_file).read_bytes().strip()
    ThreadingHTTPServer((address, int(port)), Handler).serve_forever()
