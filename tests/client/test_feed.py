"""``ChangeFeed`` with nodes that disconnect, hang and lose their leader."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from hypothesis import given
from hypothesis import strategies as st

from kvnode.client import ChangeFeed, KvnodeClient
from kvnode.client.events import Event, EventParser
from kvnode.errors import BadRequest, Compacted, NoLeader, RemoteProtocolError

pytestmark = pytest.mark.usefixtures("virtual_time")

Script = Callable[[web.Request, web.StreamResponse], Awaitable[None]]


class Node:
    """A server that runs the n-th script for its n-th request, and then repeats the last one."""

    def __init__(self, *scripts: Script) -> None:
        self.scripts = scripts
        self.requests: list[tuple[str, str]] = []

    async def handle(self, request: web.Request) -> web.StreamResponse:
        self.requests.append((request.path_qs, request.headers.get("Last-Event-ID", "")))
        script = self.scripts[min(len(self.requests), len(self.scripts)) - 1]
        reply = web.StreamResponse()
        await script(request, reply)
        return reply


@asynccontextmanager
async def serving(*nodes: Node, **settings: float) -> AsyncIterator[KvnodeClient]:
    servers = []
    for node in nodes:
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", node.handle)
        servers.append(TestServer(app))
        await servers[-1].start_server()
    async with KvnodeClient([str(s.make_url("/")) for s in servers], **settings) as client:
        yield client
    for server in servers:
        await server.close()


def change(event_id: str, key: str = "a") -> bytes:
    entry = {"LockIndex": 0, "Key": key, "Flags": 7, "Value": "aGk=", "CreateIndex": 1,
             "ModifyIndex": 2}  # fmt: skip
    data = {
        "Index": int(event_id.partition(".")[0]),
        "By": "put",
        "Key": key,
        "New": entry,
        "Old": None,
    }
    return f"id: {event_id}\nevent: set\ndata: {json.dumps(data)}\n\n".encode()


def sending(*parts: bytes, then: str = "end") -> Script:
    async def script(request: web.Request, reply: web.StreamResponse) -> None:
        await reply.prepare(request)
        for part in parts:
            await reply.write(part)
        if then == "break":
            assert request.transport is not None
            request.transport.abort()
        elif then == "silence":
            await asyncio.sleep(30)

    return script


def failing(status: int, text: str) -> Script:
    async def script(_request: web.Request, _reply: web.StreamResponse) -> None:
        raise _http_error(status, text)

    return script


def _http_error(status: int, text: str) -> web.HTTPException:
    class HttpError(web.HTTPException):
        status_code = status

    return HttpError(text=text)


async def take(feed: ChangeFeed, count: int) -> list[str]:
    found = []
    async with asyncio.timeout(10):
        async for item in feed:
            found.append(item.event_id)
            if len(found) == count:
                break
    return found


async def test_events_are_parsed_into_changes() -> None:
    node = Node(sending(b"event: start\nid: 4\ndata: {}\n\n", change("5"), then="silence"))
    async with serving(node) as client, client.changes("a/ç") as feed:
        item = await anext(feed)
    assert (item.key, item.index, item.event_id, item.by, item.old) == ("a", 5, "5", "put", None)
    assert item.new is not None
    assert (item.new.value, item.new.flags) == (b"hi", 7)
    assert node.requests == [("/v1/watch/a/%C3%A7", "")]


@pytest.mark.parametrize("then", ["end", "break"])
async def test_feed_resumes_at_the_next_node_from_the_last_id(then: str) -> None:
    one = Node(sending(change("5"), change("6.1"), then=then))
    two = Node(sending(change("6"), change("7"), then="silence"))
    async with serving(one, two) as client, client.changes(since=4) as feed:
        assert await take(feed, 4) == ["5", "6.1", "6", "7"]
        assert (feed.position, feed.reconnects) == ("7", 1)
    assert [one.requests[0][1], two.requests[0][1]] == ["4", "6.1"]


async def test_feed_resumes_after_a_cancelled_read() -> None:
    node = Node(sending(change("5"), then="silence"), sending(change("6"), then="silence"))
    async with serving(node) as client, client.changes(since=4) as feed:
        assert await take(feed, 1) == ["5"]
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await anext(feed)
        assert await take(feed, 1) == ["6"]
        await feed.aclose()
        assert await take(feed, 1) == []
    assert [last for _, last in node.requests] == ["4", "5"]


async def test_truncated_event_is_discarded() -> None:
    whole = change("6")
    node = Node(sending(change("5"), whole[: len(whole) // 2]), sending(whole, then="silence"))
    async with serving(node) as client, client.changes(since=4) as feed:
        assert await take(feed, 2) == ["5", "6"]
    assert [last for _, last in node.requests] == ["4", "5"]


async def test_heartbeat_advances_the_position() -> None:
    node = Node(sending(b": up to date\nid: 90\n\n"), sending(change("91"), then="silence"))
    async with serving(node) as client, client.changes(since=4) as feed:
        assert await take(feed, 1) == ["91"]
    assert [last for _, last in node.requests] == ["4", "90"]


async def test_feed_fails_over_from_a_silent_node() -> None:
    one, two = (
        Node(sending(change("5"), then="silence")),
        Node(sending(change("6"), then="silence")),
    )
    async with serving(one, two) as client:
        feed = client.changes(since=4)
        feed._silence_s = 0.2
        async with feed:
            assert await take(feed, 2) == ["5", "6"]


async def test_feed_fails_over_from_a_node_without_a_leader() -> None:
    """The node may be partitioned, and would report no changes until the partition heals."""
    lost = b": no leader: there may be more\nid: 5\n\n"
    one = Node(sending(change("5"), lost, then="silence"))
    two = Node(sending(change("6"), then="silence"))
    async with serving(one, two) as client, client.changes(since=4) as feed:
        assert await take(feed, 2) == ["5", "6"]


async def test_failures_and_recovery_are_reported() -> None:
    ready = b"event: ready\nid: 4\ndata: {}\n\n"
    node = Node(failing(500, "No cluster leader"), sending(ready, change("5"), then="silence"))
    seen: list[object] = []
    async with serving(node) as client, client.changes(on_status=seen.append) as feed:
        assert await take(feed, 1) == ["5"]
    assert [type(status) for status in seen] == [NoLeader, type(None)]


async def test_temporary_errors_are_retried() -> None:
    node = Node(
        failing(500, "No cluster leader"),
        failing(500, "server overloaded, try again: too many"),
        sending(change("5"), then="silence"),
    )
    async with serving(node) as client, client.changes(since=4) as feed:
        assert await take(feed, 1) == ["5"]


async def test_unreachable_node_is_skipped(unused_tcp_port: int) -> None:
    node = Node(sending(change("5"), then="silence"))
    async with serving(node) as client:
        client.requester.bases.insert(0, client.requester.bases[0].with_port(unused_tcp_port))
        async with client.changes(since=4) as feed:
            assert await take(feed, 1) == ["5"]


async def test_compacted_position_raises() -> None:
    text = "index 4 is compacted: the history begins at 90"
    async with serving(Node(failing(410, text))) as client, client.changes(since=4) as feed:
        with pytest.raises(Compacted) as caught:
            await anext(feed)
    assert (caught.value.index, caught.value.oldest) == (4, 90)
    assert str(caught.value) == text


async def test_compaction_during_the_stream_raises() -> None:
    document = {"Error": "…", "Index": 5, "Oldest": 70, "Newest": 99}
    last = f"event: compacted\ndata: {json.dumps(document)}\n\n".encode()
    async with (
        serving(Node(sending(change("5"), last))) as client,
        client.changes(since=4) as feed,
    ):
        assert await take(feed, 1) == ["5"]
        with pytest.raises(Compacted, match="the history begins at 70"):
            await anext(feed)


async def test_future_position_raises() -> None:
    text = "index 99 lies in the future: this cluster is at 7"
    async with serving(Node(failing(410, text))) as client, client.changes(since=99) as feed:
        with pytest.raises(Compacted, match="lies in the future"):
            await anext(feed)


async def test_bad_request_is_not_retried() -> None:
    node = Node(failing(400, "Invalid index"))
    async with serving(node) as client, client.changes() as feed:
        with pytest.raises(BadRequest, match="Invalid index"):
            await anext(feed)
    assert len(node.requests) == 1
    async with serving(node) as client:
        with pytest.raises(BadRequest):
            client.changes("/a")


async def test_malformed_event_is_a_protocol_error() -> None:
    for nonsense in (b"event: set\ndata: {}\n\n", b"event: set\ndata: x\n\n", b"\xff\n\n"):
        async with serving(Node(sending(nonsense))) as client, client.changes() as feed:
            with pytest.raises(RemoteProtocolError):
                await anext(feed)


async def test_the_initial_state_comes_first() -> None:
    entry = (b'event: entry\ndata: {"LockIndex":0,"Key":"a","Flags":0,"Value":null,'
             b'"CreateIndex":1,"ModifyIndex":2}\n\n')  # fmt: skip
    ready = b"event: ready\nid: 9\ndata: {}\n\n"
    node = Node(sending(entry, ready, change("10"), then="silence"))
    async with serving(node) as client, client.changes(initial=True) as feed:
        first = await anext(feed)
        assert (first.by, first.key, first.event_id, feed.ready) == ("initial", "a", "", False)
        assert (await anext(feed)).event_id == "10"
        assert feed.ready
    assert node.requests[0][0] == "/v1/watch/?initial="


async def test_history_and_as_of_are_parsed() -> None:
    entry = {"LockIndex": 0, "Key": "a", "Flags": 0, "Value": "aGk=", "CreateIndex": 1,
             "ModifyIndex": 2}  # fmt: skip
    document = [
        {"Index": 3, "By": "delete", "Entry": None},
        {"Index": 2, "By": None, "Entry": entry},
    ]
    requests: list[str] = []

    async def handler(request: web.Request) -> web.StreamResponse:
        requests.append(request.path_qs)
        if "as_of" in request.query:
            return web.json_response([entry])
        headers = {"X-Kvnode-More": "true", "X-Kvnode-Oldest-Index": "2"}
        return web.json_response(document, headers=headers)

    node = Node()
    node.handle = handler  # type: ignore[method-assign]
    async with serving(node) as client:
        found = await client.history("a", limit=2)
        pair = await client.get_as_of("a", 2)
    assert [(r.index, r.by, r.pair and r.pair.value) for r in found.revisions] == [
        (3, "delete", None),
        (2, "", b"hi"),
    ]
    assert (found.complete, found.oldest_index) == (False, 2)
    assert pair is not None
    assert requests == ["/v1/kv/a?history=&limit=2", "/v1/kv/a?as_of=2"]


@given(cuts=st.lists(st.integers(0, 200), max_size=20))
def test_events_do_not_depend_on_where_the_stream_is_cut(cuts: list[int]) -> None:
    stream = b": beat\nid: 3\n\n" + change("5") + b"data: a\ndata: b\nretry: 3\n\n"
    parser = EventParser()
    found: list[Event] = []
    at = 0
    for cut in (*sorted(cuts), len(stream)):
        found += parser.feed(stream[at:cut])
        at = max(at, cut)
    assert found[0] == Event("", "3", "", "beat")
    assert (found[1].name, found[1].id) == ("set", "5")
    assert found[2] == Event("", "", "a\nb", "")
    assert len(found) == 3


async def test_catch_up_returns_the_initial_state_once_after_an_interruption() -> None:
    def entry(key: str) -> bytes:
        pair = {"Key": key, "Value": None, "Flags": 0, "LockIndex": 0, "CreateIndex": 1,
                "ModifyIndex": 1}  # fmt: skip
        return f"event: entry\ndata: {json.dumps(pair)}\n\n".encode()

    ready = b"event: ready\nid: 4\ndata: {}\n\n"
    node = Node(sending(entry("a"), entry("deleted")), sending(entry("a"), ready, change("5", "b")))
    async with serving(node) as client, client.changes(initial=True) as feed:
        assert [each.key for each in await feed.catch_up()] == ["a"]
        assert (await anext(feed)).key == "b"
