"""Every field of a response has the JSON type that Consul gives it, because typed clients fail otherwise.

Both programs start from the same file and receive the same writes.
"""

import json
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.consul import NODE_NAME
from tests.support.http.wire import Wire
from tests.support.ports import free_ports
from tests.support.processes import Node
from tests.support.waiting import block_until, fetch

pytestmark = pytest.mark.integration

SECRET = "6a1253d2-1785-24fd-91c2-f8e78c745511"
TOKEN = {"X-Consul-Token": SECRET}
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": SECRET, "agent": SECRET}}
NAMED = {"Meta", "NodeMeta", "ServiceMeta", "Labels", "Tags", "Header"}
"""Objects whose keys are data."""
DECIMAL = ("metrics", "Coord", "coordinate", "mhz")
"""Parts of paths under which Go has floating-point numbers, and so accepts any number."""
OMITTED = re.compile(
    r"DebugConfig|agent/host|agent/health.*Definition|query/q/\w+\.(Index|Last|Known|Cons)"
)
"""Fields that kvnode leaves out: details of the host and the process, and fields that are always zero."""
CHECK_FIELDS_SINCE_1_8 = {"Interval": "str", "Timeout": "str", "ExposedPort": "int"}
"""Fields of Consul 1.22, the version that kvnode reports, which the compared version lacks."""

SERVICE = {
    "Name": "web", "Tags": ["a"], "Port": 80, "Address": "10.0.0.1", "Meta": {"a": "b"},
    "Check": {"TTL": "1h", "Status": "passing"},
}  # fmt: skip
EXTERNAL = {
    "Node": "far", "Address": "10.0.0.2", "Service": {"Service": "db", "Port": 1},
    "Check": {"Name": "c", "Definition": {"TCP": "10.0.0.2:1", "Interval": "9s", "Timeout": "1s"}},
}  # fmt: skip
REQUESTS: list[tuple[str, str, Any]] = [
    ("PUT", "agent/service/register", SERVICE),
    ("PUT", "catalog/register", EXTERNAL),
    ("PUT", "kv/a?flags=7", "v"),
    ("PUT", "session/create", {"Name": "s", "TTL": "1h"}),
    ("PUT", "event/fire/deploy", "payload"),
    ("POST", "query", {"Name": "q", "Service": {"Service": "web", "Tags": ["a"]}}),
    ("PUT", "acl/policy", {"Name": "p", "Rules": 'key "a" { policy = "read" }'}),
    ("PUT", "acl/role", {"Name": "r", "Policies": [{"Name": "p"}]}),
    ("PUT", "acl/token", {"Roles": [{"Name": "r"}], "ExpirationTTL": "1h"}),
    ("PUT", "txn", [{"KV": {"Verb": "get", "Key": "a"}}, {"Node": {"Verb": "get", "Node": {"Node": "far"}}}]),
    ("PUT", "txn", [{"KV": {"Verb": "get", "Key": "missing"}}]),
]  # fmt: skip
READS = """
    agent/self agent/members agent/metrics agent/host agent/services agent/service/web agent/checks
    agent/health/service/name/web agent/health/service/id/web status/leader status/peers kv/a kv/?keys
    catalog/datacenters catalog/nodes catalog/services catalog/service/web catalog/node/far
    catalog/node-services/far health/service/web health/node/far health/checks/web health/state/any
    session/list event/list query query/q/execute query/q/explain coordinate/datacenters coordinate/nodes
    operator/raft/configuration operator/autopilot/configuration operator/autopilot/health
    acl/policies acl/policy/name/p acl/roles acl/tokens acl/token/self acl/replication
"""


@pytest.fixture
def consul_settings() -> dict[str, object]:
    return {"acl": ACL, "primary_datacenter": "dc1"}


@pytest.fixture
async def kvnode(tmp_path: Path) -> AsyncIterator[Wire]:
    """Start a real node, which has more metrics than an in-process one."""
    http, peer = free_ports(2)
    file = tmp_path / "kvnode.json"
    file.write_text(json.dumps({"acl": ACL, "bootstrap": True}))
    node = Node(NODE_NAME, tmp_path / "kvnode", http, peer, [f"--config-file={file}"])
    node.start()
    wire = Wire("127.0.0.1", http)
    try:
        block_until(lambda: fetch(f"{node.url}/health/ready"))
        yield wire
    finally:
        await wire.close()
        node.kill()


def types_in(value: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yield the path and the type of a JSON value, and of each value inside it."""
    is_decimal = type(value) is int and any(part in path for part in DECIMAL)
    yield path, "float" if is_decimal and not path.endswith("Count") else type(value).__name__
    if isinstance(value, list):
        for item in value:
            yield from types_in(item, f"{path}[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from types_in(item, f"{path}.{'*' if path.rpartition('.')[2] in NAMED else key}")


async def types_of(wire: Wire) -> dict[str, set[str]]:
    """Return the types that occur at each path. Null is left out, because any field can decode it."""
    await wire.until("/v1/acl/token/self", headers=TOKEN)
    documents = []
    for method, path, body in REQUESTS:
        response = await wire(method, f"/v1/{path}", json.dumps(body), TOKEN)
        assert response.status in (200, 409), (path, response)
        documents.append((f"{method} {path}", response.json if response.body else None))
    await wire.until("/v1/health/checks/web", lambda response: response.json, TOKEN)
    await wire.until("/v1/operator/autopilot/health", lambda r: b'"Voter"' in r.body, TOKEN)
    documents += [
        (at, (await wire("GET", f"/v1/{at}", headers=TOKEN)).json) for at in READS.split()
    ]
    await wire.close()
    types: dict[str, set[str]] = {}
    for name, document in documents:
        for path, kind in types_in(document, name):
            types.setdefault(path, set()).update({kind} - {"NoneType"})
    return types


async def test_fields_have_consuls_types(consul: Wire, kvnode: Wire) -> None:
    theirs, ours = await types_of(consul), await types_of(kvnode)
    different = {
        path: (ours[path], theirs[path])
        for path in ours.keys() & theirs.keys()
        if theirs[path] and not ours[path] <= theirs[path]
    }
    assert different == {}
    missing = {path for path in theirs if path not in ours and path.rpartition(".")[0] in ours}
    assert [path for path in missing if not OMITTED.search(path)] == []
    for name, kind in CHECK_FIELDS_SINCE_1_8.items():
        assert ours[f"health/service/web[].Checks[].{name}"] == {kind}
