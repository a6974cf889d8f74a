"""Browser tests of the overview and of the views that consist of tables."""

import asyncio
import json
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.server.api.ui.picture import picture, send_requests
from tests.server.api.ui.registrations import call, register
from tests.server.api.ui.sites import Site
from tests.support.processes import running_cluster
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="session")]


async def test_lock_can_be_released_and_session_destroyed(site: Site) -> None:
    address = f"{site.url}/v1/session"
    async with site.nodes.session.put(f"{address}/create", json={"Name": "deploy"}) as response:
        session = (await response.json())["ID"]
    for key in ("a", "b"):
        await site.put(key, "held", f"acquire={session}")
    await site.tab.open(f"{site.url}/ui/#locks")
    site.tab.accepts_dialogs = True
    await site.tab.click(f"[aria-label='Release {site.prefix}a']")
    await site.wait_for_text("Released")
    free, held = await site.entry("a"), await site.entry("b")
    assert free is not None
    assert held is not None
    assert (free.get("Session"), held["Session"], await site.value("a")) == (None, session, "held")
    await site.tab.until(f"!document.querySelector(`[aria-label='Release {site.prefix}a']`)")
    await site.tab.click(f"[aria-label='Destroy session {session}']")
    await site.wait_for_text("Session destroyed.")
    site.tab.dialogs.get_nowait()
    assert site.tab.dialogs.get_nowait() == (
        f"Destroy session deploy ({session})? This releases {site.prefix}b. "
        "Stop its client first, because it may still be working."
    )
    async with site.nodes.session.get(f"{address}/info/{session}") as response:
        assert await response.json() == []


async def test_failing_services_come_first_and_decide_the_indicator(site: Site) -> None:
    tab = site.tab
    await register(site, "host", "a-up", "passing")
    await register(site, "host", "m-partly", "passing", "critical", "passing", "passing")
    await register(site, "host", "z-down", "critical", "critical")
    await tab.open(f"{site.url}/ui/")
    await tab.wait_for_text("Service z-down is down: 2 of 2 critical")
    assert await tab.texts("#health") == ["1 service down"]

    await tab.tab_to("a[href='#services']")
    await tab.enter()
    await tab.until("document.querySelector('#page td')")
    assert (await tab.texts("td.name"))[:2] == ["z-down", "m-partly"]
    await tab.press("/", 191, "/")
    await tab.call("Input.insertText", text="CRITICAL m-")
    assert await tab.texts("td .badge") == ["1 of 4 critical"]
    await tab.press("ArrowDown", 40)
    await tab.enter()
    await tab.wait_for_text("[::1]:80")
    assert await tab.texts("td.name") == ["m-partly-1", "m-partly-0", "m-partly-2", "m-partly-3"]
    assert (await tab.texts("td .tag"))[:2] == ["x", "v=x"]
    await tab.tab_to("#page a[href='#nodes/host']")
    await tab.enter()
    await tab.wait_for_text("7 service instances")

    await call(site, "catalog/deregister", {"Node": "host"})
    await tab.press("r", 82, "r")
    await tab.wait_for_text("host is not registered.")
    await tab.until("document.getElementById('health').textContent === 'healthy'")


async def test_node_of_the_cluster_is_listed_but_not_counted(site: Site) -> None:
    service = {"Service": "shared", "Address": "192.0.2.1"}
    await call(
        site, "catalog/register", {"Node": "_cluster", "SkipNodeUpdate": True, "Service": service}
    )
    await call(site, "catalog/deregister", {"Node": "_cluster", "ServiceID": "shared"})
    await site.tab.open(f"{site.url}/ui/#nodes")
    await site.tab.wait_for_text("(all servers)")
    *machines, last = await site.tab.texts("#page td.name")
    assert last == "_cluster (all servers)"
    assert await site.tab.texts("#page-badge") == [str(len(machines))]


@pytest.mark.parametrize(("width", "scheme"), [(1440, "dark"), (390, "light"), (320, "dark")])
async def test_every_view_fits_and_shows_markup_as_text(
    site: Site, width: int, scheme: str
) -> None:
    tab, text = site.tab, '<img/src=x>"&amp;ü#?%' + "w" * 60
    await register(site, text, text, "warning", text=text)
    session = (await call(site, "session/create", {"Name": text}))["ID"]
    await site.put(quote(text), text, f"acquire={session}")
    await tab.set_viewport(width, 800, scheme)
    await tab.open(f"{site.url}/ui/#cluster")
    await tab.wait_for_text("Replicas")
    name = quote(text, safe="")
    for place in (
        "overview", "services", f"services/{name}", "nodes", f"nodes/{name}", "locks", f"/{site.prefix}<img/",
    ):  # fmt: skip
        await tab.run(
            f"new Promise((done) => {{ onhashchange = () => done(); location.hash = '#{place}'; }})"
        )
        await tab.wait_for_text(text)
        assert await tab.run("document.querySelector('main img')") is None, place
        assert await tab.run(f"document.documentElement.scrollWidth <= {width}"), place
    await call(site, f"session/destroy/{session}", {})
    await call(site, "catalog/deregister", {"Node": text})


async def test_tapping_a_service_or_key_on_a_phone_shows_it(site: Site) -> None:
    tab = site.tab
    await site.put("x", "one")
    await tab.set_viewport(390, 500)
    is_on_screen = "document.querySelector('{}')?.getBoundingClientRect().top < innerHeight"
    await tab.open(f"{site.url}/ui/#services")
    await tab.click("#page a[href='#services/consul']")
    await tab.until(is_on_screen.format(".checks"))
    await site.open()
    await tab.click("#keys a")
    await tab.until("!document.getElementById('keys').checkVisibility()")
    assert await tab.run(is_on_screen.format("#value"))
    await tab.click("#up")
    await tab.until("document.getElementById('keys').checkVisibility()")


async def test_graphs_show_the_traffic(site: Site) -> None:
    client = asyncio.create_task(send_requests(site.nodes, 0))
    try:
        await site.tab.open(f"{site.url}/ui/")
        for series in ("reads", "writes", "write p99", "log entries"):
            await site.tab.until(f"/{series} [0-9.]*[1-9]/.test(document.body.innerText)")
    finally:
        client.cancel()
        await asyncio.wait([client])
    assert await site.tab.run("document.querySelectorAll('.chart canvas').length") == 4
    async with site.nodes.session.get(f"{site.url}/ui/api/activity") as response:
        assert any(sample["traffic"]["writes"] for sample in await response.json())


async def test_graphs_stay_with_one_node_behind_a_load_balancer(site: Site) -> None:
    tab = site.tab

    async def respond(node: str, reads: int) -> list[str]:
        """Load the graphs from a node, and return the first one's caption and figure."""
        sample = {"time": 1, "traffic": {"reads": reads}, "latency": {}, "commits": {}, "lag": {}}
        await tab.run(f"window.activity = {json.dumps([node, [sample]])}")
        await tab.run("importModule('graphs.js').then((graphs) => graphs.loadGraphs())")
        return await tab.texts(".chart:first-child :is(.quiet, b)")

    await tab.open(f"{site.url}/ui/#nodes")  # this view does not load the graphs
    await tab.until("document.querySelector('#page-body td')")
    await tab.run("""(() => {
      const send = window.fetch;
      window.clock = 0;
      performance.now = () => window.clock;
      window.fetch = async (path, options) => (path === "api/activity"
        ? Response.json(activity[1], { headers: { "X-Kvnode-Node": activity[0] } })
        : send(path, options));
    })()""")
    await respond("b", 1)
    await tab.run("location.hash = '#overview'")
    await tab.wait_for_text("reads 1/s")
    assert await tab.run("document.getElementById('charts-choice').hidden")
    assert await respond("a", 2) == ["on b", "1/s"]
    assert await respond("b", 3) == ["on b", "3/s"]

    await tab.tab_to("#charts-node")
    await tab.press("ArrowUp", 38)
    await tab.run("window.clock = 59_000")
    assert await respond("b", 4) == ["on a", "2/s"]
    await tab.run("window.clock = 61_000")
    assert await respond("b", 5) == ["on b", "5/s"]


async def test_usage_is_shown_by_prefix_and_address(site: Site) -> None:
    await site.put("large/a", "x" * 3000)
    await site.put("small", "x")
    await site.tab.open(f"{site.url}/ui/#usage")
    await site.wait_for_text("Addresses on all members")
    await site.wait_for_text("127.0.0.1")
    await site.tab.click(f"a[href='#usage/{site.prefix}']")
    await site.wait_for_text(f"{site.prefix}large/")
    await site.wait_for_text("Keys: 2, with 3.0 KiB")
    assert (await site.tab.texts("#page-body td.name"))[0] == f"{site.prefix}large/"


async def test_usage_shows_a_client_limit_while_it_is_in_force(site: Site) -> None:
    async with site.nodes.session.put(f"{site.url}/limits/192.0.2.7?rate=0.5") as response:
        assert response.status == 200
    await site.tab.open(f"{site.url}/ui/#usage")
    for text in ("Client limits in force", "192.0.2.7", "0.5 requests/s per node"):
        await site.wait_for_text(text)
    async with site.nodes.session.delete(f"{site.url}/limits/192.0.2.7") as response:
        assert response.status == 200
    await site.tab.run("window.dispatchEvent(new Event('kvnode-changed'))")
    await site.tab.until("!document.body.innerText.includes('Client limits')")


async def test_usage_shows_the_quotas_of_deeper_folders(site: Site) -> None:
    await site.put("a/deep/key", "x")
    quota = f"{site.url}/quotas/{site.prefix}a/deep/"
    async with site.nodes.session.put(f"{quota}?keys=7") as response:
        assert response.status == 200
    await site.tab.open(f"{site.url}/ui/#usage/{site.prefix}")
    for text in ("Other quotas", f"{site.prefix}a/deep/", "7 keys"):
        await site.wait_for_text(text)
    await site.tab.click(f"a[href='#usage/{site.prefix}a/']")
    await site.tab.until("!document.body.innerText.includes('Other quotas')")
    await site.wait_for_text("7 keys")
    async with site.nodes.session.delete(quota) as response:
        assert response.status == 200


@pytest.mark.gate
async def test_usage_marks_full_quotas_and_reloads_when_the_node_returns(
    site: Site, tmp_path: Path
) -> None:
    async with running_cluster(tmp_path, 1) as site.nodes:
        await site.nodes.ready()
        for folder, keys in (("a/", 1), ("b/", 100)):
            await site.put(f"{folder}x", "")
            await site.nodes.session.put(f"{site.url}/quotas/{site.prefix}{folder}?keys={keys}")
        await site.tab.open(f"{site.url}/ui/#usage")
        await site.wait_for_text("Other quotas")
        site.nodes.nodes[0].kill()
        await site.tab.click("#refresh")
        await site.tab.until("document.getElementById('page-problem').innerText")
        site.nodes.nodes[0].start()
        await site.tab.until("!document.body.innerText.includes('unreachable')")
        for text in ("Keys: 2", "Addresses on all members", "1 key full"):
            await site.wait_for_text(text)
        assert await site.tab.texts("#page .badge") == ["full"]
        await site.tab.open("about:blank")


@pytest.mark.gate
async def test_maintenance_is_not_shown_as_a_failure(site: Site) -> None:
    tab, agent = site.tab, f"{site.url}/v1/agent/service"
    await site.nodes.session.put(f"{agent}/register", json={"Name": "drained"})
    await site.nodes.session.put(f"{agent}/maintenance/drained?enable=true")
    await tab.open(f"{site.url}/ui/")
    await tab.wait_for_text("Service drained has 1 of 1 in maintenance")
    assert await tab.texts("main .critical") == []
    await tab.click("#problems a[href='#services/drained']")
    await tab.until("document.querySelector('.checks')")
    assert await tab.texts("#page .badge") == ["1 of 1 in maintenance", "maintenance"]
    await site.nodes.session.put(f"{agent}/deregister/drained")


async def test_snapshot_can_be_downloaded(site: Site) -> None:
    await site.tab.open(f"{site.url}/ui/#cluster")
    await site.tab.call("Page.setDownloadBehavior", behavior="deny")
    await site.tab.run("""(() => {
      const make = URL.createObjectURL;
      URL.createObjectURL = (blob) => { window.saved = blob; return make(blob); };
    })()""")
    await site.tab.click("[aria-label='Download snapshot']")
    await site.wait_for_text("Downloaded kvnode-")
    unpacked = "new Response(saved.stream().pipeThrough(new DecompressionStream('gzip'))).text()"
    assert await site.tab.run(f"{unpacked}.then((text) => text.includes('SHA256SUMS'))")


async def test_readme_screenshot_can_be_taken(site: Site) -> None:
    assert (await picture(site.tab, site.nodes, traffic_s=0)).startswith(b"\x89PNG")
    for number in range(1, 7):
        await call(site, "catalog/deregister", {"Node": f"app-{number}"})


async def test_only_the_waiter_of_a_lock_is_shown_as_waiting(site: Site) -> None:
    async def create() -> str:
        async with site.nodes.session.put(f"{site.url}/v1/session/create") as response:
            return (await response.json())["ID"]

    async def put(target: str) -> None:
        async with site.nodes.session.put(f"{site.url}/v1/{target}") as response:
            await response.read()

    async def is_queued() -> bool:
        async with site.nodes.session.get(f"{site.url}/v1/session/locks?waiters") as response:
            return any(lock["Waiters"] for lock in await response.json())

    async def locks_of(session: str) -> str:
        return (await site.tab.texts(f"tr:has([aria-label$='{session}']) [data-label=Locks]"))[0]

    holder, waiter, idle = await create(), await create(), await create()
    await site.put("a", "held", f"acquire={holder}")
    waiting = asyncio.create_task(put(f"kv/{site.prefix}a?acquire={waiter}&queue=60s"))
    await until(is_queued)
    await site.tab.open(f"{site.url}/ui/#locks")
    for text in ("1 waiting", "held for at least", "127.0.0.1 via"):
        await site.wait_for_text(text)
    assert await locks_of(waiter) == f"Waits for {site.prefix}a"
    assert await locks_of(idle) == "Holds no lock"

    # Release 0.10.0 does not name the waiters.
    await site.tab.call("Network.setBlockedURLs", urls=["*/api/lock-waiters"])
    await site.wait_for_text(f"may be waiting for {site.prefix}a")
    await put(f"session/destroy/{waiter}")
    await waiting
    await site.wait_for_text("0 waiting")
    assert await locks_of(idle) == "Holds no lock"
    for session in (idle, holder):
        await put(f"session/destroy/{session}")
