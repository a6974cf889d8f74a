"""Authors in the history, and the permissions for a purge."""

from __future__ import annotations

from kvnode.store.commands.acl import Permitted
from kvnode.store.commands.cluster import RaiseLevel
from tests.http.routes.test_kv_history import apply

WRITER = 'key_prefix "app/" { policy = "write" }'


async def test_write_carries_the_accessor_id_from_feature_level_2(ruled, monkeypatch):
    token = await ruled.token(WRITER)
    apply(ruled.node, RaiseLevel(2))
    store, commands = ruled.node.replica.store, []
    real = type(store).applying
    monkeypatch.setattr(
        type(store),
        "applying",
        lambda self, entries, **more: commands.extend(entries) or real(self, entries, **more),
    )
    assert (await ruled.ask("PUT", "/v1/kv/app/a", b"1", token["SecretID"])).status == 200
    ((_, command),) = commands
    assert isinstance(command, Permitted)
    assert command.author == token["AccessorID"].encode()


async def test_purge_requires_write_on_the_keys_and_on_operator(ruled):
    for rules, target, status in (
        (WRITER, "app/a", 403),
        ('operator = "write"', "app/a", 403),
        (WRITER + '\noperator = "write"', "app?recurse", 403),
        (WRITER + '\noperator = "write"', "app/?recurse", 200),
    ):
        secret = (await ruled.token(rules))["SecretID"]
        assert (await ruled.ask("DELETE", f"/history/{target}", secret=secret)).status == status
