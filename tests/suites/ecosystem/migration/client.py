"""A client that nobody tells about the move. Usage: ``client.py OPERATION TOKEN URL…``.

It repeats one operation forever, and prints the time and result of each attempt. A failure's result is null.
"""

import json
import socket
import ssl
import sys
import time
import uuid
from base64 import b64decode
from http.client import HTTPException
from typing import Any
from urllib.request import Request, urlopen


class Client:
    """Each public method is an operation."""

    def __init__(self, token: str) -> None:
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations("ca/ca.crt")
        self._index = "0"

    def _send(self, url: str, document: object = None) -> Any:
        body = None if document is None else json.dumps(document).encode()
        request = Request(url, body, self._headers, method="PUT" if body else "GET")
        self._index = "0"
        with urlopen(request, timeout=30, context=self._tls) as response:
            self._index = response.headers.get("X-Consul-Index", "0")
            return json.loads(response.read() or "null")

    def count(self, url: str) -> int:
        """Take the next number of a shared counter, or return 0 if another client was faster."""
        (item,) = self._send(f"{url}/v1/kv/app/counter")
        number = int(b64decode(item["Value"])) + 1
        is_stored = self._send(f"{url}/v1/kv/app/counter?cas={item['ModifyIndex']}", number)
        return number if is_stored else 0

    def watch(self, url: str) -> int:
        """Return the number of passing instances, from a blocking query."""
        return len(self._send(f"{url}/v1/health/service/web?passing&wait=1s&index={self._index}"))

    def watch_with_certificate(self, url: str) -> int:
        """Like ``watch``, but present a client certificate."""
        self._tls.load_cert_chain("dc1-client-consul-0.pem", "dc1-client-consul-0-key.pem")
        return self.watch(url)

    def resolve(self, name: str) -> int:
        """Return the number of addresses that the host's own resolver finds."""
        return len(socket.gethostbyname_ex(name)[2])

    def store_secret(self, *vaults: str) -> str | list[str] | None:
        """Write a secret to the active Vault, and return its name. If several are active, return them."""
        active = [url for url in vaults if self._is_active(url)]
        if len(active) > 1 and self._is_active(active[0]):  # it was not just a failover
            return active
        if not active:
            return None
        name = uuid.uuid4().hex
        self._send(f"{active[-1]}/v1/secret/{name}", {"password": name})
        return name

    def _is_active(self, vault: str) -> bool:
        try:
            return not self._send(f"{vault}/v1/sys/health")["standby"]
        except OSError:
            return False


if __name__ == "__main__":
    operation = getattr(Client(sys.argv[2]), sys.argv[1])
    while True:
        try:
            result = operation(*sys.argv[3:])
        except OSError, HTTPException:
            result = None
        sys.stdout.write(json.dumps([time.monotonic(), result]) + "\n")
        time.sleep(0.2)
