"""Browser tests of loading the UI through a balancer whose nodes have two releases."""

import tarfile
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import cache
from mimetypes import guess_type
from pathlib import Path

import pytest
from aiohttp import web

from tests.server.api.ui.sites import Site, serving

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]

_RELEASE = Path(__file__).parents[3] / "suites/upgrades/releases/kvnode-0.10.0.tar.xz"


@cache
def old_files() -> dict[str, bytes]:
    with tarfile.open(_RELEASE) as archive:
        return {
            Path(each.name).name: archive.extractfile(each).read()
            for each in archive
            if each.isfile() and each.name.startswith("kvnode/server/api/ui/")
        }


@asynccontextmanager
async def balanced(site: Site, is_old: Callable[[str], bool]) -> AsyncIterator[None]:
    """Open the UI through a balancer. ``is_old`` selects the files that release 0.10.0 serves."""

    async def forward(request: web.Request) -> web.Response:
        name = request.path.removeprefix("/ui/") or "index.html"
        if name.endswith((".html", ".js", ".css")) and is_old(name):
            body = old_files().get(name)
            headers = {"Content-Type": guess_type(name)[0], "Cache-Control": "no-cache"}
            return web.Response(status=200 if body else 404, body=body, headers=headers)
        async with site.nodes.session.request(
            request.method, site.url + request.raw_path, data=await request.read()
        ) as response:
            body = await response.read()
            return web.Response(status=response.status, body=body, headers=response.headers)

    await site.put("x", "the value")
    async with serving(forward) as port:
        await site.tab.call("Network.clearBrowserCache")
        await site.tab.call("Page.navigate", url=f"http://127.0.0.1:{port}/ui/#/{site.prefix}")
        yield
        await site.tab.open("about:blank")  # ends the UI's blocking query


async def test_page_loads_although_each_file_first_reaches_an_old_node(site: Site) -> None:
    requests = Counter[str]()

    def is_old(name: str) -> bool:
        requests[name] += 1
        return requests[name] <= 2 and not name.endswith(("index.html", "loader.js"))

    async with balanced(site, is_old):
        await site.wait_for_text("the value")
        assert await site.tab.texts("#loading") == []
        assert await site.tab.run("[...document.styleSheets].every((each) => each.cssRules.length)")
    assert max(requests.values()) == 3
    # The browser reports each style sheet that it has rejected.
    site.tab.problems[:] = [each for each in site.tab.problems if "apply style" not in each]


@pytest.mark.parametrize("missing", ["loader.js", "preact.min.js", "keys.css"])
async def test_page_that_lacks_a_file_asks_for_a_reload(site: Site, missing: str) -> None:
    async with balanced(site, lambda name: name.endswith(missing)):
        await site.wait_for_text("the cluster is probably being upgraded. Reload the page.")
        assert await site.tab.texts("#console") == []
    site.tab.problems.clear()


@pytest.mark.parametrize("new", ["app.js", "dom.js", "editor.js", "codemirror.min.js", "keys.css"])
async def test_old_page_with_a_new_file_asks_for_a_reload(site: Site, new: str) -> None:
    shown = (
        "document.body.innerText + getComputedStyle(document.documentElement, '::before').content"
    )
    async with balanced(site, lambda name: name != new):
        await site.tab.until(f"({shown}).includes('The cluster is being upgraded')")
        assert await site.tab.texts("#console") == []
    site.tab.problems.clear()


async def test_missing_file_must_not_be_cached(site: Site) -> None:
    async with site.nodes.session.get(f"{site.url}/ui/{'0' * 24}/app.js") as response:
        assert (response.status, response.headers["Cache-Control"]) == (404, "no-store")


async def test_open_old_page_can_load_its_yaml_parser_from_a_new_node(site: Site) -> None:
    async with balanced(site, lambda name: name != "js-yaml.min.js"):
        await site.wait_for_text("the value")
        assert await site.tab.run("import('./js-yaml.min.js').then((yaml) => 'loadAll' in yaml)")
        assert await site.tab.texts("#console") != []
