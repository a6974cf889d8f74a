"""``KvnodeClient``: parsing of results, failover, and which requests are retried."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
import pytest
from aiohttp import web

from kvnode.client import KvnodeClient
from kvnode.errors import (
    BadRequest,
    LeadershipLost,
    NoLeader,
    NotNow,
    Overloaded,
    PeerUnreachable,
    RemoteProtocolError,
    Timeout,
    ValueTooLarge,
)
from tests.client.scripted_server import (
    PAIR,
    client,
    refused_address,
    scripted_handler,
    serving,
)
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")


@asynccontextmanager
async def hanging_up(after_first: bytes | None = None) -> AsyncIterator[tuple[str, list[bytes]]]:
    """Serve connections that break after reading a request. The first request gets ``after_first``, if
    set.
    """
    heads: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                heads.append(head)
                if after_first is None or len(heads) > 1:
                    break
                writer.write(after_first)
        except asyncio.IncompleteReadError:
            pass
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    async with server:
        yield f"http://{host}:{port}", heads


async def test_token_is_trimmed_and_validated() -> None:
    handler, seen = scripted_handler(web.Response(text=PAIR))
    async with serving(handler) as url, KvnodeClient(url, token="s3cret\n") as kv:
        await kv.get("x")
    assert seen[0].headers["X-Consul-Token"] == "s3cret"
    with pytest.raises(BadRequest, match="the token contains a control character"):
        KvnodeClient(token="s3\ncret")


@pytest.mark.parametrize(
    ("response", "kind", "took_effect"),
    [
        (web.Response(status=500, text="leadership lost while committing log"), LeadershipLost, "unknown"),
        (web.Response(status=500, text="something else"), NotNow, "unknown"),
        (web.Response(status=503, text="overloaded, who knows"), Overloaded, "unknown"),
    ],
)  # fmt: skip
async def test_write_with_unknown_outcome_is_not_retried(
    response: web.Response, kind: type[NotNow], took_effect: str
) -> None:
    """RC-58: a repeated compare-and-set would report the first one's success as a failure."""
    handler, seen = scripted_handler(response)
    async with serving(handler) as url, client(url) as kv:
        with pytest.raises(kind) as caught:
            await kv.put("k", b"v")
    assert caught.value.took_effect == took_effect
    assert len(seen) == 1


async def test_write_that_certainly_had_no_effect_is_retried() -> None:
    handler, seen = scripted_handler(
        web.Response(status=500, text="No cluster leader"),
        web.Response(status=429, text="slow down"),
        web.Response(
            status=500, text="server overloaded, nothing was stored, try again: queue full"
        ),
        web.Response(text="true"),
    )
    async with serving(handler) as url, client(url) as kv:
        assert await kv.put("k", b"v")
    assert len(seen) == 4


async def test_write_on_a_broken_reused_connection_is_not_retried() -> None:
    """By default aiohttp repeats PUT and DELETE if a reused connection breaks."""
    reply = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ntrue"
    async with hanging_up(after_first=reply) as (url, heads), client(url) as kv:
        assert await kv.delete("k")
        with pytest.raises(PeerUnreachable) as caught:
            await kv.delete("k")
    assert caught.value.took_effect == "unknown"
    assert len(heads) == 2


async def test_read_is_retried_after_any_failure() -> None:
    handler, seen = scripted_handler(
        web.Response(status=500, text="leadership lost while committing log"),
        web.Response(text=PAIR),
    )
    async with serving(handler) as url, client(url) as kv:
        assert await kv.get("k") is not None
    assert len(seen) == 2


async def test_client_fails_over_to_the_next_address() -> None:
    handler, seen = scripted_handler(web.Response(text="true"))
    async with serving(handler) as url, client(refused_address(), url) as kv:
        assert await kv.put("k", b"v"), "never connected: certainly not executed"
        assert await kv.put("k", b"v")
    assert len(seen) == 2


async def test_retries_stop_at_the_deadline() -> None:
    async with client(refused_address(), timeout_s=0.3) as kv:
        # The deadline may also pass during an attempt to connect.
        with pytest.raises((PeerUnreachable, Timeout)) as caught:
            await kv.put("k", b"v")
    assert caught.value.took_effect == "no"


async def test_impatient_client_tries_each_address_once() -> None:
    """An interactive user should see a refused connection immediately."""
    addresses = (refused_address(), refused_address())
    async with KvnodeClient(addresses, timeout_s=3600, patient=False) as kv:
        with pytest.raises(PeerUnreachable, match="Connection refused"):
            await kv.get("k")


async def test_write_that_times_out_has_an_unknown_outcome() -> None:
    async def handler(request: web.Request) -> web.StreamResponse:
        await asyncio.sleep(30)
        raise AssertionError

    async with serving(handler) as url, client(url, timeout_s=0.2) as kv:
        with pytest.raises(Timeout) as caught:
            await kv.put("k", b"v")
    assert caught.value.took_effect == "unknown"


async def test_client_errors_are_not_retried() -> None:
    handler, seen = scripted_handler(
        web.Response(status=413, text="Request body too large, max size: 524288 bytes"),
        web.Response(status=400, text="Missing key name"),
        web.Response(status=500, text='invalid session "x"'),
    )
    async with serving(handler) as url, client(url) as kv:
        with pytest.raises(ValueTooLarge, match="too large"):
            await kv.put("k", b"v")
        with pytest.raises(BadRequest, match="Missing"):
            await kv.put("k", b"v")
        with pytest.raises(BadRequest, match="invalid session"):
            await kv.put("k", b"v")
    assert len(seen) == 3


@pytest.mark.parametrize("text", ["", "null", "{}", "[1]", '[{"Key":"a"}]', "<html>", "maybe"])
async def test_malformed_response_is_a_protocol_error(text: str) -> None:
    handler, _ = scripted_handler(web.Response(text=text))
    async with serving(handler) as url, client(url) as kv:
        for call in (kv.get("k"), kv.put("k", b""), kv.members(), kv.raft_peers(), kv.leader()):
            with pytest.raises(RemoteProtocolError):
                await call


async def test_members_are_sorted_and_show_the_peer_port() -> None:
    """In Consul, Port is the gossip port and the server port is a tag."""
    text = (
        '[{"Name":"n2","Addr":"10.0.0.6","Port":8301,"Tags":{"port":"8300","id":"i2","dc":"dc1",'
        '"build":"1.22.0:"},"Status":4},{"Name":"n1","Addr":"10.0.0.5","Port":8301,"Tags":null,"Status":1}]'
    )
    handler, _ = scripted_handler(web.Response(text=text))
    async with serving(handler) as url, client(url) as kv:
        first, second = await kv.members()
    assert (first.name, first.address, first.status) == ("n1", "10.0.0.5:8301", "alive")
    assert (second.address, second.status, second.build) == ("10.0.0.6:8300", "failed", "1.22.0")


async def test_the_raft_group_is_read_and_changed() -> None:
    text = (
        '{"Servers":[{"ID":"i2","Node":"n2","Address":"h:2","Leader":true,"ProtocolVersion":"3",'
        '"Voter":true,"LastIndex":93},{"ID":"i1","Node":"n1","Address":"h:1","Leader":false,'
        '"ProtocolVersion":"3","Voter":false}],"Index":0}'
    )
    handler, seen = scripted_handler(web.Response(text=text))
    async with serving(handler) as url, client(url) as kv:
        first, second = await kv.raft_peers(stale=True)
        await kv.transfer_leadership("i1")
        await kv.remove_peer(address="h:1")
    assert (first.name, first.voter, first.last_index) == ("n1", False, 0)
    assert (second.leader, second.last_index) == (True, 93)
    assert [(r.method, r.path_qs) for r in seen] == [
        ("GET", "/v1/operator/raft/configuration?stale="),
        ("POST", "/v1/operator/raft/transfer-leader?id=i1"),
        ("DELETE", "/v1/operator/raft/peer?address=h:1"),
    ]


@pytest.mark.parametrize("writing", [False, True])
async def test_timeout_mentions_an_earlier_missing_leader(writing: bool) -> None:
    """A node without a leader holds each attempt for seven seconds, so the last attempt usually times
    out.
    """
    rejected, _ = scripted_handler(web.Response(status=503, text="No cluster leader"))
    requests = 0

    async def handler(request: web.Request) -> web.StreamResponse:
        nonlocal requests
        requests += 1
        if requests == 1:
            return await rejected(request)
        await asyncio.sleep(30)
        raise AssertionError

    async with serving(handler) as url, client(url, refused_address(), timeout_s=1) as kv:
        with pytest.raises(Timeout, match="in time; before that, No cluster leader") as caught:
            await (kv.put("k", b"v") if writing else kv.get("k"))
    assert caught.value.took_effect == ("unknown" if writing else "no")


async def test_leader_is_empty_without_a_leader() -> None:
    handler, _ = scripted_handler(web.Response(text='""'))
    async with serving(handler) as url, client(url) as kv:
        assert await kv.leader() == ""


async def test_persistent_lack_of_a_leader_raises_no_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # no attempt just before the deadline
    monkeypatch.setattr("random.uniform", lambda _, high: high)
    handler, _ = scripted_handler(web.Response(status=500, text="No cluster leader"))
    async with serving(handler) as url, client(url, timeout_s=0.3) as kv:
        with pytest.raises(NoLeader) as caught:
            await kv.put("k", b"v")
    assert caught.value.took_effect == "no"


@pytest.mark.slow
async def test_no_retry_after_sleeping_past_the_deadline(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A request with no time left would have no timeout at all."""
    really_sleep = asyncio.sleep
    monkeypatch.setattr("asyncio.sleep", lambda _: really_sleep(0.5))
    handler, seen = scripted_handler(web.Response(status=500, text="No cluster leader"))
    async with serving(handler) as url, client(url, timeout_s=0.4) as kv:
        with pytest.raises(NoLeader):
            await kv.get("k")
    assert len(seen) == 1


@pytest.mark.parametrize("address", ["", "ftp://x", "http://", "http://h:port", "h:99999"])
def test_invalid_address_is_rejected(address: str) -> None:
    with pytest.raises(BadRequest):
        KvnodeClient(address)


@pytest.mark.parametrize("spelling", ["{host}", "http://{host}", "http://{host}/"])
async def test_address_works_with_and_without_a_scheme(spelling: str) -> None:
    """Both spellings are common in CONSUL_HTTP_ADDR."""
    handler, seen = scripted_handler(web.Response(text=PAIR))
    async with serving(handler) as url:
        host = url.removeprefix("http://").rstrip("/")
        async with client(spelling.format(host=host)) as kv:
            assert await kv.get("k") is not None
    assert [request.raw_path for request in seen] == ["/v1/kv/k"]


async def test_https_address_is_not_contacted_in_plain_http() -> None:
    handler, seen = scripted_handler(web.Response(text=PAIR))
    async with (
        serving(handler) as url,
        KvnodeClient(url.replace("http:", "https:"), patient=False) as kv,
    ):
        with pytest.raises(PeerUnreachable, match="TLS"):
            await kv.get("k")
    assert seen == []


async def test_blocking_queries_do_not_exhaust_the_connection_pool() -> None:
    """Blocking queries hold their connections for minutes, and aiohttp's default limit is 100."""
    held = asyncio.Event()

    async def handler(request: web.Request) -> web.StreamResponse:
        if request.method == "GET":
            await held.wait()
        return web.Response(text="true" if request.method == "PUT" else PAIR)

    async with serving(handler) as url, client(url) as kv:
        waiting = [asyncio.create_task(kv.read("k", index=1)) for _ in range(150)]
        assert await kv.put("k", "v")
        held.set()
        assert len(await asyncio.gather(*waiting)) == 150


async def test_write_that_was_never_sent_certainly_had_no_effect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An unresponsive DNS server uses up the whole timeout."""

    async def silent(*_: object, **_settings: object) -> list[object]:
        await asyncio.sleep(60)
        return []

    monkeypatch.setattr(aiohttp.DefaultResolver, "resolve", silent)
    async with client("http://kvnode.test:8500", timeout_s=0.3) as kv:
        with pytest.raises(Timeout) as failure:
            await kv.put("k", "v")
    assert failure.value.took_effect == "no"


IMPORTER = """
import asyncio, contextlib, sys, threading
from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest

class Importer:
    def find_spec(self, name, path=None, target=None):
        if name == "aiohttp":
            print(threading.current_thread() is threading.main_thread())

sys.meta_path.insert(0, Importer())

async def main():
    kv = KvnodeClient(sys.argv[1], auth_method=sys.argv[2], auth_token_file="nowhere")
    with contextlib.suppress(BadRequest):
        await (anext(kv.changes()) if sys.argv[2] else kv.get("a"))
    await kv.close()

asyncio.run(main())
"""


@pytest.mark.parametrize("auth_method", ["", "method"], ids=["read", "login-and-feed"])
def test_importing_aiohttp_does_not_block_the_event_loop(address: str, auth_method: str) -> None:
    command = [sys.executable, "-c", IMPORTER, address, auth_method]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"


async def test_stale_read_without_a_leader_moves_later_requests_to_the_next_address() -> None:
    cut_off, first = scripted_handler(
        web.Response(text=PAIR, headers={"X-Consul-KnownLeader": "false"})
    )
    healthy, second = scripted_handler(
        web.Response(text=PAIR, headers={"X-Consul-KnownLeader": "true"})
    )
    async with serving(cut_off) as one, serving(healthy) as two, KvnodeClient([one, two]) as client:
        found = [await client.read("a", consistency="stale") for _ in range(3)]
    assert [response.known_leader for response in found] == [False, True, True]
    assert (len(first), len(second)) == (1, 2)


async def test_retried_blocking_query_waits_only_for_the_remaining_time() -> None:
    failure = web.Response(status=500, text="No cluster leader")
    handler, seen = scripted_handler(failure, web.Response(text=PAIR))
    async with serving(handler) as address, KvnodeClient(address) as client:
        await client.read("a", index=3, wait_s=60)
    first, second = (int(request.query["wait"].removesuffix("ms")) for request in seen)
    assert 0 < second < first == 60_000
    assert seen[1].query["index"] == "3"


async def test_waiting_for_an_unreachable_cluster_is_logged_once(
    refusing: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.client.network.requester._LOG_AFTER_S", 0)
    async with KvnodeClient(refusing) as client:
        waiting = asyncio.gather(client.get("a"), client.get("b"))
        await until(lambda: caplog.messages)
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
    (message,) = caplog.messages
    assert f"{refusing}: cannot connect: Connection refused; retrying for up to" in message
