"""Address parsing, and responses that come from neither kvnode nor Consul."""

import traceback
from io import BytesIO

import pytest
from aiohttp import web

from kvnode.client import KvnodeClient
from kvnode.client.locks import Lease
from kvnode.client.routes import base_url, kv_path, route_url
from kvnode.errors import BadRequest, KvnodeError, PeerUnreachable, RemoteProtocolError
from tests.client.scripted_server import scripted_handler, serving

pytestmark = pytest.mark.usefixtures("virtual_time")

CONSUL = {"X-Consul-Index": "9"}
KVNODE = {**CONSUL, "X-Kvnode-Node": "n1"}


@pytest.mark.parametrize(
    ("address", "meant"),
    [
        ("localhost:8500", "http://localhost:8500/"),
        (" http://h:8500/\r\n", "http://h:8500/"),
        ("\ufeffHTTP://H:8500", "http://h:8500/"),
        ("https://h/consul", "https://h/consul/"),
        ("https://h/a/consul//", "https://h/a/consul/"),
        ("http://h:8500/ui/dc1/kv", "http://h:8500/"),
        ("http://h/consul/v1/", "http://h/consul/"),
        ("http://h/v10", "http://h/v10/"),
        ("http://me:secret@h/consul", "http://me:secret@h/consul/"),
    ],
)
def test_an_address_keeps_its_path(address: str, meant: str) -> None:
    assert str(route_url(base_url(address), "/")) == meant


@pytest.mark.parametrize("password", ["s3cr/et", "s3cr#et"])
def test_malformed_address_is_reported_without_its_password(password: str) -> None:
    with pytest.raises(BadRequest, match=r"'@h:8500': not an address.*percent-encode") as caught:
        base_url(f"http://me:{password}@h:8500")
    assert "s3cr" not in "".join(traceback.format_exception(caught.value))


def test_non_utf8_keys_are_percent_encoded() -> None:
    """Bytes from a terminal that are not valid UTF-8 reach the server unchanged."""
    given = b"caf\xe9".decode(errors="surrogateescape")
    url = route_url(base_url("h"), kv_path(given), [("after", given), ("stale", "")])
    assert str(url) == "http://h/v1/kv/caf%E9?after=caf%E9&stale="


@pytest.mark.parametrize("key", ["a//b", "./a", "a/..", "a/./b", "..", "a//"])
def test_keys_that_a_url_cannot_express_are_rejected_locally(key: str) -> None:
    """Servers redirect to the normalized path, and a proxy may silently request a different key."""
    with pytest.raises(BadRequest, match="cannot be used in a URL"):
        kv_path(key)
    assert kv_path("a/..b/.c/d./") == "/v1/kv/a/..b/.c/d./"


PAGE = "<html>\r\n<head><title>404 Not Found</title></head><center>nginx</center></html>"


@pytest.mark.parametrize(
    "response",
    [
        {"text": PAGE, "content_type": "text/html"},
        {"text": "404 page not found\n"},
        {"text": ""},
        {"text": "Invalid URL path: not a recognized HTTP API endpoint\n", "headers": {"X-Kvnode-Node": "n"}},
    ],
)  # fmt: skip
async def test_foreign_404_is_not_a_missing_key(response: dict[str, str]) -> None:
    async def handler(request: web.Request) -> web.StreamResponse:
        return web.Response(status=404, **response)  # type: ignore[arg-type]

    async with serving(handler) as url, KvnodeClient(url + "consul", timeout_s=1) as kv:
        for call in (kv.get("k"), kv.list("k"), kv.keys("k"), kv.history("k"), kv.put("k", "v")):
            with pytest.raises(
                BadRequest, match="not kvnode or Consul, or does not have"
            ) as caught:
                await call
            assert f"{url}consul/v1/kv/k" in str(caught.value)
            assert "<" not in str(caught.value)


async def test_plain_request_to_a_tls_port_suggests_https() -> None:
    """``--ca-file`` alone does not select HTTPS, and an address without a scheme means HTTP."""
    text = "Client sent an HTTP request to an HTTPS server.\n"
    handler, _ = scripted_handler(web.Response(status=400, text=text))
    async with serving(handler) as url, KvnodeClient(url) as kv:
        with pytest.raises(BadRequest) as caught:
            await kv.get("k")
        assert str(caught.value).endswith(f": use the address https{url[4:].rstrip('/')}")


def give_up(error: KvnodeError | None) -> None:
    """End a feed at its first outage."""
    if error is not None:
        raise error


async def test_login_page_of_a_proxy_is_an_error() -> None:
    """Otherwise a restore would seem to succeed, and a change feed would wait without reporting why."""
    handler, _ = scripted_handler(
        web.Response(text="<title>Please log in</title>", content_type="text/html")
    )
    async with serving(handler) as url, KvnodeClient(url, timeout_s=1) as kv:
        for call in (
            kv.get("k"),
            kv.put("k", "v"),
            kv.members(),
            anext(kv.changes(on_status=give_up)),
            kv.save_snapshot(lambda _: None),
            kv.restore_snapshot(BytesIO(b"archive"), 7),
        ):
            with pytest.raises(BadRequest, match=r"this route \(HTTP 200 OK: Please log in\)"):
                await call


async def test_unexpected_restore_response_is_a_protocol_error() -> None:
    handler, _ = scripted_handler(web.Response(text="OK"))
    async with serving(handler) as url, KvnodeClient(url) as kv:
        with pytest.raises(RemoteProtocolError, match="not the report of a restore: b'OK'"):
            await kv.restore_snapshot(BytesIO(b"archive"), 7)


@pytest.mark.parametrize(
    ("response", "message"),
    [
        ({"status": 307, "headers": {"Location": "https://h/"}}, "redirects to https://h/"),
        ({"status": 400}, "HTTP 400 Bad Request"),
        ({"status": 403, "text": "Permission denied"}, "^Permission denied$"),
        (
            {"status": 502, "text": "<h1>Bad\ngateway &amp; co</h1>", "content_type": "text/html"},
            "HTTP 502 Bad Gateway: Bad gateway & co$",
        ),
        ({"status": 599}, "HTTP 599$"),
    ],
)
async def test_error_response_names_its_cause(response: dict[str, object], message: str) -> None:
    async def handler(request: web.Request) -> web.StreamResponse:
        return web.Response(**response)  # type: ignore[arg-type]

    async with serving(handler) as url, KvnodeClient(url, timeout_s=0.3) as kv:
        with pytest.raises(KvnodeError, match=message):
            await kv.put("k", "v")


async def test_rejected_non_printable_character_is_named() -> None:
    handler, _ = scripted_handler(web.Response(status=400))
    async with serving(handler) as url, KvnodeClient(url) as kv:
        with pytest.raises(BadRequest, match=r"U\+00A0, no-break space"):
            await kv.get("a\u00a0b")


async def test_writes_that_require_kvnode_are_not_sent_to_consul() -> None:
    """Consul would ignore the parameter, and store an empty value or one that never expires."""
    handler, seen = scripted_handler(web.Response(text='"10.0.0.1:8300"'))
    async with serving(handler) as url, KvnodeClient(url) as kv:
        for call in (kv.add("k"), kv.copy("a", "b"), kv.move("a", "b"), kv.put("k", "v", ttl_s=9)):
            with pytest.raises(BadRequest, match="nothing was sent"):
                await call
    assert {request.method for request in seen} == {"GET"}


async def test_reads_that_require_kvnode_fail_against_consul() -> None:
    """Consul would return the current value instead of an old one, and always the first page."""
    handler, _ = scripted_handler(web.Response(text="[]", headers=CONSUL))
    async with serving(handler) as url, KvnodeClient(url) as kv:
        for call in (kv.get_as_of("k", 7), kv.page(limit=2), kv.key_page(limit=2), kv.history("k")):
            with pytest.raises(BadRequest, match="requires a kvnode server"):
                await call
    handler, _ = scripted_handler(web.Response(text="[]", headers=KVNODE))
    async with serving(handler) as url, KvnodeClient(url) as kv:
        assert (await kv.page(limit=2)).items == ()


async def test_404_from_a_proxy_does_not_end_a_session() -> None:
    """A proxy may respond by itself while its backends change. Only the server can end a session."""
    session = {"text": '{"ID":"s"}'}
    foreign = {"status": 404, "text": PAGE, "content_type": "text/html"}
    gone = {"status": 404, "text": "Session id 's' not found"}
    handler, seen = scripted_handler(
        *(web.Response(**a) for a in (session, foreign, session, gone))
    )  # type: ignore[arg-type]
    async with serving(handler) as url, KvnodeClient(url) as kv:
        lease = Lease(kv, name="n", ttl_s=0.9, delete=False, lock_delay_s=0)
        await lease.begin()
        assert await lease.lost() == "the session has ended"
    assert len(seen) == 4


async def test_basic_auth_credentials_are_sent_but_never_shown(refusing: str) -> None:
    handler, seen = scripted_handler(web.Response(status=404))
    async with serving(handler) as url:
        address = url.replace("http://", "http://me:secret@")
        async with KvnodeClient(address, patient=False) as kv:
            feed = kv.changes(on_status=give_up)
            for call in (kv.get("k"), anext(feed), kv.save_snapshot(lambda _: None)):
                with pytest.raises(BadRequest) as caught:
                    await call
                assert "secret" not in str(caught.value)
    assert [request.headers["Authorization"] for request in seen] == ["Basic bWU6c2VjcmV0"] * 3
    async with KvnodeClient(f"http://me:secret@{refusing}", patient=False) as kv:
        for call in (kv.get("k"), kv.save_snapshot(lambda _: None)):
            with pytest.raises(PeerUnreachable) as unreachable:
                await call
            assert "secret" not in str(unreachable.value)
