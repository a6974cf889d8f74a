"""Authors in the history, and the permissions for a purge."""

import pytest

from kvnode.server.core.acl.builtin import MANAGEMENT_ID
from kvnode.server.core.store.commands.acl import Permitted
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy

WRITER = 'key_prefix "app/" { policy = "write" }'


async def test_write_carries_the_accessor_id(acl_client):
    token = await acl_client.token(WRITER)
    assert (await acl_client.request("PUT", "/v1/kv/app/a", b"1", token["SecretID"])).status == 200
    command = acl_client.node.replica.commands[-1]
    assert isinstance(command, Permitted)
    assert command.author == token["AccessorID"].encode()


async def test_purge_requires_write_on_the_keys_and_on_operator(acl_client):
    for rules, target, status in (
        (WRITER, "app/a", 403),
        ('operator = "write"', "app/a", 403),
        (WRITER + '\noperator = "write"', "app?recurse", 403),
        (WRITER + '\noperator = "write"', "app/?recurse", 200),
    ):
        secret = (await acl_client.token(rules))["SecretID"]
        assert (
            await acl_client.request("DELETE", f"/history/{target}", secret=secret)
        ).status == status


async def test_author_is_recorded_without_acl_rows_and_is_never_a_secret(acl_client, monkeypatch):
    real, authors = acl_client.node.replica.write, []

    def write(command, done):
        authors.append(getattr(command, "author", None))
        real(command, done)

    monkeypatch.setattr(acl_client.node.replica, "write", write)
    await acl_client.request("PUT", "/v1/kv/a")
    assert authors == [MANAGEMENT_ID.encode()]

    both = "5f423562-aca1-53c3-e121-cb0eb2ea1cd3"
    await acl_client.make("token", AccessorID=both, SecretID=both, Policies=[{"ID": MANAGEMENT_ID}])
    assert (await acl_client.request("PUT", "/v1/kv/a", secret=both)).status == 200
    assert authors[-1] == b""


@pytest.mark.parametrize(
    ("policy", "report"),
    [
        ("write", {"Purged": 2, "Moved": ["old/pw"], "IsFiltered": True}),
        ("read", {"Purged": 1, "StillInHistory": ["old/pw"], "IsFiltered": True}),
        ("deny", {"Purged": 1, "StillHidden": True, "IsFiltered": True}),
    ],
)
async def test_purge_follows_a_move_as_far_as_the_token_may(acl_client, policy, report):
    move = KvCopy(b"old/", b"app/", True, True, False, None, 9, 999, 99)
    acl_client.node.replica.apply(KvSet(b"old/pw", b"secret"), KvSet(b"hidden", b"secret"), move)
    acl_client.node.replica.apply(KvSet(b"app/pw", b"new"))
    rules = f'{WRITER}\noperator = "write"\nkey_prefix "old/" {{ policy = "{policy}" }}'
    secret = (await acl_client.token(rules))["SecretID"]
    assert (await acl_client.request("DELETE", "/history/app/pw", secret=secret)).json == report
