"""Blocking queries are cheap, and are dropped when their client disconnects (RC-65, RC-67)."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from kvnode.errors import NoLeader
from kvnode.server.api.http import HttpServer, HttpSettings
from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.blocking import BlockingQueryManager
from kvnode.server.api.http.listing.list_builder import ListBuilder
from kvnode.server.api.http.operations import KEYS, WatchCondition
from kvnode.server.api.http.query_options import NO_OPTIONS
from kvnode.server.core.store.changes import KeyChange
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.encoding.catalog import Node, Service
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.facade import Consistency, ReadView
from kvnode.server.replication.replica.watches import Watches
from tests.support.http.wire import Wire, read_response
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode as ServerNode
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")


@pytest.fixture
def replica() -> ObservedReplica:
    return ObservedReplica()


@pytest.fixture(params=[True, False], ids=["fast", "aiohttp"])
async def server(
    request: pytest.FixtureRequest, replica: ObservedReplica
) -> AsyncIterator[HttpServer]:
    # An unlimited budget, so that the number of watchers per iteration does not depend on the machine.
    async with ServerNode(
        replica, node_name="n", fast_path=request.param, list_budget_s=1e9
    ) as node:
        yield node.server


async def put(replica: ObservedReplica, key: bytes, value: bytes) -> int:
    future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    replica.write(KvSet(key, value), lambda result, _error: future.set_result(result.index))
    return await future


async def register(replica: ObservedReplica, name: str) -> None:
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    command = Register("n1", Node("", "n1", "10.0.0.1"), Service("n1", name, name))
    replica.write(command, lambda *_: future.set_result(None))
    await future


async def park(server: HttpServer, index: int, count: int = 1, path: str = "a?") -> list[tuple]:
    streams = []
    before = server.admission_control.parked
    for _ in range(count):
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        head = f"GET /v1/kv/{path}index={index}&wait=60s HTTP/1.1\r\nHost: x\r\n\r\n"
        writer.write(head.encode())
        streams.append((reader, writer))
    await until(lambda: server.admission_control.parked == before + count)
    return streams


async def close(streams) -> None:
    for _, writer in streams:
        writer.close()


async def test_a_hundred_watchers_share_one_read_when_they_wake(server, replica):
    index = await put(replica, b"a", b"1")
    streams = await park(server, index, 100)
    assert server.admission_control.requests == 0, "a parked query does not count as a request"
    replica.reads.clear()
    await put(replica, b"a", b"2")
    for reader, _ in streams:
        assert (await read_response(reader)).json[0]["Value"] == "Mg=="
    assert replica.reads == [Consistency.DEFAULT]
    assert server.admission_control.parked == replica.watches.count == 0
    await until(lambda: server.admission_control.requests == 0)
    await close(streams)


@pytest.mark.usefixtures("short_linger")
@pytest.mark.parametrize("how", ["close", "half-close"])
async def test_disconnected_client_leaves_nothing_behind(server, replica, how):
    index = await put(replica, b"a", b"1")
    streams = await park(server, index, 3)
    for _, writer in streams:
        if how == "close":
            writer.close()
        else:
            writer.write_eof()
    await until(lambda: server.admission_control.parked == 0)
    assert replica.watches.count == 0
    await until(lambda: server.admission_control.requests == 0)
    await close(streams)


async def test_closing_the_server_responds_to_parked_queries(server, replica):
    index = await put(replica, b"a", b"1")
    ((reader, writer),) = await park(server, index)
    closing = asyncio.create_task(server.close())
    assert (await read_response(reader)).index == index
    await closing
    writer.close()


async def test_too_many_watchers_are_rejected(server, replica):
    """RC-67. The response is 500 with Retry-After, so that Consul's clients retry."""
    replica.watches = Watches(1, 0)
    replica.store.listeners[KeyChange] = replica.watches.changed
    index = await put(replica, b"a", b"1")
    streams = await park(server, index)
    wire = Wire("127.0.0.1", server.port)
    response = await wire("GET", f"/v1/kv/a?index={index}&wait=60s")
    assert response.status == 500
    assert "retry-after" in response.headers
    assert server.admission_control.requests == 0
    await wire.close()
    await close(streams)


async def test_a_failing_read_after_the_wake_is_an_error(server, replica):
    from kvnode.errors import NoLeader

    index = await put(replica, b"a", b"1")
    ((reader, writer),) = await park(server, index)
    replica.read_error = NoLeader("No cluster leader")
    await put(replica, b"a", b"2")
    response = await read_response(reader)
    assert (response.status, response.text) == (500, "No cluster leader")
    writer.close()


@pytest.mark.interpreted
async def test_watchers_of_one_list_share_one_response(server, replica, monkeypatch):
    index = await put(replica, b"a/1", b"1")
    views = []
    real = Store.view
    monkeypatch.setattr(Store, "view", lambda store: views.append(1) or real(store))
    streams = await park(server, index, 50, path="a/?recurse&")
    await put(replica, b"a/2", b"2")
    responses = [await read_response(reader) for reader, _ in streams]
    assert [item["Key"] for item in responses[0].json] == ["a/1", "a/2"]
    assert {response.body for response in responses} == {responses[0].body}
    assert len(views) == 1
    await put(replica, b"a/1", b"3")
    wire = Wire("127.0.0.1", server.port)
    response = await wire("GET", "/v1/kv/a/?recurse")
    assert response.json[0]["Value"] == "Mw==", "a write invalidates the cache"
    await wire.close()
    await close(streams)


@pytest.mark.interpreted
async def test_watchers_of_one_service_share_one_response(server, replica, monkeypatch):
    created = []
    real = Store.view
    monkeypatch.setattr(Store, "view", lambda store: created.append(1) or real(store))
    wire = Wire("127.0.0.1", server.port)
    path = "/v1/health/service/consul"
    first = await wire("GET", path)
    assert (await wire("GET", path)).body == first.body
    assert len(created) == 1
    others = ["?pretty", "?filter=Service.Port==1", "?filter=Service.Port==8300", "?tag=x"]
    bodies = [(await wire("GET", path + other)).body for other in others]
    assert len(created) == 5, "different queries are built separately"
    assert bodies[1] == bodies[3] == b"[]"
    assert bodies[2] == first.body
    await put(replica, b"a", b"1")
    await wire("GET", path)
    assert len(created) == 5, "the services have not changed"
    await register(replica, "web")
    await wire("GET", path)
    assert len(created) == 5, "another service has changed"
    await register(replica, "consul")
    assert (await wire("GET", path)).body != first.body
    assert len(created) == 6, "a change to the service invalidates the cache"
    await wire.close()


async def test_woken_queries_are_served_in_order_across_iterations(replica):
    """RC-69. With a budget of 0, one watcher is served per iteration."""
    loop = asyncio.get_running_loop()
    admission_control = AdmissionControl(connections_max=1, requests_max=99, bytes_max=1)
    blocking = BlockingQueryManager(
        replica, admission_control, ListBuilder(HttpSettings(node_name="n")), budget_s=0.0
    )
    index = await put(replica, b"a", b"0")
    iteration = 0
    responded: list[tuple[int, int, int]] = []

    def count() -> None:
        nonlocal iteration
        iteration += 1
        if len(responded) < 20:
            loop.call_soon(count)

    def send(number: int, known: int) -> None:
        def done(view, error):
            assert error is None
            responded.append((number, iteration, replica.store.kv_index()))
            if number == 3:
                replica.write(KvSet(b"a", b"again"), lambda _result, _error: None)

        def has_changed(*_: object) -> bool:
            return replica.store.kv_index() > known

        blocking._admission_control.enter()
        options = NO_OPTIONS._replace(index=known, wait_s=60.0)
        blocking.start(options, WatchCondition(KEYS, b"a", False, has_changed), done)

    for number in range(10):
        send(number, index)
    await until(lambda: replica.watches.count == 10)
    count()
    newer = await put(replica, b"a", b"1")
    for number in range(10, 20):
        send(number, index)  # these need not wait, but still queue behind the woken ones
    await until(lambda: len(responded) == 20)
    assert [number for number, _, _ in responded] == list(range(20))
    assert len({at for _, at, _ in responded}) == 20
    assert responded[0][2] == newer
    assert responded[-1][2] > newer, "each response reflects its own iteration"


async def test_isolation_fails_linearizable_queries_and_returns_stale_ones(server, replica):
    index = await put(replica, b"a", b"1")
    (default,) = await park(server, index)
    replica.read_error = NoLeader("No cluster leader")
    replica.isolation.update(True)
    assert (await read_response(default[0])).status == 500

    replica.read_error = None
    replica.isolation.update(False)
    (stale,) = await park(server, index, path="a?stale&")
    replica.stale_view = ReadView(False, 3000)
    replica.isolation.update(True)
    assert b"X-Consul-Knownleader: false" in await stale[0].readuntil(b"\r\n\r\n")
    assert server.admission_control.parked == replica.watches.count == 0
    await close([default, stale])


async def test_query_keeps_waiting_if_a_leader_returns_in_time(server, replica):
    index = await put(replica, b"a", b"1")
    streams = await park(server, index)
    replica.isolation.update(True)
    assert replica.watches.count == 0
    await until(lambda: replica.watches.count == 1)
    await put(replica, b"a", b"2")
    assert (await read_response(streams[0][0])).json[0]["Value"] == "Mg=="
    assert server.admission_control.parked == replica.watches.count == 0
    await close(streams)


async def wake_slowly(replica, after_each) -> list[Exception | None]:
    """Wake ten queries, of which each iteration serves one, and return their errors."""
    admission_control = AdmissionControl(connections_max=1, requests_max=99, bytes_max=1)
    blocking = BlockingQueryManager(
        replica, admission_control, ListBuilder(HttpSettings(node_name="n")), budget_s=0.0
    )
    options = NO_OPTIONS._replace(index=await put(replica, b"a", b"0"))
    errors = []

    def done(_view, error):
        errors.append(error)
        after_each()

    for _ in range(10):
        admission_control.enter()
        blocking.start(options, WatchCondition(KEYS, b"a", False, lambda *_: False), done)
    await until(lambda: replica.watches.count == 10)
    replica.reads.clear()
    await put(replica, b"a", b"1")
    await until(lambda: len(errors) == 10)
    return errors


async def test_queries_that_need_many_iterations_share_one_read(replica):
    assert await wake_slowly(replica, lambda: None) == [None] * 10
    assert replica.reads == [Consistency.DEFAULT]


@pytest.mark.parametrize("loss", ["leader", "data"])
async def test_confirmation_is_not_reused_after_a_loss(replica, loss):
    error = NoLeader("No cluster leader")

    def lose():
        replica.read_error = error
        replica.isolation.update(loss == "leader")
        replica.store.is_discarded = loss == "data"

    assert await wake_slowly(replica, lose) == [None] + [error] * 9
