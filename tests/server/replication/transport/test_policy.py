"""Which peers are accepted and which are rejected, over real sockets (RC-47 to RC-55)."""

import asyncio
import gc
import random
import socket
import tracemalloc

import pytest
from structlog.testing import capture_logs

from kvnode.common.net.addresses import parse_address
from kvnode.errors import PeerUnreachable, RemoteProtocolError
from kvnode.server.core.raft.messages import Heartbeat
from kvnode.server.replication.transport import framing
from kvnode.server.replication.transport.framing import pack_frame, unpack_frame
from kvnode.server.replication.transport.handshake import Lane, RejectReason, hello_frame
from kvnode.server.replication.transport.settings import TransportSettings
from tests.support.waiting import HANG_S


def beat(sender="a", to="b"):
    return Heartbeat(sender, to, 1, 0, 1)


class RawPeer:
    """A peer that sends raw frames and can therefore violate the protocol."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer

    @classmethod
    async def dial(cls, port):
        return cls(*await asyncio.open_connection("127.0.0.1", port))

    def send(self, *frame):
        self.writer.write(pack_frame(frame))

    async def read(self):
        """Return the next frame, or None at EOF."""
        try:
            async with asyncio.timeout(HANG_S):
                size = int.from_bytes(await self.reader.readexactly(4), "big")
                return unpack_frame(await self.reader.readexactly(size))
        except asyncio.IncompleteReadError, ConnectionError:
            return None

    async def greet(self, hello, lane=Lane.FAST, expected=""):
        self.writer.write(pack_frame(hello_frame(hello, lane, expected)))
        return await self.read()

    async def close(self):
        self.writer.close()
        try:
            await self.writer.wait_closed()
        except ConnectionError:
            return


@pytest.fixture
async def raw():
    """Provide a function that connects raw peers, and close them after the test."""
    created = []

    async def dial(port):
        created.append(await RawPeer.dial(port))
        return created[-1]

    yield dial
    for peer in created:
        await peer.close()


async def test_messages_of_another_cluster_never_arrive(net):
    """Two clusters whose DNS records are mixed up reject each other."""
    a, b = await net.start("a", "one"), await net.start("b", "two")
    net.connect(a, b)
    await net.until(lambda: a.metrics.refused and b.metrics.refused)
    assert not any(a.connected().values())
    _, error = await net.request_address(a, b.address)
    assert error is None, "they may query each other, to decide which cluster continues"
    assert a.recorder.hellos == b.recorder.hellos == []


async def test_node_receives_no_raft_messages_until_it_has_joined_the_cluster(net):
    """RC-55: an empty node may be joining, or may be pledged to a cluster that is bootstrapping."""
    a, b = await net.start("a", "c"), await net.start("b", "")
    net.connect(a, b)
    await net.until(lambda: a.connected() == {"b": True})
    a.send("b", [beat()])
    await net.until(lambda: b.metrics.messages_foreign)
    assert b.recorder.messages == []
    b.hello = b.hello._replace(cluster_id="c")
    a.send("b", [beat()])
    await net.until(lambda: b.recorder.messages)


async def test_member_ignores_raft_messages_from_a_node_without_a_cluster(net):
    a, b = await net.start("a", ""), await net.start("b", "c")
    net.connect(a, b)
    await net.until(lambda: a.connected() == {"b": True})
    a.send("b", [beat()])
    await net.until(lambda: b.metrics.messages_foreign)
    assert await net.request(a, "b", "join", 1) == (("join", 1), None)


async def test_new_cluster_id_is_announced_on_open_connections(net):
    """A joining node gets its cluster id while connected, which requires no reconnect."""
    a, b = await net.start("a", "c"), await net.start("b", "")
    net.connect(a, b)
    await net.until(lambda: a.connected() == {"b": True} and b.connected() == {"a": True})
    connects = a.metrics.peer("b").connects
    b.hello = b.hello._replace(cluster_id="c")
    b.send("a", [beat("b", "a")])
    await net.until(lambda: a.recorder.messages)
    assert a.recorder.hellos[-1] == b.hello
    assert a.metrics.peer("b").connects == connects


async def test_a_node_that_joins_another_cluster_is_dropped(net):
    a, b = await net.start("a", "c"), await net.start("b", "")
    net.connect(a, b)
    await net.until(lambda: a.connected() == {"b": True} and b.connected() == {"a": True})
    b.hello = b.hello._replace(cluster_id="d")
    await net.until(lambda: a.connected() == {"b": False} and b.connected() == {"a": False})


async def test_removed_node_is_notified_when_it_reconnects(net):
    """RC-47, RC-51: a stale volume returns after a scale-down."""
    a = await net.start("a")
    a.recorder.is_removed = lambda node_id: node_id == "b"
    b = await net.start("b")
    b.set_peers({"a": (a.address,)})
    await net.until(lambda: b.recorder.removed)
    assert b.connected() == {"a": False}


async def test_connected_node_is_notified_of_its_removal(net):
    a, b = await net.pair()
    a.recorder.is_removed = lambda node_id: node_id == "b"
    await net.until(lambda: b.recorder.removed)


async def test_node_without_a_cluster_accepts_a_removal_from_any_cluster(net):
    """It was admitted and removed before it learned of either. It has no data and can start over."""
    b = await net.start("b", "")
    a = await net.start("a", "c")
    a.recorder.is_removed = lambda node_id: node_id == "b"
    b.set_peers({"a": (a.address,)})
    await net.until(lambda: b.recorder.removed)


async def test_removal_by_another_cluster_is_ignored(net, raw):
    """A member trusts only its own cluster to report its removal."""
    b = await net.start("b", "d")
    a = await net.start("a", "c")
    a.recorder.is_removed = lambda node_id: True
    b.set_peers({"a": (a.address,)})
    await net.until(lambda: b.metrics.refused)
    assert b.recorder.removed == 0
    stranger = await raw(b.port)
    await stranger.greet(net.hello("x", ""))
    stranger.send(framing.REFUSED, RejectReason.REMOVED.value, "go away", "other")
    await net.until(lambda: b.metrics.refused > 1)
    assert b.recorder.removed == 0


async def test_removed_node_of_a_replaced_cluster_may_still_query(net):
    """RC-76: a recovered cluster removes the lost servers, which must learn that they were replaced."""
    old = await net.start(hello=net.hello("old", "c"))
    new = await net.start(hello=net.hello("new", "c+1"))
    new.recorder.is_removed = lambda node_id: node_id == "old"
    await old.dialer.dial([parse_address(new.address)], Lane.ASK, "")
    (accepted,) = new._connections
    new._watch(accepted)
    assert accepted.is_open


async def test_request_fails_if_the_connection_closes_right_after_the_handshake(net, monkeypatch):
    """A request that never completed would stop the search for a second cluster for good (RC-76)."""
    a, b = await net.start("a"), await net.start("b")
    dial, errors = a.dialer.dial, []

    async def dial_until_closed(*arguments):
        connection = await dial(*arguments)
        (accepted,) = b._connections
        accepted.close("stopping")
        await connection.closed
        return connection

    monkeypatch.setattr(a.dialer, "dial", dial_until_closed)
    a.request_address(b.address, "pod", None, HANG_S, lambda _, error: errors.append(error))
    await net.until(lambda: errors)
    assert [(type(error), error.took_effect) for error in errors] == [(PeerUnreachable, "no")]


async def test_older_process_of_the_same_node_is_rejected(net, raw):
    """RC-52, RC-54: a force-deleted pod that is still running, or a volume that was rolled back."""
    a = await net.start("a")
    old, new = await raw(a.port), await raw(a.port)
    assert (await old.greet(net.hello("b", boot=1)))[0] == framing.HELLO
    assert (await new.greet(net.hello("b", boot=2)))[0] == framing.HELLO
    assert await old.read() is None, "the old one's connection is closed"
    again = await raw(a.port)
    rejection = await again.greet(net.hello("b", boot=1))
    assert rejection[:2] == (framing.REFUSED, "old boot")
    assert a.metrics.identity_conflicts == 1


async def test_process_that_a_copy_has_displaced_is_reported(net, raw, monkeypatch):
    """RC-52: the copy of a running node looks like a restart, until the original reconnects."""
    a = await net.start("a")
    original, copy = await raw(a.port), await raw(a.port)
    await original.greet(net.hello("b", boot=1, address="here:1"))
    await copy.greet(net.hello("b", boot=2, address="there:1"))
    assert await original.read() is None
    assert a.metrics.identity_conflicts == 0
    monkeypatch.setattr(a.recorder, "is_rolled_back", lambda hello: hello.boot < 2)
    again = await raw(a.port)
    with capture_logs() as logs:
        rejection = await again.greet(net.hello("b", boot=1, address="here:1"))
    assert rejection[:2] == (framing.REFUSED, "rolled back")
    assert a.metrics.identity_conflicts == 1
    assert [entry["event"] for entry in logs] == ["peer_refused", "identity_conflict_seen"]


@pytest.mark.parametrize("is_member", [False, True])
async def test_delayed_handshake_of_an_exited_process_is_not_a_conflict(
    net, raw, monkeypatch, is_member
):
    """The node has restarted while its last handshake was delayed by a partition or a paused peer."""
    a = await net.start("a")
    await (await raw(a.port)).greet(net.hello("b", boot=2))
    monkeypatch.setattr(a.recorder, "is_rolled_back", lambda hello: is_member and hello.boot < 2)
    with capture_logs() as logs:
        with socket.create_connection(("127.0.0.1", a.port)) as exited:  # the loop does not run
            exited.sendall(pack_frame(hello_frame(net.hello("b", boot=1), Lane.FAST, "")))
        await net.until(lambda: a.metrics.refused)
    assert a.metrics.identity_conflicts == 0
    assert [entry["event"] for entry in logs] == ["peer_refused"]


async def test_one_identity_at_two_addresses_is_reported(net, raw):
    """RC-52: a cloned volume."""
    a = await net.start("a")
    first, second = await raw(a.port), await raw(a.port)
    await first.greet(net.hello("b", address="here:1"))
    with capture_logs() as logs:
        rejection = await second.greet(net.hello("b", address="there:1"))
    assert rejection[:2] == (framing.REFUSED, "duplicate")
    assert a.metrics.identity_conflicts == 1
    assert [entry["event"] for entry in logs] == ["identity_conflict_seen"]


async def test_own_node_id_at_another_address_is_reported(net):
    a = await net.start("a")
    clone = await net.start(hello=net.hello("a", boot=2))
    _, error = await net.request_address(clone, a.address)
    assert error is not None
    assert a.metrics.identity_conflicts == 1
    _, error = await net.request_address(a, clone.address)
    assert "this process is boot 2" in str(error)


async def test_dialer_that_expects_another_node_is_rejected(net, raw):
    a = await net.start("a")
    peer = await raw(a.port)
    rejection = await peer.greet(net.hello("b"), expected="x")
    assert rejection[:2] == (framing.REFUSED, "identity")


@pytest.mark.parametrize(
    "frames",
    [
        [(framing.RAFT, (99,))],
        [(framing.RAFT, (7, "b", "x", 1, 0, 1))],  # wrong receiver
        [(framing.RAFT, (7, "x", "a", 1, 0, 1))],  # the sender differs from the HELLO
        [(framing.REQUEST, 1, "m", None)],  # a request on the fast lane
        [(framing.ANSWER, 1, None)],  # a response without a request
        [(framing.SNAPSHOT_BEGIN, 1, 1, 1, b"{}")],
        [(99,)],
        [(framing.HELLO, "other")],
    ],
)
async def test_protocol_violation_closes_only_that_connection(net, raw, frames):
    a = await net.start("a")
    peer = await raw(a.port)
    await peer.greet(net.hello("b"))
    with capture_logs() as logs:
        for frame in frames:
            peer.send(*frame)
        assert await peer.read() is None
    assert a.metrics.protocol_errors == 1
    assert [entry["event"] for entry in logs] == ["protocol_violated"]
    assert a.recorder.messages == []


@pytest.mark.parametrize(
    "frame",
    [
        (framing.REQUEST, 1, "m"),
        (framing.REQUEST, "1", "m", None),
        (framing.REQUEST, 1, "m" * 65, None),
        (framing.REQUEST, 1, b"m", None),
        (framing.FAILURE, 1, "x"),
    ],
)
async def test_malformed_request_closes_the_connection(net, raw, frame):
    a = await net.start("a")
    peer = await raw(a.port)
    await peer.greet(net.hello("b"), Lane.BULK)
    peer.send(*frame)
    assert await peer.read() is None
    assert a.metrics.protocol_errors == 1


async def test_hello_that_switches_to_another_cluster_is_rejected(net, raw):
    """A repeated HELLO is checked like the first one."""
    a = await net.start("a")
    peer = await raw(a.port)
    await peer.greet(net.hello("b", ""))
    assert (await peer.greet(net.hello("b", "d")))[:2] == (framing.REFUSED, "cluster")
    assert await peer.read() is None


async def test_identity_cannot_change_on_an_open_connection(net, raw):
    a = await net.start("a")
    peer = await raw(a.port)
    await peer.greet(net.hello("b"))
    await peer.greet(net.hello("x"))
    await net.until(lambda: a.metrics.protocol_errors)


async def test_random_bytes_are_dropped_with_one_line_in_the_log(net):
    """Port scanners and misdirected HTTP clients cause no crash, no log flood and no leak."""
    a = await net.start("a")
    blobs = [
        b"GET / HTTP/1.1\r\n\r\n",
        bytes(100),
        b"\xff" * 100,
        random.Random(1).randbytes(64),
        b"\0\0\0\x02\x91\x07",
    ]
    with capture_logs() as logs:
        for number in range(50):
            reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
            writer.write(blobs[number % len(blobs)])
            writer.write_eof()
            assert await reader.read() == b"", "an unknown client must get no data"
            writer.close()
            await writer.wait_closed()
    await net.until(lambda: not a._connections and not a._strangers)
    assert len([entry for entry in logs if entry["event"] == "protocol_violated"]) == 1
    assert a.metrics.protocol_errors + a.metrics.strangers_dropped > 0
    assert a.recorder.hellos == []


async def test_large_frame_is_rejected_before_the_handshake(net):
    """Frames of 8 MiB are allowed only after the handshake."""
    a = await net.start("a")
    reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
    writer.write((framing.HELLO_BYTES_MAX + 1).to_bytes(4, "big"))
    assert await reader.read() == b""
    writer.close()


@pytest.mark.slow
async def test_a_flood_of_bad_connections_does_not_grow_memory(net):
    a = await net.start("a")

    async def bad():
        _, writer = await asyncio.open_connection("127.0.0.1", a.port)
        writer.write(b"\x00\x00\x0f\xff" + random.Random(2).randbytes(2000))
        writer.close()
        try:
            await writer.wait_closed()
        except ConnectionError:
            return

    for _ in range(30):
        await bad()
    gc.collect()
    tracemalloc.start()
    before, _ = tracemalloc.get_traced_memory()
    for _ in range(200):
        await bad()
    await net.until(lambda: not a._connections)
    gc.collect()
    after, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert after - before < 300_000


async def test_silent_connections_time_out(net, raw):
    a = await net.start("a", settings=TransportSettings(greet_timeout_s=0.1, sweep_s=0.02))
    peer = await raw(a.port)
    assert await peer.read() is None
    assert a.metrics.strangers_dropped == 1


async def test_silent_connections_do_not_displace_peers(net):
    """The oldest connection without a handshake is closed, and established ones stay open."""
    settings = TransportSettings(strangers_max=3, greet_timeout_s=30)
    a = await net.start("a", settings=settings)
    idle = [socket.create_connection(("127.0.0.1", a.port)) for _ in range(10)]
    await net.until(lambda: a.metrics.accepted == 10)
    b = await net.start("b")
    b.set_peers({"a": (a.address,)})
    await net.until(lambda: b.connected() == {"a": True})
    assert len(a._strangers) <= 3
    for sock in idle:
        sock.close()


async def test_number_of_connections_is_limited(net):
    settings = TransportSettings(accepted_max=5, greet_timeout_s=30)
    a = await net.start("a", settings=settings)
    idle = [socket.create_connection(("127.0.0.1", a.port)) for _ in range(10)]
    try:
        # A dropped connection is counted immediately but closed one loop iteration later.
        await net.until(lambda: a.metrics.strangers_dropped >= 5 and a._accepted <= 5)
    finally:
        for sock in idle:
            sock.close()


async def test_too_many_pending_requests_get_overloaded(net, raw):
    """RC-67: the peer may have timed out on the earlier requests, so it keeps its connection."""
    a = await net.start("a", settings=TransportSettings(requests_max=3))
    a.recorder.hold = True
    peer = await raw(a.port)
    await peer.greet(net.hello("b"), Lane.BULK)
    for number in range(4):
        peer.send(framing.REQUEST, number, "m", None)
    kind, number, name, _, took_effect, _ = await peer.read()
    assert (kind, number, name, took_effect) == (framing.FAILURE, 3, "Overloaded", "no")
    assert len(a.recorder.held) == 3
    a.recorder.held[0][0]("done")
    assert (await peer.read())[:2] == (framing.ANSWER, 0)
    peer.send(framing.REQUEST, 4, "m", None)
    await net.until(lambda: len(a.recorder.held) == 4)


async def test_removal_is_ignored_on_an_incoming_connection(net, raw):
    """The cluster id is not a secret, so only peers that this node dialed are trusted."""
    a = await net.start("a")
    peer = await raw(a.port)
    await peer.greet(net.hello("b"))
    peer.send(framing.REFUSED, RejectReason.REMOVED.value, "go away", "c")
    assert await peer.read() is None
    assert a.recorder.removed == 0


async def test_cluster_id_set_during_a_dial_is_announced_immediately(net):
    """Otherwise the peer would ignore this node's Raft messages for the life of the connection."""
    a = await net.start("a", "")
    announced = []
    response = asyncio.Event()

    async def serve(reader, writer):
        peer = RawPeer(reader, writer)
        lane = Lane((frame := await peer.read())[2])
        announced.append((lane, frame[5]))
        await response.wait()
        writer.write(pack_frame(hello_frame(net.hello("b", "c"), lane)))
        frame = await peer.read()
        announced.append((lane, frame[5]))
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    a.set_peers({"b": (f"127.0.0.1:{server.sockets[0].getsockname()[1]}",)})
    await net.until(lambda: len(announced) == 2)
    a.hello = a.hello._replace(cluster_id="c")
    response.set()
    await net.until(lambda: len(announced) >= 4)
    assert set(announced[:2]) == {(Lane.FAST, ""), (Lane.BULK, "")}
    assert set(announced[2:4]) == {(Lane.FAST, "c"), (Lane.BULK, "c")}
    a.set_peers({})
    server.close()
    await net.until(lambda: not a._connections)


async def test_connections_that_break_immediately_do_not_cause_a_reconnect_loop(net):
    """An incoming connection resets the backoff, but only at a limited rate."""
    settings = TransportSettings(backoff_min_s=0.01, backoff_max_s=1.0)
    a, b = await net.start("a", settings=settings), await net.start("b", settings=settings)

    def refuse(sender, messages):
        raise RemoteProtocolError("incompatible")

    for node in (a, b):  # every Raft message is a violation, as with an incompatible build
        node.recorder.on_messages = refuse
    net.connect(a, b)
    loop = asyncio.get_running_loop()
    stop_at = loop.time() + 0.5
    while loop.time() < stop_at:
        for node, to in ((a, "b"), (b, "a")):
            node.send(to, [beat(node.node_id, to)])
        await asyncio.sleep(0.001)
    assert a.metrics.accepted + b.metrics.accepted < 100
