"""``/v1/txn?then-destroy`` ends a session, unless it holds a key or the caller may not destroy it."""

import uuid

import pytest

from tests.support.balanced import ACLS, Balanced

KEYS = 'key_prefix "" { policy = "write" }\n'
SESSIONS = 'session_prefix "" { policy = "write" }\n'


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("number", [0, 1])
@pytest.mark.parametrize(
    ("rules", "checked_key", "status", "is_destroyed"),
    [
        (KEYS + SESSIONS, "lock", 200, True),
        (KEYS + SESSIONS, "missing", 409, False),
        (KEYS, "lock", 200, False),
        (SESSIONS, "lock", 409, False),
    ],
    ids=["released", "failed", "may not destroy", "may not release"],
)
async def test_session_ends_only_after_a_permitted_release(
    number: int, rules: str, checked_key: str, status: int, is_destroyed: bool
) -> None:
    async with Balanced(**ACLS) as servers:
        owner = servers.client(number)
        client = servers.client(number, token=await servers.token(rules))
        session = (await owner.put("session/create")).json["ID"]
        await owner.put(f"kv/lock?acquire={session}")
        operations = [
            {"KV": {"Verb": "check-session", "Key": checked_key, "Session": session}},
            {"KV": {"Verb": "delete", "Key": "lock"}},
        ]
        response = await client.request("PUT", f"txn?then-destroy={session}", operations)
        assert response.status == status
        assert ("x-kvnode-session-destroyed" in response.headers) == is_destroyed
        assert bool(await owner.get(f"session/info/{session}")) != is_destroyed
        successor = (await owner.put("session/create")).json["ID"]
        assert (await owner.put(f"kv/lock?acquire={successor}")).json == (status == 200)


@pytest.mark.parametrize(
    ("blocked", "is_destroyed"),
    [("/v1/session", False), ("/v1/session/destroy/", False), ("/v1/session/list", True)],
)
async def test_session_is_spared_if_its_destruction_is_blocked(start, blocked, is_destroyed):
    node = await start(http_block_endpoints=(blocked,))
    body = '[{"KV": {"Verb": "delete", "Key": "lock"}}]'
    response = await node.request("PUT", f"/v1/txn?then-destroy={uuid.uuid4()}", body)
    assert response.status == 200
    assert ("x-kvnode-session-destroyed" in response.headers) == is_destroyed
