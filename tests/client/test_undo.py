"""Listing writes, comparing sources and applying the difference with the Python client."""

import json
import random
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from yarl import URL

from kvnode.client import Applied, KvnodeClient, Source, SyncKvnodeClient, compare
from kvnode.client.results import LOCK_FLAGS, SEMAPHORE_FLAGS
from kvnode.client.routes import Reply
from kvnode.errors import (
    BadRequest,
    Compacted,
    Conflict,
    DoubtfulChange,
    PeerUnreachable,
    Timeout,
    ValueTooLarge,
)
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode
from tests.support.waiting import until

State = dict[str, tuple[bytes, int, str]]


async def state(kv: KvnodeClient, prefix: str = "") -> State:
    pairs = (await kv.source(prefix)).pairs.values()
    return {pair.key: (pair.value, pair.flags, pair.ttl) for pair in pairs}


async def last_write(kv: KvnodeClient) -> int:
    return (await kv.log(limit=1)).writes[0].index


async def fill(kv: KvnodeClient, count: int, value: str = "x") -> Applied:
    source = Source.of((f"{number:03}", value, number) for number in range(count))
    return await kv.apply(await kv.plan(source, "shop/", prune=True))


def intercept(kv: KvnodeClient, patch: pytest.MonkeyPatch, check: Callable[..., None]) -> None:
    """Call ``check`` with the method, the path and the body before each request."""
    send = kv.requester.request

    async def request(method: str, path: str, *query: Any, **options: Any) -> Any:
        check(method, path, options.get("body"))
        return await send(method, path, *query, **options)

    patch.setattr(kv.requester, "request", request)


@pytest.fixture
async def small(virtual_time: None) -> AsyncIterator[tuple[KvnodeClient, ObservedReplica]]:
    """A node with a short history, whose batches have at most 130 keys."""
    replica = ObservedReplica(history_entries_max=60)
    async with HttpNode(replica, copy_keys_max=130) as node, KvnodeClient(node.address) as client:
        yield client, replica


async def test_undo_restores_flags_and_ttls_atomically_and_can_be_undone(kv: KvnodeClient) -> None:
    await fill(kv, 300)
    await kv.put("shop/timed", b"\xff", flags=2**64 - 1, ttl_s=3600)
    before = await state(kv)
    await kv.delete_tree("shop/")
    deleted = await last_write(kv)
    await kv.put("shop/later", "kept")
    applied = await kv.apply(await kv.plan_undo(deleted))
    assert (applied.created, len(applied.indexes), applied.skipped, applied.gaps) == (
        301,
        1,
        {},
        {},
    )
    assert await state(kv) == before | {"shop/later": (b"kept", 0, "")}
    again = await kv.apply(await kv.plan_undo(deleted))
    assert (again.unchanged, again.indexes) == (301, ())
    assert (await kv.apply(await kv.plan_undo(applied.indexes))).deleted == 301
    assert list(await state(kv)) == ["shop/later"]


@pytest.mark.parametrize(("choice", "expected"), [("skip", b"later"), ("overwrite", b"x")])
@pytest.mark.parametrize("is_concurrent", [False, True])
@pytest.mark.parametrize("keys", [2, 130])
async def test_key_that_was_changed_again_is_a_conflict(
    kv: KvnodeClient, choice: Any, expected: bytes, is_concurrent: bool, keys: int
) -> None:
    await fill(kv, keys)
    wrong = (await fill(kv, keys, "wrong")).indexes
    plan = await kv.plan_undo(wrong)
    await kv.put("shop/001", "later")
    plan, before = plan if is_concurrent else await kv.plan_undo(wrong), await state(kv)
    with pytest.raises(Conflict) as conflict:
        await kv.apply(plan)
    assert (conflict.value.keys, await state(kv)) == (["shop/001"], before)
    applied = await kv.apply(plan, on_conflict=choice)
    assert (len(applied.indexes), applied.changed + len(applied.skipped)) == (1, keys)
    assert [(await state(kv))[key][0] for key in ("shop/000", "shop/001")] == [b"x", expected]


async def test_write_between_two_undone_ones_is_a_conflict_but_a_renewal_is_not(
    kv: KvnodeClient,
) -> None:
    indexes = []
    for value in "abcd":
        await kv.put("key", value, ttl_s=60)
        indexes.append(await last_write(kv))
    await kv.put("key", "d", ttl_s=60)
    assert len((await kv.plan_undo([indexes[1], indexes[3]])).conflicts) == 1
    for writes in (indexes[1:], range(indexes[1], indexes[3] + 1)):
        plan = await kv.plan_undo(writes)
        assert ([change.new.value for change in plan.changes], plan.conflicts) == ([b"a"], ())


@pytest.mark.parametrize("seed", range(3))
async def test_undo_of_a_range_and_rollback_reach_every_earlier_state(
    kv: KvnodeClient, seed: int
) -> None:
    rng, states = random.Random(seed), {}
    await kv.put("other", "stays")
    for _ in range(20):
        key = f"a/{rng.randrange(2)}/{rng.randrange(3)}"
        if rng.random() < 0.7:
            ttl_s = rng.choice((None, 3600))
            await kv.put(key, rng.choice("xy"), flags=rng.randrange(2), ttl_s=ttl_s)
        else:
            await kv.delete_tree(key[: rng.choice((4, 5))])
        states[await last_write(kv)] = await state(kv, "a/")
    for number, index in enumerate(rng.sample(sorted(states), 6)):
        await kv.put("other", str(number))
        since = range(index + 1, 10**9)
        await kv.apply(
            await (kv.plan_undo(since, "a/") if number % 2 else kv.plan_roll_back("a/", index))
        )
        assert await state(kv) == states[index] | {"other": (b"%d" % number, 0, "")}


async def test_locks_and_held_keys_are_skipped_and_named(kv: KvnodeClient) -> None:
    async with kv.session() as session:
        await kv.put("a/lock/.lock", "", flags=LOCK_FLAGS)
        await kv.put("a/semaphore/.lock", "{}", flags=SEMAPHORE_FLAGS)
        await kv.put("a/by-hand/.lock", '{"Limit":1,"Holders":[]}')
        await kv.put("a/ephemeral", "1", acquire=session.session_id)
        await kv.put("a/plain/.lock", "not a lock")
        index = await last_write(kv)
        await kv.delete_tree("a/")
        await kv.put("a/held", "1", acquire=session.session_id)
        await kv.put("a/taken", "1")
        plan = await kv.plan_roll_back("a/", index)
        await kv.put("a/taken", "1", acquire=session.session_id)
        applied = await kv.apply(plan, on_conflict="overwrite")
        assert list(await state(kv)) == ["a/held", "a/plain/.lock", "a/taken"]
        assert len(applied.skipped) == 6
        assert session.session_id in applied.skipped["a/held"]


async def test_purged_value_is_neither_restored_nor_a_reason_to_delete(kv: KvnodeClient) -> None:
    await kv.transaction().put("a/secret", "leaked").put("a/b", "1").commit()
    index = await last_write(kv)
    await kv.transaction().put("a/secret", "rotated").put("a/b", "2").commit()
    plans = (kv.plan_undo(await last_write(kv)), kv.plan_roll_back("a/", index))
    await kv.purge_history("a/secret")
    for planning in plans:
        applied = await kv.apply(await planning, force=True)
        assert applied.skipped == {"a/secret": "its value was purged or has expired"}
        assert await state(kv) == {"a/b": (b"1", 0, ""), "a/secret": (b"rotated", 0, "")}


async def test_only_a_complete_source_deletes(kv: KvnodeClient) -> None:
    await kv.transaction().put("a/in/gap", "1").put("a/unknown", "1").put("a/absent", "1").commit()
    source = replace(Source.of([("new", "1")]), gaps={"in/": "hidden"}, missing={"unknown": "lost"})
    applied = await kv.apply(await kv.plan(source, "a/", prune=True))
    assert applied.skipped == {"a/in/gap": "hidden", "a/unknown": "lost"}
    assert list(await state(kv)) == ["a/in/gap", "a/new", "a/unknown"]
    assert not compare(source, Source.of([("new", "1"), ("in/x", "1")])).changes


async def test_name_that_json_cannot_carry_is_skipped(kv: KvnodeClient) -> None:
    source = Source.of([("caf\udce9", "1"), ("real\ufffd", "1")])
    assert (await kv.apply(await kv.plan(source, "a/"))).created == 2
    applied = await kv.apply(await kv.plan(Source.of([]), "a/", prune=True))
    assert (applied.deleted, list(applied.skipped)) == (1, ["a/caf\ufffd"])
    await kv.delete_tree("a/")
    assert not (await kv.plan_undo(await last_write(kv))).changes


async def test_range_below_the_window_names_what_the_history_lacks(small: Any) -> None:
    kv, replica = small
    await kv.put("shop/quiet", "good")
    await kv.put("shop/busy", "0")
    first = await last_write(kv) + 1
    await kv.put("shop/quiet", "wrong")
    replica.apply(*[KvSet(b"shop/busy", b"%d" % number) for number in range(1, 150)])
    await until(lambda: replica.store.meta.history_base > first + 30)
    assert not (await kv.log(since=first)).is_complete
    plan = await kv.plan_undo(range(first, first + 20), "shop/")
    with pytest.raises(DoubtfulChange, match="shop/busy: the history lacks its value"):
        await kv.apply(plan)
    applied = await kv.apply(plan, force=True)
    assert (applied.changed, list(applied.skipped)) == (1, ["shop/busy"])
    assert (await kv.get("shop/quiet")).value == b"good"
    with pytest.raises(Compacted, match="lacks that write"):
        await kv.plan_undo(first + 10)


async def test_large_plan_reports_progress_deletes_last_and_is_resumed(
    small: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    kv, reports = small[0], []
    await kv.put("shop/-old", "1")
    source = Source.of((f"{number:03}", "x") for number in range(300))

    def fail_second_write(method: str, *_: object) -> None:
        if method == "PUT" and len(reports) == 2:
            reports.append("failed")
            raise Timeout("no response in time")

    intercept(kv, monkeypatch, fail_second_write)
    plan = await kv.plan(source, "shop/", prune=True)
    with pytest.raises(Timeout):
        await kv.apply(plan, progress=lambda done, left: reports.append((done.created, left)))
    assert reports == [(0, 301), (130, 171), "failed"]
    assert await kv.get("shop/-old") is not None
    applied = await kv.apply(await kv.plan(source, "shop/", prune=True))
    assert (applied.unchanged, applied.created, applied.deleted) == (130, 170, 1)


async def test_server_without_batches_gets_smaller_transactions(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    def like_consul(_method: str, path: str, body: bytes) -> None:
        if path == "/batch":
            raise BadRequest("no such route")
        if path == "/v1/txn" and len(json.loads(body)) > 64:
            raise ValueTooLarge("Transaction contains too many operations")

    intercept(kv, monkeypatch, like_consul)
    assert len((await fill(kv, 130)).indexes) == 3
    await kv.put("shop/large", b"x" * 500_000)
    await kv.put("shop/timed", "1", ttl_s=3600)
    before = await state(kv)
    await kv.delete_tree("shop/")
    await kv.apply(await kv.plan_undo(await last_write(kv)))
    assert await state(kv) == before


@pytest.mark.parametrize("keys", [10, 200])
async def test_plan_above_a_quota_writes_nothing(kv: KvnodeClient, keys: int) -> None:
    await kv.request("PUT", "/quotas/shop/?keys=9")
    with pytest.raises(ValueTooLarge, match="quota"):
        await fill(kv, keys)
    assert await state(kv) == {}


def test_blocking_client_lists_writes_and_rolls_back(address: str) -> None:
    with SyncKvnodeClient(address) as kv:
        kv.put("a/key", "1", ttl_s=3600)
        log = kv.log("a/", since=timedelta(days=1), limit=1)
        assert (log.writes[0].names, log.writes[0].by, log.oldest is None) == (
            ("a/key",),
            ("put",),
            False,
        )
        kv.delete("a/key")
        assert kv.roll_back("a/key", log.writes[0].index)
        assert kv.get("a/key", ttl=True).ttl == "1h0m0s"
        assert kv.apply(kv.plan_roll_back("a/", log.writes[0].index - 1)).deleted == 1


def intercept_attempts(
    kv: KvnodeClient, patch: pytest.MonkeyPatch, respond: Callable[[URL], Reply | None]
) -> None:
    """Let ``respond`` replace the response to each attempt, as a proxy can."""
    send = kv.requester._once

    async def once(request: Any, timeout_s: float) -> Reply:
        return respond(request.url) or await send(request, timeout_s)

    patch.setattr(kv.requester, "_once", once)


async def test_request_that_is_too_large_is_split_even_if_the_message_names_a_quota(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures = {"/v1/txn": Reply(413, {}, b'request for key "quota" is too large')}
    intercept_attempts(kv, monkeypatch, lambda url: failures.pop(url.path, None))
    await kv.apply(await kv.plan(Source.of([("quota", "1"), ("other", "2")]), "shop/"))
    assert not failures
    assert set(await state(kv)) == {"shop/quota", "shop/other"}


@pytest.mark.parametrize("status", [200, 302, 403, 404, 502, 503, None])
async def test_plans_work_through_a_proxy_that_passes_only_v1(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch, status: int | None
) -> None:
    def proxy(url: URL) -> Reply | None:
        if url.path.startswith("/v1/"):
            return None
        if status is None:
            raise PeerUnreachable("the connection was closed")
        return Reply(status, {}, b"default backend")

    intercept_attempts(kv, monkeypatch, proxy)
    first, _ = (await fill(kv, 130)).indexes
    assert (await kv.apply(await kv.plan_roll_back("shop/", first))).deleted == 2


async def test_one_failed_request_does_not_cost_a_plan_its_atomicity(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures = {"/batch": Reply(502, {}, b"")}
    intercept_attempts(kv, monkeypatch, lambda url: failures.pop(url.path, None))
    assert len((await fill(kv, 130)).indexes) == 1
