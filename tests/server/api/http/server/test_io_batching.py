"""Steps of many connections run together, and a failing step does not affect the others."""

import asyncio
import socket
import struct
from functools import partial
from itertools import pairwise

import pytest

from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.server.fast_path.connection import FastPathConnection
from kvnode.server.api.http.server.io_batching import (
    SMALL_BYTES,
    STEPS_MAX,
    TURN_STEPS,
    IoBatcher,
    StartQueue,
)
from tests.support.http.wire import Wire, read_response
from tests.support.loops import Loop
from tests.support.server import HttpNode, Start
from tests.support.waiting import until


def ignore() -> None:
    """Do nothing. Used as the abort callback of a step without a connection."""


def test_steps_run_in_order_in_the_next_iteration() -> None:
    loop, done = Loop(), []
    batches = IoBatcher(loop)
    for number in range(5):
        batches.add(partial(done.append, number), ignore)
    assert (done, len(loop.due)) == ([], 1)
    loop.turn()
    assert done == [0, 1, 2, 3, 4]
    assert batches.is_worthwhile


def test_step_added_by_a_step_runs_in_the_following_iteration() -> None:
    loop = Loop()
    batches = IoBatcher(loop)
    done = []
    batches.add(lambda: batches.add(partial(done.append, 1), ignore), ignore)
    loop.turn()
    assert done == []
    loop.turn()
    assert done == [1]
    assert not loop.due


def test_users_take_turns_in_a_batch() -> None:
    loop, done = Loop(), []
    batches = IoBatcher(loop)
    for number in range(2 * STEPS_MAX):
        batches.add(partial(done.append, number), ignore, "storm")
    batches.add(partial(done.append, "bystander"), ignore, "bystander")
    loop.turn()
    assert done == [*range(TURN_STEPS), "bystander", *range(TURN_STEPS, STEPS_MAX - 1)]


def test_user_that_is_alone_gets_the_whole_budget_for_starts() -> None:
    loop, done = Loop(), []
    starts = StartQueue(loop, 100.0, lambda: False)
    for number in range(200):
        starts.add(1.0, partial(done.append, number), ignore, "storm")
    loop.turn()
    assert done == list(range(100))


@pytest.mark.parametrize("kind", ["batch", "starts"])
def test_balancer_is_not_starved_by_many_addresses(kind: str) -> None:
    loop, done = Loop(), []
    add = IoBatcher(loop).add
    if kind == "starts":
        add = partial(StartQueue(loop, 100.0, lambda: False).add, 1.0)
    for number in range(1000):
        for user in ("balancer", f"address {number}"):
            add(partial(done.append, user), ignore, user)
    while len(done) < 1000:
        loop.turn()
    assert done[:1000].count("balancer") == pytest.approx(500, abs=TURN_STEPS)


def test_fewer_requests_start_only_while_the_store_has_a_backlog() -> None:
    loop, done, is_applying = Loop(), [], False
    starts = StartQueue(loop, 60.0, lambda: is_applying)
    for number in range(200):
        starts.add(1.0, partial(done.append, number), ignore)
    counts = []
    for is_applying in (False, True, True, False):  # noqa: B007  # the queue reads it
        loop.turn()
        counts.append(len(done) - sum(counts))
    assert counts == [60, 10, 10, 60]


@pytest.mark.interpreted
async def test_long_delete_reduces_the_time_for_starts_and_stale_reads_continue(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await start(list_budget_s=6000.0)
    await node.request("PUT", "/v1/kv/big/a", "1")
    starts, worker = (
        node.server._fast_server.context.starts,
        node.replica.cluster.machines[0].worker,
    )

    async def count_starts() -> int:
        await asyncio.sleep(0)
        return sum(starts.may_start(500.0) for _ in range(20))

    assert await count_starts() == 12
    monkeypatch.setattr("kvnode.server.core.store.store.SMALL_BATCH_ROWS_MAX", 0)
    worker.hold = True
    reader, writer = await node.connect()
    writer.write(b"DELETE /v1/kv/big/?recurse HTTP/1.1\r\nHost: h\r\n\r\n")
    await until(node.replica.is_applying)
    assert (await node.request("GET", "/v1/kv/big/a?stale&raw")).body == b"1"
    assert await count_starts() == 2
    worker.hold = False
    worker.release()
    assert (await read_response(reader)).status == 200
    assert await count_starts() == 12


def test_expensive_requests_do_not_slow_cheap_ones_to_their_rate() -> None:
    loop, done = Loop(), []
    starts = StartQueue(loop, 1.0, lambda: False)
    for user, cost_s in [("slow", 1.0)] * 5 + [("fast", 0.01)] * 10:
        starts.add(cost_s, partial(done.append, user), ignore, user)
    loop.turn()
    loop.turn()
    assert done == ["slow", *["fast"] * 10, "slow"]


@pytest.mark.usefixtures("io_batching_modes")
@pytest.mark.parametrize("is_valid", [True, False])
async def test_only_a_valid_token_has_turns_of_its_own(start: Start, is_valid: bool) -> None:
    """All connections have one address. Without a time budget, each iteration starts one request."""
    node = await start(acls=True, list_budget_s=0.0)
    get = b"GET /v1/status/leader HTTP/1.1\r\nHost: h\r\nX-Consul-Token: %b\r\n\r\n"
    storm = [await _connect(node) for _ in range(40)]
    reader, _, bystander = await _connect(node)
    for _, _, connection in storm:
        connection.data_received(get % b"")
    bystander.data_received(get % (node.token.encode() if is_valid else b"made-up"))
    admission = node.server.admission_control
    while node.server.recorder.fast < len(storm) // 2:  # noqa: ASYNC110
        await asyncio.sleep(0)
    waiting = len(storm) + 1 - node.server.recorder.fast
    # The bystander's request is the only longer one, so the buffered bytes show whether it still waits.
    assert (admission.body_bytes == waiting * len(get % b"")) == is_valid
    assert (await read_response(reader)).status == 200


def test_failing_step_aborts_only_its_own_connection() -> None:
    loop, done, cut = Loop(), [], []
    batches = IoBatcher(loop)
    steps = (partial(done.append, 1), lambda: 1 // 0, partial(done.append, 2))
    for number, step in enumerate(steps):
        batches.add(step, partial(cut.append, number))
    with pytest.raises(ZeroDivisionError):
        loop.turn()
    loop.turn()
    assert done == [1, 2]
    assert cut == [1]


def test_steps_per_iteration_are_limited() -> None:
    loop, done = Loop(), []
    batches = IoBatcher(loop)
    for number in range(STEPS_MAX + 1):
        batches.add(partial(done.append, number), ignore)
    loop.turn()
    assert len(done) == STEPS_MAX
    loop.turn()
    assert done == list(range(STEPS_MAX + 1))
    assert not loop.due


def test_slow_steps_are_limited_by_the_time_budget() -> None:
    loop = Loop()
    batches = IoBatcher(loop)
    for _ in range(100):
        batches.add(lambda: setattr(loop, "now", loop.now + 0.0002), ignore)
    loop.turn()
    assert 0.003 < loop.now < 0.01
    while loop.due:
        loop.turn()
    assert loop.now == pytest.approx(0.02)


async def test_concurrent_clients_get_their_own_responses(start: Start) -> None:
    """The clients run in rounds, so that most requests and responses are batched."""
    node = await start(list_budget_s=1e9)
    batched = []

    async def use(name: str) -> None:
        wire = Wire("127.0.0.1", node.server.port)
        for number in range(20):
            value = f"{name}-{number}"
            assert (await wire("PUT", f"/kv/{name}", value)).status == 200
            assert (await wire("GET", f"/kv/{name}")).body == value.encode()
            batched.append(node.server._fast_server.context.batches.is_worthwhile)
        await wire.close()

    await asyncio.gather(*(use(f"client-{number}") for number in range(16)))
    assert any(batched)


async def _connect(
    node: HttpNode,
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, FastPathConnection]:
    """Return the client's and the server's end of a new connection."""
    connections = node.server._fast_server.connections
    before = set(connections)
    reader, writer = await node.connect()
    await until(lambda: connections - before)
    return reader, writer, (connections - before).pop()


async def test_data_arriving_while_a_request_waits_for_its_batch_is_not_lost(start: Start) -> None:
    node = await start()
    reader, _, connection = await _connect(node)
    node.server._fast_server.context.batches.is_worthwhile = True
    connection.data_received(b"PUT /v1/txn HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n")
    connection.data_received(b"[]")
    async with asyncio.timeout(10):
        assert (await read_response(reader)).status == 200


@pytest.mark.usefixtures("io_batching_modes")
async def test_request_is_delegated_only_after_its_client_reads_the_responses(
    start: Start,
) -> None:
    """Aiohttp is notified that writing may resume only if it also saw the pause."""
    node = await start()
    failed: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _loop, context: failed.append(context))
    await node.request("PUT", "/v1/kv/a", "x" * 2000)
    reader, writer, connection = await _connect(node)
    transport, recorder = connection._transport, node.server.recorder
    writer.transport.pause_reading()
    get = b"GET /v1/kv/a HTTP/1.1\r\nHost: h\r\n\r\n"
    request_count = 0
    while not transport.get_write_buffer_size():
        before = recorder.fast
        writer.write(get)
        request_count += 1
        await until(lambda: recorder.fast > before and not connection._responses._outgoing)  # noqa: B023
    transport.set_write_buffer_limits(high=transport.get_write_buffer_size())
    writer.write(get + b"GET /health/leader HTTP/1.1\r\nHost: h\r\n\r\n")
    await until(lambda: connection._responses.is_paused)
    writer.transport.resume_reading()
    async with asyncio.timeout(10):
        for _ in range(request_count + 2):
            assert (await read_response(reader)).status == 200
    writer.close()
    await until(lambda: node.server.admission_control.connections == 1)
    assert not failed
    assert node.server.admission_control.response_bytes == 0


@pytest.mark.usefixtures("io_batching_modes")
async def test_responses_do_not_accumulate_in_the_batch_buffer(start: Start) -> None:
    """Otherwise the transport could not apply backpressure, and each response would be copied
    repeatedly.
    """
    node = await start()
    _, _, connection = await _connect(node)
    connection.data_received(b"GET /v1/kv/a?index=x HTTP/1.1\r\nHost: h\r\n\r\n" * 200)
    assert len(connection._responses._outgoing) <= SMALL_BYTES


@pytest.mark.interpreted
@pytest.mark.parametrize("in_batches", [False, True])
async def test_later_response_never_replaces_one_that_failed_to_send(
    start: Start, monkeypatch: pytest.MonkeyPatch, in_batches: bool
) -> None:
    """A pipelining client matches responses to requests only by their order."""
    node = await start()
    await node.request("PUT", "/kv/a", "first")
    await node.request("PUT", "/kv/b", "second")
    asyncio.get_running_loop().set_exception_handler(lambda _loop, _context: None)
    reader, writer, _ = await _connect(node)
    context = node.server._fast_server.context
    encode = context.encode

    def fail_once(response: Response, *, last: bool, with_body: bool = True) -> bytes:
        if response.body == b"first":
            raise ValueError("a header that cannot be sent")
        return encode(response, last=last, with_body=with_body)

    monkeypatch.setattr(context, "encode", fail_once)
    context.batches.is_worthwhile = in_batches
    writer.write(b"GET /kv/a HTTP/1.1\r\nHost: h\r\n\r\nGET /kv/b HTTP/1.1\r\nHost: h\r\n\r\n")
    async with asyncio.timeout(10):
        with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
            await reader.readexactly(1)
    writer.close()


async def _closed_per_iteration(node: HttpNode) -> list[int]:
    """Return the number of connections closed in each iteration, until none is left."""
    admission_control = node.server.admission_control
    closed = []
    async with asyncio.timeout(10):
        while before := admission_control.connections:
            await asyncio.sleep(0)
            closed.append(before - admission_control.connections)
    return closed


@pytest.mark.parametrize("how", ["hang up", "are idle"])
async def test_many_connections_are_closed_a_batch_at_a_time(node: HttpNode, how: str) -> None:
    count, fast_server, admission_control = (
        2 * STEPS_MAX + 10,
        node.server._fast_server,
        node.server.admission_control,
    )
    writers = [(await node.connect())[1] for _ in range(count)]
    await until(lambda: admission_control.connections == count)
    if how == "hang up":
        for writer in writers:
            writer.transport.abort()
    else:
        for connection in fast_server.connections:
            connection.deadline = 0.0
    assert max(await _closed_per_iteration(node)) <= STEPS_MAX


@pytest.mark.parametrize("resets", [False, True], ids=["closed", "reset"])
@pytest.mark.usefixtures("short_linger")
async def test_delegated_requests_are_canceled_a_batch_at_a_time(
    start: Start, resets: bool
) -> None:
    node = await start(fast_path=False)
    count, admission = 150, node.server.admission_control
    writers = [(await node.connect())[1] for _ in range(count)]
    for writer in writers:
        writer.write(b"GET /v1/health/service/x?index=1000 HTTP/1.1\r\nHost: h\r\n\r\n")
    await until(lambda: admission.parked == count)
    for writer in writers:
        linger = struct.pack("ii", resets, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        writer.close()
    async with asyncio.timeout(10):
        while before := admission.parked:
            await asyncio.sleep(0)
            assert before - admission.parked < count / 2
    await until(lambda: not admission.connections and not admission.requests)


@pytest.fixture(
    params=[
        "/v1/status/leader",
        "/v1/kv/a",
        "/v1/kv/a?raw HTTP/1.0",
        "/v1/kv/a HTTP/1.1\r\nExpect: x",
    ]
)
async def node_and_request(request: pytest.FixtureRequest, start: Start) -> tuple[HttpNode, bytes]:
    """A node, and a request that succeeds on it: immediately, after a read, with a close, or in aiohttp."""
    node = await start()
    await node.request("PUT", "/v1/kv/a", "v")
    line = request.param if " " in request.param else request.param + " HTTP/1.1"
    return node, f"GET {line}\r\nHost: h\r\n\r\n".encode()


@pytest.mark.ci_cases(1)
async def test_request_burst_is_served_across_iterations_and_probes_go_first(
    node_and_request: tuple[HttpNode, bytes],
) -> None:
    """This holds on both paths, even if the burst is the node's first traffic."""
    node, get = node_and_request
    count, observed = 3 * STEPS_MAX, []
    clients = [await node.connect() for _ in range(count + 1)]
    await until(lambda: node.server.admission_control.connections > count + 1)
    for _, writer in clients[:-1]:
        writer.write(get)
    clients[-1][1].write(b"GET /health/live HTTP/1.1\r\nHost: h\r\n\r\n")
    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        responses = [group.create_task(read_response(reader)) for reader, _ in clients]
        while not all(response.done() for response in responses):
            await asyncio.sleep(0)
            observed.append((sum(response.done() for response in responses), responses[-1].done()))
    assert {response.result().status for response in responses} == {200}
    assert max(after - before for (before, _), (after, _) in pairwise(observed)) <= STEPS_MAX + 1
    assert next(done for done, probe in observed if probe) < STEPS_MAX


async def test_waiting_request_is_served_after_its_client_half_closes(
    node_and_request: tuple[HttpNode, bytes],
) -> None:
    node, get = node_and_request
    context = node.server._fast_server.context
    reader, _, connection = await _connect(node)
    async with asyncio.timeout(10):
        context.starts.add(0.0, ignore, ignore)  # so that the request must queue
        connection.data_received(get)
        assert connection.eof_received()
        assert (await read_response(reader)).status == 200
        assert await reader.read() == b""


@pytest.mark.parametrize("path", [b"/v1/status/leader", b"/health/ready"])
async def test_long_pipeline_is_served_across_iterations(node: HttpNode, path: bytes) -> None:
    count = 2 * STEPS_MAX
    reader, _, connection = await _connect(node)
    connection.data_received(b"GET %b HTTP/1.1\r\nHost: h\r\n\r\n" % path * count)
    assert node.server.recorder.fast <= STEPS_MAX
    async with asyncio.timeout(30):
        for _ in range(count):
            assert (await read_response(reader)).status == 200


async def test_request_is_rejected_instead_of_queued_if_the_buffers_are_full(
    node: HttpNode,
) -> None:
    reader, _, connection = await _connect(node)
    admission = node.server.admission_control
    admission.body_bytes += admission.bytes_max
    node.server._fast_server.context.starts.add(
        0.0, ignore, ignore
    )  # so that the request would queue
    connection.data_received(b"PUT /kv/a HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\nv")
    assert admission.body_bytes == admission.bytes_max
    assert (await read_response(reader)).status == 429
