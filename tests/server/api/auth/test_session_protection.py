"""With ``acl_protect_sessions``, the keys that a session holds decide who may destroy it or lock with it."""

import asyncio
import json
import random

import pytest

from kvnode.errors import PermissionDenied
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.rules import Access, Rule
from kvnode.server.core.acl.session_protection import authorize_sessions
from kvnode.server.core.store.commands.acl import Permitted
from kvnode.server.core.store.commands.sessions import KvLock, SessionCreate, SessionDestroy
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.codec import decode_foreign, encode
from tests.support.acl.client import secret_for, start_with_acls
from tests.support.store.memory import MemoryEngine

TEAM = 'key_prefix "%s/" { policy = "write" }\nsession_prefix "" { policy = "write" }\n'
LARGE = "".join(f'key "shop-{number}" {{ policy = "write" }}\n' for number in range(100))


def uses(session: str) -> list[tuple[str, bytes]]:
    """Return the path and body of each way in which the team ``shop`` can use a session."""
    lock = {"Verb": "lock", "Key": "shop/c", "Session": session}
    return [
        (f"/v1/kv/shop/a?acquire={session}", b""),
        (f"/v1/kv/shop/b?acquire={session.upper()}&ttl=1h", b""),
        ("/v1/txn", json.dumps([{"KV": {"Verb": "set", "Key": "shop/d"}}, {"KV": lock}]).encode()),
        (f"/v1/session/destroy/{session}", b""),
    ]


async def session_with(client, *keys: str) -> str:
    session = (await client.request("PUT", "/v1/session/create")).json["ID"]
    for key in keys:
        assert (await client.request("PUT", f"/v1/kv/{key}?acquire={session}")).json is True
    return str(session)


async def test_session_with_a_foreign_key_can_only_be_renewed(start) -> None:
    client = await start_with_acls(start)
    secret = await secret_for(client, TEAM % "shop")
    session = await session_with(client, "shop/shared", "vault/leader")
    for path, body in uses(session):
        response = await client.request("PUT", path, body, secret)
        assert response.status == (409 if body else 403)
        assert b"Permission denied: the session holds a key" in response.body
        assert "vault" not in f"{response.body!r} {response.headers}"
    for path in (f"/v1/session/renew/{session}", f"/v1/kv/shop/shared?acquire={session}"):
        assert (await client.request("PUT", path, secret=secret)).status == 200
    assert (await client.request("GET", "/v1/kv/shop/?keys")).json == ["shop/shared"]
    assert (await client.request("PUT", f"/v1/session/destroy/{session}")).json is True


@pytest.mark.parametrize(
    ("is_on", "keys"), [(True, ()), (True, ("shop/own",)), (False, ("vault/leader",))]
)
async def test_unprotected_session_can_be_used(start, is_on, keys) -> None:
    client = await start_with_acls(start, acl_protect_sessions=is_on)
    secret = await secret_for(client, TEAM % "shop")
    await session_with(client, "vault/other")
    for path, body in uses(await session_with(client, *keys)):
        response = await client.request("PUT", path, body, secret)
        assert (response.status, bool(response.json)) == (200, True)


@pytest.mark.parametrize("way", range(4))
@pytest.mark.parametrize(
    ("rules", "key"),
    [("", b"vault/a"), (LARGE, b"vault/a"), (LARGE, b"shop-7")],
    ids=["foreign", "large-foreign", "large-own"],
)
async def test_key_that_is_acquired_after_authorization_counts(start, way, rules, key) -> None:
    client = await start_with_acls(start)
    headers = {
        "X-Consul-Token": await secret_for(client, TEAM % "shop" + rules),
        "Idempotency-Key": "k",
    }
    session = await session_with(client)
    replica = client.node.replica
    held = replica.held = []
    request = asyncio.create_task(client.node.request("PUT", *uses(session)[way], headers=headers))
    while not (held or request.done()):  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert len(encode(replica.commands[-1])) < 300
    replica.held = None
    replica.write(KvLock(key, b"", session), lambda *_: None)
    held[0]()
    response = await request
    is_foreign = key.startswith(b"vault")
    assert (b"Permission denied" in response.body) == is_foreign
    assert (response.status != 200) == is_foreign


def test_proposer_and_store_agree_with_the_rules() -> None:
    rng = random.Random(5)
    session = "00000000-0000-0000-0000-000000000001"
    create = SessionCreate(session, "", "n", 0, RELEASE, "", 0, (), ())
    destroy = SessionDestroy(session)
    names = ["".join(rng.choices("ab\0", k=rng.randrange(4))) for _ in range(100)]
    padding = [Rule("key", f"ab-{number}", False, Access(number % 4)) for number in range(300)]
    for attempt in range(300):
        rules = [
            Rule("key", name, rng.random() < 0.6, rng.choice([Access.READ, Access.WRITE]))
            for name in rng.sample(names, rng.randrange(6))
        ]
        if attempt % 3 == 0:
            rules += padding
        authorizer = Authorizer(rules, default_allow=rng.random() < 0.5)
        keys = [name.encode() or b"\xff" for name in rng.sample(names, rng.randrange(4))]
        is_allowed = all(authorizer.allows("key", Access.WRITE, key) for key in keys)
        store = Store(MemoryEngine())
        store.apply_batch(
            list(enumerate([create, *[KvLock(key, b"", session) for key in keys]], 1))
        )
        if is_allowed:
            bounds = authorize_sessions(authorizer, destroy, store.engine)
        else:
            bounds = authorizer.write_bounds()
            with pytest.raises(PermissionDenied):
                authorize_sessions(authorizer, destroy, store.engine)
        entry = decode_foreign(encode(Permitted(0, destroy, write_bounds=bounds)), 1 << 20)
        store.apply_batch([(len(keys) + 2, entry)])
        assert (store.session(session) is None) == is_allowed, rules
