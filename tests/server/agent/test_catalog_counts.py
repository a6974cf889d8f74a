"""The catalog is counted in the background, so that a scrape does not read it."""

import json

from kvnode.server.agent.tasks.catalog_counts import CatalogCounter
from tests.support.server import HttpNode, node, start  # noqa: F401


def values(counter: CatalogCounter) -> dict[str, float]:
    return {
        sample.labels.get("status", sample.name.removeprefix("kvnode_catalog_")): sample.value
        for family in counter.collect()
        for sample in family.samples
    }


async def test_counts_follow_the_catalog(node: HttpNode) -> None:  # noqa: F811
    """The replica has registered its own node, with the consul service and a check."""
    counter = CatalogCounter(lambda: node.replica.store)
    for name, service, status in (
        ("a", "web", "passing"), ("b", "WEB", "critical"), ("b", "db", "critical")
    ):  # fmt: skip
        check = {"Name": service, "ServiceID": service, "Status": status}
        body = {
            "Node": name,
            "Address": "10.0.0.1",
            "Service": {"Service": service},
            "Check": check,
        }
        assert (await node.request("PUT", "/v1/catalog/register", json.dumps(body))).status == 200
    assert set(values(counter).values()) == {0}, "a scrape does not count"
    await counter.refresh()
    assert values(counter) == {
        "nodes": 3, "services": 3, "service_instances": 4, "passing": 2, "warning": 0, "critical": 2,
    }  # fmt: skip
    await node.request("PUT", "/v1/kv/a", "1")
    assert await counter.refresh() == 0, "an unchanged catalog is not read again"
    await node.request("PUT", "/v1/catalog/deregister", '{"Node": "b"}')
    await counter.refresh()
    assert (values(counter)["services"], values(counter)["critical"]) == (2, 0)
