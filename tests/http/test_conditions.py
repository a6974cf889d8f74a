"""A parameter that narrows a request or makes it conditional takes effect or is rejected by name."""

from __future__ import annotations

import json

import pytest

from tests.http.conftest import Node, Start


@pytest.mark.parametrize("fast_path", [True, False])
async def test_ineffective_condition_is_rejected(start: Start, fast_path: bool) -> None:
    wire = (await start(fast_path=fast_path)).wire
    for method, target, name in (
        ("DELETE", "/v1/kv/a?release=x", "release"),
        ("DELETE", "/v1/kv/a?if-index=0", "if-index"),
        ("DELETE", "/v1/kv/?recurse&filter=Key+==+b", "filter"),
        ("DELETE", "/kv/a?%61cquire=x", "acquire"),
        ("PUT", "/v1/kv/a?cas=0;flags=1", "cas"),
        ("PUT", "/v1/kv/a?x=1;cas=0", "cas"),
        ("PUT", "/v1/kv/a?cas=%zz", "cas"),
        ("PUT", "/v1/kv/a?dc=other;", "dc"),
        ("PUT", "/v1/txn?cas=0", "cas"),
        ("GET", "/v1/kv/?recurse&filter=x", "filter"),
        ("GET", "/v1/session/list?node=a", "node"),
        ("GET", "/v1/event/list?filter=x", "filter"),
        ("GET", "/v1/query/q/execute?connect=true", "connect"),
        ("GET", "/v1/health/service/web?sameness-group=g", "sameness-group"),
        ("GET", "/v1/health/service/web?sg=g", "sg"),
        ("GET", "/v1/catalog/service/web?passing", "passing"),
        ("GET", "/v1/catalog/nodes?filter=Node+==+100%", "filter"),
        ("GET", "/v1/agent/members?partition=team", "partition"),
        ("PUT", "/v1/agent/force-leave/a?wan", "wan"),
        ("PUT", "/v1/agent/force-leave/a?partition=team", "partition"),
        ("GET", "/v1/agent/services?ns=team&wait=never", "ns"),
    ):
        await wire("PUT", "/v1/kv/a", "kept")
        response = await wire(method, target)
        assert (response.status, f'parameter: "{name}"' in response.text) == (400, True), target
        assert (await wire("GET", "/kv/a")).text == "kept"


async def test_routine_parameters_are_accepted(node: Node) -> None:
    await node.wire("PUT", "/v1/kv/a", "x")
    for target in (
        "/v1/kv/a?_=1700000000&dc=dc1&near=_agent&filter=&ns=&peer=&cas=3&unknown=a;b",
        "/v1/status/leader?dc=dc1&stale&wait=10s&index=0",
        "/v1/agent/members?segment=_all&wan=1",
        "/v1/health/service/web?passing=1&tag=a&node-meta=a:b&merge-central-config&cached",
        "/v1/catalog/service/web?passing=false&connect=false",
        "/v1/operator/usage?global=true",
        "/v1/coordinate/nodes?segment=a",
    ):
        assert (await node.wire("GET", target)).status == 200, target


@pytest.mark.parametrize("header", ["X-Consul-Namespace", "X-Consul-Partition"])
async def test_enterprise_headers_are_rejected(node: Node, header: str) -> None:
    for method, path in (("PUT", "kv/a"), ("GET", "watch/a"), ("PUT", "session/create")):
        response = await node.wire(method, f"/v1/{path}", headers={header: "team"})
        assert (response.status, f'header: "{header}"' in response.text) == (400, True), path


async def test_coordinates_of_another_datacenter_are_not_served(node: Node) -> None:
    assert (await node.wire("GET", "/v1/coordinate/nodes?dc=other")).status == 500


async def test_near_lists_that_node_first(start: Start) -> None:
    wire = (await start(node_name="c")).wire
    for name in "abc":
        check = {"Name": "up", "ServiceID": "web"}
        body = {"Node": name, "Address": "10.0.0.1", "Service": {"Service": "web"}, "Check": check}
        assert (await wire("PUT", "/v1/catalog/register", json.dumps(body))).status == 200
    for path in ("catalog/service/web", "health/service/web", "health/checks/web"):
        for near, expected in (("B", "bac"), ("_agent", "cab"), ("unknown", "abc"), ("", "abc")):
            nodes = [item["Node"] for item in (await wire("GET", f"/v1/{path}?near={near}")).json]
            names = [each["Node"] if isinstance(each, dict) else each for each in nodes]
            assert "".join(names) == expected, (path, near)
    found = await wire("GET", "/v1/catalog/nodes?near=b&filter=Node+!=+b")
    assert "b" not in [item["Node"] for item in found.json]
