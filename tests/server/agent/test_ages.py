"""The ages of locks and of checks' statuses are true lower bounds, or are withheld."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from kvnode.client.locks import SEMAPHORE_FLAGS
from kvnode.errors import NoLeader
from kvnode.server.agent.tasks.change_times import ChangeTimes
from kvnode.server.core.catalog import check_changes
from kvnode.server.core.store import lock_starts
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode

HOUR = 3600


class Timed:
    """A node whose samples are taken by a manual clock."""

    def __init__(self, *, acls: bool, **settings: Any) -> None:
        self.replica = ObservedReplica(**settings)
        self.now = 0.0
        self.clock_error_s = time.time()
        self.forget_samples()
        hooks = {
            "least_age": lambda index: self.times.least_age(index),
            "recent_after": lambda age_s: self.times.recent_after(age_s),
        }
        self.http = HttpNode(self.replica, hooks, acls=acls)

    def forget_samples(self) -> None:
        self.times = ChangeTimes(
            self.replica, lambda: self.now + self.clock_error_s, lambda: self.now
        )

    async def wait(self, seconds: float) -> None:
        await self.times.poll()
        self.now += seconds
        await self.times.poll()

    async def put(self, path: str, body: str = "") -> Any:
        response = await self.http.request("PUT", f"/v1/{path}", body)
        assert response.status == 200, response.body
        return response.json if response.body else None

    async def get(self, path: str, token: str | None = None) -> Any:
        return (await self.http.request("GET", f"/v1/{path}", token=token)).json

    async def session(self) -> str:
        return str((await self.put("session/create", '{"LockDelay": "0s"}'))["ID"])

    async def held(self, query: str = "") -> dict[str, int | None]:
        locks = await self.get(f"session/locks?held{query}")
        return {lock["Key"]: lock.get("HeldSeconds") for lock in locks}

    async def register(self, name: str) -> None:
        body = f'{{"Name": "{name}", "Check": {{"TTL": "24h", "Status": "passing"}}}}'
        await self.put("agent/service/register", body)

    async def changes(self, name: str) -> tuple[int | None, int | None]:
        (item,) = await self.get(f"health/changes?service={name}")
        return item.get("UnchangedSeconds"), item.get("RecentChanges")

    async def restore_own_snapshot(self, after_s: float) -> None:
        archive = (await self.http.request("GET", "/v1/snapshot")).body
        await self.wait(after_s)
        assert (await self.http.request("PUT", "/v1/snapshot", archive)).status == 200


@asynccontextmanager
async def timed(*, acls: bool = False, **settings: Any) -> AsyncIterator[Timed]:
    node = Timed(acls=acls, **settings)
    async with node.http:
        await node.wait(1)
        yield node


async def test_lock_ages_from_its_latest_acquisition() -> None:
    async with timed() as node:
        session = await node.session()
        await node.wait(HOUR)
        await node.put(f"kv/a?acquire={session}")
        assert await node.held() == {"a": 0}
        await node.wait(60)
        assert await node.held() == {"a": 60}
        await node.wait(60)  # without any write, which would invalidate a cached response
        assert await node.held() == {"a": 120}
        await node.put(f"kv/a?release={session}")
        await node.put(f"kv/a?acquire={session}")
        await node.wait(5)
        node.clock_error_s += HOUR
        assert await node.held() == {"a": 5}
        assert await node.held("&stale") == {"a": None}
        assert await node.get("session/locks") == [{"Session": session, "Key": "a"}]


@pytest.mark.parametrize(("settings", "age_s"), [({}, 180), ({"history_entries_max": 0}, 60)])
async def test_rewritten_lock_ages_from_its_oldest_known_write(
    settings: dict[str, Any], age_s: int
) -> None:
    async with timed(**settings) as node:
        former, session = await node.session(), await node.session()
        await node.put(f"kv/a?acquire={former}")
        await node.wait(HOUR)
        await node.put(f"session/destroy/{former}")
        for value, query in enumerate((f"acquire={session}", "", f"acquire={session}")):
            assert await node.put(f"kv/a?{query}", str(value))
            await node.wait(60)
        assert await node.held() == {"a": age_s}


async def test_contender_of_a_semaphore_has_no_age() -> None:
    async with timed() as node:
        await node.put(f"kv/a?acquire={await node.session()}&flags={SEMAPHORE_FLAGS}")
        await node.wait(60)
        assert await node.held() == {"a": None}


async def test_busy_lock_leaves_revisions_for_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lock_starts, "REVISIONS_MAX", 6)
    async with timed() as node:
        session = await node.session()
        for value, key in enumerate("bb" + "a" * 10):
            await node.put(f"kv/{key}?acquire={session}", str(value))
            await node.wait(1)
        assert await node.held() == {"a": 5, "b": 12}


async def test_restarted_node_without_a_history_counts_from_its_start() -> None:
    async with timed(history_entries_max=0) as node:
        await node.put(f"kv/a?acquire={await node.session()}")
        await node.register("web")
        await node.wait(HOUR)
        node.forget_samples()
        assert (await node.held(), await node.changes("web")) == ({"a": None}, (None, None))
        await node.wait(7)
        assert (await node.held(), await node.changes("web")) == ({"a": 7}, (7, 0))


async def test_restarted_node_counts_from_the_next_stamp_in_the_history() -> None:
    async with timed() as node:
        machine = node.replica.cluster.machines[0]
        machine.clock_error_s = -HOUR
        await node.register("web")
        node.replica.apply(KvSet(b"unrelated", b""))
        await node.register("later")
        machine.clock_error_s = 0
        node.forget_samples()
        await node.wait(7)
        assert HOUR - 10 < ((await node.changes("web"))[0] or 0) < HOUR + 60
        assert await node.changes("later") == (7, 0)


async def test_restored_records_count_from_the_restore() -> None:
    async with timed() as node:
        session = await node.session()
        await node.put(f"kv/a?acquire={session}")
        await node.register("web")
        await node.restore_own_snapshot(HOUR)
        await node.wait(9)
        assert (await node.held(), await node.changes("web")) == ({"a": 9}, (9, 0))


async def test_only_status_changes_count_and_only_for_ten_minutes() -> None:
    async with timed() as node:
        for name in ("flaps", "calm"):
            await node.register(name)
        for note, verb in enumerate(("fail", "pass", "pass")):
            await node.wait(100)
            await node.put(f"agent/check/{verb}/service:flaps?note={note}")
            await node.put(f"agent/check/pass/service:calm?note={note}")
        assert (await node.changes("flaps"), await node.changes("calm")) == ((100, 2), (300, 0))
        await node.wait(450)
        assert await node.changes("flaps") == (550, 1)


async def test_node_checks_and_removed_checks_are_changes() -> None:
    async with timed() as node:
        await node.register("web")
        for switch in ("true", "false"):
            await node.wait(60)
            await node.put(f"agent/maintenance?enable={switch}")
        await node.wait(30)
        assert await node.changes("web") == (30, 2)
        await node.put("agent/check/deregister/service:web")
        await node.wait(5)
        assert await node.changes("web") == (5, 2)


async def test_new_instance_and_new_check_restart_the_age() -> None:
    async with timed() as node:
        await node.wait(HOUR)
        await node.put("agent/service/register", '{"Name": "web"}')
        await node.wait(60)
        assert await node.changes("web") == (60, 0)
        await node.put("agent/check/register", '{"Name": "c", "ServiceID": "web", "TTL": "24h"}')
        await node.wait(5)
        assert await node.changes("web") == (5, 0)


async def test_changes_are_not_read_from_stale_data() -> None:
    async with timed() as node:
        node.replica.read_error = NoLeader("No cluster leader")
        assert (await node.http.request("GET", "/v1/health/changes?stale")).status == 500


async def test_forgotten_change_does_not_lengthen_the_age(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(check_changes, "REMEMBERED_MAX", 1)
    async with timed() as node:
        for name in ("calm", "first", "second"):
            await node.register(name)
        for name in ("first", "second"):
            await node.wait(60)
            await node.put(f"agent/check/fail/service:{name}")
        assert (await node.changes("first"), await node.changes("calm")) == ((60, 0), (120, 0))


async def test_change_within_a_snapshot_does_not_lengthen_the_age() -> None:
    async with timed() as node:
        await node.register("web")
        await node.wait(HOUR)
        store = node.replica.store
        listeners, store.listeners = store.listeners, {}
        await node.put("agent/check/fail/service:web")
        store.listeners = listeners
        store.replace(store.engine)
        await node.wait(3)
        assert await node.changes("web") == (3, 0)


async def test_acls_hide_the_ages_of_unreadable_records() -> None:
    async with timed(acls=True) as node:
        session = await node.session()
        for name in ("open", "secret"):
            await node.register(name)
            await node.put(f"kv/{name}?acquire={session}")
        rules = 'key \\"open\\" { policy = \\"read\\" } service \\"open\\" { policy = \\"read\\" }'
        nodes = 'node_prefix \\"\\" { policy = \\"read\\" }'
        for name, text, services in (("a", rules, []), ("b", f"{rules} {nodes}", ["open"])):
            await node.put("acl/policy", f'{{"Name": "{name}", "Rules": "{text}"}}')
            token = (await node.put("acl/token", f'{{"Policies": [{{"Name": "{name}"}}]}}'))[
                "SecretID"
            ]
            assert [each["Key"] for each in await node.get("session/locks?held", token)] == ["open"]
            assert [
                each["ServiceName"] for each in await node.get("health/changes", token)
            ] == services
