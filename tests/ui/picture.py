"""Takes the README's screenshot of the web UI: ``python -m tests.ui.picture docs/page.png``."""

from __future__ import annotations

import asyncio
import sys
import tempfile
from pathlib import Path

from tests.chaos.processes import Cluster, cluster
from tests.ui.browser import Tab, chromium

CONFIGURATION = """{
  "name": "shop",
  "replicas": 3,
  "currency": "EUR",
  "features": {
    "search": true,
    "gift-cards": false
  },
  "timeout": 2.50
}
"""
KEYS = {
    "shop/config.json": CONFIGURATION,
    "shop/banner": "Free delivery until Friday",
    "shop/database/host": "db-1.internal",
    "shop/database/port": "5432",
    "shop/prices/book": "12.00",
}


async def picture(tab: Tab, nodes: Cluster) -> bytes:
    """Write a few keys, open one, and return a PNG screenshot."""
    url = nodes.nodes[0].url
    for key, value in KEYS.items():
        async with nodes.session.put(f"{url}/v1/kv/{key}", data=value) as response:
            assert response.status == 200, await response.text()
    await tab.set_viewport(1120, 720)
    await tab.open(f"{url}/ui/#/shop/config.json")
    await tab.until("document.body.innerText.includes('Valid JSON')")
    await tab.until(f"document.querySelectorAll('.card').length === {len(nodes.nodes)}")
    return await tab.picture()


async def main() -> bytes:
    """Start three nodes and a browser, and return the screenshot."""
    with tempfile.TemporaryDirectory() as made:
        directory = Path(made)
        (directory / "browser").mkdir()
        async with (
            cluster(directory) as nodes,
            chromium(directory / "browser") as browser,
            browser.tab() as tab,
        ):
            await nodes.ready()
            return await picture(tab, nodes)


if __name__ == "__main__":
    Path(sys.argv[1]).write_bytes(asyncio.run(main()))
