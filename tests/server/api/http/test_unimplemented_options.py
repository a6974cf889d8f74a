"""A condition takes effect or is rejected by name, unless the result is correct without it."""

import json

import pytest

from tests.support.server import HttpNode, Start

IGNORED = "x-kvnode-ignored-parameters"
ABSENT, PRESENT = {"If-None-Match": "*"}, {"If-Match": "*"}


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
        ("PUT", "/v1/kv/a?note=x;cas=0", "cas"),
        ("PUT", "/v1/kv/a?once=x", "once"),
        ("DELETE", "/v1/kv/?recurse&start=b", "start"),
        ("DELETE", "/v1/kv/?recurse&start=b;c", "start"),
        ("DELETE", "/v1/kv/?recurse&separator=/", "separator"),
        ("DELETE", "/kv/?recurse&end=", "end"),
        ("DELETE", "/kv/?recurse&limit=0", "limit"),
        ("DELETE", "/kv/a?history", "history"),
        ("PUT", "/kv/b?move=a&recurse&after=a", "after"),
        ("PUT", "/kv/b?copy=a&as_of=1", "as_of"),
        ("DELETE", "/history/a?limit=1", "limit"),
        ("PUT", "/v1/snapshot?start=b", "start"),
        ("PUT", "/v1/catalog/deregister?service=web", "service"),
        ("PUT", "/v1/agent/maintenance?enable=true&service=web", "service"),
        ("PUT", "/v1/agent/leave?node=other", "node"),
        ("POST", "/v1/operator/raft/transfer-leader?name=other", "name"),
        ("POST", "/upgrade/finalize?cas=1", "cas"),
        ("GET", "/v1/query/q/execute?connect=true", "connect"),
        ("GET", "/v1/health/service/web?sameness-group=g", "sameness-group"),
        ("GET", "/v1/health/service/web?sg=g", "sg"),
        ("GET", "/v1/catalog/nodes?filter=Node+==+100%", "filter"),
        ("GET", "/v1/agent/members?partition=team", "partition"),
        ("PUT", "/v1/agent/force-leave/a?wan", "wan"),
        ("PUT", "/v1/agent/force-leave/a?partition=team", "partition"),
        ("GET", "/v1/agent/services?ns=team&wait=never", "ns"),
    ):
        await wire("PUT", "/v1/kv/a", "kept")
        response = await wire(method, target)
        assert (response.status, f'parameter: "{name}"' in response.text) == (400, True), target
        assert response.headers.get(IGNORED) is None
        assert (await wire("GET", "/kv/a")).text == "kept"


@pytest.mark.parametrize("fast_path", [True, False])
async def test_ignored_parameters_are_named_in_a_header(start: Start, fast_path: bool) -> None:
    wire = (await start(fast_path=fast_path)).wire
    await wire("PUT", "/v1/agent/service/register", '{"Name": "web", "Check": {"TTL": "1h"}}')
    for method, path, query, names in (
        ("PUT", "/v1/kv/a", "tag=a&index=3", "tag, index"),
        ("GET", "/v1/kv/a", "filter=x&stale&pretty&token=", "filter"),
        ("GET", "/v1/kv/a", "a%0D%0Ab=1", "a%0D%0Ab"),
        ("GET", "/v1/catalog/services", "tag=http", "tag"),
        ("GET", "/v1/catalog/node/kvnode-0", "node-meta=a:b", "node-meta"),
        ("GET", "/v1/catalog/service/web", "passing", "passing"),
        ("GET", "/v1/session/list", "node=a", "node"),
        ("GET", "/v1/agent/members", "ns=a&partition=default", None),
        ("PUT", "/v1/agent/check/pass/service:web", "note=ok;load=1;node=a", "note"),
        ("DELETE", "/v1/kv/a", "limit=1", "limit"),
    ):
        plain, response = await wire(method, path), await wire(method, f"{path}?{query}")
        assert (response.status, response.headers.get(IGNORED)) == (200, names), query
        assert "".join(response.text.split()) == "".join(plain.text.split())


@pytest.mark.parametrize("fast_path", [True, False])
@pytest.mark.parametrize("path", ["/kv/e", "/v1/kv/e", "/"])
async def test_key_write_honours_conditions(start: Start, fast_path: bool, path: str) -> None:
    wire = (await start(fast_path=fast_path, root_key="e")).wire
    stored = ""
    for number, (query, headers, status) in enumerate(
        (
            ("", PRESENT, 412),
            ("", ABSENT, 200),
            ("", ABSENT, 412),
            ("?ttl=1h", ABSENT, 412),
            ("", PRESENT, 200),
            ("", {"If-Match": '"7"'}, 412),
            ("", {"If-None-Match": '"7"'}, 200),
            ("?overwrite=false", {}, 400),
            ("?dc=other", {}, 500 if path.startswith("/v1") else 400),
        )
    ):
        response = await wire("POST", path + query, str(number), headers=headers)
        stored = str(number) if status == 200 else stored
        assert (response.status, (await wire("GET", "/kv/e")).text) == (status, stored), number


async def test_every_kind_of_key_write_honours_if_none_match(node: HttpNode) -> None:
    wire = node.wire
    session = (await wire("PUT", "/v1/session/create")).json["ID"]
    await wire("PUT", "/kv/a", "1")
    for target in ("b?add=1", "c?copy=a&overwrite", f"d?acquire={session}"):
        statuses = [(await wire("PUT", f"/kv/{target}", headers=ABSENT)).status for _ in range(2)]
        assert statuses == [200, 412], target
    assert (await wire("DELETE", "/kv/a", headers=ABSENT)).status == 412
    assert (await wire("DELETE", "/kv/?recurse", headers=ABSENT)).status == 400
    assert (await wire("PUT", f"/v1/session/destroy/{session}", headers=ABSENT)).status == 400


async def test_conditional_header_is_part_of_an_idempotent_request(node: HttpNode) -> None:
    key = {"Idempotency-Key": "k"}
    attempts = (key | ABSENT, key | ABSENT, key | PRESENT, key)
    statuses = [
        (await node.request("PUT", "/kv/a", headers=headers)).status for headers in attempts
    ]
    assert statuses == [200, 200, 422, 422]


async def test_root_key_honours_cas(start: Start) -> None:
    wire = (await start(root_key="e")).wire
    assert [(await wire("POST", "/?cas=0", value)).status for value in "ab"] == [200, 409]
    assert (await wire("POST", "/?acquire=x", "c")).status == 400
    assert (await wire("GET", "/kv/e")).text == "a"


async def test_false_flag_does_not_widen_a_write(node: HttpNode) -> None:
    for key in ("a", "ab"):
        await node.request("PUT", f"/kv/{key}", key)
    assert (await node.request("PUT", "/kv/ab?copy=a&overwrite=false")).status == 409
    await node.request("DELETE", "/v1/kv/a?recurse=false")
    assert (await node.request("GET", "/kv/?keys")).json == ["ab"]


@pytest.mark.parametrize(
    ("verb", "statuses"),
    [("get-tree", [200, 200, 200]), ("set", [400, 400, 200]), ("delete-tree", [400, 400, 400])],
)
async def test_transaction_rejects_conditions_on_its_writes(
    node: HttpNode, verb: str, statuses: list[int]
) -> None:
    body = json.dumps([{"KV": {"Verb": verb, "Key": "a"}}])
    assert [
        (await node.request("PUT", f"/v1/txn{query}", body, headers=headers)).status
        for query, headers in (("?cas=0", {}), ("", ABSENT), ("?start=b", {}))
    ] == statuses


async def test_default_partition_header_is_accepted(node: HttpNode) -> None:
    assert (await node.request("PUT", "/v1/kv/a", headers={"X-Consul-Partition": "default"})).json


async def test_routine_parameters_are_accepted(node: HttpNode) -> None:
    await node.request("PUT", "/v1/kv/a", "x")
    for target in (
        "/v1/kv/a?_=1700000000&dc=dc1&near=_agent&filter=&ns=&peer=&cas=3&unknown=a;b",
        "/v1/status/leader?dc=dc1&stale&wait=10s&index=0",
        "/v1/agent/members?segment=_all&wan=1",
        "/v1/health/service/web?passing=1&tag=a&node-meta=a:b&merge-central-config&cached",
        "/v1/catalog/service/web?passing=false&connect=false",
        "/v1/operator/usage?global=true",
        "/v1/coordinate/nodes?segment=a",
    ):
        assert (await node.request("GET", target)).status == 200, target


@pytest.mark.parametrize("header", ["X-Consul-Namespace", "X-Consul-Partition"])
async def test_enterprise_headers_are_rejected(node: HttpNode, header: str) -> None:
    for method, path in (("PUT", "kv/a"), ("GET", "watch/a"), ("PUT", "session/create")):
        response = await node.request(method, f"/v1/{path}", headers={header: "team"})
        assert (response.status, f'header: "{header}"' in response.text) == (400, True), path


async def test_coordinates_of_another_datacenter_are_not_served(node: HttpNode) -> None:
    assert (await node.request("GET", "/v1/coordinate/nodes?dc=other")).status == 500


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


@pytest.mark.parametrize(
    ("request_line", "headers", "status", "value"),
    [
        ("PUT /kv/a?cas={index}", PRESENT, 200, "new"),
        ("PUT /kv/a?cas={index}&ttl=1h", PRESENT, 200, "new"),
        ("PUT /kv/a?cas=0", PRESENT, 400, "1"),
        ("PUT /kv/a?ttl=1h", PRESENT, 400, "1"),
        ("PUT /kv/a?add=1", PRESENT, 400, "1"),
        ("PUT /kv/a?copy=b", PRESENT, 400, "1"),
        ("PUT /kv/a", PRESENT | ABSENT, 412, "1"),
        ("PUT /kv/a?cas={index}", ABSENT, 400, "1"),
        ("PUT /kv/a?add=1", ABSENT, 412, "1"),
        ("PUT /kv/a?copy=b&overwrite", ABSENT, 412, "1"),
        ("DELETE /kv/a?recurse", ABSENT, 400, "1"),
        ("DELETE /kv/a?recurse", PRESENT, 200, None),
    ],
)
async def test_header_and_parameter_both_apply_or_the_write_is_rejected(
    node: HttpNode, request_line: str, headers: dict[str, str], status: int, value: str | None
) -> None:
    await node.request("PUT", "/kv/a", "1")
    await node.request("PUT", "/kv/b", "2")
    index = (await node.request("GET", "/v1/kv/a")).index
    method, target = request_line.format(index=index).split()
    response = await node.request(method, target, "new" if value == "new" else "", headers)
    assert response.status == status, response.text
    assert status != 400 or next(iter(headers)).lower() in response.text.lower()
    stored = await node.request("GET", "/kv/a")
    assert (stored.text if stored.status == 200 else None) == value
