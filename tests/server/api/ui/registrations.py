"""Registers the services and sessions that the browser tests look at."""

from typing import Any

from tests.server.api.ui.sites import Site


async def call(site: Site, path: str, body: dict[str, Any]) -> Any:
    async with site.nodes.session.put(f"{site.url}/v1/{path}", json=body) as response:
        assert response.status == 200, await response.text()
        return await response.json()


async def register(site: Site, node: str, service: str, *statuses: str, text: str = "x") -> None:
    """Register one instance per status, with ``text`` in every free-form field."""
    for number, status in enumerate(statuses):
        name = f"{service}-{number}"
        await call(site, "catalog/register", {
            "Node": node, "Address": "::1", "NodeMeta": {"rack": text},
            "Service": {"ID": name, "Service": service, "Port": 80, "Tags": [text], "Meta": {"v": text}},
            "Check": {"CheckID": name, "Name": text, "ServiceID": name, "Status": status, "Output": text},
        })  # fmt: skip
