"""Tests of paths, methods and redirects."""

import pytest

from tests.support.http.wire import Kv, Wire


@pytest.mark.parametrize(
    ("target", "location"),
    [
        ("/v1/kv", "/v1/kv/"),
        ("/v1/kv/a//b", "/v1/kv/a/b"),
        ("/v1/kv//a", "/v1/kv/a"),
        ("//v1/kv/a", "/v1/kv/a"),
        ("/v1/kv/a//", "/v1/kv/a/"),
        ("/v1/kv/a/./b", "/v1/kv/a/b"),
        ("/v1/kv/a/../b", "/v1/kv/b"),
        ("/v1/kv/a/..", "/v1/kv"),
        ("/v1/kv/%2e%2e/b", "/v1/b"),
        ("/v1/kv/a/%2E%2e/b", "/v1/kv/b"),
        ("/v1/kv/a%2F%2Fb", "/v1/kv/a/b"),
        ("/v1/kv/../../../../etc/passwd", "/etc/passwd"),
        ("/v1/kv/a//b?raw&x=%2F1", "/v1/kv/a/b?raw&x=%2F1"),
        ("/v1/kv/%C3%A7//b", "/v1/kv/%C3%A7/b"),
        ("/v1/kv/a%20b//c", "/v1/kv/a%20b/c"),
        ("/kv", "/kv/"),
        ("/ui", "/ui/"),
        ("/", "/ui/"),
    ],
)
async def test_get_of_an_unclean_path_is_301(wire: Wire, target: str, location: str) -> None:
    """GET gets 301, as in Consul."""
    response = await wire("GET", target)
    assert (response.status, response.headers["location"]) == (301, location)
    shown = location.replace("&", "&amp;")
    assert response.text == f'<a href="{shown}">Moved Permanently</a>.\n\n'


@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE"])
async def test_write_to_an_unclean_path_is_307(wire: Wire, kv: Kv, method: str) -> None:
    """A 301 would make clients drop the body and store an empty value."""
    response = await wire(
        method, f"/v1/kv/{kv.prefix}a//b?flags=1", b"x" if method != "DELETE" else b""
    )
    assert response.status == 307
    assert response.headers["location"] == f"/v1/kv/{kv.prefix}a/b?flags=1"
    assert (await kv.get("", "keys")).status == 404


async def test_percent_2f_is_a_separator_and_percent_252f_is_not(wire: Wire, kv: Kv) -> None:
    await wire("PUT", f"/v1/kv/{kv.prefix}a%2Fb", b"1")
    await wire("PUT", f"/v1/kv/{kv.prefix}c%252Fd", b"2")
    assert (await kv.get("", "keys")).json == [f"{kv.prefix}a/b", f"{kv.prefix}c%2Fd"]
    assert (await kv.entry("a/b"))["Value"] == "MQ=="
    assert (await kv.entry("c%2Fd"))["Value"] == "Mg=="


@pytest.mark.parametrize(
    "bad", ["%00", "%01", "%0a", "%0D", "%7F", "%C2%85", "%E2%80%A8", "%C2%A0"]
)
@pytest.mark.parametrize("method", ["GET", "PUT"])
async def test_non_printable_path_is_400_with_empty_body(
    wire: Wire, kv: Kv, method: str, bad: str
) -> None:
    """This includes U+0085, U+2028 and the no-break space, as in Go's ``unicode.IsPrint``."""
    response = await wire(method, f"/v1/kv/{kv.prefix}a{bad}b", b"x" if method == "PUT" else b"")
    assert (response.status, response.body) == (400, b"")
    assert (await kv.get("", "keys")).status == 404


@pytest.mark.parametrize("method", ["GET", "PUT"])
async def test_invalid_path_error_gives_a_reason(wire: Wire, method: str) -> None:
    """Under ``/v1`` the body must be Consul's, so the reason is in a header."""
    rejected = await wire(method, "/v1/kv/a%C2%A0b")
    assert "no-break space" in rejected.headers["x-kvnode-reason"]
    rejected = await wire(method, "/kv/a%C2%A0b")
    assert (rejected.status, "no-break space" in rejected.text) == (400, True)
    moved = await wire(method, "/v1/kv/a//b")
    assert "empty, . or .. segments" in moved.headers["x-kvnode-reason"]
    moved = await wire(method, "/kv/a//b")
    assert moved.headers["location"] == "/kv/a/b"
    assert moved.text == "a path must not contain empty, . or .. segments\n"


@pytest.mark.parametrize("bad", ["%zz", "%", "%1", "a%2"])
async def test_malformed_escape_is_400(wire: Wire, bad: str) -> None:
    response = await wire("GET", f"/v1/kv/{bad}")
    assert response.status == 400


@pytest.mark.parametrize(
    ("target", "allow"),
    [
        ("/v1/kv/a", "OPTIONS,GET,PUT,DELETE"),
        ("/v1/status/leader", "OPTIONS,GET"),
        ("/v1/operator/raft/peer", "OPTIONS,DELETE"),
        ("/v1/operator/raft/transfer-leader", "OPTIONS,POST"),
        ("/kv/a", "OPTIONS,GET,HEAD,PUT,POST,DELETE"),
        ("/health/live", "OPTIONS,GET,HEAD"),
    ],
)
async def test_options_and_405_name_the_methods(wire: Wire, target: str, allow: str) -> None:
    """``Allow`` lists OPTIONS first and has no spaces. POST works on keys but is not listed."""
    response = await wire("OPTIONS", target)
    assert (response.status, response.body, response.headers["allow"]) == (200, b"", allow)
    response = await wire("PATCH", target)
    assert (response.status, response.headers["allow"]) == (405, allow)
    assert response.text.rstrip("\n") == "method PATCH not allowed"


@pytest.mark.parametrize("target", ["/v1/kv/a", "/v1/status/leader", "/v1/agent/self"])
async def test_head_is_405_on_v1(wire: Wire, target: str) -> None:
    response = await wire("HEAD", target)
    assert (response.status, response.headers["allow"].split(",")[0]) == (405, "OPTIONS")


async def test_head_works_on_own_routes(wire: Wire, kv: Kv) -> None:
    await kv.put("a", "hello")
    response = await wire("HEAD", f"/kv/{kv.prefix}a")
    assert (response.status, response.headers["content-length"], response.body) == (200, "5", b"")
    assert (await wire("HEAD", f"/kv/{kv.prefix}b")).status == 404


async def test_post_is_put(kv: Kv) -> None:
    response = await kv.wire("POST", kv.path("a", "flags=3"), b"v")
    assert (response.status, response.body) == (200, b"true")
    entry = await kv.entry("a")
    assert (entry["Value"], entry["Flags"]) == ("dg==", 3)


async def test_unknown_paths_are_404(wire: Wire) -> None:
    """The messages are those of Consul 1.10 and later."""
    response = await wire("GET", "/v1/nothing")
    assert response.status == 404
    assert response.text == "Invalid URL path: not a recognized HTTP API endpoint\n"
    response = await wire("GET", "/nothing")
    assert response.status == 404
    assert response.text.startswith("Invalid URL path: if attempting to use the HTTP API")


async def test_a_trailing_slash_matters(wire: Wire) -> None:
    assert (await wire("GET", "/v1/status/leader/")).status == 404


async def test_absolute_target_is_the_same_path(wire: Wire, kv: Kv) -> None:
    """RFC 9112 §3.2.2: a server must accept the absolute form."""
    await kv.put("a", "1")
    response = await wire("GET", f"http://example:80{kv.path('a')}")
    assert response.status == 200
