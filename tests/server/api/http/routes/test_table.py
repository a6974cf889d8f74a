"""The route table and the documents that describe it."""

import re
from pathlib import Path

import pytest

from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.router import Route, Router
from scripts.route_docs import lines
from tests.support.server import HttpNode, Start

DOCS = Path(__file__).parents[5] / "docs/reference/api.md"


async def nothing(request: Request) -> Response:
    return Response(200)


async def test_openapi_describes_every_route_and_no_other(node: HttpNode) -> None:
    document = (await node.request("GET", "/openapi.json")).json
    described = {
        (re.sub(r"\{\w+\}", "", path), method.upper())
        for path, item in document["paths"].items()
        for method in item
        if method != "parameters"
    }
    hidden = {("/v1/operator/raft/transfer-leader", "PUT")}
    routed = {(route.path, route.method) for route in node.server.router.routes}
    assert described == routed - hidden


def test_generated_route_reference_is_up_to_date() -> None:
    """``make docs`` regenerates the page."""
    assert DOCS.with_name("routes.md").read_text(encoding="utf-8").splitlines() == list(lines())


async def test_the_manual_names_every_own_route(node: HttpNode) -> None:
    pages = [DOCS, *DOCS.with_suffix("").glob("*.md")]
    text = "\n".join(page.read_text(encoding="utf-8") for page in pages)
    for route in node.server.router.routes:
        assert re.search(rf"(?:[`\s]|:8500){re.escape(route.path)}", text), route.path


@pytest.mark.parametrize("ui", [True, False])
async def test_web_ui_can_be_disabled(start: Start, ui: bool) -> None:
    node = await start(ui=ui)
    root = await node.request("GET", "/")
    assert (root.status, root.text) == (
        (301, '<a href="/ui/">Moved Permanently</a>.\n\n') if ui else (200, "Consul Agent")
    )
    assert (await node.request("GET", "/ui/")).status == (200 if ui else 404)


def test_the_longest_prefix_wins() -> None:
    router = Router([Route("GET", "/a/", nothing), Route("PUT", "/a/b/", nothing)])
    found = router.find("PUT", b"/a/b/c", b"")
    assert found.response is None
    assert found.route.path == "/a/b/"
    found = router.find("GET", b"/a/bc", b"")
    assert found.response is None
    assert found.route.path == "/a/"


async def test_pods_route_survives_failing_or_hanging_discovery(start: Start) -> None:
    """``/pods`` then queries the known members and adds a note."""

    async def fails() -> list[str]:
        raise OSError("no resolver")

    node = await start({"pod_addresses": fails})
    assert "discovery failed" in (await node.request("GET", "/pods")).text

    async def hangs() -> list[str]:
        import asyncio

        await asyncio.sleep(60)
        return []

    node = await start({"pod_addresses": hangs}, pods_timeout_s=0.05)
    assert "discovery timed out" in (await node.request("GET", "/pods")).text

    async def finds() -> list[str]:
        return ["a:8300", "b:8300", "a:8300"]

    node = await start({"pod_addresses": finds})
    rows = (await node.request("GET", "/pods", headers={"Accept": "application/json"})).json
    assert [row["address"] for row in rows] == ["10.0.0.1:8300", "a:8300", "b:8300"]


async def test_reload_and_leave_call_the_agents_hooks(start: Start) -> None:
    called: list[str] = []

    async def reload() -> None:
        called.append("reload")

    async def leave() -> None:
        called.append("leave")

    node = await start({"reload": reload, "leave": leave})
    assert (await node.request("PUT", "/v1/agent/reload")).status == 200
    assert (await node.request("PUT", "/v1/agent/leave")).status == 200
    assert called == ["reload", "leave"]
    node = await start()
    assert (await node.request("PUT", "/v1/agent/leave")).status == 500


async def test_metrics_have_bounded_labels(node: HttpNode) -> None:
    """A client's path, key or invented method must never become a label (RC-67)."""
    for i in range(20):
        await node.request("GET", f"/x{i}")
        await node.request("GET", f"/v1/kv/k{i}")
        await node.request("PROPFIND", f"/v1/kv/k{i}")
    assert len(node.server.recorder.counts) == 3
