"""TLS between nodes, over real sockets with generated certificates."""

import asyncio
import contextlib
import random
import ssl
from dataclasses import replace
from functools import partial

import pytest
import uvloop
from structlog.testing import capture_logs

from kvnode.common.tls.contexts import TlsFiles, build
from kvnode.server.core.raft.messages import AppendEntries, Heartbeat
from kvnode.server.core.raft.types import (
    ZERO,
    Entry,
    EntryKind,
    LogId,
    Member,
    Membership,
    SnapshotMeta,
)
from kvnode.server.replication.transport import framing
from kvnode.server.replication.transport.framing import pack_frame
from kvnode.server.replication.transport.handshake import Lane, hello_frame, parse_refused
from kvnode.server.replication.transport.peer_tls import PeerTls
from kvnode.server.replication.transport.secret import parse_secrets
from kvnode.server.replication.transport.tcp import TcpTransport
from tests.support.certificates import Files
from tests.support.transports import QUICK

pytestmark = pytest.mark.slow

LONG_TIMEOUTS = replace(QUICK, greet_timeout_s=5.0, connect_timeout_s=5.0)
"""On a busy machine, an early timeout would otherwise suppress other log lines for ten seconds."""
SERVICE = "*.kvnode.test.svc.cluster.local"


@pytest.fixture
def net(net):
    net.start = partial(net.start, settings=LONG_TIMEOUTS)
    return net


def contexts(files, **kwargs):
    return build(TlsFiles(cert=files.cert, key=files.key, ca=files.ca, **kwargs))


def tls(files, **kwargs) -> PeerTls:
    made = contexts(files)
    return PeerTls(lambda: made, **kwargs)


@pytest.fixture
def node_files(tmp_path):
    def make(name="node", **kwargs):
        files = Files(tmp_path / name)
        files.issue(**kwargs)
        return files

    return make


async def rejections(net, *nodes, seconds=5.0):
    await net.until(lambda: any(n.metrics.tls_refused for n in nodes), seconds)


async def never_connected(net, a, b, logs, text):
    """Check that the nodes do not connect and that a log line contains ``text``."""
    await net.until(lambda: text in str(logs))
    assert a.connected() in ({}, {b.node_id: False})
    assert b.connected() in ({}, {a.node_id: False})
    assert not a.recorder.hellos
    assert not b.recorder.hellos


async def test_messages_and_requests_use_tls(net, node_files):
    a, b = await net.pair(tls=tls(node_files()))
    entries = tuple(Entry(n, 1, EntryKind.COMMAND, bytes(1000)) for n in range(1, 2001))
    message = AppendEntries("a", "b", 1, ZERO, entries, 0)
    a.send("b", [Heartbeat("a", "b", 1, 0, 0), message])
    await net.until(lambda: len(b.recorder.messages) == 2)
    assert message in [m for _, m in b.recorder.messages]
    assert await net.request(a, "b", "m", 5) == (("m", 5), None)
    value, error = await net.request_address(a, b.address, 7)
    assert error is None
    assert value[1] == ("m", 7)
    connections = list(a._connections)
    assert {c._transport.get_extra_info("ssl_object").version() for c in connections} == {"TLSv1.3"}


async def test_older_process_is_an_identity_conflict_over_tls(net, node_files):
    shared = tls(node_files())
    a = await net.start("a", tls=shared)
    for boot in (2, 1):
        process = await net.start(hello=net.hello("b", boot=boot), tls=shared)
        await net.request_address(process, a.address)
    assert a.metrics.identity_conflicts == 1


async def test_a_snapshot_goes_over_tls(net, node_files):
    a, b = await net.pair(tls=tls(node_files()))
    membership = Membership(voters=frozenset({"a"}), members=(Member("a", "n", "h:1"),))
    chunks = [random.Random(i).randbytes(300_000) for i in range(8)]
    left = list(chunks)
    finished = asyncio.get_running_loop().create_future()
    a.send_snapshot(
        "b",
        1,
        SnapshotMeta(LogId(5, 1), membership),
        lambda done: asyncio.get_running_loop().call_soon(done, left.pop(0) if left else b"", None),
        finished.set_result,
    )
    assert await finished is None
    assert b"".join(b.recorder.chunks) == b"".join(chunks)


async def test_plaintext_peer_gets_a_plaintext_rejection_that_is_logged_once(net, node_files):
    with capture_logs() as logs:
        a = await net.start("a", tls=tls(node_files()))
        b = await net.start("b")
        b.set_peers({"a": (a.address,)})
        await net.until(lambda: a.metrics.tls_refused >= 3)
        assert b.connected() == {"a": False}
    theirs = [entry for entry in logs if entry["event"] == "peer_tls_refused"]
    assert len(theirs) == 1, "once for each peer and interval"
    assert theirs[0]["plain"] is True
    assert "--tls-cert-file" in theirs[0]["why"]
    ours = [entry for entry in logs if entry["event"] == "refused_by_peer"]
    assert len(ours) == 1
    assert "--tls-cert-file" in ours[0]["reason"], "the misconfigured node must log it too"
    assert not a.recorder.hellos


async def test_listener_without_tls_logs_that_its_peer_uses_tls(net, node_files):
    with capture_logs() as logs:
        a = await net.start("a", tls=tls(node_files()))
        b = await net.start("b")
        a.set_peers({"b": (b.address,)})
        await never_connected(net, a, b, logs, "the peer uses TLS")
        await never_connected(net, a, b, logs, "peer_unreachable")


async def test_foreign_ca_is_rejected_at_both_ends(net, node_files):
    a = await net.start("a", tls=tls(node_files("a")))
    with capture_logs() as logs:
        b = await net.start("b", tls=tls(node_files("b", authority="second")))
        net.connect(a, b)
        await never_connected(net, a, b, logs, "it must chain to a CA in --tls-ca-file")


async def test_trust_must_be_mutual(net, node_files):
    """The CA file of b contains both CAs, but that of a contains only its own."""
    a = await net.start("a", tls=tls(node_files("a")))
    with capture_logs() as logs:
        b = await net.start(
            "b", tls=tls(node_files("b", authority="second", trust=("first", "second")))
        )
        b.set_peers({"a": (a.address,)})
        await never_connected(net, a, b, logs, "its certificate was rejected")
        await never_connected(net, a, b, logs, "see its log for why it rejected")


async def test_expired_certificate_is_rejected(net, node_files):
    a = await net.start("a", tls=tls(node_files("a")))
    with capture_logs() as logs:
        b = await net.start("b", tls=tls(node_files("b", days=-1)))
        net.connect(a, b)
        await never_connected(net, a, b, logs, "certificate has expired")


async def test_certificate_must_match_the_dialed_name(net, node_files):
    a = await net.start("a", tls=tls(node_files("a")))
    with capture_logs() as logs:
        b = await net.start("b", tls=tls(node_files("b", hosts=("other.example",))))
        a.set_peers({"b": (b.address,)})
        await never_connected(net, a, b, logs, "its certificate is not for 127.0.0.1")


async def test_dialer_certificate_must_match_its_advertised_host(net, node_files):
    """The certificate is signed by the CA and valid for clients, but names a different host."""
    a = await net.start("a", tls=tls(node_files("a")))
    with capture_logs() as logs:
        b = await net.start("b", tls=tls(node_files("b", hosts=("other.example",))))
        b.set_peers({"a": (a.address,)})
        await never_connected(net, a, b, logs, "the certificate is for other.example, not for 127")
        await never_connected(net, a, b, logs, "refused_by_peer")
    assert a.metrics.tls_refused


async def test_client_certificate_of_the_same_ca_is_rejected(net, node_files, tmp_path):
    """The extended key usage of RFC 5280 does not distinguish it from a node, but the name does."""
    a = await net.start("a", tls=tls(node_files("a")))
    files = node_files("client", server=False, hosts=("someone@example".replace("@", "."),))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_cert_chain(files.cert, files.key)
    context.load_verify_locations(files.ca)
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", a.port, ssl=context, server_hostname="localhost"
    )
    writer.write(pack_frame(hello_frame(net.hello("b", address="127.0.0.1:9"), Lane.BULK)))
    length = int.from_bytes(await reader.readexactly(4), "big")
    rejected = parse_refused(framing.unpack_frame(await reader.readexactly(length)))
    assert rejected.refusal is not None
    assert rejected.refusal.value == "certificate"
    assert not a.recorder.hellos
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()


async def test_server_name_replaces_the_address_check(net, node_files):
    """Pods behind a headless Service can share one wildcard or one name."""
    made = tls(node_files(hosts=(SERVICE,)), server_name="node.kvnode.test.svc.cluster.local")
    await net.pair(tls=made)


async def test_certificate_is_checked_against_the_name_and_not_the_resolved_address(
    net, node_files
):
    """A pod's fully qualified name resolves to an IP address and matches a wildcard."""

    async def resolve(address):
        return [address._replace(host="127.0.0.1")]

    made = tls(node_files(hosts=(SERVICE,)))
    nodes = []
    for name in "ab":
        node = await net.start(
            hello=net.hello(name, address=f"{name}.kvnode.test.svc.cluster.local:0"),
            tls=made,
            resolve=resolve,
        )
        nodes.append(node)
    net.connect(*nodes)
    await net.until(lambda: all(all(node.connected().values()) for node in nodes))


async def test_new_certificate_applies_to_new_connections_only(net, node_files):
    """The CA is rotated with a phase in which both are trusted, and no connection is closed."""
    files = node_files("a")
    current = {"a": contexts(files), "b": contexts(files)}
    a = await net.start("a", tls=PeerTls(lambda: current["a"]))
    b = await net.start("b", tls=PeerTls(lambda: current["b"]))
    net.connect(a, b)
    everyone = partial(lambda: a.connected() == {"b": True} and b.connected() == {"a": True})
    await net.until(everyone)
    standing = set(a._connections)
    both = node_files("both", trust=("first", "second"))
    new = node_files("new", authority="second", trust=("first", "second"))
    only = node_files("only", authority="second")
    for step in (both, new, only):
        for name in "ab":
            current[name] = contexts(step)
            assert standing <= set(a._connections), "existing connections must stay open"
            _, error = await net.request_address(a, b.address)
            assert error is None, step.directory.name
            _, error = await net.request_address(b, a.address)
            assert error is None, step.directory.name


async def test_tls_can_be_enabled_node_by_node(net, node_files):
    """``prefer`` uses plaintext with peers that have no certificate yet, and TLS with the others."""
    made = tls(node_files(), required=False)
    a, b = await net.start("a", tls=made), await net.start("b")
    net.connect(a, b)
    await net.until(lambda: a.connected() == {"b": True} and b.connected() == {"a": True})
    c = await net.start("c", tls=made)
    d = await net.start("d", tls=tls(node_files()))
    net.connect(a, c, d)
    await net.until(lambda: all(all(node.connected().values()) for node in (a, c, d)))
    await net.until(lambda: len(d._connections) == 8)
    assert all(c._transport.get_extra_info("ssl_object") for c in d._connections)


@pytest.mark.integration
async def test_idle_and_broken_handshakes_are_limited(net, node_files):
    settings = replace(QUICK, handshakes_max=4, greet_timeout_s=3.0)
    a = await net.start("a", tls=tls(node_files()), settings=settings)
    idle = [await asyncio.open_connection("127.0.0.1", a.port) for _ in range(12)]
    await net.until(lambda: a._listener.waiting == 4)
    await net.until(lambda: a._listener.waiting == 0)  # the handshakes time out
    assert a.metrics.tls_refused == 4, "evicted handshakes are not rejections"
    reader, writer = idle[-1]
    assert await reader.read() == b""
    ends = []
    for record in (b"\x16\x03\x01\x02\x00\x01half a record", b"\x16\x03\x01\x00\x07rubbish"):
        again, half = await asyncio.open_connection("127.0.0.1", a.port)
        half.write(record)
        half.write_eof()
        await again.read()
        ends.append((again, half))
    await net.until(lambda: a.metrics.tls_refused == 5)
    await net.until(lambda: a._listener.waiting == 0)
    assert a.metrics.tls_refused == 5, "a client's disconnect is not a rejection"
    b = await net.start("b", tls=tls(node_files()))
    net.connect(a, b)
    await net.until(lambda: a.connected() == {"b": True})
    for _, writer in [*idle, *ends]:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


@pytest.mark.parametrize(
    ("closes", "reason"), [(False, "handshake timed out"), (True, "during the TLS handshake")]
)
async def test_dialer_reports_and_closes_an_unfinished_handshake(net, node_files, closes, reason):
    closed = asyncio.Event()

    async def serve(reader, writer):
        await reader.read(1)
        if closes:
            writer.write_eof()
        with contextlib.suppress(ConnectionResetError):
            await reader.read()
        writer.close()
        closed.set()

    a = await net.start("a", tls=tls(node_files()))
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        _, error = await net.request_address(a, f"127.0.0.1:{port}", timeout_s=60.0)
        assert reason in str(error)
        await net.until(closed.is_set)


async def test_tcp_probe_without_data_is_ignored(net, node_files):
    with capture_logs() as logs:
        a = await net.start("a", tls=tls(node_files()))
        for _ in range(3):
            _, writer = await asyncio.open_connection("127.0.0.1", a.port)
            writer.close()
            await writer.wait_closed()
        _, error = await net.request_address(a, a.address)
        assert error is None
    assert a.metrics.tls_refused == 0
    assert logs == []


def test_tls_and_secret_on_uvloop(net_tools, node_files):
    made, secrets = tls(node_files()), parse_secrets("uvloop-0123456789", "test")

    async def scenario():
        nodes = []
        for name in "ab":
            node = TcpTransport(
                net_tools.hello(name),
                rng=random.Random(1),
                settings=net_tools.settings,
                tls=made,
                secrets=lambda: secrets,
            )
            node.attach(net_tools.Recorder())
            await node.start()
            nodes.append(node)
        a, b = nodes
        a.set_peers({"b": (b.hello.address,)})
        await net_tools.until(lambda: a.connected() == {"b": True})
        assert await net_tools.request(a, "b", "m", 5) == (("m", 5), None)
        before = b.metrics.tls_refused
        _, writer = await asyncio.open_connection("127.0.0.1", b.port)
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        await net_tools.until(lambda: b.metrics.tls_refused > before)
        writer.close()
        await b.close()
        await net_tools.until(lambda: a.connected() == {"b": False})
        await a.close()

    uvloop.run(scenario())


async def test_both_ends_report_a_corrupt_record_as_a_tls_error(net, node_files):
    a, b = await net.pair(tls=tls(node_files()))
    closed = [connection.closed for connection in (*a._connections, *b._connections)]
    next(iter(a._connections))._transport.socket_transport.write(
        b"\x17\x03\x03\x00\x20" + b"x" * 32
    )
    await net.until(lambda: sum(end.done() and "[SSL:" in end.result() for end in closed) == 2)
