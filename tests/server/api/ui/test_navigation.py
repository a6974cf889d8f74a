"""Browser tests of layout, keyboard navigation, plain HTTP, reverse proxies and unreachable members."""

from pathlib import Path

import pytest
from aiohttp import web

from tests.server.api.ui.browser import Browser
from tests.server.api.ui.registrations import register
from tests.server.api.ui.sites import Site
from tests.support.ports import free_ports
from tests.support.processes import running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]


@pytest.mark.parametrize("width", [320, 390, 1280])
async def test_controls_fit_the_viewport(site: Site, width: int) -> None:
    await site.put("a-rather-long-name-that-some-program-made/" + "n" * 80, "one", "ttl=1h")
    await site.tab.set_viewport(width)
    await site.open("a-rather-long-name-that-some-program-made/" + "n" * 80)
    await site.tab.type("#value", "two")
    outside = await site.tab.run("""[...document.querySelectorAll('button, a, input, textarea')]
      .filter((element) => element.checkVisibility())
      .filter((element) => element.getBoundingClientRect().right > innerWidth + 0.5)
      .map((element) => element.id || element.textContent)""")
    assert outside == []
    assert await site.tab.run("document.documentElement.scrollWidth <= innerWidth")
    await site.save()


@pytest.mark.gate
async def test_restore_list_fits_its_panel(site: Site) -> None:
    await site.put("kept", "")
    for name in "abcdef":
        for value in ("", None):
            await site.write({f"a-rather-long-name/{name}": value})
    await site.open()
    await site.tab.click("#deleted")
    await site.wait_for_text("6 deleted keys.")
    for size in ((960, 640), (900, 700), (1280, 640)):
        await site.tab.set_viewport(*size)
        assert await site.tab.run("""[...document.querySelectorAll('.browser, #deletes-list')]
          .every((each) => each.scrollWidth <= each.clientWidth)
          && document.getElementById('deleted').getBoundingClientRect().bottom
            < document.querySelector('.browser').getBoundingClientRect().bottom
        """), size


@pytest.mark.gate
async def test_enter_in_the_filter_opens_the_only_match(site: Site) -> None:
    for key in ("apple", "apple-pie", "pear"):
        await site.put(key, key)
    await site.open()
    for typed, opened in (("PEA", "pear"), ("apple", "apple"), ("-p", "apple-pie")):
        await site.tab.type("#filter", typed)
        await site.tab.enter()
        await site.tab.until(f"document.getElementById('value').value === '{opened}'")
    await site.tab.type("#filter", "app")
    await site.tab.enter()
    await site.wait_for_text("2 names match")


async def test_list_updates_without_losing_focus(site: Site) -> None:
    await site.put("b", "one")
    await site.open()
    await site.tab.run("document.querySelector('#keys a').focus()")
    await site.put("a", "one")
    await site.tab.until("document.querySelectorAll('#keys a').length === 2")
    assert await site.tab.run("document.activeElement.firstChild.textContent") == "b"


@pytest.mark.gate
async def test_key_opened_by_url_is_scrolled_into_view(site: Site) -> None:
    names = [f"{site.prefix}k{number:04}" for number in range(700)]
    for first in range(0, len(names), 100):
        operations = [{"KV": {"Verb": "set", "Key": name}} for name in names[first : first + 100]]
        async with site.nodes.session.put(f"{site.url}/v1/txn", json=operations) as response:
            assert response.status == 200
    await site.open("k0640")
    box = "getBoundingClientRect()"
    await site.tab.until(f"""(() => {{
      const list = document.getElementById("keys").{box};
      const link = document.querySelector("#keys [aria-current]")?.{box};
      return link && link.top >= list.top && link.bottom <= list.bottom;
    }})()""")


async def test_long_line_is_wrapped(site: Site) -> None:
    await site.put("words", "word " * 1000)
    await site.open("words")
    scroller = "document.getElementById('value').shadowRoot.querySelector('.cm-scroller')"
    await site.tab.until(f"{scroller}.scrollHeight > 400")
    assert await site.tab.run(f"{scroller}.scrollWidth <= {scroller}.clientWidth")


@pytest.mark.gate
async def test_key_can_be_created_with_the_keyboard(site: Site) -> None:
    await site.put("x", "one")
    await site.open()
    await site.tab.press("n", 78, "n")
    await site.tab.until("document.activeElement.id === 'key'")
    await site.tab.call("Input.insertText", text="new")
    for _ in range(10):
        if await site.tab.run("document.activeElement.id === 'value'"):
            break
        await site.tab.press("Tab", 9)
    await site.tab.call("Input.insertText", text="by hand")
    await site.tab.press("s", 83, modifiers=2)
    await site.wait_for_text("Saved.")
    assert await site.value("new") == "by hand"


async def test_key_can_be_edited_with_the_keyboard(site: Site) -> None:
    for key in ("x", "y", "z"):
        await site.put(key, "one")
    await site.open()
    await site.tab.press("/", 191, "/")
    for _ in range(2):
        await site.tab.press("ArrowDown", 40)
    await site.tab.enter()
    await site.tab.until("document.getElementById('form-title').textContent.endsWith('/y')")
    await site.tab.press("e", 69, "e")
    await site.tab.call("Input.insertText", text="changed ")
    await site.tab.press("s", 83, modifiers=2)
    await site.wait_for_text("Saved.")
    assert "changed" in (await site.value("y") or "")


@pytest.mark.gate
async def test_editor_supports_search_and_does_not_trap_tab(site: Site) -> None:
    await site.put("x", "one two two")
    await site.open("x")
    await site.tab.press("e", 69, "e")
    focused = "document.activeElement.shadowRoot.activeElement"
    assert await site.tab.run(f"{focused}.getAttribute('aria-label')") == "Value"
    await site.tab.press("f", 70, modifiers=2)
    await site.tab.until(f"{focused}.name === 'search'")
    for letter in "two":
        await site.tab.press(letter, ord(letter.upper()), letter)
    matches = (
        "document.getElementById('value').shadowRoot.querySelectorAll('.cm-searchMatch').length"
    )
    await site.tab.until(f"{matches} === 2")
    await site.tab.press("Escape", 27)
    await site.tab.press("Tab", 9)
    await site.tab.until("document.activeElement.id === 'flags'")
    assert await site.typed() == "one two two"


@pytest.mark.parametrize("host", ["127.0.0.1", "page.test"])
async def test_copying_works_without_https(site: Site, host: str) -> None:
    await site.put("x", "copied text")
    await site.open("x", site.url.replace("127.0.0.1", host))
    assert await site.tab.run("isSecureContext") == (host == "127.0.0.1")
    await site.tab.click("#copy")
    await site.wait_for_text("Copied.")
    await site.tab.type("#filter", "")
    await site.tab.call(
        "Input.dispatchKeyEvent", type="keyDown", key="v", modifiers=2, commands=["paste"]
    )
    assert await site.tab.run("document.getElementById('filter').value") == "copied text"


@pytest.mark.gate
async def test_empty_store_shows_how_to_create_a_key(site: Site) -> None:
    async with site.nodes.session.delete(f"{site.url}/v1/kv/?recurse") as response:
        assert response.status == 200
    await site.tab.open(f"{site.url}/ui/#/")
    await site.wait_for_text(f"curl -X PUT -d hello {site.url}/kv/greeting")
    await site.put("x", "one")
    await site.wait_for_text("Select a key to see its value.")


async def test_key_with_a_dot_dot_segment_is_rejected(site: Site) -> None:
    """The browser would normalize the path and write a different key."""
    await site.put("x", "one")
    await site.open()
    await site.tab.click("#create")
    await site.tab.type("#key", f"{site.prefix}../x")
    await site.tab.type("#value", "mine")
    await site.tab.click("#save")
    await site.wait_for_text("a path segment cannot be empty")
    assert await site.typed() == "mine"


@pytest.mark.gate
async def test_ui_works_behind_a_proxy_with_a_path_prefix(site: Site) -> None:
    async def forward(request: web.Request) -> web.Response:
        address = site.url + request.raw_path.removeprefix("/team/kv")
        async with site.nodes.session.request(
            request.method, address, data=await request.read()
        ) as response:
            kept = {
                name: value
                for name, value in response.headers.items()
                if name.startswith(("X-", "Content-Security", "Content-Type"))
            }
            return web.Response(status=response.status, body=await response.read(), headers=kept)

    application = web.Application()
    application.router.add_route("*", "/team/kv/{rest:.*}", forward)
    runner = web.AppRunner(application, handler_cancellation=True)
    await runner.setup()
    (port,) = free_ports(1)
    await web.TCPSite(runner, "127.0.0.1", port).start()
    try:
        await site.put("x", "one")
        await site.open("x", f"http://127.0.0.1:{port}/team/kv")
        await site.wait_for_text("3 B")  # from the UI's own routes
        await site.tab.type("#value", "two")
        await site.save()
        assert await site.value("x") == "two"
        await site.tab.open("about:blank")  # ends the UI's blocking query
    finally:
        await runner.cleanup()


async def test_leadership_transfer_member_failure_and_quorum_loss(
    browser: Browser, tmp_path: Path
) -> None:
    async with running_cluster(tmp_path, 3) as cluster, browser.tab() as tab:
        await cluster.ready()
        url = cluster.nodes[0].url
        await cluster.write(cluster.nodes[0], "x", "known")
        await tab.open(f"{url}/ui/#cluster")
        await tab.wait_for_text("tolerates 1 failure")
        leader = await cluster.leader()
        target = next(node for node in cluster.nodes[:2] if node is not leader)
        tab.accepts_dialogs = True
        await tab.click(f"[aria-label='Make leader: {target.name}']")
        await tab.wait_for_text(f"Transferred leadership to {target.name}.")
        assert await cluster.leader() is target

        cluster.nodes[2].kill()
        await tab.click(".views a[href='#overview']")
        await tab.wait_for_text("kvnode-2 is unreachable")
        await tab.wait_for_text("Last backup: never.")
        await tab.until(
            "document.getElementById('health').textContent === '2 of 3 members reachable'"
        )

        site = Site(tab, cluster, "")
        for name in "abcde":
            await register(site, "host", name, "critical")
        await cluster.session.put(f"{url}/quotas/x?keys=1")
        await tab.click("#problems summary")
        for text in ("Quota: 'x' is full", "Service e is down"):
            await tab.wait_for_text(text)
        problems = [text.split()[0] for text in await tab.texts("#problems a")]
        assert "kvnode-2 is unreachable" in (await tab.texts("#problems a"))[0]
        assert problems[-5:] == ["Service"] * 5
        labels = """[...document.querySelectorAll('main :is(.badge:not(.role), [href^="#services/"].stored)')]
          .map((each) => getComputedStyle(each, '::after').content.includes('last known'))"""
        assert not any(await tab.run(labels))

        cluster.nodes[1].kill()
        await tab.until(f"{labels}.every(Boolean)")
        await tab.open("about:blank")
        await tab.open(f"{url}/ui/#/x")
        await tab.until("document.getElementById('waiting').checkVisibility()")
        await tab.until("document.body.innerText.includes('has no leader')")
        await tab.until("document.getElementById('health').textContent === 'no leader'")
        await tab.until(
            "document.getElementById('problems').firstChild.textContent.startsWith('Quorum is lost')"
        )
        cluster.nodes[1].start()
        await cluster.leader()
        await tab.until("document.getElementById('value').value === 'known'")
        await tab.until("!document.body.innerText.includes('has no leader')")

        cluster.nodes[1].kill()
        await tab.open("about:blank")
        await tab.open(f"{url}/ui/#/x")
        await tab.click("#stale-switch")
        await tab.until("document.getElementById('value').value === 'known'")
        assert await tab.run("document.body.innerText.includes('which may be stale.')")


@pytest.mark.gate
async def test_late_failure_of_an_earlier_read_leaves_the_key_open(site: Site) -> None:
    await site.put("late", "known")
    await site.open("late")
    await site.tab.until("document.getElementById('value').value === 'known'")
    assert await site.tab.run("""(async () => {
      const { openKey, openedKey } = await importModule("editor.js");
      const [name, send] = [openedKey(), window.fetch];
      let fail;
      const failure = new Promise((_, reject) => { fail = reject; });
      window.fetch = (path, options) => (path.includes("v1/kv") ? failure : send(path, options));
      const earlier = openKey(name);
      window.fetch = send;
      await openKey(name);
      fail(new TypeError("lost"));
      await earlier;
      return name !== null && openedKey() === name;
    })()""")


@pytest.mark.parametrize("width", [900, 1280])
async def test_usage_and_last_known_health_fit_their_cells(site: Site, width: int) -> None:
    tab = site.tab
    await register(site, "narrow-host", "narrow", "passing")
    await tab.set_viewport(width)
    for place, shown in (("services/narrow", ".checks"), ("usage", "td.client")):
        await tab.open(f"{site.url}/ui/#{place}")
        await tab.until(f"document.querySelector('{shown}')")
        assert await tab.run("""document.getElementById('console').classList.add('outdated'),
          [...document.querySelectorAll('#page-body :is(.panel, td)')]
            .every((each) => each.scrollWidth <= each.clientWidth + 1)""")
    address = f"{site.url}/v1/catalog/deregister"
    async with site.nodes.session.put(address, json={"Node": "narrow-host"}) as response:
        assert response.ok
