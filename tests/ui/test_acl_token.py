"""With ACLs enabled, the web UI accepts a token and shows only the data that the token may read."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos.processes import cluster
from tests.ui.browser import Browser

pytestmark = [pytest.mark.chaos, pytest.mark.asyncio(loop_scope="session")]

MANAGEMENT = "11111111-1111-4111-8111-111111111111"


async def test_token_applies_only_to_its_tab(browser: Browser, tmp_path: Path) -> None:
    flags = ["--acl-enabled", "--acl-default-policy=deny", f"--acl-initial-management={MANAGEMENT}"]
    async with cluster(tmp_path, 1, flags=flags) as made:
        await made.ready()
        url, shown = made.nodes[0].url, {"X-Consul-Token": MANAGEMENT}
        async with made.session.put(f"{url}/v1/kv/a", data=b"hush", headers=shown) as response:
            assert response.status == 200
        async with browser.tab() as tab:
            await tab.open(f"{url}/ui/")
            await tab.until("document.body.innerText.includes('No keys are visible')")
            await tab.click("a[href='#locks']")
            await tab.until("document.body.innerText.includes('No sessions are visible')")
            await tab.open("about:blank")
            await tab.open(f"{url}/ui/#/a")
            await tab.until("document.body.innerText.includes('Permission denied')")
            assert not await tab.run("document.body.innerText.includes('hush')")
            await tab.until("!document.getElementById('members-box').checkVisibility()")
            await tab.click("#access")
            await tab.type("#token", MANAGEMENT)
            await tab.enter()
            await tab.until("document.getElementById('value').value === 'hush'")
            await tab.until("document.querySelector('#members .card')")
            await tab.until("document.body.innerText.includes('Initial Management Token')")
            await tab.click("#access")
            await tab.click("#rights summary")
            await tab.until("document.querySelector('#rights pre').innerText.includes('write')")
            await tab.click("#forget")
            await tab.until("document.body.innerText.includes('Set token')")
        async with browser.tab() as other:
            await other.open(f"{url}/ui/#/a")
            await other.until("document.body.innerText.includes('Permission denied')")
