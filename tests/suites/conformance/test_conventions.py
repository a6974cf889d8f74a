"""Tests of the conventions that all routes share: parameters, JSON encoding, errors and headers."""

import asyncio

import pytest

from tests.support.http.wire import Kv, Wire, read_response

QUERY_HEADERS = {
    "x-consul-index",
    "x-consul-knownleader",
    "x-consul-lastcontact",
    "x-consul-effective-consistency",
    "x-consul-query-backend",
}


@pytest.mark.parametrize("flag", ["raw", "raw=", "raw=1", "raw=false", "other&raw", "%72aw"])
async def test_a_flag_is_set_by_presence(kv: Kv, flag: str) -> None:
    await kv.put("a", "hello")
    assert (await kv.get("a", flag)).body == b"hello"


@pytest.mark.parametrize("path", ["/v1/kv/none", "/v1/status/leader", "/v1/catalog/nodes"])
async def test_header_line_limit_is_the_same_on_every_route(wire: Wire, path: str) -> None:
    for count, rejected in ((150, False), (1_100, True)):
        headers = {f"X-{number}": "1" for number in range(count)}
        response = await wire("GET", path, headers=headers)
        assert (response.status == 431) is rejected, response


async def test_unknown_parameters_are_ignored_and_the_first_duplicate_wins(kv: Kv) -> None:
    await kv.put("a", "1", "flags=5&flags=6&nonsense=%20&=x&&a;b")
    assert (await kv.entry("a"))["Flags"] == 5


@pytest.mark.parametrize("dc", ["dc=dc1", "dc=", "dc"])
async def test_own_datacenter_is_accepted(kv: Kv, dc: str) -> None:
    assert (await kv.put("a", "1", dc)).body == b"true"
    assert (await kv.get("a", dc)).status == 200


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
async def test_a_foreign_datacenter_is_500(kv: Kv, method: str) -> None:
    response = await kv.wire(method, kv.path("a", "dc=dc2"), b"1" if method == "PUT" else b"")
    assert (response.status, response.text) == (500, "No path to datacenter")
    assert (await kv.get("a")).status == 404


async def test_namespaces_are_rejected(kv: Kv) -> None:
    response = await kv.get("a", "ns=default")
    assert response.status == 400
    assert response.text == (
        'Bad request: Invalid query parameter: "ns" - Namespaces are a Consul Enterprise feature'
    )
    assert (await kv.get("a", "ns=")).status == 404


async def test_json_is_compact_and_pretty_indents_by_four(kv: Kv) -> None:
    await kv.put("a", "hello", "flags=7")
    compact = await kv.get("a")
    index = compact.index
    key = f"{kv.prefix}a"
    assert compact.text == (
        f'[{{"LockIndex":0,"Key":"{key}","Flags":7,"Value":"aGVsbG8=",'
        f'"CreateIndex":{index},"ModifyIndex":{index}}}]'
    )
    pretty = await kv.get("a", "pretty=false")
    assert pretty.text == (
        f'[\n    {{\n        "LockIndex": 0,\n        "Key": "{key}",\n        "Flags": 7,\n'
        f'        "Value": "aGVsbG8=",\n        "CreateIndex": {index},\n'
        f'        "ModifyIndex": {index}\n    }}\n]\n'
    )
    assert (await kv.put("a", "x", "pretty")).body == b"true\n"
    assert (await kv.delete("a", "pretty&cas=1")).body == b"false\n"
    for response in (compact, pretty):
        assert response.headers["content-type"] == "application/json"


@pytest.mark.parametrize(
    ("key", "shown"),
    [
        ("<a>&b", "\\u003ca\\u003e\\u0026b"),
        ("ç", "ç"),
        ("日本", "日本"),
        ("a b", "a b"),
        ("state-env:name", "state-env:name"),
        ('q"uote', 'q\\"uote'),
        ("back\\slash", "back\\\\slash"),
        ("😀", "😀"),
        ("plus+sign", "plus+sign"),
        ("per%cent", "per%cent"),
        ("question?#", "question?#"),
        ("..dots", "..dots"),
        ("...", "..."),
    ],
)
async def test_key_names_are_escaped_as_go_does(kv: Kv, key: str, shown: str) -> None:
    assert (await kv.put(key, "1")).body == b"true"
    response = await kv.get(key)
    assert f'"Key":"{kv.prefix}{shown}"' in response.text
    assert (await kv.get("", "keys")).text == f'["{kv.prefix}{shown}"]'


async def test_invalid_utf8_key_is_stored_and_shown_with_replacement_characters(kv: Kv) -> None:
    """Go's strings can hold any bytes, and its JSON encoder writes U+FFFD for invalid ones."""
    path = f"/v1/kv/{kv.prefix}%ff%C3"
    assert (await kv.wire("PUT", path, b"1")).body == b"true"
    assert (await kv.get("", "keys")).text == f'["{kv.prefix}\\ufffd\\ufffd"]'
    assert (await kv.wire("GET", path + "?raw")).body == b"1"


async def test_errors_are_plain_text_without_newline(wire: Wire) -> None:
    response = await wire("GET", "/v1/kv/")
    assert (response.status, response.text) == (400, "Missing key name")
    assert response.headers["content-type"] == "text/plain; charset=utf-8"


async def test_only_reads_have_the_query_headers(kv: Kv) -> None:
    """A 404 has them too. Go clients parse LastContact as an integer."""
    written = await kv.put("a", "1")
    deleted = await kv.delete("b")
    for response in (written, deleted):
        assert not QUERY_HEADERS & set(response.headers)
        assert int(response.headers["x-kvnode-index"]) > 0
    missing = await kv.get("missing")
    for response in (await kv.get("a"), await kv.get("", "keys"), missing):
        assert set(response.headers) >= QUERY_HEADERS
        assert int(response.headers["x-consul-lastcontact"]) >= 0
        assert response.headers["x-consul-knownleader"] == "true"
        assert response.headers["x-consul-effective-consistency"] == "leader"
        assert response.index >= 1
    assert (missing.status, missing.body) == (404, b"")
    assert "content-type" not in missing.headers


async def test_errors_carry_no_query_headers(kv: Kv) -> None:
    """The only error status with query headers is 404."""
    response = await kv.get("a", "index=x")
    assert response.status == 400
    assert not QUERY_HEADERS & set(response.headers)


@pytest.mark.parametrize(
    "target", ["/v1/kv/x", "/v1/status/leader", "/pods", "/nothing", "/", "/kv"]
)
async def test_every_response_names_the_node(wire: Wire, target: str) -> None:
    response = await wire("GET", target)
    assert response.headers["x-kvnode-node"].startswith("kvnode-")


async def test_headers_of_consul_are_spelled_as_go_sends_them(kv: Kv) -> None:
    """Some clients, such as ppconsul, compare the names exactly."""
    wire = kv.wire
    await wire("PUT", "/v1/agent/service/register", b'{"Name": "spelled", "Address": "10.0.0.7"}')
    responses = [
        await kv.get("a", "stale"),
        await wire("PUT", "/v1/txn", b'[{"KV": {"Verb": "get-tree", "Key": "spelled"}}]'),
        await wire("GET", "/v1/coordinate/nodes"),
        await wire("GET", "/v1/agent/service/spelled"),
    ]
    await wire("PUT", "/v1/agent/service/deregister/spelled")
    names = {name for each in responses for name in each.names if name.startswith("X-Consul-")}
    assert {"X-Consul-Knownleader", "X-Consul-Lastcontact", "X-Consul-Contenthash"} <= names
    assert names == {name.title() for name in names}


async def test_v1_responses_have_vary_and_acl_policy_headers(kv: Kv) -> None:
    for response in (await kv.put("a", "1"), await kv.get("a"), await kv.get("a", "index=x")):
        assert response.headers["vary"] == "Accept-Encoding"
        assert response.headers["x-consul-default-acl-policy"] == "allow"


@pytest.mark.parametrize(
    "headers",
    [{"X-Consul-Token": "t"}, {"Authorization": "Bearer t"}, {"Authorization": "bearer t u"}],
)
async def test_tokens_are_ignored_when_acls_are_disabled(kv: Kv, headers: dict[str, str]) -> None:
    response = await kv.wire("PUT", kv.path("a", "token=x"), b"1", headers)
    assert response.body == b"true"


@pytest.mark.parametrize(
    ("method", "target", "body"),
    [
        ("GET", "/v1/kv/none", b""),
        ("GET", "/v1/status/leader", b""),
        ("PUT", "/v1/txn", b"[]"),
        ("PUT", "/v1/session/create", b'{"TTL":"20s"}'),
        ("GET", "/v1/catalog/nodes?index=1", b""),
    ],
)
@pytest.mark.parametrize("kept", [False, True], ids=["first", "kept"])
async def test_half_closed_client_gets_its_response(
    wire: Wire, method: str, target: str, body: bytes, kept: bool
) -> None:
    reader, writer = await wire.connect()
    if kept:
        writer.write(b"GET /v1/status/peers HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await read_response(reader)
    head = f"{method} {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
    writer.write(head.encode() + body)
    writer.write_eof()
    response = await asyncio.wait_for(read_response(reader), 10)
    assert response.status in (200, 404)
    assert await asyncio.wait_for(reader.read(), 10) == b""
