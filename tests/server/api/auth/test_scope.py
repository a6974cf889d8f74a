"""Idempotency keys belong to their caller, and retries still find their first attempt."""

import msgpack

from kvnode.server.api.auth.scope import idempotency_scope
from kvnode.server.core.acl.models import Grants, Token
from kvnode.server.core.feature_levels import level_of
from kvnode.server.core.store.commands.acl import Permitted
from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.replica.codec import decode_foreign, encode
from tests.support.acl.client import secret_for

RULES = 'session_prefix "" { policy = "write" }\nkey_prefix "" { policy = "write" }'


async def send(acl_client, secret: str, path: str, key: str = "1"):
    headers = {"X-Consul-Token": secret, "Idempotency-Key": key}
    return await acl_client.node.request("PUT", path, b"", headers=headers)


async def test_tokens_do_not_share_idempotency_keys(acl_client) -> None:
    one, other = await secret_for(acl_client, RULES), await secret_for(acl_client, RULES)
    ids = [
        (await send(acl_client, each, "/v1/session/create")).json["ID"] for each in (one, other) * 2
    ]
    assert ids[0] != ids[1]
    assert ids[:2] == ids[2:], "each retry returns its own session"
    assert (await send(acl_client, one, "/v1/kv/a?add=1", "k" * 255)).body == b"1"
    assert (await send(acl_client, other, "/v1/kv/b?add=1", "k" * 255)).body == b"1"
    assert (await send(acl_client, one, "/v1/kv/b?add=1", "k" * 255)).status == 422


async def test_retry_of_a_first_attempt_without_a_scope_is_not_executed_again(acl_client) -> None:
    """Such an attempt preceded an upgrade, or the enabling of ACLs."""
    one, other = await secret_for(acl_client, RULES), await secret_for(acl_client, RULES)
    replica = acl_client.node.replica

    def write_without_scope(command, done):
        del replica.write
        replica.write(command.command._replace(scope=b""), done)

    replica.write = write_without_scope
    for _ in range(2):
        assert (await send(acl_client, one, "/v1/kv/a?add=1")).body == b"1"
    assert (await send(acl_client, other, "/v1/kv/b?add=1")).status == 200


def test_logins_with_the_same_permissions_share_a_scope() -> None:
    first = Token(
        "1", "s1", roles=("r",), grants=Grants(services=(("a",), ("b",))), auth_method="m"
    )
    again = first._replace(row_id="2", secret="s2", grants=Grants(services=(("b",), ("a",))))
    assert idempotency_scope(first) == idempotency_scope(again)
    different = [
        first,
        first._replace(auth_method="n"),
        first._replace(roles=("q",)),
        first._replace(grants=Grants(services=(("a",),))),
        first._replace(auth_method=""),
        again._replace(auth_method=""),
    ]
    assert len(set(map(idempotency_scope, different))) == len(different)


def test_entry_without_a_scope_keeps_its_encoding() -> None:
    old = Idempotent(b"k", b"f" * 16, 10, 20, KvSet(b"a", b"1"))
    assert len(msgpack.unpackb(encode(old))) == 6
    new = Permitted(3, old._replace(scope=b"s" * 16))
    assert decode_foreign(encode(new), 1000) == new
    assert level_of(new) == 2
