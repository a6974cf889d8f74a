"""Browser tests of the locks view and the services view."""

from __future__ import annotations

import pytest

from tests.ui.conftest import Site
from tests.ui.picture import picture

pytestmark = [pytest.mark.chaos, pytest.mark.asyncio(loop_scope="session")]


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
    await site.tab.click(f"[aria-label='Destroy session {session}']")
    await site.wait_for_text("Session destroyed.")
    async with site.nodes.session.get(f"{address}/info/{session}") as response:
        assert await response.json() == []


async def test_services_and_nodes_show_their_health(site: Site) -> None:
    for name, status in (("shop-1", "passing"), ("shop-2", "critical")):
        service = {
            "Name": "shop", "ID": name, "Port": 8080, "Tags": ["<b>"],
            "Check": {"TTL": "10m", "Status": status},
        }  # fmt: skip
        address = f"{site.url}/v1/agent/service/register"
        async with site.nodes.session.put(address, json=service) as response:
            assert response.status == 200
    await site.tab.open(f"{site.url}/ui/")
    await site.tab.click("a[href='#services']")
    await site.tab.until("document.querySelector('#nodes a')")
    await site.tab.type("#names-filter", "critical")
    await site.wait_for_text("Services (1 of 2)")
    await site.tab.click("#services a[href='#services/shop']")
    await site.tab.until("document.querySelectorAll('#instances article').length === 2")
    shown = await site.tab.run("document.getElementById('instances').innerText")
    assert "127.0.0.1:8080" in shown
    assert "1 critical" in shown
    assert "<b>" in shown
    await site.tab.click("#nodes a")
    await site.wait_for_text("Agent alive and reachable")


async def test_readme_screenshot_can_be_taken(site: Site) -> None:
    assert (await picture(site.tab, site.nodes)).startswith(b"\x89PNG")
