"""No request body makes a node do unlimited work, use unlimited memory, or fail with an internal error.

The routes and their fields come from the OpenAPI description, so a new route is covered once it has an
example below. Work is counted in function calls and written bytes, never in time.
``KVNODE_BUDGET_SEEDS=200`` tries more bodies for each route.
"""

import json
import os
import random
import re
import resource
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kvnode.common.limits import MIB
from kvnode.server.api.http.errors import INTERNAL
from tests.server.api.http.generated_bodies import (
    DOCUMENT,
    Operation,
    large_body,
    operations,
    places,
    replaced,
)
from tests.support.http.wire import Response
from tests.support.server import Start

CALLS_MAX = 1_000_000
"""Python and C function calls for one request, including applying its log entry."""
WRITTEN_BYTES_MAX = 5 * MIB
MEMORY_BYTES_MAX = 128 * MIB
SEEDS = int(os.environ.get("KVNODE_BUDGET_SEEDS", "10"))
MANAGEMENT = "11111111-1111-4111-8111-111111111111"
PUBLIC_KEY = """-----BEGIN PUBLIC KEY-----
MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=
-----END PUBLIC KEY-----"""

_CHECK = {"CheckID": "c", "Name": "c", "TTL": "1h"}
_METHOD = {"Name": "m", "Type": "jwt", "Config": {"JWTValidationPubKeys": [PUBLIC_KEY]}}
EXAMPLES: dict[str, Any] = {
    "/v1/session/create": {"NodeChecks": ["serfHealth"], "ServiceChecks": [{"ID": "serfHealth"}]},
    "/v1/txn": [{"KV": {"Verb": "set", "Key": "k"}}],
    "/batch": [{"Key": "k", "Index": 0}],
    "/plan": {"Writes": [{"Key": "k", "Index": 0}]},
    "/applied": {"k": 1},
    "/v1/catalog/register": {
        "Node": "n",
        "Address": "a",
        "Service": {"Service": "s"},
        "Checks": [{"CheckID": "c", "ServiceID": "s"}],
    },
    "/v1/catalog/deregister": {"Node": "n"},
    "/v1/agent/service/register": {"Name": "s", "Checks": [_CHECK]},
    "/v1/agent/check/register": _CHECK,
    "/v1/agent/check/update": {"Status": "passing"},
    "/v1/agent/token": {"Token": "secret"},
    "/v1/query": {
        "Name": "q",
        "Template": {"Type": "name_prefix_match"},
        "Service": {"Service": "s", "Tags": ["${name.full}"]},
    },
    "/v1/operator/autopilot/configuration": {},
    "/v1/acl/token": {"Policies": [{"Name": "global-management"}]},
    "/v1/acl/policy": {"Name": "p", "Rules": 'key "k" { policy = "read" }'},
    "/v1/acl/role": {"Name": "r", "Policies": [{"Name": "global-management"}]},
    "/v1/acl/auth-method": _METHOD,
    "/v1/acl/binding-rule": {"AuthMethod": "m", "BindType": "role", "BindName": "r"},
    "/v1/acl/login": {"AuthMethod": "m", "BearerToken": "a.b.c"},
    "/v1/acl/login/explain": {"AuthMethod": "m", "Claims": {"groups": ["a"]}},
    "/v1/acl/login/check-provider": _METHOD,
    "/v1/acl/oidc/auth-url": {"AuthMethod": "m", "RedirectURI": "http://localhost/"},
    "/v1/acl/oidc/callback": {"AuthMethod": "m", "State": "s", "Code": "c"},
    "/v1/acl/bootstrap": {},
    "/ui/api/previews": ["k"],
    "/ui/api/permissions": ["key:write:all:app/"],
    "/v1/acl/templated-policy/name": {"Template": 'key "{{.Name}}" { policy = "read" }'},
    "/v1/acl/templated-policy/preview": {"name": "s"},
}
"""A valid body for each path, without the path's parameter."""
_NEVER_SUCCEED = (
    "/v1/acl/login",
    "/v1/acl/login/explain",
    "/v1/acl/oidc/auth-url",
    "/v1/acl/oidc/callback",
    "/v1/acl/bootstrap",
)
"""These examples always fail: the logins have no auth method, and the node is bootstrapped."""

EXTREME_VALUES = (
    r'"\ud800"', r'{"\udc00":"v"}', str(10**400), "1e400", str(10**20), "[" * 900 + "]" * 900,
)  # fmt: skip


def _catalog_transaction(kind: str, record: dict[str, Any]) -> Operation:
    """Describe a transaction on services or checks. Their fields are those of ``catalog/register``."""
    fields = DOCUMENT["components"]["schemas"]["CatalogRegistration"]["properties"][kind]
    item = {"properties": {kind: {"properties": {kind: fields}}}}
    example = [{kind: {"Verb": "set", "Node": "kvnode-0", kind: record}}]
    return Operation("PUT", "/v1/txn", {"type": "array", "items": item}, example)


OPERATIONS = [
    *operations(),
    _catalog_transaction("Service", {"Service": "s"}),
    _catalog_transaction("Check", {"Node": "kvnode-0", "CheckID": "c", "ServiceID": "consul"}),
]
every_route = pytest.mark.parametrize("operation", OPERATIONS, ids=str)


class Target:
    """One route of a new node, with the objects that its example refers to."""

    def __init__(self, operation: Operation) -> None:
        self.operation = operation
        self.path = re.sub(r"/\{\w+\}$", "", operation.path)
        self.example = operation.example or EXAMPLES[self.path]

    async def start(self, start: Start) -> Target:
        self.node = await start(
            acl_enabled=True, acl_default_policy="deny", acl_initial_management=MANAGEMENT
        )
        if self.path in ("/v1/acl/binding-rule", "/v1/acl/login") or "/oidc/" in self.path:
            await self._create("PUT", "/v1/acl/auth-method", _METHOD)
        if self.path == "/v1/agent/check/update":
            await self._create("PUT", "/v1/agent/check/register", _CHECK)
            self.path += "/c"
        elif self.path == "/applied":
            self.path += "/app/"
        elif self.path == "/v1/agent/token":
            self.path += "/dns"
        elif self.path.endswith("templated-policy/name"):
            self.path += "/team"
        elif self.path.endswith("preview"):
            self.path += "/builtin/service"
        elif self.path != self.operation.path:
            method = "POST" if self.path == "/v1/query" else "PUT"
            created = (await self._create(method, self.path, self.example)).json
            self.path += "/" + (created.get("AccessorID") or created.get("ID") or created["Name"])
        return self

    async def _create(self, method: str, path: str, body: Any) -> Response:
        response = await self._request(method, path, json.dumps(body).encode())
        assert response.status == 200, response.text
        return response

    async def _request(self, method: str, path: str, body: bytes) -> Response:
        return await self.node.request(method, path, body, headers={"X-Consul-Token": MANAGEMENT})

    async def send(self, body: bytes) -> Response:
        return await self._request(self.operation.method, self.path, body)

    def stored_bytes(self) -> int:
        return sum(len(k) + len(v) for k, v in self.node.replica.store.engine.scan(b"", b"\xff"))


@contextmanager
def counting_calls() -> Iterator[list[int]]:
    calls = [0]

    def count(_frame: object, event: str, _argument: object) -> None:
        if event in ("call", "c_call"):
            calls[0] += 1

    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(None)


@contextmanager
def memory_cap() -> Iterator[None]:
    """Make allocations fail once the process has grown by ``MEMORY_BYTES_MAX``. Only Linux has the cap."""
    status = Path("/proc/self/status")
    before = resource.getrlimit(resource.RLIMIT_DATA)
    if status.exists() and before[1] == resource.RLIM_INFINITY:
        used = int(status.read_text().partition("VmData:")[2].split()[0]) * 1024
        resource.setrlimit(resource.RLIMIT_DATA, (used + MEMORY_BYTES_MAX, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, before)


@every_route
async def test_example_is_accepted(start: Start, operation: Operation) -> None:
    target = await Target(operation).start(start)
    response = await target.send(json.dumps(target.example).encode())
    assert (response.status == 200) != (target.path in _NEVER_SUCCEED), response.text


@pytest.mark.ci_cases(12)
@pytest.mark.integration
@pytest.mark.timeout(600)
@every_route
async def test_large_bodies_stay_within_the_budget(start: Start, operation: Operation) -> None:
    for seed in range(SEEDS):
        target = await Target(operation).start(start)
        body, shape = large_body(operation, target.example, random.Random(f"{operation} {seed}"))
        encoded, before = json.dumps(body).encode(), target.stored_bytes()
        with memory_cap(), counting_calls() as calls:
            response = await target.send(encoded)
        case = f"seed {seed} ({shape}): {response.status} {response.text[:200]}"
        assert "txn_bytes_max" not in response.text, f"the generated body is too large; {case}"
        assert response.text != INTERNAL, case
        assert calls[0] <= CALLS_MAX, case
        assert target.stored_bytes() - before <= WRITTEN_BYTES_MAX, case


@pytest.mark.ci_cases(12)
@pytest.mark.integration
@every_route
async def test_extreme_values_cause_no_internal_error(start: Start, operation: Operation) -> None:
    target = await Target(operation).start(start)
    for path, _ in places(operation.schema):
        template = json.dumps(replaced(target.example, path, "PLACE"))
        for value in EXTREME_VALUES:
            response = await target.send(template.replace('"PLACE"', value).encode())
            assert response.text != INTERNAL, (path, value[:20])
