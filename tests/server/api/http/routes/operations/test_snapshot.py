"""``/v1/snapshot`` with an in-process replica: responses, headers, errors, retries and cancellation."""

import asyncio
import io
import json
import threading
from contextlib import suppress
from itertools import count
from random import Random
from typing import Any

import pytest

from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest, KvnodeError, LeadershipLost, NoLeader
from kvnode.server.api.backup.archive import open_container
from kvnode.server.api.http.routes.operations import snapshot
from kvnode.server.core.store.commands.cluster import RecordBackup
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.restore import RestoreDrop, RestoreFinish, RestorePiece
from kvnode.server.replication.replica.facade import Consistency, ReadView
from tests.support.archives import ID, archive, key, state
from tests.support.http.wire import Wire
from tests.support.server import HttpNode, Start
from tests.support.waiting import until

PATH = "/v1/snapshot"


def check(data: bytes) -> int:
    return open_container(io.BytesIO(data), io.BytesIO(), 1 << 30, lambda _size: None).meta.index


async def test_save_responds_with_consuls_headers(node: HttpNode) -> None:
    await node.request("PUT", "/v1/kv/a", b"1")
    index = node.replica.store.data_index
    response = await node.request("GET", PATH)
    assert response.status == 200
    assert response.headers["content-type"] == "application/x-gzip"
    assert response.headers["transfer-encoding"] == "chunked"
    assert response.headers["x-consul-knownleader"] == "true"
    assert response.headers["x-consul-lastcontact"] == "0"
    assert response.index == check(response.body) == index
    assert node.replica.reads[-1] is Consistency.DEFAULT


async def test_restore_replaces_the_state_and_returns_an_empty_body(node: HttpNode) -> None:
    await node.request("PUT", "/v1/kv/old", b"1")
    response = await node.request("PUT", PATH, archive())
    assert (response.status, response.body) == (200, b"")
    assert not any(name.startswith("x-consul-index") for name in response.headers)
    assert int(response.headers["x-kvnode-index"]) == node.replica.store.data_index
    assert (await node.request("GET", "/v1/kv/old")).status == 404
    lock = await node.request("GET", "/v1/kv/lock")
    assert (lock.json[0]["Session"], lock.json[0]["LockIndex"]) == (ID, 1)


async def test_external_nodes_are_restored_with_their_services_and_checks(node: HttpNode) -> None:
    async def register(**more: Any) -> None:
        body = {"Node": "db-1", "Address": "10.0.0.7", "NodeMeta": {"a": "b"}} | more
        response = await node.request("PUT", "/v1/catalog/register", json.dumps(body))
        assert response.json is True

    async def registered() -> Any:
        checks = (await node.request("GET", "/v1/health/node/db-1")).json
        found = (await node.request("GET", "/v1/catalog/node/db-1")).json
        for item in (found["Node"], *found["Services"].values(), *checks):
            del item["CreateIndex"], item["ModifyIndex"]
        return found, checks

    address = {"lan": {"Address": "h", "Port": 1}}
    service = {"ID": "pg-1", "Service": "pg", "Tags": ["x"], "Port": 5432}
    looks = {"HTTP": "http://h/", "Interval": "5s", "Header": {"X": ["1"]}, "TCP": "h:1"}
    looks |= {"DisableRedirects": True, "TLSServerName": "n", "TCPUseTLS": True}
    looks |= {"UDP": "h:2", "GRPC": "h:3", "GRPCUseTLS": True, "AliasNode": "a"}
    looks |= {"H2PING": "h:4", "H2PingUseTLS": True, "AliasService": "s"}
    check = {"CheckID": "c", "Name": "c", "ServiceID": "pg-1", "Definition": looks}
    await register(Service=service | {"TaggedAddresses": address}, Check=check)
    await register(Check={"CheckID": "n", "Name": "n", "Status": "passing"})
    before = await registered()
    archive = (await node.request("GET", PATH)).body
    await node.request("PUT", "/v1/catalog/deregister", b'{"Node":"db-1"}')
    assert (await node.request("PUT", PATH, archive)).status == 200
    assert await registered() == before
    assert list((await node.request("GET", "/v1/catalog/services")).json) == ["consul", "pg"]
    await register(Service=service | {"Port": 1}, Check={"CheckID": "n", "Name": "new"})
    assert await registered() != before
    assert (await node.request("PUT", PATH, archive)).status == 200
    assert await registered() == before


async def test_restore_with_once_writes_the_marker_key(node: HttpNode) -> None:
    """The key is written at the index of the restore, so a client that lost the response can check it."""
    done = await node.request("PUT", PATH + "?once=night.snap", archive())
    assert done.status == 200
    mark = (await node.request("GET", "/v1/kv/kvnode/restored?raw")).body
    assert mark == b"night.snap"
    rejected = await node.request("PUT", PATH + "?once=other.snap", archive())
    assert (rejected.status, rejected.text.partition(";")[0]) == (
        409,
        "the cluster holds 5 keys already",
    )
    assert (await node.request("GET", "/v1/kv/lock")).status == 200
    assert node.replica.store.staging() is None


async def test_restore_with_once_fails_if_a_key_is_written_meanwhile(node: HttpNode) -> None:
    write = node.replica.write

    def intrude(command: Any, done: Any) -> None:
        if isinstance(command, RestorePiece) and command.number == 0:
            write(KvSet(b"new", b"1"), lambda _result, _error: None)
        write(command, done)

    node.replica.write = intrude  # type: ignore[method-assign]
    assert (await node.request("PUT", PATH + "?once=a", archive())).status == 409
    assert (await node.request("GET", "/v1/kv/new")).status == 200


async def test_unsupported_consul_query_is_skipped(node: HttpNode) -> None:
    def query(number: int, **members: Any) -> tuple[int, Any]:
        named = {
            b"ID": ID[:-1].encode() + b"%d" % number,
            b"Name": b"q%d" % number,
            b"Token": b"secret",
        }
        return 7, named | {name.encode(): value for name, value in members.items()}

    service = {b"Service": b"web", b"Tags": None, b"Failover": {b"Datacenters": [b"dc2"]}}
    sound = query(1, Service=service, Session=b"")
    content = state([sound, query(2, Service={b"Service": b""}), query(3, Service=b"?")])
    assert (await node.request("PUT", PATH, archive(content))).status == 200
    (found,) = (await node.request("GET", "/v1/query")).json
    assert (found["Name"], found["Token"]) == ("q1", "")


async def test_every_read_index_is_at_least_the_restore_index(node: HttpNode) -> None:
    await node.request("PUT", PATH, archive())
    index = node.replica.store.data_index
    for path in ("lock", "nothing", "?recurse", "?keys", "a/?recurse", "a/?keys", "lock?raw"):
        assert (await node.request("GET", f"/v1/kv/{path}")).index == index, path
    assert (await node.request("GET", "/v1/session/list")).index == index


async def test_restore_wakes_all_blocking_queries(node: HttpNode) -> None:
    for name in ("a/b", "lock", "x"):
        await node.request("PUT", f"/v1/kv/{name}", b"before")
    index = node.replica.store.kv_index()
    paths = ["a/b", "x", "nothing", "a/?recurse", "?keys"]
    parked = []
    for path in paths:
        join = "&" if "?" in path else "?"
        reader, writer = await node.connect()
        target = f"/v1/kv/{path}{join}index={index}&wait=60s"
        writer.write(f"GET {target} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        parked.append(reader)
    await until(lambda: node.server.admission_control.parked == len(paths))
    await node.request("PUT", PATH, archive())
    for reader in parked:
        head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 5)
        found = int(head.lower().split(b"x-consul-index: ")[1].split(b"\r\n")[0])
        assert found == node.replica.store.data_index > index


async def test_request_without_a_leader_fails_immediately(node: HttpNode) -> None:
    """Other routes wait seven seconds for a leader."""
    node.replica.report(leader_id=None)
    node.replica.stale_view = ReadView(False, 11_385)
    for method, query in (("GET", ""), ("GET", "?consistent"), ("PUT", ""), ("PUT", "?stale")):
        response = await node.request(method, PATH + query, archive() if method == "PUT" else b"")
        assert (response.status, response.text) == (500, "No cluster leader")
    response = await node.request("GET", PATH + "?stale")
    assert (response.status, response.headers["x-consul-knownleader"]) == (200, "false")
    assert response.headers["x-consul-lastcontact"] == "11385"
    check(response.body)
    assert node.replica.commands == []


async def test_invalid_parameters_are_rejected(node: HttpNode) -> None:
    assert (await node.request("GET", PATH + "?dc=elsewhere")).text == "No path to datacenter"
    assert (await node.request("PUT", PATH + "?stale&consistent", archive())).status == 400
    response = await node.request("POST", PATH, archive())
    assert (response.status, response.headers["allow"]) == (405, "OPTIONS,GET,PUT")
    assert node.replica.commands == []


async def test_invalid_archive_changes_nothing(node: HttpNode) -> None:
    await node.request("PUT", "/v1/kv/kept", b"1")
    count = len(node.replica.commands)
    for body, reason in (
        (b"", "failed to decompress snapshot: EOF"),
        (b"hello, world", "failed to decompress snapshot: gzip: invalid header"),
        (archive()[:8], "failed to decompress snapshot: unexpected EOF"),
        (archive(state([key(b"a"), key(b"a")])), "the key b'a' occurs twice"),
    ):
        response = await node.request("PUT", PATH, body)
        assert (response.status, response.text) == (500, reason)
    assert len(node.replica.commands) == count
    assert (await node.request("GET", "/v1/kv/kept")).status == 200


async def test_archive_above_the_unpacked_limit_is_rejected(start: Start) -> None:
    node = await start(upload_bytes_max=100_000)
    zeros = archive(state([key(b"a", bytes(2_000_000))]))
    assert len(zeros) < 100_000
    response = await node.request("PUT", PATH, zeros)
    assert response.status == 500
    assert "at most 1600000 are unpacked" in response.text
    assert node.replica.commands == []


async def test_lack_of_space_is_reported_before_anything_is_staged(
    start: Start, tmp_path: Any
) -> None:
    node = await start(spool_dir=str(tmp_path), spool_reserve_bytes=1 << 60)
    assert "not enough free space" in (await node.request("PUT", PATH, archive())).text
    assert node.replica.commands == []


async def test_save_needs_no_free_space(start: Start, tmp_path: Any) -> None:
    node = await start(spool_dir=str(tmp_path / "spool"), spool_reserve_bytes=1 << 60)
    await node.request("PUT", "/v1/kv/a", b"1")
    check((await node.request("GET", PATH)).body)
    assert not (tmp_path / "spool").exists()


@pytest.mark.parametrize(("retained_max", "passes"), [(2_000_000, 1), (600_000, 2)])
async def test_only_a_large_state_is_encoded_twice(
    node: HttpNode, monkeypatch: pytest.MonkeyPatch, retained_max: int, passes: int
) -> None:
    genuine, started = snapshot.state_chunks, []

    def counted(*args: Any, **options: Any) -> Any:
        started.append(args)
        yield from genuine(*args, **options)

    monkeypatch.setattr(snapshot, "state_chunks", counted)
    monkeypatch.setattr(snapshot, "RETAINED_BYTES_MAX", retained_max)
    value = Random(0).randbytes(400_000)
    for number in range(3):
        await node.request("PUT", f"/v1/kv/{number}", value)
    saved = (await node.request("GET", PATH)).body
    assert len(started) == passes
    await node.request("DELETE", "/v1/kv/?recurse")
    assert (await node.request("PUT", PATH, saved)).status == 200
    for number in range(3):
        assert (await node.request("GET", f"/v1/kv/{number}?raw")).body == value


async def stalled_save(node: HttpNode) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Start to save more than the sockets can buffer, and read only the response headers."""
    for number in range(40):
        await node.request("PUT", f"/v1/kv/{number}", Random(number).randbytes(400_000))
    reader, writer = await node.connect()
    writer.write(f"GET {PATH} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
    assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
    return reader, writer


async def test_restore_during_the_transfer_of_a_save_closes_the_connection(node: HttpNode) -> None:
    reader, _ = await stalled_save(node)
    assert (await node.request("PUT", PATH, archive())).status == 200
    with suppress(ConnectionError):
        assert not (await reader.read()).endswith(b"\r\n0\r\n\r\n")


async def test_save_holds_its_slot_until_the_client_disconnects(start: Start) -> None:
    node = await start(uploads_max=1)
    _, writer = await stalled_save(node)
    assert "1 snapshots are being saved" in (await node.request("GET", PATH)).text
    writer.transport.abort()
    await until(lambda: node.server.admission_control.requests == 0)
    assert not any(isinstance(command, RecordBackup) for command in node.replica.commands)
    await node.request("DELETE", "/v1/kv/?recurse")
    check((await node.request("GET", PATH)).body)


class Flaky:
    """A replica that executes every write but loses some of the responses."""

    def __init__(self, node: HttpNode, every: int) -> None:
        self._write = node.replica.write
        self._every = every
        self.count = 0
        node.replica.write = self.write  # type: ignore[method-assign]

    def write(self, command: Any, done: Any) -> None:
        self.count += 1
        lost = self.count % self._every == 0

        def respond(result: Any, error: Any) -> None:
            if lost:
                done(None, LeadershipLost("leadership lost while committing log"))
            else:
                done(result, error)

        self._write(command, respond)


@pytest.mark.slow
async def test_steps_are_retried_after_lost_responses(node: HttpNode) -> None:
    """Every step is idempotent, so none takes effect twice."""
    flaky = Flaky(node, 2)
    content = state([key(b"%03d" % number, bytes(30_000)) for number in range(100)])
    response = await node.request("PUT", PATH, archive(content))
    assert response.status == 200
    assert flaky.count > 8
    assert node.replica.store.count() == 100
    assert node.replica.store.staging() is None


async def test_restore_is_dropped_after_a_permanent_error(node: HttpNode) -> None:
    node.replica.write_error = BadRequest("the piece is invalid")
    response = await node.request("PUT", PATH, archive())
    assert response.status == 400
    assert "piece is invalid" in response.text
    kinds = [type(command) for command in node.replica.commands]
    assert kinds == [RestorePiece, RestoreDrop]


async def test_older_restore_fails_when_a_newer_one_begins(node: HttpNode) -> None:
    write = node.replica.write

    def intrude(command: Any, done: Any) -> None:
        if isinstance(command, RestoreFinish):
            write(RestorePiece(ID, *node.replica.commands[1][1:]), lambda *_: write(command, done))
        else:
            write(command, done)

    node.replica.write = intrude  # type: ignore[method-assign]
    await node.request("PUT", "/v1/kv/kept", b"1")
    response = await node.request("PUT", PATH, archive())
    assert response.status == 500
    assert "another restore" in response.text
    assert (await node.request("GET", "/v1/kv/kept")).status == 200


def hold_from_first_write(node: HttpNode) -> None:
    write = node.replica.write

    def holding(command: Any, done: Any) -> None:
        if not node.replica.commands:
            node.replica.held = []
        write(command, done)

    node.replica.write = holding  # type: ignore[method-assign]


@pytest.mark.usefixtures("short_linger")
async def test_restore_is_dropped_when_the_client_disconnects(node: HttpNode) -> None:
    hold_from_first_write(node)
    _, writer = await node.connect()
    data = archive()
    writer.write(
        b"PUT %b HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (PATH.encode(), len(data))
    )
    writer.write(data)
    await until(lambda: node.replica.commands)
    writer.close()
    await until(lambda: isinstance(node.replica.commands[-1], RestoreDrop))
    await until(lambda: node.server.admission_control.requests == 0)
    node.replica.release()
    await until(lambda: node.replica.store.staging() is None)


async def test_second_concurrent_restore_is_rejected(node: HttpNode) -> None:
    hold_from_first_write(node)
    first = asyncio.create_task(put(node))
    await until(lambda: node.replica.commands)
    rejected = await node.request("PUT", PATH, archive())
    assert (rejected.status, rejected.headers["retry-after"]) == (500, "1")
    node.replica.release()
    assert (await first).status == 200
    assert (await node.request("PUT", PATH, archive())).status == 200


async def test_concurrent_saves_are_limited(start: Start) -> None:
    node = await start(uploads_max=2)
    node.replica.held = []
    saves = [asyncio.create_task(get(node)) for _ in range(2)]
    await until(lambda: len(node.replica.reads) == 2)
    assert (await node.request("GET", PATH)).headers["retry-after"] == "1"
    node.replica.release()
    assert [(await save).status for save in saves] == [200, 200]
    assert (await node.request("GET", PATH)).status == 200


async def test_save_fails_if_a_restore_replaces_its_data(
    node: HttpNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its view is closed, and a partial archive must not look complete."""
    begun, go_on = threading.Event(), threading.Event()
    genuine = snapshot.state_chunks

    def slow(*args: Any, **options: Any) -> Any:
        begun.set()
        go_on.wait(10)
        yield from genuine(*args, **options)

    monkeypatch.setattr(snapshot, "state_chunks", slow)
    saving = asyncio.create_task(get(node))
    await asyncio.to_thread(begun.wait, 10)
    assert (await node.request("PUT", PATH, archive())).status == 200
    go_on.set()
    response = await saving
    assert (response.status, response.headers["retry-after"]) == (500, "1")
    assert "replaced" in response.text


@pytest.mark.parametrize("cancelled_pass", [1, 2])
async def test_cancelled_save_fails_with_an_explanation(
    node: HttpNode, monkeypatch: pytest.MonkeyPatch, cancelled_pass: int
) -> None:
    genuine = snapshot.state_chunks
    passes = count(1)

    def cancelling(view: Any, *args: Any, **options: Any) -> Any:
        if next(passes) == cancelled_pass:
            view._snapshot.cancel("the backup was cancelled")
        yield from genuine(view, *args, **options)

    monkeypatch.setattr(snapshot, "state_chunks", cancelling)
    monkeypatch.setattr(snapshot, "RETAINED_BYTES_MAX", 0)
    message = "the backup was cancelled" if cancelled_pass == 1 else "incomplete.*read_cancelled"
    async with KvnodeClient(f"http://127.0.0.1:{node.server.port}") as client:
        with pytest.raises(KvnodeError, match=message):
            await client.save_snapshot(lambda _piece: None)


async def put(node: HttpNode) -> Any:
    wire = Wire("127.0.0.1", node.server.port)
    try:
        return await wire("PUT", PATH, archive())
    finally:
        await wire.close()


async def get(node: HttpNode) -> Any:
    wire = Wire("127.0.0.1", node.server.port)
    try:
        return await wire("GET", PATH)
    finally:
        await wire.close()


async def test_save_returns_the_error_of_its_read(node: HttpNode) -> None:
    node.replica.read_error = NoLeader("No cluster leader")
    response = await node.request("GET", PATH)
    assert (response.status, response.text) == (500, "No cluster leader")


async def test_spools_are_closed_outside_the_loop(start: Start, monkeypatch) -> None:
    """The operating system needs half a second to free a gigabyte."""
    closed_in = []

    class Spool(io.BytesIO):
        def close(self) -> None:
            if not self.closed:
                closed_in.append(threading.current_thread())
            super().close()

    monkeypatch.setattr("tempfile.TemporaryFile", lambda **_: Spool())
    node = await start()
    saved = await node.request("GET", PATH)
    assert (await node.request("PUT", PATH, saved.body)).status == 200
    assert len(closed_in) == 2
    assert threading.current_thread() not in closed_in
