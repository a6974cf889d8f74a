"""The client's doubts and drift, where the history has expired, has gaps, or was restored."""

import io
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from kvnode.client import Applied, Drift, KvnodeClient, Plan, Source
from kvnode.client.planning import drift
from kvnode.client.planning.planner import plan_overwrite
from kvnode.errors import DoubtfulChange, NoLeader
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")


@asynccontextmanager
async def cluster(**settings: Any) -> AsyncIterator[tuple[KvnodeClient, ObservedReplica]]:
    replica = ObservedReplica(**settings)
    async with HttpNode(replica) as node, KvnodeClient(node.address) as kv:
        yield kv, replica


async def plan(kv: KvnodeClient, **values: str) -> Plan:
    return await kv.plan(Source.of(values.items()), "app/", prune=True, exclude="jobs")


async def apply(kv: KvnodeClient, **values: str) -> Applied:
    return await kv.apply(await plan(kv, **values))


async def run_jobs(replica: ObservedReplica, folder: bytes = b"app/jobs/") -> None:
    """Fill the history with short-lived keys, until it has dropped some of them."""
    keys = [folder + b"%03d" % number for number in range(100)]
    last = replica.apply(*[each for key in keys for each in (KvSet(key, b""), KvDelete(key))])
    await until(lambda: replica.store.meta.history_base > last - 70)


async def test_renaming_import_is_not_reverted_after_its_values_have_expired() -> None:
    async with cluster(history_keep_s=20) as (kv, replica):
        (first,) = (await apply(kv, old="1")).indexes
        (second,) = (await apply(kv, new="1")).indexes
        assert not (await kv.plan_undo(second)).doubts
        replica.pass_time(40)
        for reverting in (await kv.plan_undo(second), await kv.plan_roll_back("app/", first)):
            with pytest.raises(
                DoubtfulChange, match="app/old: its value was purged or has expired"
            ):
                await kv.apply(reverting)
        assert await kv.keys() == ("app/new",)


async def test_unknown_past_of_a_lock_is_not_a_doubt(kv: KvnodeClient) -> None:
    (first,) = (await apply(kv, a="1", leader="one")).indexes
    (second,) = (await apply(kv, a="2", leader="two")).indexes
    session = (await kv.request("PUT", "/v1/session/create")).json()["ID"]
    await kv.put("app/leader", "three", acquire=session)
    await kv.purge_history("app/leader")
    for reverting in (await kv.plan_undo(second), await kv.plan_roll_back("app/", first)):
        assert (reverting.doubts, list(reverting.skipped)) == ((), ["app/leader"])


@pytest.mark.parametrize(
    ("before", "after", "stops"),
    [(b"app/", b"", False), (b"", b"app/jobs/", False), (b"", b"app/", True)],
)
async def test_only_a_later_gap_over_an_added_key_stops_a_saved_plan(
    tmp_path: Path, before: bytes, after: bytes, stops: bool
) -> None:
    async with cluster(history_entries_max=60) as (kv, replica):
        if before:
            await run_jobs(replica, before)
        await kv.save_plan(await plan(kv, **{"000": "1"}), path := tmp_path / "a.plan")
        if after:
            await run_jobs(replica, after)
        if stops:
            with pytest.raises(DoubtfulChange, match="whether app/000 was added and deleted"):
                await kv.apply_saved(path)
        assert (await kv.apply_saved(path, force=stops)).created == 1


async def test_client_stops_at_the_doubts_of_the_command_line(
    kv: KvnodeClient, tmp_path: Path
) -> None:
    await kv.transaction().put("shop/a", "1").put("shop-secrets/a", "1").commit()
    joined = await kv.plan(Source.of([("a", "1")]), "app")
    for write in (
        lambda **force: kv.copy("shop", "public/shop", recurse=True, **force),
        lambda **force: kv.apply(joined, **force),
        lambda **force: kv.save_plan(joined, tmp_path / "a.plan", **force),
    ):
        before = await kv.keys()
        with pytest.raises(DoubtfulChange, match="/ for"):
            await write()
        assert await kv.keys() == before
        await write(force=True)


@pytest.mark.parametrize("level", [8, 9])
async def test_drift_survives_a_restore_without_its_details(level: int) -> None:
    archive = io.BytesIO()
    async with cluster() as (kv, _):
        await apply(kv, a="1", b="1", same="1")
        await kv.transaction().put("app/a", "2").delete("app/b").put("app/c", "1").commit()
        await kv.save_snapshot(archive.write)
    async with cluster(level=level) as (kv, _):
        await kv.restore_snapshot(archive, archive.tell())
        planned = await plan(kv, a="1", b="1", same="2")
        changes = {"app/a": "changed", "app/b": "deleted", "app/c": "added"} if level == 9 else {}
        assert planned.drift == tuple(Drift(key=key, change=each) for key, each in changes.items())
        assert planned.is_drift_known == (level == 9)
        assert (await kv.apply(planned)).warning == ""


async def test_failure_to_record_an_apply_is_a_warning_until_the_job_is_repeated(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    await apply(kv, a="1")
    await kv.save_plan(await plan(kv, a="2"), path := tmp_path / "a.plan")
    send = kv.requester.request

    async def request(method: str, route: str, *query: Any, **options: Any) -> Any:
        if (method, route) == ("PUT", "/applied/app/"):
            raise NoLeader("no leader")
        return await send(method, route, *query, **options)

    with monkeypatch.context() as patch:
        patch.setattr(kv.requester, "request", request)
        assert "was not recorded" in (await kv.apply_saved(path)).warning
    assert (await kv.apply_saved(path)).warning == ""
    assert (await plan(kv, a="3")).drift == ()


async def test_import_that_is_too_large_to_record_makes_drift_unknown(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drift, "APPLIED_KEYS", drift.APPLIED_KEYS._replace(maximum=2))
    for values, is_known in (({"a": "1", "b": "1"}, True), ({"a": "2", "b": "2", "c": "2"}, False)):
        await apply(kv, **values)
        planned = await plan(kv, a="3")
        assert (planned.drift, planned.is_drift_known) == ((), is_known)


@pytest.mark.parametrize(("others", "lists_all"), [(1, True), (3400, False)])
async def test_import_of_scattered_keys_does_not_read_a_large_store(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch, others: int, lists_all: bool
) -> None:
    await kv.apply(await kv.plan(Source.of((str(number), "") for number in range(others)), "jobs/"))
    await kv.put("7", "old")
    send, lists = kv.requester.request, []

    async def request(method: str, route: str, query: Any = (), **options: Any) -> Any:
        lists.extend(route for name, _ in query if name == "recurse")
        return await send(method, route, query, **options)

    monkeypatch.setattr(kv.requester, "request", request)
    source = Source.of((str(number), "") for number in range(33))
    planned = await plan_overwrite(kv.requester, source, "", is_shown=True)
    assert [key for key, old, _ in planned.changes if old] == ["7"]
    assert ("/v1/kv/" in lists) == lists_all
