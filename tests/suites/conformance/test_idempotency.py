"""A retry with the same ``Idempotency-Key`` is not executed again and gets the first response (RC-58)."""

import json
import uuid
from typing import Any

import pytest

from tests.support.http.wire import Kv, Response, Sessions, Wire


@pytest.fixture
def key() -> str:
    return uuid.uuid4().hex


async def send(
    wire: Wire, key: str, method: str, target: str, body: str = "", name: str = "Idempotency-Key"
) -> Response:
    return await wire(method, target, body, {name: key})


def essentials(response: Response) -> tuple[Any, ...]:
    headers = {name: value for name, value in response.headers.items() if name != "date"}
    return response.status, response.body, headers


@pytest.mark.parametrize(
    "name", ["Idempotency-Key", "idempotency-key", "IDEMPOTENCY-KEY", "iDempotenCy-kEy"]
)
async def test_retried_add_counts_once(kv: Kv, key: str, name: str) -> None:
    first = await send(kv.wire, key, "PUT", kv.path("n", "add=5"), name=name)
    assert first.body == b"5"
    await kv.put("n", "", "add=1")
    again = await send(kv.wire, key, "PUT", kv.path("n", "add=5"), name=name)
    assert essentials(again) == essentials(first)
    assert (await kv.get("n", "raw")).body == b"6"


async def test_retried_cas_returns_the_first_result(kv: Kv, key: str) -> None:
    """Without a key, the retry would return false, and the client would believe that its write failed."""
    first = await send(kv.wire, key, "PUT", kv.path("a", "cas=0"), "1")
    again = await send(kv.wire, key, "PUT", kv.path("a", "cas=0"), "1")
    assert (first.text, again.text) == ("true", "true")
    assert first.headers["x-kvnode-index"] == again.headers["x-kvnode-index"]


async def test_deletes_and_the_plain_route_are_idempotent(kv: Kv, key: str) -> None:
    await kv.put("a", "1")
    target = f"/kv/{kv.prefix}a"
    index = (await kv.entry("a"))["ModifyIndex"]
    first = await send(kv.wire, key, "DELETE", f"{target}?cas={index}")
    await kv.put("a", "2")
    assert essentials(await send(kv.wire, key, "DELETE", f"{target}?cas={index}")) == essentials(
        first
    )
    assert (await kv.get("a", "raw")).body == b"2"
    posted = await send(kv.wire, key + "2", "POST", target, "3")
    put = await send(kv.wire, key + "2", "PUT", target, "3")
    assert essentials(put) == essentials(posted), "POST is PUT"


async def test_retried_transaction_returns_the_first_result(kv: Kv, key: str) -> None:
    await kv.put("word", "hello")
    ops = [
        {"KV": {"Verb": "get", "Key": kv.prefix + "word"}},
        {"KV": {"Verb": "cas", "Key": kv.prefix + "a", "Index": 0, "Value": "MQ=="}},
    ]
    first = await send(kv.wire, key, "PUT", "/v1/txn", json.dumps(ops))
    assert (first.status, len(first.json["Results"])) == (200, 2)
    again = await send(kv.wire, key, "PUT", "/v1/txn", json.dumps(ops))
    assert essentials(again) == essentials(first)
    failed = await send(kv.wire, key + "2", "PUT", "/v1/txn", json.dumps(ops))
    assert failed.status == 409
    assert essentials(
        await send(kv.wire, key + "2", "PUT", "/v1/txn", json.dumps(ops))
    ) == essentials(failed)


async def test_retried_session_create_returns_the_same_session(
    wire: Wire, sessions: Sessions, key: str
) -> None:
    first = await send(wire, key, "PUT", "/v1/session/create", '{"Name":"x"}')
    again = await send(wire, key, "PUT", "/v1/session/create", '{"Name":"x"}')
    assert first.status == 200
    assert essentials(again) == essentials(first)
    sessions.made.append(first.json["ID"])
    assert await sessions.lives(first.json["ID"])
    gone = await send(wire, key + "2", "PUT", f"/v1/session/destroy/{first.json['ID']}")
    assert (gone.status, gone.text) == (200, "true")
    assert "x-kvnode-index" in gone.headers


async def test_another_request_with_the_same_key_is_422(
    kv: Kv, sessions: Sessions, key: str
) -> None:
    first = await send(kv.wire, key, "PUT", kv.path("a"), "1")
    index = first.headers["x-kvnode-index"]
    text = (
        f"nothing was changed: this Idempotency-Key was used for another request, at index {index}"
    )
    for method, target, body in [
        ("PUT", kv.path("a"), "2"),
        ("PUT", kv.path("b"), "1"),
        ("PUT", kv.path("a", "flags=1"), "1"),
        ("DELETE", kv.path("a"), ""),
        ("PUT", "/v1/session/create", ""),
        ("PUT", "/v1/txn", '[{"KV":{"Verb":"set","Key":"a"}}]'),
    ]:
        response = await send(kv.wire, key, method, target, body)
        assert (response.status, response.text) == (422, text), (method, target)
    plain = await send(kv.wire, key, "PUT", f"/kv/{kv.prefix}a", "9")
    assert (plain.status, plain.text) == (422, text + "\n")
    assert (await kv.get("a", "raw")).body == b"1"


@pytest.mark.parametrize("bad", ["x" * 256, "a\tb", "é"])
async def test_a_bad_key_is_400(kv: Kv, bad: str) -> None:
    response = await send(kv.wire, bad, "PUT", kv.path("a"), "1")
    assert response.status == 400
    assert (await kv.get("a")).status == 404


async def test_read_ignores_the_idempotency_key(kv: Kv, key: str) -> None:
    await kv.put("a", "1")
    assert (await send(kv.wire, key, "GET", kv.path("a"))).status == 200
    assert (await send(kv.wire, key, "PUT", kv.path("a"), "2")).text == "true"


async def test_rejected_request_does_not_consume_the_key(kv: Kv, key: str) -> None:
    """The request never reached the log."""
    assert (await send(kv.wire, key, "PUT", kv.path("a", "cas=x"), "1")).status == 500
    assert (await send(kv.wire, key, "PUT", kv.path("a"), "1")).text == "true"


async def test_other_routes_ignore_the_idempotency_key(wire: Wire, key: str) -> None:
    """The event route is not idempotent, so each request fires an event."""
    for _ in range(2):
        assert (await send(wire, key, "PUT", f"/v1/event/fire/{key}")).status == 200
    assert len((await wire("GET", f"/v1/event/list?name={key}")).json) == 2


async def test_retry_of_a_write_with_a_large_result_is_already_applied(kv: Kv, key: str) -> None:
    await kv.put("large", "x" * 20_000)
    ops = [
        {"KV": {"Verb": "set", "Key": kv.prefix + "a"}},
        {"KV": {"Verb": "get", "Key": kv.prefix + "large"}},
    ]
    assert (await send(kv.wire, key, "PUT", "/v1/txn", json.dumps(ops))).status == 200
    retry = await send(kv.wire, key, "PUT", "/v1/txn", json.dumps(ops))
    assert (retry.status, retry.headers["x-kvnode-error"]) == (409, "already_applied")
