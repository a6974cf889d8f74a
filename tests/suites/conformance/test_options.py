"""Each request option that Consul documents is implemented, harmless to ignore, or rejected as in
Consul.
"""

import asyncio

import pytest

from kvnode.errors import NoLeader
from tests.suites.conformance.targets import Target
from tests.support.http.wire import Wire
from tests.support.replicas import ObservedReplica

PROMETHEUS = (
    "application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;version=0.0.1;q=0.4,"
    "text/plain;version=0.0.4;q=0.3,*/*;q=0.2"
)


async def test_members_are_filtered(wire: Wire) -> None:
    everybody = (await wire("GET", "/v1/agent/members")).json
    name = everybody[0]["Name"]
    found = await wire("GET", f"/v1/agent/members?filter=Name+==+{name}+and+Tags.role+==+consul")
    assert [member["Name"] for member in found.json] == [name]
    assert (await wire("GET", "/v1/agent/members?filter=Status+==+9")).json == []
    rejected = await wire("GET", "/v1/agent/members?filter=Port+==+x")
    assert (rejected.status, 'selector "Port"' in rejected.text) == (400, True)


@pytest.mark.parametrize(
    ("accepted", "kind"),
    [
        (PROMETHEUS, "text/plain; version=0.0.4; charset=utf-8"),
        ("text/plain;version=0.0.4", "text/plain; version=0.0.4; charset=utf-8"),
        ("application/openmetrics-text", "text/plain; version=0.0.4; charset=utf-8"),
        ("*/*", "application/json"),
        ("text/plain", "application/json"),
        ("application/json", "application/json"),
    ],
)
async def test_accept_header_selects_the_metrics_format(
    wire: Wire, accepted: str, kind: str
) -> None:
    """Since Consul 1.7.2, a scraper does not need ``?format``."""
    response = await wire("GET", "/v1/agent/metrics", headers={"Accept": accepted})
    assert response.headers["content-type"] == kind


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("PUT", "/v1/kv/a"),
        ("GET", "/v1/kv/a"),
        ("PUT", "/v1/session/create"),
        ("GET", "/v1/health/service/consul"),
        ("GET", "/v1/agent/services"),
        ("PUT", "/v1/agent/service/register"),
    ],
)
async def test_namespaces_and_partitions_are_rejected(wire: Wire, method: str, path: str) -> None:
    """Ignoring the parameter could read or overwrite another team's data."""
    response = await wire(method, path, headers={"X-Consul-Namespace": "team"})
    assert (response.status, response.text) == (
        400,
        'Bad request: Invalid header: "X-Consul-Namespace" - Namespaces are a Consul Enterprise feature',
    )
    response = await wire(method, f"{path}?ns=team")
    assert (response.status, 'parameter: "ns"' in response.text) == (400, True)


@pytest.mark.parametrize("path", ["self", "members", "services", "checks", "metrics", "host"])
async def test_agent_routes_ignore_the_datacenter(wire: Wire, path: str) -> None:
    """Go's client sends its datacenter with each request."""
    assert (await wire("GET", f"/v1/agent/{path}?dc=other")).status == 200


@pytest.mark.parametrize("path", ["catalog/services", "catalog/service/x", "health/service/x"])
async def test_cached_reads_work_without_a_leader(
    wire: Wire, replica: ObservedReplica, path: str
) -> None:
    replica.read_error = NoLeader("nobody leads")
    assert (await wire("GET", f"/v1/{path}")).status == 500
    response = await wire("GET", f"/v1/{path}?cached")
    assert response.status == 200
    assert response.headers["x-cache"] == "HIT"
    assert response.headers["age"].isdigit()
    assert response.headers["x-consul-effective-consistency"] == "stale"
    assert (await wire("GET", f"/v1/{path}?cached&consistent")).status == 400


@pytest.mark.parametrize(
    ("path", "nothing"),
    [
        ("catalog/nodes", []),
        ("catalog/services", {}),
        ("catalog/service/consul", []),
        ("catalog/node/kvnode-0", None),
        ("health/service/consul", []),
        ("health/state/any", []),
        ("health/node/kvnode-0", []),
    ],
)
async def test_peer_parameter_selects_nothing(wire: Wire, path: str, nothing: object) -> None:
    """There is no cluster peering, so no entry is imported."""
    assert (await wire("GET", f"/v1/{path}")).json
    response = await wire("GET", f"/v1/{path}?peer=other")
    assert (response.status, response.json) == (200, nothing)


async def test_agent_service_supports_hash_based_blocking(wire: Wire, node: Target) -> None:
    """If the option were ignored, a watching client would poll in a tight loop."""
    path = "/v1/agent/service/hashed"
    await wire("PUT", "/v1/agent/service/register", '{"Name":"hashed"}')
    known = (await wire("GET", path)).headers["x-consul-contenthash"]
    assert (await wire("GET", f"{path}?hash=other&wait=20s")).status == 200
    over = await wire("GET", f"{path}?hash={known}&wait=50ms")
    assert over.headers["x-consul-contenthash"] == known
    other = Wire(node.host, node.port)
    waiting = asyncio.ensure_future(other("GET", f"{path}?hash={known}&wait=20s"))
    await wire("PUT", "/v1/agent/service/register", '{"Name":"unrelated"}')
    done, _ = await asyncio.wait([waiting], timeout=0.2)
    assert not done
    await wire("PUT", "/v1/agent/service/register", '{"Name":"hashed","Port":1}')
    response = await asyncio.wait_for(waiting, 10)
    assert response.json["Port"] == 1
    for name in ("hashed", "unrelated"):
        await wire("PUT", f"/v1/agent/service/deregister/{name}")
    await other.close()


async def test_service_health_is_available_as_plain_text(wire: Wire) -> None:
    """Load balancers select it with the Accept header or with ``?format=text``."""
    await wire("PUT", "/v1/agent/service/register", '{"Name":"told"}')
    for path, accepted in (("told?format=text", "*/*"), ("told", "text/plain")):
        response = await wire(
            "GET", f"/v1/agent/health/service/name/{path}", headers={"Accept": accepted}
        )
        assert (response.status, response.text) == (200, "passing")
    await wire("PUT", "/v1/agent/service/deregister/told")


async def test_wan_join_is_rejected(wire: Wire) -> None:
    """Servers of another datacenter must not become members of this cluster."""
    response = await wire("PUT", "/v1/agent/join/127.0.0.1:1?wan=1")
    assert (response.status, response.text) == (500, "WAN Federation is disabled")
