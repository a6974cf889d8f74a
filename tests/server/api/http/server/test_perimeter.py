"""Cross-origin writes, blocked endpoints, write sources and configured headers, on both HTTP servers."""

import pytest

from kvnode.server.api.http.server.perimeter import UI_HEADER, Perimeter
from kvnode.server.config import Config
from tests.support.server import Start

pytestmark = pytest.mark.parametrize("fast_path", [True, False])

FOREIGN = {"Origin": "https://other.example"}
CROSS_ORIGIN = [
    {**FOREIGN, "Sec-Fetch-Site": "cross-site"},
    {"Origin": "http://localhost:3000", "sec-fetch-site": "same-site"},
    {"Sec-Fetch-Site": "cross-site"},
    {**FOREIGN, "Sec-Fetch-Site": "cross-site", UI_HEADER: "1"},
    FOREIGN,
    {"ORIGIN": "null"},
    {"Origin": "http://kv.example:3000", "Host": "kv.example:8500"},
]
SAME_ORIGIN = [
    {},
    {"Sec-Fetch-Mode": "cors"},  # fetch() of Node.js
    {"Origin": "https://kv.example", "Sec-Fetch-Site": "same-origin"},
    {"Origin": "http://kv.example:8500", "Host": "KV.example:8500"},
    {"Origin": "http://kv.example", "X-Forwarded-Host": "kv.example, inner.example"},
    {"Origin": "http://kv.example", UI_HEADER: "1"},
]
WRITES = [
    ("POST", "/kv/a"), ("POST", "/v1/kv/a"), ("PUT", "/v1/kv/a"), ("DELETE", "/v1/kv/?recurse"),
    ("POST", "/v1/query"), ("POST", "/v1/acl/login"), ("POST", "/upgrade/finalize"), ("POST", "/"),
    ("POST", "/v1/operator/raft/transfer-leader"),
]  # fmt: skip


async def test_cross_origin_writes_are_rejected(start: Start, fast_path: bool) -> None:
    wire = (await start(fast_path=fast_path, root_key="a")).wire
    for headers in CROSS_ORIGIN:
        for method, target in WRITES:
            await wire("PUT", "/kv/a", "mine")
            response = await wire(method, target, "theirs", headers)
            assert response.status == 403, (method, target, headers)
            assert "http_allowed_origins" in response.text
            assert (await wire("GET", "/kv/a", headers=headers)).text == "mine"


async def test_same_origin_and_non_browser_writes_are_accepted(
    start: Start, fast_path: bool
) -> None:
    wire = (await start(fast_path=fast_path)).wire
    for headers in SAME_ORIGIN:
        assert (await wire("POST", "/kv/a", "x", headers)).status == 200, headers


async def test_allowed_origin_may_write(start: Start, fast_path: bool) -> None:
    wire = (await start(fast_path=fast_path, http_allowed_origins=("https://other.example",))).wire
    assert (await wire("POST", "/kv/a", "x", CROSS_ORIGIN[0])).status == 200
    assert (await wire("POST", "/kv/a", "x", {"Origin": "http://other.example"})).status == 403
    wire = (await start(fast_path=fast_path, http_allowed_origins=("*",))).wire
    assert (await wire("POST", "/kv/a", "x", FOREIGN)).status == 200


async def test_blocked_endpoint_is_rejected_in_every_spelling(
    start: Start, fast_path: bool
) -> None:
    blocked = ("/v1/kv/secret", "/v1/agent/metrics")
    wire = (await start(fast_path=fast_path, http_block_endpoints=blocked)).wire
    for target in (
        "/v1/kv/secret/a",
        "/v1/kv/%73ecret",
        "/kv/secret",
        "/v1/watch/secret",
        "/metrics",
    ):
        assert (await wire("PUT", "/v1/kv/open", "x")).status == 200
        response = await wire("GET", target)
        assert response.status == 403, target
        assert response.text.strip() == "Endpoint is blocked by agent configuration"


@pytest.mark.parametrize(
    ("blocked", "status"), [("/v1/kv/", 403), ("/v1/kv/note", 403), ("/v1/kv/x", 200)]
)
async def test_root_key_is_blocked_with_its_key(
    start: Start, fast_path: bool, blocked: str, status: int
) -> None:
    wire = (await start(fast_path=fast_path, root_key="note", http_block_endpoints=(blocked,))).wire
    assert (await wire("POST", "/", "x")).status == status
    assert (await wire("GET", "/")).status == status


async def test_web_ui_does_not_serve_blocked_data(start: Start, fast_path: bool) -> None:
    blocked = ("/v1/kv/secret", "/v1/catalog/")
    wire = (await start(fast_path=fast_path, http_block_endpoints=blocked)).wire
    assert (await wire("POST", "/ui/api/previews", '["secret"]')).status == 403
    assert (await wire("GET", "/ui/api/services")).status == 403
    assert (await wire("POST", "/ui/api/permissions", "[]")).status == 200


async def test_only_listed_networks_may_write(start: Start, fast_path: bool) -> None:
    wire = (await start(fast_path=fast_path, http_allow_write_from=("10.0.0.0/8",))).wire
    assert (await wire("POST", "/ui/api/previews", b"[]")).status == 200, "it only reads"
    for target in ("/v1/kv/a", "/v1/session/create"):
        assert (await wire("GET", "/v1/kv/a")).status == 404
        response = await wire("PUT", target)
        assert (response.status, response.text) == (403, "Access is restricted")
    node = await start(fast_path=fast_path, http_allow_write_from=("127.0.0.0/8",))
    assert (await node.request("PUT", "/v1/kv/a")).status == 200
    assert node.server.recorder.fast == fast_path
    dual_stack = Perimeter(Config(http_allow_write_from=("10.0.0.0/8",)))
    dual_stack.check("PUT", node.server.router.find("PUT", b"/v1/kv/a", b""), {}, "::ffff:10.0.0.1")


async def test_dns_uses_its_own_token(start: Start, fast_path: bool) -> None:
    acl = {"acl_enabled": True, "acl_default_policy": "deny", "acl_initial_management": "root"}
    node = await start(
        fast_path=fast_path, acl_default_token="root", acl_dns_token="anonymous", **acl
    )
    await node.request("PUT", "/v1/catalog/register", '{"Node": "db", "Address": "10.0.0.1"}')
    assert (await node.request("GET", "/v1/catalog/node/db")).json
    assert node.server.access.dns_store().catalog().node("db") is None


async def test_configured_headers_are_on_every_response(start: Start, fast_path: bool) -> None:
    headers = ("x-team:old", "X-Team:a:b")
    wire = (await start(fast_path=fast_path, http_response_headers=headers)).wire
    for method, target in (
        ("GET", "/v1/kv/a"),
        ("OPTIONS", "/v1/kv/a"),
        ("GET", "/v1/status/leader"),
    ):
        assert (await wire(method, target)).headers["x-team"] == "a:b"
