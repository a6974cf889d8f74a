"""Readers of one server's own copy of the data. They accept an error, but never a wrong result.

They ignore readiness, as a DNS forwarder and a node's local clients do.
"""

import asyncio
import json
from contextlib import closing, suppress
from functools import partial

import dns.message
import dns.rcode

from kvnode.server.core.acl.builtin import ANONYMOUS_ID
from tests.suites.lived_in.application import Application, Client, now
from tests.suites.lived_in.hosting import CLUSTER_HOST, token_of
from tests.support.http.plain_http import NeverSent, NoResponse, StreamConnection

DIRECTORY_TEAM = "directory"
_SERVICE = f"{DIRECTORY_TEAM}-api"
_KEY = f"/v1/kv/{DIRECTORY_TEAM}/address"
_FORMER_ADDRESS = "192.0.2.98"
_ADDRESS = "192.0.2.99"


async def publish(operator: Client) -> None:
    """Write the readers' service and key. Both change once, so that a replay of the log would show."""
    rules = f'service "{_SERVICE}" {{ policy = "read" }} node_prefix "" {{ policy = "read" }}'
    await operator.put("/v1/acl/policy", {"Name": "dns", "Rules": rules})
    await operator.put(f"/v1/acl/token/{ANONYMOUS_ID}", {"Policies": [{"Name": "dns"}]})
    for address in (_FORMER_ADDRESS, _ADDRESS):
        await operator.put("/v1/agent/service/register", {"Name": _SERVICE, "Address": address})
        await operator.put(_KEY, address.encode(), once=True)


class _Reader(Application):
    pause_s = 1.0
    _served_at = 0.0

    async def read(self) -> bool:
        """Check the server's responses, and return whether it served the data."""
        raise NotImplementedError

    async def step(self) -> None:
        with suppress(OSError, EOFError, NeverSent, NoResponse):
            if await self.read():
                self._served_at = now()

    def is_settled(self, moment: float) -> bool:
        return self._served_at > moment


class DnsReader(_Reader):
    """Resolves a service."""

    async def read(self) -> bool:
        query = dns.message.make_query(f"{_SERVICE}.service.consul", "A", id=1)
        async with asyncio.timeout(self.timing.request_timeout_s):
            wire = await self.environment.hosting.query_dns(self.server, query.to_wire())
        response = dns.message.from_wire(wire)
        code = dns.rcode.to_text(response.rcode())
        if code == "SERVFAIL":
            return False
        addresses = [record.address for records in response.answer for record in records]
        assert addresses == [_ADDRESS], f"DNS of server {self.server} returned {code} {addresses}"
        return True


class StaleReader(_Reader):
    """Reads a key and a service with ``?stale``, as consul-template does."""

    async def read(self) -> bool:
        value = await self._get(f"{_KEY}?stale&raw")
        assert value in (None, _ADDRESS.encode()), f"server {self.server} has the value {value}"
        listing = await self._get(f"/v1/health/service/{_SERVICE}?stale")
        if listing is None:
            return False
        addresses = [entry["Service"]["Address"] for entry in json.loads(listing)]
        assert addresses == [_ADDRESS], f"server {self.server} lists {addresses}"
        return value is not None

    async def _get(self, target: str) -> bytes | None:
        connect = partial(self.environment.hosting.connect, self.server)
        headers = {"X-Consul-Token": token_of(DIRECTORY_TEAM)}
        with closing(StreamConnection(connect, CLUSTER_HOST)) as connection:
            response = await connection.request(
                "GET", target, timeout_s=self.timing.request_timeout_s, headers=headers
            )
        if response.status >= 500:
            return None
        report = f"GET {target} got {response.status} {response.body!r} from server {self.server}"
        assert response.status == 200, report
        return response.body
