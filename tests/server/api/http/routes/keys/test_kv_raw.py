"""``/kv`` declares the charset of text and warns of probable mistakes. ``/v1/kv`` does neither."""

import pytest

from tests.support.server import HttpNode, Start


@pytest.mark.parametrize(
    ("value", "charset"),
    [
        (b"Bern", "; charset=utf-8"),
        ("Zürich".encode(), "; charset=utf-8"),
        ("Zürich".encode("latin-1"), ""),
        (("ü" * 10_000).encode()[:-1], ""),
    ],
    ids=["ascii", "utf-8", "latin-1", "truncated"],
)
async def test_only_valid_utf8_is_declared(node: HttpNode, value: bytes, charset: str) -> None:
    index = (await node.request("POST", "/kv/a", value)).headers["x-kvnode-index"]
    expected = {"/kv/a": charset, f"/kv/a?as_of={index}": charset, "/v1/kv/a?raw": ""}
    for target, suffix in expected.items():
        response = await node.request("GET", target)
        assert (response.body, response.headers["content-type"]) == (value, f"text/plain{suffix}")
        assert response.headers["content-security-policy"] == "sandbox"


@pytest.mark.parametrize(
    ("line", "content_type", "status", "advice"),
    [
        ("GET /kv/app/", "", 404, "?keys"),
        ("GET /kv/absent/", "", 404, "?keys"),
        ("GET /kv/app/?recurse", "", 404, "?keys"),
        ("DELETE /kv/app/", "", 200, "?recurse"),
        ("POST /kv/b?value=x", "", 200, "request body"),
        ("PUT /kv/b?value=x", "", 200, "request body"),
        ("POST /kv/b", "multipart/form-data; boundary=x", 200, "--data-binary"),
        ("GET /kv/app/?keys", "", 200, ""),
        ("GET /kv/app/a?stale", "multipart/form-data", 200, ""),
        ("DELETE /kv/other/?recurse", "", 200, ""),
        ("DELETE /kv/b?cas=1", "", 200, ""),
        ("POST /kv/b/?flags=1", "application/x-www-form-urlencoded", 200, ""),
        ("GET /v1/kv/app/", "", 404, ""),
        ("PUT /v1/kv/b?value=x", "multipart/form-data", 200, ""),
    ],
)
async def test_only_a_probable_mistake_gets_a_warning(
    node: HttpNode, line: str, content_type: str, status: int, advice: str
) -> None:
    await node.request("PUT", "/kv/app/a", "1")
    response = await node.request(*line.split(), headers={"Content-Type": content_type})
    warning = response.headers.get("x-kvnode-warning", "")
    assert (response.status, bool(warning)) == (status, bool(advice))
    assert advice in warning
    assert (await node.request("GET", "/kv/app/a")).body == b"1"


async def test_only_consuls_route_links_to_consuls_manual(start: Start) -> None:
    for route in ("/kv/", "/v1/kv/"):
        node = await start(value_bytes_max=1024)
        response = await node.request("PUT", route + "a", "x" * 1025)
        assert (response.status, "value_bytes_max" in response.text) == (413, True)
        assert ("hashicorp" in response.text) == (route == "/v1/kv/")
