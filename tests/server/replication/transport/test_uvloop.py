"""``TcpTransport`` on uvloop, which production nodes use."""

import asyncio
import random

import uvloop

from kvnode.server.core.raft.messages import AppendEntries, Heartbeat
from kvnode.server.core.raft.types import ZERO, Entry, EntryKind
from kvnode.server.replication.transport.tcp import TcpTransport


async def connected(net_tools, *hellos):
    """Start ``a`` and ``b``, and wait until ``a`` is connected to ``b``."""
    nodes = []
    for hello in hellos:
        node = TcpTransport(
            hello,
            rng=random.Random(1),
            settings=net_tools.settings,
        )
        node.attach(net_tools.Recorder())
        await node.start()
        nodes.append(node)
    a, b = nodes
    a.set_peers({"b": (b.hello.address,)})
    await net_tools.until(lambda: a.connected() == {"b": True})
    return a, b


def test_messages_requests_and_errors_on_uvloop(net_tools):
    async def scenario():
        assert type(asyncio.get_running_loop()) is uvloop.Loop
        a, b = await connected(net_tools, net_tools.hello("a"), net_tools.hello("b"))
        entries = tuple(Entry(n, 1, EntryKind.COMMAND, bytes(1000)) for n in range(1, 1001))
        message = AppendEntries("a", "b", 1, ZERO, entries, 0)
        a.send("b", [Heartbeat("a", "b", 1, 0, 0), message])
        await net_tools.until(lambda: len(b.handler.messages) == 2)
        assert message in [m for _, m in b.handler.messages]
        assert await net_tools.request(a, "b", "m", 5) == (("m", 5), None)
        await b.close()
        await net_tools.until(lambda: a.connected() == {"b": False})
        await a.close()

    uvloop.run(scenario())


class _CanceledTransport:
    """Mimics a uvloop transport whose ``create_connection`` was canceled after it had connected."""

    def is_closing(self) -> bool:
        return False

    def abort(self) -> None:
        pass

    def write(self, data: bytes) -> None:
        raise RuntimeError("the handler is closed")

    def get_write_buffer_size(self) -> int:
        return 0


async def test_an_aborted_connection_is_not_written_to(net_tools):
    """A dial that is canceled just as the node learns its cluster id must not break the announcement."""
    strangers = (net_tools.hello(name)._replace(cluster_id="") for name in "ab")
    a, b = await connected(net_tools, *strangers)
    connection = next(c for c in a._connections if c.is_greeted)
    real, connection._transport = connection._transport, _CanceledTransport()
    connection.abort("no longer needed")
    a.hello = a.hello._replace(cluster_id="c1")
    assert a.hello.cluster_id == "c1"
    await net_tools.until(lambda: connection.closed.done())
    assert connection.closed.result() == "no longer needed"
    real.abort()
    await b.close()
    await a.close()


def test_older_process_is_an_identity_conflict_on_uvloop(net_tools):
    async def scenario():
        a, b = await connected(net_tools, net_tools.hello("a", boot=2), net_tools.hello("b"))
        old = TcpTransport(
            net_tools.hello("a", boot=1), rng=random.Random(1), settings=net_tools.settings
        )
        old.attach(net_tools.Recorder())
        await old.start()
        old.set_peers({"b": (b.hello.address,)})
        await net_tools.until(lambda: b.reports.metrics.identity_conflicts)
        for node in (old, a, b):
            await node.close()

    uvloop.run(scenario())
