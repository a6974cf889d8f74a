"""Acquires with ``?queue``, on three simulated servers. Server 0 is the first leader."""

import asyncio
import time

import pytest

from kvnode.client import KvnodeClient
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.replication.replica.locks import outsiders, queues, turns
from tests.support.balanced import ACLS, Balanced
from tests.support.replicas import ObservedReplica


class Contender:
    """A session with a connection of its own."""

    def __init__(self, servers, number, *, key="lock", delay="0s", **options):
        self.client, self._key, self._delay = servers.client(number, **options), key, delay
        self._other = servers.client(number, **options)

    def __await__(self):
        created = self.client.put("session/create", {"LockDelay": self._delay})
        self.session = (yield from created.__await__()).json["ID"]
        return self

    async def request(self, queue="30s"):
        response = await self.client.put(f"kv/{self._key}?acquire={self.session}&queue={queue}")
        return response.json, response.headers["x-kvnode-queue"]

    async def waiting(self, queue="30s"):
        """Send a request, and return its task once it waits."""
        task = asyncio.create_task(self.request(queue))
        await asyncio.sleep(0.05)
        assert not task.done()
        return task

    async def race(self):
        return (await self.client.put(f"kv/{self._key}?acquire={self.session}")).json

    async def release(self):
        assert (await self.client.put(f"kv/{self._key}?release={self.session}")).json

    async def end(self):
        await self._other.put(f"session/destroy/{self.session}")


WAITERS = "/ui/api/lock-waiters"
HELD, TURN, WAITING = (True, "attempted"), (False, "turn"), (False, "waiting")


@pytest.fixture
async def servers(virtual_time):
    async with Balanced() as started:
        yield started


@pytest.fixture
async def line(servers):
    """A holder, and two contenders on the followers."""
    contenders = [await Contender(servers, number) for number in range(3)]
    assert await contenders[0].request() == HELD
    return contenders


def places(servers):
    return sum(machine.replica.lock_turns.queues.place_count for machine in servers.machines)


async def seconds_until(task, expected=TURN):
    began = time.monotonic()
    assert await task == expected
    return time.monotonic() - began


async def test_release_wakes_only_the_first_waiter_and_gives_it_nothing(servers, line):
    holder, first, second = line
    waits = [await first.waiting(), await second.waiting()]
    assert await holder.request() == HELD, "a holder does not wait behind the others"
    await holder.release()
    assert await seconds_until(waits[0]) < outsiders.HEAD_START_S
    assert await holder.client.holder() is None
    assert await holder.request("0s") == WAITING, "a newcomer does not take the free key"
    assert await first.request() == HELD
    assert not waits[1].done()
    await first.release()
    assert await waits[1] == TURN


async def test_client_between_two_requests_delays_nobody_and_gets_the_next_turn(line):
    holder, first, second = line
    short, long = await first.waiting("1s"), await second.waiting()
    assert await short == WAITING
    await holder.release()
    async with asyncio.timeout(queues.TURN_S / 2):
        assert await long == TURN
    assert await second.request() == HELD
    later, again = await holder.waiting(), await first.waiting()
    await second.release()
    assert await again == TURN
    assert await first.request() == HELD
    await first.release()
    assert await later == TURN


async def test_client_that_polls_misses_only_one_turn(line):
    holder, poller, other = line
    assert await poller.request("0s") == WAITING
    waiting = await other.waiting()
    await holder.release()
    assert await waiting == TURN
    assert await other.request() == HELD
    assert await poller.request("0s") == WAITING
    waiting = await holder.waiting()
    await other.release()
    await asyncio.sleep(0.5)
    assert await poller.request("0s") == HELD
    await poller.release()
    assert await waiting == TURN


@pytest.mark.parametrize(("quitters", "order"), [(1, [0, 1, 2]), (2, [2, 0, 1])])
async def test_newest_waiter_is_served_briefly_after_two_unused_turns(
    servers, line, quitters, order
):
    contenders = [await Contender(servers, 0) for _ in range(quitters + 3)]
    waits = [await each.waiting() for each in contenders]
    await line[0].release()
    for _ in range(quitters):
        assert await waits.pop(0) == TURN
        await asyncio.sleep(0.05)
        await contenders.pop(0).end()
    for number in order:
        assert await seconds_until(waits[number]) < 0.1
        assert await contenders[number].request() == HELD
        await asyncio.sleep(1)
        await contenders[number].release()


async def test_waiters_that_left_before_their_turn_do_not_change_the_order(servers, line):
    holder, first, second = line
    for number in range(3):
        assert await (await Contender(servers, number)).request("0s") == WAITING
    waits = [await first.waiting(), await second.waiting()]
    await holder.release()
    assert await seconds_until(waits[0]) < 0.1
    await first.end()
    assert await waits[1] == TURN


async def test_unused_turn_passes_on_within_a_second_and_loses_the_place(servers, line):
    holder, paused, second = line
    waits = [await paused.waiting(), await second.waiting()]
    await holder.release()
    assert 0.8 < await seconds_until(waits[1]) < 1
    assert places(servers) == 1


async def test_absent_waiter_is_passed_immediately_but_keeps_its_place(line):
    holder, absent, second = line
    assert await absent.request("0s") == WAITING
    wait = await second.waiting()
    await asyncio.sleep(2)
    await holder.release()
    assert await seconds_until(wait) < 0.1
    assert await second.request() == HELD
    later, returned = await holder.waiting(), await absent.waiting()
    await second.release()
    assert await returned == TURN
    assert later.cancel()


async def test_waiter_on_a_killed_server_is_passed(servers, line):
    holder, first, second = line
    waits = [await first.waiting(), await second.waiting()]
    await servers.kill(1)
    await holder.release()
    assert await seconds_until(waits[1]) < 0.1


async def test_place_expires_without_requests(servers, line, monkeypatch):
    monkeypatch.setattr(queues, "WAIT_MAX_S", 4.0)
    await line[1].request("0s")
    await asyncio.sleep(3)
    assert places(servers) == 1
    await asyncio.sleep(4)
    assert places(servers) == 0


async def test_end_of_a_session_ends_its_wait_and_its_place(servers, line):
    _, first, _ = line
    wait = await first.waiting()
    await first.end()
    assert await seconds_until(wait, WAITING) < 0.1
    response = await first.client.request("PUT", f"kv/lock?acquire={first.session}&queue")
    assert b"invalid session" in response.body
    assert places(servers) == 0


async def test_turn_begins_after_the_lock_delay(servers):
    holder, waiter = await Contender(servers, 1, delay="3s"), await Contender(servers, 2)
    await holder.request()
    wait = await waiter.waiting()
    await holder.end()
    assert 2.9 < await seconds_until(wait) < 3.3
    assert await waiter.request() == HELD


async def test_leader_change_ends_all_waits(servers, line):
    holder, first, _ = line
    wait = await first.waiting()
    servers.cluster.transfer_leadership_to(2)
    assert await seconds_until(wait, WAITING) < 1
    assert places(servers) == 0
    wait = await first.waiting()
    await holder.release()
    assert await wait == TURN


async def test_outsider_gets_a_head_start_and_then_the_queue_is_next(servers, line):
    holder, waiter, outsider = line
    other = await Contender(servers, 2)
    wait = await waiter.waiting()
    assert not await outsider.race()
    await holder.release()
    await asyncio.sleep(outsiders.HEAD_START_S / 2)
    assert await outsider.race()
    assert not await other.race()
    assert not wait.done()
    await outsider.release()
    assert await seconds_until(wait) < outsiders.HEAD_START_S / 2


@pytest.mark.parametrize("case", ["ended", "queued", "gave up"])
async def test_former_outsider_delays_nobody(line, case, monkeypatch):
    holder, waiter, outsider = line
    monkeypatch.setattr(outsiders, "HEAD_STARTS", int(case != "gave up"))
    wait = await waiter.waiting()
    assert not await outsider.race()
    if case != "gave up":
        await (outsider.end() if case == "ended" else outsider.request("0s"))
    await holder.release()
    assert await seconds_until(wait) < outsiders.HEAD_START_S / 2


async def test_release_by_another_session_wakes_nobody(line):
    _, waiter, other = line
    wait = await waiter.waiting("1s")
    fields = {"Key": "lock", "Session": other.session}
    release = [{"KV": {"Verb": verb, **fields}} for verb in ("check-session", "delete")]
    assert await other.client.status("txn", release) == 409
    assert await wait == WAITING


async def test_client_above_its_share_races_and_leaves_places_for_others(
    servers, line, monkeypatch
):
    monkeypatch.setattr(queues, "PLACES_MAX", 2)
    holder, first, excess = line
    neighbor = await Contender(servers, 1, source="127.0.0.2")
    assert await first.request("0s") == WAITING
    wait = await excess.waiting()
    assert await neighbor.request("0s") == WAITING
    await holder.release()
    assert await seconds_until(wait, (False, "none")) < 0.1
    assert await excess.request() == (True, "none")


async def test_queues_are_limited_to_the_counts_that_fit_into_a_message(servers, line, monkeypatch):
    monkeypatch.setattr(queues, "ARRAY_LEN_MAX", 1)
    _, first, second = line
    other_holder, excess = [await Contender(servers, 1, key="other") for _ in range(2)]
    await other_holder.request()
    assert await first.request("0s") == WAITING
    assert await excess.request("0s") == (False, "none")
    assert await second.request("0s") == WAITING


async def test_waiters_leave_capacity_for_writes(virtual_time):
    async with Balanced(requests_max=2) as servers:
        holder, *waiters = [await Contender(servers, 1) for _ in range(6)]
        await holder.request()
        waits = [await waiter.waiting("1s") for waiter in waiters]
        await holder.client.put("kv/other")
        assert await asyncio.gather(*waits) == [WAITING] * 5


async def test_place_and_count_need_access_to_the_key(virtual_time):
    sessions = 'session_prefix "" { policy = "write" }\n'
    async with Balanced(**ACLS) as servers:
        writer, reader, stranger = [
            await Contender(servers, 1, token=await servers.token(sessions + rule))
            for rule in ('key "lock" { policy = "write" }', 'key "lock" { policy = "read" }', "")
        ]
        holder = await Contender(servers, 2)
        await holder.request()
        assert await reader.client.status(f"kv/lock?acquire={reader.session}&queue") == 403
        wait = await writer.waiting()
        listed = {"Session": holder.session, "Key": "lock"}
        assert await holder.client.get("session/locks") == [listed]
        assert await holder.client.get("session/locks?waiters") == [listed | {"Waiters": 1}]
        assert await stranger.client.get("session/locks?waiters") == []
        await holder.release()
        assert await wait == TURN
        assert await writer.request() == HELD


async def test_waiter_is_named_only_with_access_to_the_key_and_the_session(virtual_time):
    sessions, key = 'session_prefix "" { policy = "write" }\n', 'key "lock" { policy = "write" }\n'
    async with Balanced(**ACLS) as servers:
        holder, waiter = await Contender(servers, 0), await Contender(servers, 1)
        await holder.request()
        assert await servers.get(WAITERS) == []
        assert await waiter.request("0s") == WAITING
        named = [{"Key": "lock", "Session": waiter.session}]
        for rules, expected in ((sessions + key, named), (sessions, []), (key, [])):
            assert await servers.get(WAITERS, await servers.token(rules)) == expected


async def test_waiters_are_only_counted_if_their_names_exceed_a_message(servers, line, monkeypatch):
    holder, first, second = line
    monkeypatch.setattr(turns, "ARRAY_LEN_MAX", 1)
    assert await first.request("0s") == WAITING
    assert len(await servers.get(WAITERS)) == 1
    assert await second.request("0s") == WAITING
    assert await servers.get(WAITERS) is None
    assert (await holder.client.get("session/locks?waiters"))[0]["Waiters"] == 2


async def test_count_is_omitted_without_a_leader(servers, line):
    assert (await line[1].client.get("session/locks?waiters"))[0]["Waiters"] == 0
    servers.cluster.isolate(servers.machines[1])
    assert "Waiters" not in (await line[1].client.get("session/locks?waiters&stale"))[0]


@pytest.mark.parametrize(
    ("queue", "size", "status"), [("", 1024, 200), ("", 1025, 400), ("5", 0, 400)]
)
async def test_duration_and_size_are_checked(line, queue, size, status):
    holder = line[0]
    target = f"kv/lock?acquire={holder.session}&queue={queue}"
    assert await holder.client.status(target, bytes(size)) == status


async def test_absent_waiters_on_a_silent_server_delay_nobody(servers, line):
    holder, _, waiter = line
    for _ in range(10):
        await (await Contender(servers, 1)).request("0s")
    wait = await waiter.waiting()
    await asyncio.sleep(2)
    servers.cluster.network.cuts.add(("kvnode-0", "kvnode-1"))
    await holder.release()
    assert await seconds_until(wait) < 0.1


async def test_request_that_waits_counts_as_a_read_and_an_attempt_as_a_write(virtual_time):
    rates = {"client_writes_per_s": 0.5, "client_reads_per_s": 1}  # bursts of 5 and 10
    async with Balanced(client_requests_mode="enforcing", **rates) as servers:
        holder, waiter = await Contender(servers, 0), await Contender(servers, 1)
        for contender, allowed in ((holder, 4), (waiter, 10)):
            target = f"kv/lock?acquire={contender.session}&queue=0s"
            statuses = [await contender.client.status(target) for _ in range(allowed + 1)]
            assert statuses == [200] * allowed + [429]
        await waiter.client.put("kv/other")


async def test_request_that_can_neither_queue_nor_wait_is_rejected(start):
    node = await start(replica=ObservedReplica(watchers_max=1))
    node.replica.watches.watch(b"other", is_prefix=False, callback=lambda _: None)
    for status in (200, 500):
        session = (await node.request_json("PUT", "/v1/session/create"))["ID"]
        response = await node.request("PUT", f"/v1/kv/lock?acquire={session}&queue")
        assert (response.status, response.headers["x-kvnode-queue"]) == (status, "none")
    assert response.outcome == (await node.request("GET", "/v1/kv/lock?index=1000")).outcome
    async with KvnodeClient([node.url]) as kv, kv.lock("job"):
        assert not await kv.lock("job", wait_s=0).acquire(), "it does not need to wait"


def test_head_starts_and_their_keys_are_limited(monkeypatch):
    monkeypatch.setattr(outsiders, "KEYS_MAX", 1)
    monkeypatch.setattr(outsiders, "HEAD_STARTS", 2)
    known = outsiders.Outsiders(lambda _session: True)
    known.add(b"old", "outsider")
    known.add(b"new", "outsider")
    known.discard(b"new", "another session")
    assert not known.take_head_start(b"old")
    assert [known.take_head_start(b"new") for _ in range(3)] == [True, True, False]


async def test_request_above_the_limit_on_peer_calls_has_no_place(line, monkeypatch):
    monkeypatch.setattr(turns, "CALLS_MAX", 0)
    assert await line[1].request("0s") == (False, "none")


async def test_waiter_that_misses_its_turn_keeps_its_place_but_is_not_counted(servers, line):
    holder, absent, _ = line
    await absent.request("0s")
    await asyncio.sleep(1)
    assert (await holder.client.get("session/locks?waiters"))[0]["Waiters"] == 0
    await absent.request("0s")
    await holder.release()
    await asyncio.sleep(2)
    assert places(servers) == 1


async def test_proposed_release_that_fails_wakes_one_waiter_and_costs_no_place(servers, line):
    holder, first, second = line
    waits = [await first.waiting(), await second.waiting("2s")]
    ops = (TxnOp(Verb.CHECK_SESSION, b"lock", session=holder.session), TxnOp(Verb.DELETE, b"lock"))
    servers.machines[0].replica.lock_turns.queues.proposing(Txn(ops, read_bytes_max=0))
    assert await asyncio.gather(*waits) == [TURN, WAITING]
    assert places(servers) == 2


async def test_request_without_a_place_pauses_during_a_lock_delay(node, monkeypatch):
    monkeypatch.setattr(queues, "PLACES_MAX", 0)
    holder, waiter = [(await node.request_json("PUT", "/v1/session/create"))["ID"] for _ in "12"]
    await node.request_json("PUT", f"/v1/kv/lock?acquire={holder}")
    await node.request_json("PUT", f"/v1/session/destroy/{holder}")
    began = time.monotonic()
    assert (await node.request("PUT", f"/kv/lock?acquire={waiter}&queue")).status == 409
    assert 0.9 < time.monotonic() - began < 1.2


async def test_request_with_a_long_wait_and_a_conditional_header_queues(line):
    holder, waiter, _ = line
    waiter.client.with_header("If-None-Match", "*")
    wait = await waiter.waiting("1h")
    await holder.release()
    assert await wait == TURN


@pytest.mark.parametrize("is_paused", [False, True])
async def test_waiter_is_overtaken_in_its_turn_only_once(line, is_paused):
    holder, waiter, outsider = line
    wait = await waiter.waiting()
    await holder.release()
    assert await wait == TURN
    assert await outsider.race()
    wait = await waiter.waiting()
    await outsider.release()
    assert await wait == TURN
    assert not await outsider.race()
    if is_paused:
        await asyncio.sleep(1)
    else:
        assert await waiter.request() == HELD
        await waiter.release()
    assert await outsider.race()
