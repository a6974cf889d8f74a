"""Serve the HTTP checks' targets, and print each change of the rotation or the locks until stdin closes.

Usage: python observer.py ADDRESS OWN_ADDRESS

The first line of the output is the targets' URL. Each other line is a JSON object.
"""

import http.client
import json
import os
import select
import sys
import threading
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any


class Target(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(500 if "flaky" in self.path and Path("failing").exists() else 200)
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        """Log nothing."""


def get(address: str, path: str) -> Any:
    with closing(http.client.HTTPConnection(address, 8500, timeout=3)) as connection:
        connection.request("GET", path, headers={"X-Consul-Token": os.environ["TOKEN"]})
        response = connection.getresponse()
        if response.status not in (200, 404):
            raise ConnectionError(response.status)
        return json.loads(response.read() or "[]")


def main(address: str, own_address: str) -> None:
    targets = ThreadingHTTPServer((own_address, 0), Target)
    threading.Thread(target=targets.serve_forever, daemon=True).start()
    print(f"http://{own_address}:{targets.server_port}", flush=True)
    previous = None
    while not select.select([sys.stdin], [], [], 0.4)[0]:
        with suppress(OSError, http.client.HTTPException):
            instances = get(address, "/v1/health/service/app?passing")
            locks = get(address, "/v1/kv/lock/?recurse")
            state = {
                "passing": sorted(each["Service"]["ID"] for each in instances),
                "locks": {each["Key"]: each["Session"] for each in locks if each.get("Session")},
            }
            if state != previous:
                print(json.dumps(state), flush=True)
            previous = state


if __name__ == "__main__":
    main(*sys.argv[1:])
