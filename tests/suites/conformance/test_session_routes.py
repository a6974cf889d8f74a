"""Tests of the session routes."""

import asyncio
import json
import re
import time
from typing import Any

import pytest

from tests.suites.conformance.targets import TTL_MIN_MS, Target
from tests.support.http.wire import Kv, Response, Sessions, Wire
from tests.support.replicas import ObservedReplica

UNKNOWN_SESSION = "6f1c2c1e-8a2b-4c37-9d55-0f9a6f0f8f11"
MEMBERS = [
    "ID",
    "Name",
    "Node",
    "LockDelay",
    "Behavior",
    "TTL",
    "NodeChecks",
    "ServiceChecks",
    "CreateIndex",
    "ModifyIndex",
]


async def described(sessions: Sessions, **members: Any) -> dict[str, Any]:
    session = await sessions.create(**members)
    response = await sessions.info(session)
    (found,) = response.json
    assert found["ID"] == session
    return dict(found)


async def create(wire: Wire, body: str | bytes, query: str = "") -> Response:
    return await wire("PUT", f"/v1/session/create{query}", body)


# --- create


async def test_a_session_without_a_body_has_the_defaults(wire: Wire, sessions: Sessions) -> None:
    response = await create(wire, "")
    assert response.status == 200
    assert response.headers["content-type"] == "application/json"
    assert not [
        name for name in response.headers if name in ("x-consul-index", "x-consul-knownleader")
    ]
    session = response.json["ID"]
    sessions.made.append(session)
    assert re.fullmatch(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", session)
    (found,) = (await sessions.info(session)).json
    assert list(found) == MEMBERS
    assert found == {
        "ID": session,
        "Name": "",
        "Node": response.headers["x-kvnode-node"],
        "LockDelay": 15_000_000_000,
        "Behavior": "release",
        "TTL": "",
        "NodeChecks": ["serfHealth"],
        "ServiceChecks": None,
        "CreateIndex": found["CreateIndex"],
        "ModifyIndex": found["CreateIndex"],
    }


async def test_patronis_request_body_is_accepted(sessions: Sessions) -> None:
    """Patroni sends lower-case names, the old ``Checks`` field, and fractional durations."""
    found = await described(
        sessions, name="x", checks=[], lockdelay="0.001s", behavior="delete", ttl="15.0s"
    )
    assert (found["Name"], found["NodeChecks"], found["LockDelay"]) == ("x", [], 1_000_000)
    assert (found["Behavior"], found["TTL"]) == ("delete", "15.0s")


@pytest.mark.parametrize(
    ("given", "nanoseconds"),
    [
        (5, 5_000_000_000),
        ("5ns", 5_000_000_000),
        (999, 999_000_000_000),
        (1000, 1000),
        (1.7, 1_000_000_000),
        ("1h30m", 5_400_000_000_000),
        ("90s", 90_000_000_000),
        (0, 0),
        ("0", 0),
        (None, 15_000_000_000),
        (-5, -5_000_000_000),
    ],
)
async def test_lock_delay_is_parsed_as_in_consul(
    sessions: Sessions, given: object, nanoseconds: int
) -> None:
    """A value below 1000 ns is interpreted as seconds."""
    assert (await described(sessions, LockDelay=given))["LockDelay"] == nanoseconds


@pytest.mark.parametrize(
    ("members", "checks"),
    [
        ({"NodeChecks": []}, []),
        ({"Checks": []}, []),
        ({"Checks": None}, []),
        ({"Checks": ["serfHealth"]}, ["serfHealth"]),
        ({"NodeChecks": [], "Checks": ["nope"]}, []),
        ({"NodeChecks": ["serfHealth", "serfHealth"]}, ["serfHealth", "serfHealth"]),
        ({"ServiceChecks": []}, ["serfHealth"]),
    ],
)
async def test_checks_and_node_checks_are_combined(
    sessions: Sessions, members: dict[str, Any], checks: list[str]
) -> None:
    assert (await described(sessions, **members))["NodeChecks"] == checks


async def test_name_may_contain_any_character(sessions: Sessions) -> None:
    """The name is escaped as in Go's JSON."""
    session = await sessions.create(Name='<&>"ç\u2028')
    response = await sessions.info(session)
    assert response.json[0]["Name"] == '<&>"ç\u2028'
    assert b'"Name":"\\u003c\\u0026\\u003e\\"\xc3\xa7\\u2028"' in response.body


@pytest.mark.parametrize(
    "body",
    [
        "null",
        "{}x",
        '{"Unknown":[1]}',
        '{"ID":"foo"}',
        '{"Node":null,"Name":null}\n',
        '{"name":"a","NAME":"b"}',
        '{"TTL":"0s"}',
        '{"TTL":""}',
        '{"Behavior":""}',
        '{"Name":"\\ud800"}',
    ],
)
async def test_lenient_bodies_are_accepted(wire: Wire, sessions: Sessions, body: str) -> None:
    """Data after the JSON document is ignored."""
    response = await create(wire, body)
    assert response.status == 200, response
    sessions.made.append(response.json["ID"])


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (" ", "EOF"),
        ("{", "unexpected EOF"),
        ("{x", "invalid character"),
        ("[]", "json: cannot unmarshal array into Go value"),
        ("5", "json: cannot unmarshal number into Go value"),
        ('{"TTL":10}', "json: cannot unmarshal number into Go struct field .TTL of type string"),
        ('{"Name":5}', "json: cannot unmarshal number into Go struct field .Name of type string"),
        ('{"Checks":"serfHealth"}', "json: cannot unmarshal string into Go struct field .Checks"),
        ('{"Checks":[5]}', "json: cannot unmarshal number into Go struct field .Checks"),
        ('{"LockDelay":"abc"}', 'time: invalid duration "abc"'),
        ('{"LockDelay":"10"}', 'time: missing unit in duration "10"'),
        ('{"LockDelay":""}', 'time: invalid duration ""'),
        ('{"LockDelay":true}', "LockDelay"),
        ('{"LockDelay":NaN}', "invalid character"),
        ('{"ServiceChecks":5}', "json: cannot unmarshal number"),
        ("[" * 100_000, ""),
        ("1" * 5000, ""),
    ],
    ids=lambda value: value[:30],
)
async def test_malformed_bodies_are_rejected(wire: Wire, body: str, reason: str) -> None:
    response = await create(wire, body)
    assert response.status == 400
    assert response.text.startswith(f"Request decode failed: {reason}")


BOUNDS = f"must be between [{TTL_MIN_MS}ms=24h0m0s]"


@pytest.mark.parametrize(
    ("members", "text"),
    [
        ({"TTL": "10"}, "Session TTL '10' invalid: time: missing unit in duration \"10\""),
        ({"TTL": "x"}, "Session TTL 'x' invalid: time: invalid duration \"x\""),
        ({"TTL": "499ms"}, f"Invalid Session TTL '499000000', {BOUNDS}"),
        ({"TTL": "86401s"}, f"Invalid Session TTL '86401000000000', {BOUNDS}"),
        ({"TTL": "-5s"}, f"Invalid Session TTL '-5000000000', {BOUNDS}"),
        ({"Behavior": "Delete"}, "Invalid Behavior setting 'Delete'"),
        ({"Behavior": "x", "TTL": "1ms"}, "Invalid Behavior setting 'x'"),
        ({"Node": "nobody"}, "Missing node registration"),
        ({"Node": ""}, "Must provide Node"),
        ({"NodeChecks": ["nope"]}, "Missing check 'nope' registration"),
        ({"ServiceChecks": [{"ID": "web"}]}, "Missing check 'web' registration"),
    ],
    ids=str,
)
async def test_invalid_sessions_are_rejected(
    wire: Wire, sessions: Sessions, members: dict[str, Any], text: str
) -> None:
    """As in Consul, the status is 500, and clients match on the message."""
    before = (await wire("GET", "/v1/session/list")).index
    response = await wire("PUT", "/v1/session/create", json.dumps(members))
    assert (response.status, response.text) == (500, text)
    assert (await wire("GET", "/v1/session/list")).index == before


async def test_session_of_an_unreachable_node_needs_empty_checks(
    wire: Wire, sessions: Sessions, replica: ObservedReplica
) -> None:
    """An unreachable node has a critical ``serfHealth`` check."""
    node = {"Node": "kvnode-1", "Address": "10.0.0.2", "Check": {"CheckID": "serfHealth"}}
    await wire("PUT", "/v1/catalog/register", json.dumps(node))
    response = await create(wire, '{"Node":"kvnode-1"}')
    assert (response.status, response.text) == (500, "Check 'serfHealth' is in critical state")
    assert (await described(sessions, Node="kvnode-1", Checks=[]))["Node"] == "kvnode-1"


async def test_a_chunked_body_is_read(node: Target, sessions: Sessions) -> None:
    """Consul ignores a chunked body here."""
    reader, writer = await sessions.wire.connect()
    writer.write(
        b"PUT /v1/session/create HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
        b'8\r\n{"Name":\r\n9\r\n"chunked"\r\n1\r\n}\r\n0\r\n\r\n'
    )
    head = await reader.readuntil(b"\r\n\r\n")
    length = int(re.search(rb"(?i)content-length: (\d+)", head)[1])  # type: ignore[index]
    session = re.search(rb'"ID":"([^"]+)"', await reader.readexactly(length))
    assert session is not None
    sessions.made.append(session[1].decode())
    (found,) = (await sessions.info(sessions.made[-1])).json
    assert found["Name"] == "chunked"


async def test_pretty_indents_session_responses(wire: Wire, sessions: Sessions) -> None:
    response = await create(wire, "", "?pretty")
    sessions.made.append(response.json["ID"])
    assert response.text == f'{{\n    "ID": "{response.json["ID"]}"\n}}\n'
    info = await sessions.info(sessions.made[-1], "pretty")
    assert info.text.startswith('[\n    {\n        "ID": ')
    assert info.text.endswith("\n    }\n]\n")
    listed = await wire("GET", "/v1/session/list?pretty")
    assert info.text[2:-3] in listed.text
    none = await wire("GET", "/v1/session/node/nobody?pretty")
    assert none.text == "[]\n"


# --- the other routes


@pytest.mark.parametrize("action", ["destroy", "renew", "info"])
@pytest.mark.parametrize(
    ("session", "status", "text"),
    [
        ("", 400, "Missing session"),
        ("foo", 500, "failed session lookup: index error: UUID must be 36 characters"),
        (
            f"{UNKNOWN_SESSION}/x",
            500,
            "failed session lookup: index error: UUID must be 36 characters",
        ),
        (
            "z" + UNKNOWN_SESSION[1:],
            500,
            "failed session lookup: index error: Invalid UUID: encoding/hex: invalid byte: "
            "U+007A 'z'",
        ),
    ],
)
async def test_malformed_session_ids_are_rejected(
    wire: Wire, action: str, session: str, status: int, text: str
) -> None:
    method = "GET" if action == "info" else "PUT"
    response = await wire(method, f"/v1/session/{action}/{session}")
    assert (response.status, response.text) == (status, text)
    assert "x-consul-index" not in response.headers


async def test_unknown_sessions(sessions: Sessions) -> None:
    destroyed = await sessions.destroy(UNKNOWN_SESSION)
    assert (destroyed.status, destroyed.text) == (200, "true")
    renewed = await sessions.renew(UNKNOWN_SESSION)
    assert (renewed.status, renewed.text) == (404, f"Session id '{UNKNOWN_SESSION}' not found")
    info = await sessions.info(UNKNOWN_SESSION)
    assert (info.status, info.text) == (200, "[]")
    assert info.index >= 1


async def test_destroy_ends_a_session(sessions: Sessions) -> None:
    session = await sessions.create()
    assert await sessions.lives(session)
    response = await sessions.destroy(session.upper())
    assert (response.status, response.text) == (200, "true")
    assert response.headers["content-type"] == "application/json"
    assert "x-consul-index" not in response.headers
    assert not await sessions.lives(session)
    assert (await sessions.renew(session)).status == 404


async def test_renew_returns_the_session(sessions: Sessions) -> None:
    """Clients read the TTL from it and adjust their renewal interval."""
    session = await sessions.create(TTL="10s", Name="n")
    response = await sessions.renew(session)
    assert response.status == 200
    assert "x-consul-index" not in response.headers
    assert response.json == (await sessions.info(session)).json
    assert list(response.json[0]) == MEMBERS


async def test_lists_are_ordered_by_id(wire: Wire, sessions: Sessions) -> None:
    created = [await sessions.create(Name=str(number)) for number in range(5)]
    node = (await wire("GET", "/v1/agent/self")).json["Config"]["NodeName"]
    for path in ("/v1/session/list", f"/v1/session/node/{node}"):
        response = await wire("GET", path)
        assert response.status == 200
        listed = [found["ID"] for found in response.json]
        assert [who for who in listed if who in created] == sorted(created)
        assert listed == sorted(listed)
    nobody = await wire("GET", "/v1/session/node/nobody")
    assert (nobody.status, nobody.text) == (200, "[]")
    missing = await wire("GET", "/v1/session/node/")
    assert (missing.status, missing.text) == (400, "Missing node name")


async def test_reads_carry_the_sessions_index(kv: Kv, sessions: Sessions) -> None:
    session = await sessions.create()
    created = (await sessions.info(session)).json[0]["CreateIndex"]
    await kv.put("a", "1")
    for path in (f"info/{session}", f"info/{UNKNOWN_SESSION}", "list", "node/nobody"):
        for query in ("", "?consistent", "?stale"):
            response = await kv.wire("GET", f"/v1/session/{path}{query}")
            assert response.index == created
            assert response.headers["x-consul-knownleader"] == "true"
            assert int(response.headers["x-consul-lastcontact"]) >= 0
            assert response.headers["x-consul-effective-consistency"] == (query[1:] or "leader")
    await sessions.destroy(session)
    assert (await sessions.info(session)).index > created


async def test_the_index_is_never_0(wire: Wire, replica: ObservedReplica) -> None:
    """See RC-64."""
    assert (await wire("GET", "/v1/session/list")).index == 1


async def test_agent_self_reports_the_minimum_ttl(wire: Wire) -> None:
    """Patroni reads it after an invalid-TTL error."""
    config = (await wire("GET", "/v1/agent/self")).json["Config"]
    assert config["SessionTTLMin"] == TTL_MIN_MS * 10**6


@pytest.mark.parametrize(
    ("method", "path", "allow"),
    [
        ("GET", "create", "OPTIONS,PUT"),
        ("POST", "create", "OPTIONS,PUT"),
        ("DELETE", f"destroy/{UNKNOWN_SESSION}", "OPTIONS,PUT"),
        ("PUT", f"info/{UNKNOWN_SESSION}", "OPTIONS,GET"),
        ("HEAD", "list", "OPTIONS,GET"),
    ],
)
async def test_other_methods_are_405(wire: Wire, method: str, path: str, allow: str) -> None:
    response = await wire(method, f"/v1/session/{path}")
    assert (response.status, response.headers["allow"]) == (405, allow)


async def test_trailing_slashes_are_handled_as_in_consul(wire: Wire) -> None:
    assert (await wire("GET", "/v1/session/list/")).status == 404
    assert (await wire("GET", "/v1/session/")).status == 404
    assert (await wire("GET", "/v1/session/info")).headers["location"] == "/v1/session/info/"
    assert (await wire("PUT", "/v1/session/renew")).status == 307


@pytest.mark.parametrize(
    ("query", "status", "text"),
    [
        ("dc=other", 500, "No path to datacenter"),
        ("stale&consistent", 400, "Cannot specify ?stale with ?consistent, conflicting semantics."),
        ("index=abc", 400, "Invalid index"),
        ("wait=1", 400, "Invalid wait time"),
        (
            "ns=x",
            400,
            'Bad request: Invalid query parameter: "ns" - Namespaces are a Consul Enterprise feature',
        ),
    ],
)
async def test_invalid_options_are_rejected(
    wire: Wire, sessions: Sessions, query: str, status: int, text: str
) -> None:
    for path in ("list", f"info/{UNKNOWN_SESSION}", "node/n"):
        response = await wire("GET", f"/v1/session/{path}?{query}")
        assert (response.status, response.text) == (status, text)
    reading = query.startswith(("stale", "index", "wait"))
    for path in ("create", f"destroy/{UNKNOWN_SESSION}"):
        response = await wire("PUT", f"/v1/session/{path}?{query}")
        if reading:
            assert response.status == 200, "a write ignores this option"
            if path == "create":
                sessions.made.append(response.json["ID"])
        else:
            assert (response.status, response.text) == (status, text)


# --- blocking reads


async def settle(sessions: Sessions) -> None:
    """Wait until all earlier requests have been handled."""
    for _ in range(4):
        await sessions.wire("GET", "/v1/session/list")


async def test_a_list_wakes_for_any_session(node: Target, sessions: Sessions) -> None:
    other = Wire(node.host, node.port)
    await sessions.create()
    for path in ("list", "node/nobody"):
        index = (await sessions.wire("GET", f"/v1/session/{path}")).index
        parked = asyncio.create_task(other("GET", f"/v1/session/{path}?index={index}&wait=30s"))
        await settle(sessions)
        await sessions.wire("PUT", "/v1/kv/unrelated/session", "1")
        await settle(sessions)
        assert not parked.done()
        await sessions.create()
        assert (await asyncio.wait_for(parked, 10)).index > index
    await other.close()


async def test_info_wakes_when_its_session_is_destroyed(node: Target, sessions: Sessions) -> None:
    other = Wire(node.host, node.port)
    session = await sessions.create()
    index = (await sessions.info(session)).index
    parked = asyncio.create_task(other("GET", f"/v1/session/info/{session}?index={index}&wait=30s"))
    await settle(sessions)
    await sessions.create()
    await settle(sessions)
    assert not parked.done(), "creating another session must not wake the query"
    await sessions.destroy(session)
    response = await asyncio.wait_for(parked, 10)
    assert (response.text, response.index > index) == ("[]", True)
    await other.close()


async def test_blocking_read_returns_on_timeout(sessions: Sessions) -> None:
    session = await sessions.create()
    index = (await sessions.info(session)).index
    response = await sessions.info(session, f"index={index}&wait=100ms")
    assert (response.json[0]["ID"], response.index) == (session, index)


# --- TTL


@pytest.mark.usefixtures("virtual_only")
async def test_session_expires_between_ttl_and_twice_ttl(kv: Kv, sessions: Sessions) -> None:
    """The session expires within (TTL, 2 TTL + 1 s], and the lock-delay starts then."""
    began = time.monotonic()
    session = await sessions.create(TTL="500ms", LockDelay="2s")
    other = await sessions.create()
    locked = await kv.put("a", "v", f"acquire={session}")
    assert locked.body == b"true"
    response = await kv.get("a", f"index={locked.headers['x-kvnode-index']}&wait=10s")
    assert "Session" not in response.json[0]
    assert 0.5 < time.monotonic() - began <= 2.0
    await asyncio.sleep(1.9)
    assert (await kv.put("a", "w", f"acquire={other}")).body == b"false"
    await asyncio.sleep(0.3)
    assert (await kv.put("a", "w", f"acquire={other}")).body == b"true"
    assert not await sessions.lives(session)
    assert (await sessions.renew(session)).status == 404


@pytest.mark.usefixtures("virtual_only")
async def test_renewals_keep_a_session(sessions: Sessions) -> None:
    session = await sessions.create(TTL="600ms")
    for _ in range(8):
        await asyncio.sleep(0.33)
        assert (await sessions.renew(session)).status == 200
    assert await sessions.lives(session)
