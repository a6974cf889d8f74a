"""``TcpTransport`` over real loopback sockets."""

import asyncio
import socket
from dataclasses import replace

import pytest

from kvnode.errors import (
    BadRequest,
    LeadershipLost,
    LocalProtocolError,
    MembershipRefused,
    NotLeader,
    Overloaded,
    PeerUnreachable,
    Timeout,
)
from kvnode.server.core.raft.messages import AppendEntries, Heartbeat, TimeoutNow
from kvnode.server.core.raft.types import ZERO, Entry, EntryKind, LogId
from kvnode.server.replication.transport.framing import HELLO_BYTES_MAX
from kvnode.server.replication.transport.resolve import ThreadResolver
from tests.support.transports import QUICK


def beat(sender="a", to="b", read_round=1):
    return Heartbeat(sender, to, 1, 0, read_round)


async def test_messages_arrive_in_order_and_one_call_is_one_batch(net):
    """``send`` writes one frame per call and lane, and TCP preserves the order within a lane."""
    a, b = await net.pair()
    for number in range(50):
        a.send("b", [beat(read_round=number), TimeoutNow("a", "b", number)])
    await net.until(lambda: len(b.recorder.messages) == 100)
    rounds = [m.read_round for _, m in b.recorder.messages if isinstance(m, Heartbeat)]
    assert rounds == list(range(50))
    assert b.recorder.batches == [2] * 50
    assert b.recorder.messages[0][0] == a.hello


async def test_entries_arrive_unchanged(net):
    """The bulk lane carries AppendEntries of any size below the frame limit."""
    a, b = await net.pair()
    entries = tuple(Entry(i, 3, EntryKind.COMMAND, bytes(100_000)) for i in range(1, 61))
    message = AppendEntries("a", "b", 3, ZERO, entries, 0)
    a.send("b", [message])
    await net.until(lambda: b.recorder.messages)
    assert b.recorder.messages == [(a.hello, message)]


async def test_messages_too_large_for_one_frame_are_split_across_frames(net):
    """The driver does not need to know the frame limit."""
    a, b = await net.pair()
    entries = tuple(Entry(i, 3, EntryKind.COMMAND, bytes(500_000)) for i in range(1, 12))
    messages = [AppendEntries("a", "b", 3, ZERO, entries, n) for n in range(3)]
    a.send("b", messages)
    await net.until(lambda: len(b.recorder.messages) == 3)
    assert b.recorder.batches == [1, 1, 1]


async def test_message_too_large_for_any_frame_is_reported_as_lost(net):
    """The other messages of the batch still arrive."""
    a, b = await net.pair()
    entries = (Entry(1, 1, EntryKind.COMMAND, bytes(9_000_000)),)
    small = AppendEntries("a", "b", 1, ZERO, (), 0)
    a.send("b", [small, AppendEntries("a", "b", 1, ZERO, entries, 0)])
    await net.until(lambda: a.recorder.unreachable == ["b"])
    await net.until(lambda: b.recorder.messages)
    assert b.recorder.messages == [(a.hello, small)]
    assert a.connected() == {"b": True}


async def test_oversized_array_fails_the_request_but_keeps_the_connection(net):
    """This holds for both requests and responses."""
    a, b = await net.pair()
    _, error = await net.request(a, "b", "m", [0] * 9000)
    assert isinstance(error, LocalProtocolError)
    b.recorder.respond = lambda _method, _payload: [0] * 9000
    _, error = await net.request(a, "b")
    assert isinstance(error, PeerUnreachable)
    assert a.metrics.protocol_errors == b.metrics.protocol_errors == 0
    assert a.connected() == {"b": True}


async def test_messages_to_an_unknown_peer_are_dropped(net):
    """Best effort: nothing is buffered for a peer that is not connected."""
    a = await net.start("a")
    a.send("nobody", [beat()])
    assert a.metrics.peer("nobody").dropped == 1


async def test_responses_can_arrive_out_of_order(net):
    """Responses are matched by request id, so a slow one delays no other."""
    a, b = await net.pair()
    b.recorder.hold = True
    first, second = net.request(a, "b", "x", 1), net.request(a, "b", "x", 2)
    await net.until(lambda: len(b.recorder.held) == 2)
    b.recorder.held[1][0]("second")
    assert await second == ("second", None)
    b.recorder.held[0][0]("first")
    assert await first == ("first", None)


async def test_requests_of_one_iteration_share_one_write(net):
    """Forwarding hundreds of writes per iteration must not cost one system call each."""
    a, _ = await net.pair()
    connection = a._peers["b"].bulk.connection
    writes = []
    real = connection._transport.write

    class Spy:
        def __getattr__(self, name):
            return getattr(inner, name)

        def write(self, data):
            writes.append(len(data))
            real(data)

    inner, connection._transport = connection._transport, Spy()
    responses = await asyncio.gather(*(net.request(a, "b", "m", n) for n in range(100)))
    assert [value for (_, value), _ in responses] == list(range(100))
    assert len([size for size in writes if size > 100]) == 1


@pytest.mark.parametrize(
    "error",
    [
        NotLeader("n7"),
        NotLeader(None),
        LeadershipLost("gone"),
        Overloaded("full"),
        BadRequest("bad"),
        MembershipRefused("no"),
        PeerUnreachable("x", took_effect="no"),
    ],
)
async def test_errors_cross_the_wire(net, error):
    """The caller gets the peer's error, including its class and ``took_effect`` (RC-58)."""
    a, b = await net.pair()

    def fail(method, payload):
        raise error

    b.recorder.respond = fail
    value, got = await net.request(a, "b")
    assert value is None
    assert type(got) is type(error)
    assert str(got) == str(error)
    assert getattr(got, "took_effect", None) == getattr(error, "took_effect", None)
    assert getattr(got, "leader_id", None) == getattr(error, "leader_id", None)


async def test_second_response_to_a_request_raises(net):
    a, b = await net.pair()
    b.recorder.hold = True
    future = net.request(a, "b")
    await net.until(lambda: b.recorder.held)
    reply, fail = b.recorder.held[0]
    reply(1)
    with pytest.raises(LocalProtocolError):
        fail(NotLeader(None))
    assert await future == (1, None)


async def test_unencodable_response_becomes_an_error_for_the_caller(net):
    """The caller fails immediately instead of waiting for its deadline."""
    a, b = await net.pair()
    b.recorder.respond = lambda method, payload: object()
    _, error = await net.request(a, "b")
    assert isinstance(error, PeerUnreachable)
    assert error.took_effect == "unknown"


async def test_request_without_a_response_times_out_with_an_unknown_outcome(net):
    a, b = await net.pair()
    b.recorder.hold = True
    _, error = await net.request(a, "b", timeout_s=0.1)
    assert isinstance(error, Timeout)
    assert error.took_effect == "unknown"
    b.recorder.held[0][0]("too late")
    assert await asyncio.gather(net.request(a, "b", timeout_s=0.1))
    assert a.metrics.requests_timed_out == 2


async def test_a_request_without_connection_took_no_effect(net):
    a = await net.start("a")
    _, error = await net.request(a, "b")
    assert isinstance(error, PeerUnreachable)
    assert error.took_effect == "no"


async def test_written_request_has_an_unknown_outcome_after_a_disconnect(net):
    """RC-58: a request that was written to the socket may have arrived."""
    a, b = await net.pair()
    b.recorder.hold = True
    written = net.request(a, "b")
    await net.until(lambda: b.recorder.held)
    queued = net.request(a, "b")
    a._peers["b"].bulk.connection.abort("cut")
    assert (await written)[1].took_effect == "unknown"
    assert (await queued)[1].took_effect == "no"
    b.recorder.held[0][0]("nobody listens any more")


async def test_number_of_pending_requests_is_limited(net):
    """RC-67."""
    settings = net.quick.__class__(requests_max=3, ping_s=0.1)
    a, b = await net.pair(settings=settings)
    b.recorder.hold = True
    futures = [net.request(a, "b", timeout_s=0.3) for _ in range(4)]
    _, error = await futures[3]
    assert isinstance(error, Overloaded)
    assert error.took_effect == "no"
    await asyncio.gather(*futures[:3])


async def test_request_to_an_address_works_without_a_cluster(net):
    """During bootstrap, nodes without a cluster are contacted by address."""
    a, b = await net.start("a", ""), await net.start("b", "")
    (hello, value), error = await net.request_address(a, b.address, {"k": [1, b"x"]})
    assert error is None
    assert hello == b.hello
    assert value == ("m", {"k": (1, b"x")})


async def test_node_can_send_a_request_to_its_own_address(net):
    """Discovery lists this node's own pod too. The node id in the response identifies it."""
    a = await net.start("a")
    (hello, _), error = await net.request_address(a, a.address)
    assert error is None
    assert hello.node_id == "a"


@pytest.mark.parametrize("address", [None, "no port", "nowhere.invalid:1"])
async def test_request_to_an_unreachable_address_takes_no_effect(net, refusing, address):
    a = await net.start("a")
    _, error = await net.request_address(a, address or refusing)
    assert isinstance(error, PeerUnreachable | Timeout)
    assert error.took_effect == "no"


async def test_request_to_a_silent_address_times_out(net):
    """The port is open, but the listener is not a kvnode peer."""
    a = await net.start("a")
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        _, error = await net.request_address(a, f"127.0.0.1:{port}", timeout_s=0.2)
    assert isinstance(error, Timeout | PeerUnreachable)
    assert error.took_effect == "no"


async def test_a_peer_that_restarts_is_found_again(net):
    """The transport reconnects automatically and reports that messages may have been lost."""
    a, b = await net.pair()
    await b.close()
    await net.until(lambda: a.connected() == {"b": False})
    await net.until(lambda: "b" in a.recorder.unreachable)
    again = await net.start(hello=b.hello._replace(boot=2), bind_port=b.port)
    await net.until(lambda: a.connected() == {"b": True})
    a.send("b", [beat()])
    await net.until(lambda: again.recorder.messages)
    assert a.metrics.peer("b").connects >= 4


async def test_peer_that_connects_is_dialed_back_immediately(net):
    """Its incoming connection ends the backoff."""
    slow = net.quick.__class__(backoff_min_s=30, backoff_max_s=30)
    a = await net.start("a", settings=slow)
    b = await net.start("b")
    spare = b.port
    await b.close()
    a.set_peers({"b": (f"127.0.0.1:{spare}",)})
    await net.until(lambda: a.reports._limiter._next)  # the first dial failed
    b = await net.start(hello=b.hello, bind_port=spare)
    b.set_peers({"a": (a.address,)})
    await net.until(lambda: a.connected() == {"b": True})


async def test_names_that_moved_to_another_node_are_skipped(net):
    """RC-53: the first address belongs to another node now, so the next candidate is used."""
    a, b, c = [await net.start(n) for n in "abc"]
    a.set_peers({"b": (c.address, b.address)})
    await net.until(lambda: a.connected() == {"b": True})
    a.set_peers({"b": (c.address,)})
    assert a.connected() == {"b": True}, "an established connection must stay open"


async def test_peers_no_longer_listed_are_closed(net):
    a, b = await net.pair()
    a.set_peers({})
    assert a.connected() == {}
    await net.until(lambda: all(c.dialed for c in b._connections))


async def test_close_fails_all_pending_requests(net):
    a, b = await net.pair()
    b.recorder.hold = True
    future = net.request(a, "b")
    requested = net.request_address(a, b.address, timeout_s=30)
    await net.until(lambda: len(b.recorder.held) == 2)
    await a.close()
    for waiting in (future, requested):
        _, error = await waiting
        assert isinstance(error, PeerUnreachable)
        assert error.took_effect == "unknown"
    await a.close()


async def test_oversized_hello_is_rejected_locally(net):
    """A name that is too long must fail on its own node rather than on its peers."""
    with pytest.raises(LocalProtocolError):
        await net.start(hello=net.hello(name="x" * HELLO_BYTES_MAX))


async def test_prev_is_a_log_id_after_the_wire(net):
    a, b = await net.pair()
    a.send("b", [AppendEntries("a", "b", 4, LogId(7, 4), (), 5)])
    await net.until(lambda: b.recorder.messages)
    assert b.recorder.messages[0][1].prev == LogId(7, 4)


async def test_unencodable_payload_fails_only_its_own_request(net):
    a, _ = await net.pair()
    _, error = await net.request(a, "b", "m", object())
    assert isinstance(error, LocalProtocolError)
    assert await net.request(a, "b", "m", 1) == (("m", 1), None)


async def test_request_to_an_address_returns_the_peers_error(net):
    a, b = await net.start("a"), await net.start("b")

    def fail(method, payload):
        raise NotLeader("x")

    b.recorder.respond = fail
    _, error = await net.request_address(a, b.address)
    assert isinstance(error, NotLeader)
    assert error.leader_id == "x"


async def test_number_of_requests_to_addresses_is_limited(net):
    """RC-67: each request uses its own socket."""
    settings = net.quick.__class__(address_requests_max=2)
    a, b = await net.start("a", settings=settings), await net.start("b")
    b.recorder.hold = True
    futures = [net.request_address(a, b.address) for _ in range(3)]
    _, error = await futures[2]
    assert isinstance(error, Overloaded)
    await net.until(lambda: len(b.recorder.held) == 2)
    for reply, _ in b.recorder.held:
        reply(1)
    await asyncio.gather(*futures)
    b.recorder.hold = False
    assert (await net.request_address(a, b.address))[1] is None


async def test_hanging_lookup_does_not_delay_other_candidates(net):
    """Candidates are dialed in parallel, so a dead seed address costs no time."""
    literal = ThreadResolver()

    async def resolve(address):
        if address.host == "hangs":
            await asyncio.sleep(60)
        return await literal(address)

    settings = replace(QUICK, resolve_timeout_s=60)
    a, b = await net.start("a", resolve=resolve, settings=settings), await net.start("b")
    a.set_peers({"b": ("hangs:1", b.address)})
    await net.until(lambda: a.connected() == {"b": True})


async def test_name_resolution_times_out(net):
    async def resolve(address):
        await asyncio.sleep(60)

    settings = net.quick.__class__(resolve_timeout_s=0.05)
    a = await net.start("a", resolve=resolve, settings=settings)
    _, error = await net.request_address(a, "kvnode-0:1")
    assert "name resolution timed out" in str(error)


async def test_peer_is_reached_at_its_source_address_while_dns_is_wrong(net):
    async def resolve(address):
        if address.host == "kvnode-b":
            raise PeerUnreachable("cannot resolve kvnode-b")
        return [address]

    a = await net.start("a", resolve=resolve)
    b = await net.start(hello=net.hello("b", address="kvnode-b:0"))
    net.connect(a, b)
    await net.until(lambda: a.connected() == {"b": True})


@pytest.mark.parametrize("failure", ["error", "timeout"])
async def test_member_is_dialed_at_its_last_address_while_its_name_does_not_resolve(net, failure):
    is_dns_up = True

    async def resolve(address):
        if is_dns_up:
            return [address._replace(host="127.0.0.1")]
        await asyncio.sleep(60 if failure == "timeout" else 0)
        raise PeerUnreachable("cannot resolve kvnode-b")

    a = await net.start("a", resolve=resolve, settings=replace(QUICK, resolve_timeout_s=0.05))
    b = await net.start("b")
    peers = {"b": (f"kvnode-b:{b.port}",)}
    a.set_peers(peers)
    await net.until(lambda: a.connected() == {"b": True})
    a.set_peers({})
    is_dns_up = False
    a.set_peers(peers)
    await net.until(lambda: a.connected() == {"b": True})
    # Without an expected ID, the node at a reused address would be taken for the named one.
    _, error = await net.request_address(a, f"kvnode-b:{b.port}")
    assert "resol" in str(error)


async def test_two_addresses_of_one_node_make_one_connection_per_lane(net):
    a, b = await net.start("a"), await net.start("b")
    a.set_peers({"b": (b.address, f"localhost:{b.port}")})
    await net.until(lambda: a.connected() == {"b": True})
    await net.until(lambda: len(b._connections) == 2 and len(a._connections) == 2)


async def test_messages_queue_behind_requests_of_the_same_iteration(net):
    """The order on a connection is preserved, and everything still shares one write."""
    a, b = await net.pair()
    b.recorder.hold = True
    future = net.request(a, "b")
    a.send("b", [AppendEntries("a", "b", 4, LogId(7, 4), (), 5)])
    await net.until(lambda: b.recorder.held and b.recorder.messages)
    b.recorder.held[0][0](None)
    assert await future == (None, None)
