"""Random requests through the cluster's address of three servers get the responses of one Consul agent.

Each request reaches a random server. These differences are intended (decision 0018):

- The node is ``_cluster``. ``LoadBalancer`` renames it.
- Node maintenance, a service without an address and a probe of localhost stay with the receiving server.
  ``for_the_cluster`` omits the first, adds an address to the second, and makes the third a TTL check.
- In Consul, an instance loses its check if another one registers the same check ID, and can turn healthy.
  ``for_the_cluster`` keeps each check ID to its first owner.
- Responses may have the header ``X-Kvnode-Warning``, which is not compared.

The differences of a single node apply too; see ``random_catalog``.
"""

import json
import random
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from tests.suites.conformance.comparison import without_newer_fields
from tests.suites.conformance.random_catalog import agent_requests, compare
from tests.support.balanced import Balanced
from tests.support.http.wire import Response, Wire
from tests.support.tiers import soak

pytestmark = pytest.mark.integration

Requests = Iterator[tuple[str, str, str]]


class LoadBalancer:
    """Sends each request to a random server."""

    def __init__(self, servers: Balanced, seed: int) -> None:
        self._clients = [servers.lb(number, token="") for number in range(3)]
        self._rng = random.Random(seed)

    async def __call__(self, method: str, target: str, body: bytes) -> Response:
        client = self._rng.choice(self._clients)
        response = await client.request(method, target.removeprefix("/v1/"), body)
        renamed = response.body.replace(b'"Node":"_cluster"', b'"Node":"kvnode-0"')
        return without_newer_fields(replace(response, body=renamed))


def for_the_cluster(requests: Requests) -> Requests:
    """Adapt an agent's requests so that they avoid the intended differences."""
    owners: dict[str, str] = {}

    def adapt(check: dict[str, Any], service_id: str) -> None:
        if check.pop("tcp", None):
            check["TTL"] = check.pop("Interval")
        field = next((name for name in ("CheckID", "ID", "id", "Name") if name in check), None)
        if field and owners.setdefault(check[field], service_id) != service_id:
            check[field] += f"@{service_id}"

    for method, target, body in requests:
        if target.startswith("/v1/agent/service/register"):
            service = {"Address": "192.0.2.1"} | json.loads(body)
            for check in filter(None, (service.get("Check"), *service.get("checks", ()))):
                adapt(check, service["ID"] or service["Name"])
            yield method, target, json.dumps(service)
        elif target == "/v1/agent/check/register":
            check = json.loads(body)
            adapt(check, check.get("ServiceID", ""))
            yield method, target, json.dumps(check)
        elif not target.startswith("/v1/agent/maintenance"):
            yield method, target, body


@pytest.mark.parametrize("seed", [0, *soak(*range(1, 6))])
async def test_three_servers_respond_like_one_agent(consul: Wire, seed: int) -> None:
    async with Balanced() as servers:
        await servers.handed_over()
        requests = for_the_cluster(agent_requests(seed, 300 if seed else 150))
        differences = await compare(consul, LoadBalancer(servers, seed), requests)
    assert not differences, f"{len(differences)} differences\n" + "\n".join(differences[:5])
