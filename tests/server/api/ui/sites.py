"""A browser tab for the web UI, and the node behind it."""

from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from aiohttp import web
from aiohttp.typedefs import Handler

from tests.server.api.ui.browser import Tab
from tests.support.ports import free_ports
from tests.support.processes import Cluster


@dataclass
class Site:
    """A browser tab for the web UI, and direct API access to the node behind it."""

    tab: Tab
    nodes: Cluster
    prefix: str

    @property
    def url(self) -> str:
        return self.nodes.nodes[0].url

    async def put(self, key: str, value: str | bytes, query: str = "") -> str:
        address = f"{self.url}/v1/kv/{self.prefix}{key}?{query}"
        async with self.nodes.session.put(address, data=value) as response:
            assert response.status == 200, await response.text()
            return await response.text()

    async def entry(self, key: str) -> dict[str, Any] | None:
        async with self.nodes.session.get(f"{self.url}/v1/kv/{self.prefix}{key}?ttl") as response:
            return (await response.json())[0] if response.status == 200 else None

    async def value(self, key: str) -> str | None:
        return await self.nodes.get(self.nodes.nodes[0], self.prefix + key)

    async def write(self, values: dict[str, str | None]) -> int:
        """Set and delete keys in one transaction, and return its index."""
        operations = [
            {"KV": {"Key": self.prefix + key, "Verb": "delete" if value is None else "set",
                    "Value": b64encode((value or "").encode()).decode()}}
            for key, value in values.items()
        ]  # fmt: skip
        async with self.nodes.session.put(f"{self.url}/v1/txn", json=operations) as response:
            assert response.status == 200, await response.text()
            return int(response.headers["X-Kvnode-Index"])

    async def values(self, keys: str) -> list[str | None]:
        return [await self.value(key) for key in keys.split()]

    async def open(self, key: str = "", base: str = "") -> None:
        """Open the UI at a key or folder, and wait until it has loaded."""
        await self.tab.open(f"{base or self.url}/ui/#/{self.prefix}{key}")
        shown = f"document.getElementById('form-title').textContent === '{self.prefix}{key}'"
        is_key = key and not key.endswith("/")
        await self.tab.until(shown if is_key else "document.querySelector('#keys a')")

    async def wait_for_text(self, text: str) -> None:
        await self.tab.wait_for_text(text)

    async def save(self) -> None:
        # hide the previous save's toast
        await self.tab.run("document.getElementById('toast').hidden = true; window.lastToast = ''")
        await self.tab.click("#save")
        await self.wait_for_text("Saved.")

    async def hold(self, condition: str) -> None:
        """Delay the next request that matches a JavaScript condition until ``window.go`` is called."""
        await self.tab.run(f"""(() => {{
          const send = window.fetch;
          let held = false;
          window.fetch = async (path, options) => {{
            const {{ method }} = options;
            if (!held && ({condition})) {{
              held = true;
              await new Promise((go) => {{ window.go = go; }});
            }}
            return send(path, options);
          }};
        }})()""")

    async def typed(self) -> str:
        return str(await self.tab.run("document.getElementById('value').value"))


async def delete(site: Site, path: str, route: str = "v1/kv") -> None:
    async with site.nodes.session.delete(f"{site.url}/{route}/{site.prefix}{path}") as response:
        assert response.status == 200, await response.text()


async def review(site: Site, index: int) -> None:
    await site.tab.open(f"{site.url}/ui/#changes/{site.prefix}")
    await site.tab.click(f"[aria-label='Review or undo write {index}']")


@asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[int]:
    runner = web.ServerRunner(web.Server(handler, handler_cancellation=True))  # type: ignore[arg-type]
    await runner.setup()
    (port,) = free_ports(1)
    await web.TCPSite(runner, "127.0.0.1", port).start()
    try:
        yield port
    finally:
        await runner.cleanup()
