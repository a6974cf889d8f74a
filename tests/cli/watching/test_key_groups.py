"""Many single keys are watched over few connections."""

import asyncio
import resource
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager
from typing import Any
from unittest import mock

import pytest

from kvnode.cli.watching import key_groups, key_watcher, together
from kvnode.cli.watching.key_groups import GROUPS_MAX, Listing, group_keys
from kvnode.cli.watching.key_watcher import KeyWatcher
from kvnode.cli.watching.together import Pairs, WatchTarget, changed_pairs
from kvnode.client import KvnodeClient
from kvnode.errors import KvnodeError, Overloaded, PermissionDenied
from tests.support.planted import fails_with
from tests.support.processes import Agent

pytestmark = pytest.mark.slow
MANAGEMENT = "11111111-1111-4111-8111-111111111111"
KEYS = [f"m/k{number}" for number in range(150)]


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    node = Agent(
        "--dev", "--http-port=0", "--peer-port=0", "--acl-enabled", "--acl-default-policy=deny",
        "--acl-enable-key-list-policy", f"--acl-initial-management={MANAGEMENT}",
        cwd=tmp_path_factory.mktemp("node"),
    )  # fmt: skip
    with node:
        yield node.ready()


@pytest.fixture
async def admin(address: str, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[KvnodeClient]:
    monkeypatch.setattr(key_watcher, "SETTLE_S", 0.01)
    monkeypatch.setattr(key_watcher, "POLL_S", 0.01)
    async with KvnodeClient(address, token=MANAGEMENT) as kv:
        await kv.transaction().delete_tree("m").put(KEYS[0], "old").put(KEYS[1], "old").commit()
        yield kv


async def token_with(admin: KvnodeClient, name: str, rules: str) -> str:
    await admin.request("PUT", "/v1/acl/policy", json={"Name": name, "Rules": rules})
    reply = await admin.request("PUT", "/v1/acl/token", json={"Policies": [{"Name": name}]})
    return reply.json()["SecretID"]


async def poll_keys(kv: KvnodeClient, known: Pairs) -> Pairs:
    return {**known, **await changed_pairs(kv, known)}


async def values(watcher: KeyWatcher) -> dict[str, str]:
    found = [await watcher.read(WatchTarget(key, is_prefix=False)) for key in KEYS]
    return {pair.key: pair.text for pairs in found for pair in pairs}


@asynccontextmanager
async def watching(address: str, token: str) -> AsyncIterator[tuple[KeyWatcher, mock.Mock]]:
    """Yield a watcher that has read ``KEYS``, and the record of its further requests."""
    async with (
        KvnodeClient(address, token=token) as kv,
        aclosing(KeyWatcher(kv, lasting=True)) as watcher,
    ):
        await values(watcher)
        with mock.patch.object(
            kv.requester, "request", mock.Mock(wraps=kv.requester.request)
        ) as sent:
            yield watcher, sent


async def check_transactions_arrive(admin: KvnodeClient, watcher: KeyWatcher) -> None:
    await admin.transaction().put(KEYS[0], "a").delete(KEYS[1]).put(KEYS[-1], "a").commit()
    await watcher.changed()
    assert await values(watcher) == {KEYS[0]: "a", KEYS[-1]: "a"}
    await admin.transaction().delete(KEYS[0]).put(KEYS[-1], "b").commit()
    await watcher.changed()
    assert await values(watcher) == {KEYS[-1]: "b"}


@pytest.mark.parametrize(
    ("pattern", "count"), [("a/{}", 1), ("{}", 1), ("{}/a", 1), ("a/{1}/{0}/b", 7), ("{1}/{0}", 7)]
)
def test_keys_are_grouped_by_their_deepest_folders(pattern: str, count: int) -> None:
    keys = [pattern.format(number, number % 7) for number in range(500)]
    groups = group_keys(keys)
    assert len(groups) == count
    assert sorted(key for group in groups for key in group) == sorted(keys)


async def test_change_costs_one_query(address: str, admin: KvnodeClient) -> None:
    async with watching(address, MANAGEMENT) as (watcher, sent):
        for changes, value in enumerate("abc", 1):
            await admin.put(KEYS[0], value)
            await watcher.changed()
            assert (await values(watcher))[KEYS[0]] == value
            assert sent.call_count == 2 + changes
        await check_transactions_arrive(admin, watcher)


async def test_token_that_cannot_list_sees_every_change(address: str, admin: KvnodeClient) -> None:
    rules = "".join(f'key "{key}" {{ policy = "read" }}\n' for key in KEYS)
    async with watching(address, await token_with(admin, "keys", rules)) as (watcher, _):
        await check_transactions_arrive(admin, watcher)


async def test_large_folder_is_downloaded_once(address: str, admin: KvnodeClient) -> None:
    await admin.put("m/known-to-be-large", bytes(300_000))
    async with watching(address, MANAGEMENT) as (watcher, sent):
        await check_transactions_arrive(admin, watcher)
    assert sum("recurse" in str(call) for call in sent.call_args_list) == 1


async def test_listing_gives_up_on_a_busy_folder(
    admin: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_groups, "_BUSY_S", 3600)
    listing, pairs = Listing(admin, frozenset(KEYS)), await poll_keys(admin, dict.fromkeys(KEYS))
    results = []
    for number in range(20):
        await admin.put("m/kept-busy", str(number))
        results.append(await listing.next(pairs, 60))
    assert results == [pairs] * 19 + [None]


async def test_hidden_key_is_not_taken_for_a_deleted_one(address: str, admin: KvnodeClient) -> None:
    pairs = await poll_keys(admin, dict.fromkeys(KEYS))
    rules = 'key_prefix "m/" { policy = "list" }\nkey "m/k0" { policy = "deny" }'
    async with KvnodeClient(address, token=await token_with(admin, "hidden", rules)) as kv:
        listing = Listing(kv, frozenset(KEYS))
        listed = await listing.next(pairs, 60)
        with pytest.raises(PermissionDenied):
            await listing.confirm(pairs, listed)
        with pytest.raises(PermissionDenied):  # as if the key had been created while it was hidden
            await listing.confirm(listed, await listing.next(listed, 0.01))
        for known in (pairs, dict.fromkeys(KEYS)):
            with pytest.raises(PermissionDenied):
                await poll_keys(kv, known)


async def test_idle_poll_sends_one_request_for_64_keys(
    admin: KvnodeClient,
) -> None:
    pairs = await poll_keys(admin, dict.fromkeys(KEYS))
    with mock.patch.object(admin.requester, "request", wraps=admin.requester.request) as sent:
        assert await poll_keys(admin, pairs) == pairs
    assert sent.call_count == 3


@fails_with(KeyWatcher.changed, "self._confirmed.clear()", "pass")
def test_folder_that_is_late_with_its_part_of_a_transaction_is_read_again(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_watcher, "SETTLE_S", 0.001)
    keys = [f"two/{folder}/{number}" for folder in "ab" for number in range(GROUPS_MAX)]
    written, deleted = keys[0], keys[-1]
    confirm = Listing.confirm
    has_write, has_delete, may_confirm = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def delay_the_delete(listing: Listing, known: Pairs, pairs: Pairs) -> bool:
        if deleted in pairs and not pairs[deleted]:
            has_delete.set()
            await may_confirm.wait()
        if pairs.get(written):
            has_write.set()
        return await confirm(listing, known, pairs)

    async def existing(watcher: KeyWatcher) -> list[str]:
        return [key for key in keys if await watcher.read(WatchTarget(key, is_prefix=False))]

    async def watch() -> None:
        async with (
            KvnodeClient(address, token=MANAGEMENT) as kv,
            aclosing(KeyWatcher(kv, lasting=True)) as watcher,
        ):
            await kv.transaction().delete_tree("two/").commit()
            await existing(watcher)
            await kv.put(deleted, "old")
            await watcher.changed()  # each folder now has a confirmed listing
            monkeypatch.setattr(Listing, "confirm", delay_the_delete)
            await watcher.consistently(lambda: existing(watcher))
            await kv.transaction().put(written, "new").delete(deleted).commit()
            await has_write.wait()
            await has_delete.wait()
            await watcher.changed()
            assert await watcher.consistently(lambda: existing(watcher)) == [written]

    asyncio.run(watch())


async def test_too_few_open_files_are_an_error(address: str, admin: KvnodeClient) -> None:
    async with watching(address, MANAGEMENT) as (watcher, _):
        for number in range(40):
            await watcher.items(f"m/{number}/")
        with (
            mock.patch.object(resource, "getrlimit", return_value=(64, 64)),
            pytest.raises(KvnodeError, match=r"41 queries need 73 open files.*ulimit -n"),
        ):
            await watcher.changed()


async def test_query_that_never_gets_a_connection_is_an_error(
    admin: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_watcher, "WAIT_S", 0.05)
    fetch = WatchTarget.fetch

    async def limited(
        target: WatchTarget, kv: KvnodeClient, index: int | None, wait_s: float
    ) -> Any:
        if index and target.name == "m/0/":
            raise Overloaded("too many connections")
        return await fetch(target, kv, index, wait_s)

    async with aclosing(KeyWatcher(admin, lasting=True)) as watcher:
        for number in range(GROUPS_MAX + 1):
            await watcher.read(WatchTarget(f"m/{number}/", is_prefix=True))
        with (
            mock.patch.object(WatchTarget, "fetch", limited),
            pytest.raises(KvnodeError, match=r"cannot watch everything.*too many connections"),
        ):
            await watcher.changed()


async def test_polled_values_are_read_again_although_their_indexes_match(
    address: str, admin: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A cluster that is recreated by the same script has the same indexes."""
    monkeypatch.setattr(key_watcher, "WAIT_S", 0.05)

    async def confirm_existing(_kv: object, pairs: Any, keys: list[str], _mode: str) -> bool:
        return any(pairs[key] for key in keys)

    monkeypatch.setattr(together, "_is_confirmed", confirm_existing)
    rules = "".join(f'key "{key}" {{ policy = "read" }}\n' for key in KEYS)
    async with watching(address, await token_with(admin, "recreated", rules)) as (watcher, _):
        await admin.put(KEYS[0], "new")
        await watcher.changed()
        assert (await values(watcher))[KEYS[0]] == "new"
