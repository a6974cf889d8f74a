"""In a real browser, other pages cannot write to a node, and the web UI can, also behind a proxy.

The browser resolves ``page.test`` to loopback. It does not treat that name as a secure context, so it sends
``Origin`` but not ``Sec-Fetch-Site``, as it does for any plain HTTP host on a network.
"""

import re
from pathlib import Path

import pytest
from aiohttp import web

from tests.server.api.ui.browser import Browser
from tests.server.api.ui.sites import Site, serving
from tests.support.processes import running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]

HOSTS = ("127.0.0.1", "page.test")


async def other_page(_request: web.Request) -> web.Response:
    form = '<form method="post" enctype="text/plain"><input name="a" value="b"></form>'
    return web.Response(text=form, content_type="text/html")


@pytest.mark.parametrize("page_host", HOSTS)
@pytest.mark.parametrize("node_host", HOSTS)
async def test_other_page_cannot_write(
    site: Site, browser: Browser, page_host: str, node_host: str
) -> None:
    await site.put("x", "mine")
    target = f"{site.url.replace('127.0.0.1', node_host)}/kv/{site.prefix}x"
    async with serving(other_page) as port, browser.tab() as tab:
        await tab.open(f"http://{page_host}:{port}/")
        simple = f"fetch('{target}', {{method: 'POST', body: 'theirs', mode: 'no-cors'}})"
        assert await tab.run(f"{simple}.then((response) => response.type)") == "opaque"
        marked = f"fetch('{target}', {{method: 'POST', headers: {{'X-Kvnode-UI': '1'}}}})"
        assert await tab.run(f"{marked}.then(() => 'sent', () => 'blocked')") == "blocked"
        await tab.run(f"document.forms[0].action = '{target}'; document.forms[0].submit()")
        await tab.until("document.body?.innerText.includes('http_allowed_origins')")
    assert await site.value("x") == "mine"


@pytest.mark.parametrize("host", HOSTS)
async def test_web_ui_writes_through_a_proxy_that_rewrites_host(site: Site, host: str) -> None:
    async def forward(request: web.Request) -> web.Response:
        headers = {name: value for name, value in request.headers.items() if name != "Host"}
        async with site.nodes.session.request(
            request.method, site.url + request.raw_path, data=await request.read(), headers=headers
        ) as response:
            body = await response.read()
            return web.Response(status=response.status, body=body, headers=response.headers)

    await site.put("x", "one")
    async with serving(forward) as port:
        await site.open("x", f"http://{host}:{port}")
        await site.tab.type("#value", "two")
        await site.save()
        await site.tab.open("about:blank")  # ends the UI's blocking query
    assert await site.value("x") == "two"


async def test_allowed_origin_can_use_the_api(browser: Browser, tmp_path: Path) -> None:
    async with serving(other_page) as port:
        origin = f"http://page.test:{port}"
        page = (Path(__file__).parents[4] / "docs/operations/security.md").read_text()
        (settings,) = re.findall(r"```toml\n(http_allowed_origins.*?)```", page, re.DOTALL)
        file = tmp_path / "cors.toml"
        file.write_text(settings.replace("https://admin.example.com", origin))
        flags = [f"--config-file={file}"]
        async with running_cluster(tmp_path, 1, flags=flags) as nodes, browser.tab() as tab:
            await nodes.ready()
            await tab.open(origin)
            put = f"fetch('{nodes.nodes[0].url}/v1/kv/a', {{method: 'PUT', body: 'theirs'}})"
            assert await tab.run(f"{put}.then((response) => response.text())") == "true"
            assert await nodes.get(nodes.nodes[0], "a") == "theirs"
            for method in ("POST", "PUT", "GET", "DELETE"):
                index = await tab.run(f"""fetch('{nodes.nodes[0].url}/kv/b', {{
                  method: '{method}',
                  headers: {{'Content-Type': 'application/json', Authorization: 'Bearer a'}},
                  body: {"null" if method == "GET" else "'[1]'"},
                }}).then((response) => response.headers.get('X-Kvnode-Index'))""")
                assert int(index) > 0
            for headers, status in (
                ({"Idempotency-Key": "0123456789abcdef"}, 200),
                ({"If-Match": '"1"'}, 412),
                ({"If-None-Match": "*"}, 412),
            ):
                put = f"fetch('{nodes.nodes[0].url}/kv/a', {{method: 'PUT', headers: {headers}}})"
                assert await tab.run(f"{put}.then((response) => response.status)") == status
