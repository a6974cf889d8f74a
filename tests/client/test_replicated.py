"""``kvnode.replicated``: shared values and leader election callbacks."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from kvnode.client import KvnodeClient
from kvnode.errors import Timeout
from kvnode.replicated import Replicated, ReplicatedDict, ReplicatedList, take_part


async def test_value_is_shared_between_instances(kv: KvnodeClient) -> None:
    mine, yours = (Replicated(kv, "settings", {"limit": 10}) for _ in range(2))
    (await mine.get())["limit"] = 0
    assert await yours.get() == {"limit": 10}, "the default was not changed"
    await mine.set({"limit": 20, "name": "ä"})
    assert await yours.get() == {"limit": 20, "name": "ä"}


async def test_concurrent_changes_of_one_client_need_one_attempt_each(kv: KvnodeClient) -> None:
    attempts = []

    def increment(number: int) -> int:
        attempts.append(number)
        return number + 1

    await asyncio.gather(*(Replicated(kv, "count", 0).change(increment) for _ in range(50)))
    assert attempts == list(range(50))
    assert await Replicated(kv, "count", 0).get() == 50


async def test_concurrent_changes_of_two_clients_are_not_lost(kv: KvnodeClient) -> None:
    async with KvnodeClient([str(base) for base in kv.requester.bases]) as other:
        counts = [Replicated(client, "count", 0) for client in (kv, other)]
        await asyncio.gather(*(count.change(lambda n: n + 1) for count in counts * 5))
    assert await counts[0].get() == 10


async def test_outage_also_fails_the_waiting_changes(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs = ReplicatedList(kv, "jobs")
    with monkeypatch.context() as patch:
        patch.setattr(
            KvnodeClient, "put", AsyncMock(side_effect=Timeout("timed out", took_effect="unknown"))
        )
        errors = await asyncio.gather(*map(jobs.append, range(3)), return_exceptions=True)
    assert [error.took_effect for error in errors] == ["unknown", "no", "no"]
    await jobs.append(3)
    assert await jobs.get() == [3]


async def test_concurrent_pops_return_each_item_once(kv: KvnodeClient) -> None:
    jobs: ReplicatedList[int] = ReplicatedList(kv, "jobs")
    await jobs.append(0)
    await jobs.extend(range(1, 5))
    assert await jobs.get() == [0, 1, 2, 3, 4]
    assert sorted(await asyncio.gather(*(jobs.pop(0) for _ in range(5)))) == [0, 1, 2, 3, 4]
    with pytest.raises(IndexError):
        await jobs.pop()


async def test_a_dictionary_has_a_key_for_each_entry(kv: KvnodeClient) -> None:
    users: ReplicatedDict[dict[str, int]] = ReplicatedDict(kv, "users")
    await users.set("ann", {"age": 30})
    await users.update({"bob": {"age": 40}, "eve/x": {}})
    await users.delete("ann")
    assert await users.get("ann") is None
    assert await users.get("bob") == {"age": 40}
    assert await users.copy() == {"bob": {"age": 40}, "eve/x": {}}
    assert await kv.keys() == ("users/bob", "users/eve/x")


async def test_callbacks_report_leader_changes(kv: KvnodeClient) -> None:
    events: asyncio.Queue[str] = asyncio.Queue()

    def start(name: str) -> asyncio.Task[None]:
        return asyncio.create_task(
            take_part(
                kv,
                "scheduler",
                name,
                on_leader=lambda: events.put_nowait(f"{name} leads"),
                on_follower=lambda: events.put_nowait(f"{name} follows"),
                on_change=lambda leader: events.put_nowait(f"{name} hears {leader}"),
            )
        )

    async def until(*expected: str) -> None:
        missing = set(expected)
        while missing:
            missing.discard(await events.get())

    first = start("a")
    await until("a leads", "a hears a")
    second = start("b")
    await until("b hears a")
    first.cancel()
    await until("a follows", "b leads", "b hears b")
    await kv.delete("scheduler/.lock")  # the lock is lost, and acquired again
    await until("b follows", "b leads")
    second.cancel()
    await asyncio.gather(first, second, return_exceptions=True)
    assert await kv.keys() == ()
