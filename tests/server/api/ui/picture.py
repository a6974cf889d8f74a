"""Takes the README's screenshot of the web UI: ``python -m tests.server.api.ui.picture docs/page.png``."""

import asyncio
import itertools
import json
import math
import sys
import tempfile
from pathlib import Path

from tests.server.api.ui.browser import Tab, chromium
from tests.support.processes import Cluster, running_cluster

CONFIGURATION = {
    "name": "shop",
    "replicas": 3,
    "currency": "EUR",
    "features": {"search": True, "gift-cards": False},
    "timeout": 2.5,
}
KEYS = {
    "shop/config.json": json.dumps(CONFIGURATION, indent=2),
    "shop/banner": "Free delivery until Friday",
    "shop/database/host": "db-1.internal",
    "shop/database/port": "5432",
    "shop/prices/book": "12.00",
}
SERVICES = {
    "checkout": ["passing", "critical", "passing", "passing"],
    "search": ["passing", "passing", "warning"],
    "postgres": ["passing", "passing"],
    "storefront": ["passing"] * 6,
}
"""The status of each instance."""
OUTPUTS = {
    "passing": "HTTP GET /health: 200 OK",
    "warning": "HTTP GET /health: 429 Too Many Requests",
    "critical": "connection refused",
}


async def populate(nodes: Cluster) -> None:
    """Write the keys and register the services of a small shop."""
    url = nodes.nodes[0].url
    for key, value in KEYS.items():
        async with nodes.session.put(f"{url}/v1/kv/{key}", data=value) as response:
            assert response.status == 200, await response.text()
    for port, (name, statuses) in enumerate(SERVICES.items(), 8080):
        for number, status in enumerate(statuses, 1):
            instance = f"{name}-{number}"
            registration = {
                "Node": f"app-{number}",
                "Address": f"10.0.4.{10 + number}",
                "NodeMeta": {"zone": f"eu-west-1{'abc'[number % 3]}"},
                "Service": {
                    "ID": instance, "Service": name, "Port": port,
                    "Tags": ["production", "canary" if number == 2 else "stable"],
                    "Meta": {"version": "2.4.0" if number == 2 else "2.3.1"},
                },
                "Check": {
                    "CheckID": instance, "Name": "HTTP health", "ServiceID": instance,
                    "Status": status, "Output": OUTPUTS[status],
                },
            }  # fmt: skip
            address = f"{url}/v1/catalog/register"
            async with nodes.session.put(address, json=registration) as response:
                assert response.status == 200, await response.text()


async def send_requests(nodes: Cluster, client: int) -> None:
    """Read and write keys at a varying rate until cancelled."""
    loop, node = asyncio.get_running_loop(), nodes.nodes[0]
    for number in itertools.count():
        if number % 4:
            await nodes.get(node, "shop/banner")
        else:
            await nodes.put(node, f"carts/{client}-{number}", "{}")
        await asyncio.sleep(0.02 + 0.008 * math.sin(loop.time() / 7))


async def picture(tab: Tab, nodes: Cluster, traffic_s: float) -> bytes:
    """Return a PNG screenshot of the overview after ``traffic_s`` seconds of requests."""
    await populate(nodes)
    await tab.set_viewport(1440, 780)
    clients = [asyncio.create_task(send_requests(nodes, client)) for client in range(6)]
    try:
        await tab.open(f"{nodes.nodes[0].url}/ui/")
        await tab.wait_for_text("Service checkout is degraded")
        await asyncio.sleep(traffic_s)
        return await tab.picture()
    finally:
        for client in clients:
            client.cancel()
        await asyncio.wait(clients)


async def main() -> bytes:
    """Start three nodes and a browser, and return the screenshot."""
    with tempfile.TemporaryDirectory() as made:
        directory = Path(made)
        (directory / "browser").mkdir()
        async with (
            running_cluster(directory, flags=["--dns-port=-1"]) as nodes,
            chromium(directory / "browser") as browser,
            browser.tab() as tab,
        ):
            await nodes.ready()
            return await picture(tab, nodes, traffic_s=65)


if __name__ == "__main__":
    Path(sys.argv[1]).write_bytes(asyncio.run(main()))
