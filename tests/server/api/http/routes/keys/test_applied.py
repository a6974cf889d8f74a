"""``/applied``: the record of the last applies."""

import json
from collections.abc import Iterator

import pytest

from kvnode.client import KvnodeClient
from kvnode.server.api.http.routes.keys import applied as route
from kvnode.server.core.store.commands import applied
from kvnode.server.core.store.commands.applied import FOLDERS_MAX, RecordApply
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode, Start
from tests.support.store.checks import check


async def record(node: HttpNode, prefix: str, keys: object, **options: str) -> int:
    return (await node.request("PUT", f"/applied/{prefix}", json.dumps(keys), **options)).status


async def read(node: HttpNode, prefix: str = "", **options: str) -> dict:
    return (await node.request("GET", f"/applied/{prefix}", **options)).json


async def test_token_reads_and_records_only_its_own_keys(start: Start) -> None:
    node = await start(acls=True)
    async with KvnodeClient(node.address, token=node.token) as kv:
        rules = 'key_prefix "a/" { policy = "write" } key_prefix "a/vault/" { policy = "deny" }'
        policy = await kv.acl_create("policy", {"Name": "a", "Rules": rules})
        token = (await kv.acl_create("token", {"Policies": [{"ID": policy["ID"]}]}))["SecretID"]
    await record(node, "a/", {"x": 1, "vault/key": 1})
    await record(node, "a/vault/deep/", {"key": 1})
    assert await record(node, "a/", {"x": 2}, token=token) == 200
    for keys in ({"vault/key": 2}, {}):
        assert await record(node, "a/", keys, token=token) == 403
    assert await read(node, token=token) == {
        "IsEnabled": True,
        "Folders": {"a/": {"a/": 1}},
        "Keys": {"a/x": 2},
    }
    assert (await node.request("GET", "/applied/a/vault/", token=token)).status == 403
    assert (await read(node))["Keys"] == {"a/x": 2, "a/vault/key": 1, "a/vault/deep/key": 1}


async def test_late_record_of_an_earlier_apply_changes_nothing(node: HttpNode) -> None:
    await record(node, "a/b/", {"x": 5})
    await record(node, "a/", {"b/x": 4})
    assert (await read(node))["Keys"] == {"a/b/x": 5}


@pytest.mark.parametrize("keys", [[], {"a": -1}, {"a": True}, {"a" * 5000: 1}])
async def test_invalid_record_is_rejected(node: HttpNode, keys: object) -> None:
    assert await record(node, "a/", keys) == 400


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("names", "kept"), [(120, 8), (1, FOLDERS_MAX)])
async def test_folders_with_the_oldest_applies_make_room(
    node: HttpNode, names: int, kept: int
) -> None:
    keys = tuple(((b"%04d" % number) * (1000 if names > 1 else 1), 1) for number in range(names))
    order = [*range(kept), 0, kept]
    node.replica.apply(*[RecordApply(b"%d/" % number, keys) for number in order])
    assert (await read(node))["Folders"].keys() == {f"{number}/" for number in order} - {"1/"}
    assert check(node.replica.store) == []


async def test_folder_that_outgrows_its_limit_loses_its_record(node: HttpNode) -> None:
    await record(node, "b/", {"x": 1})
    for letter, folders in (("x", ["a/", "b/"]), ("y", ["b/"])):
        await record(node, "a/", {f"{number}{letter * 4000}": 1 for number in range(100)})
        assert list((await read(node))["Folders"]) == folders


@pytest.mark.parametrize("loss", ["evicted", "too large", "forgotten"])
async def test_folders_do_not_cover_lost_keys(
    node: HttpNode, monkeypatch: pytest.MonkeyPatch, loss: str
) -> None:
    monkeypatch.setattr(applied, "FOLDERS_MAX", 3)
    for prefix in ("a/b/", "a/", "c/"):
        await record(node, prefix, {"x": 1})
    assert (await read(node))["Folders"]["a/"] == {"a/": 1}
    large = {f"{number}{'y' * 4000}": 1 for number in range(140)}
    await record(
        node,
        *{"evicted": ("d/", {"x": 1}), "too large": ("a/b/", large), "forgotten": ("a/b/", {})}[
            loss
        ],
    )
    folders, lost_at = (await read(node))["Folders"], node.replica.store.meta.applied_index
    assert (folders["a/"], folders["c/"], "a/b/" in folders) == ({}, {"c/": 1}, False)
    await record(node, "a/", {"x": 1})
    assert (await read(node))["Folders"]["a/"] == {"a/": lost_at}


async def test_long_prefix_counts_for_each_key(node: HttpNode) -> None:
    for prefix in ("a/", "b" * 4000):
        await record(node, prefix, dict.fromkeys(map(str, range(200)), 1))
    assert list((await read(node))["Folders"]) == ["a/"]


async def test_only_affected_folders_are_decoded_and_in_steps(
    node: HttpNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    await record(node, "big/", dict.fromkeys(map(str, range(500)), 1))
    decoding, steps = applied.decoding, []

    def counting(raw: bytes, encoded: bytes) -> Iterator[None]:
        steps.append((raw[1:], sum(1 for _ in decoding(raw, encoded))))
        return decoding(raw, encoded)

    for module in (applied, route):
        monkeypatch.setattr(module, "decoding", counting)
    await record(node, "", {"small": 1})
    assert (await read(node, "small"))["Keys"] == {"small": 1}
    assert steps == [(b"", 2)]
    assert len((await read(node))["Keys"]) == 501
    assert steps[-1] == (b"big/", 501)


async def test_cluster_before_finalization_keeps_no_record(start: Start) -> None:
    node = await start(replica=ObservedReplica(level=8))
    assert await record(node, "a/", {"x": 1}) != 200
    assert await read(node) == {"IsEnabled": False, "Folders": {}, "Keys": {}}
