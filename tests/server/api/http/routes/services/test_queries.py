"""Tests of prepared queries. ``tests/suites/conformance`` compares the responses with Consul's."""

import gc
import random
from types import TracebackType

import pytest

from kvnode.server.core.catalog.prepared_queries import NAME_CHARACTERS_MAX, TEMPLATE
from kvnode.server.core.store.commands.acl import read_acl_rows
from tests.support.server import HttpNode, Start
from tests.support.work import Counted, measure


async def register(node: HttpNode, *names: str) -> None:
    for name in names:
        service = {"Service": "web", "Port": 80}
        await node.request_json(
            "PUT", "/v1/catalog/register", {"Node": name, "Address": "a", "Service": service}
        )


async def found(node: HttpNode, suffix: str) -> list[str]:
    response = await node.request_json("GET", f"/v1/query/{suffix}")
    return [item["Node"]["Node"] for item in response["Nodes"]]


async def test_near_node_comes_first_and_the_others_are_shuffled(node: HttpNode) -> None:
    await register(node, "kvnode-0", *[f"n{number}" for number in range(9)])
    await node.request_json(
        "POST", "/v1/query", {"Name": "q", "Service": {"Service": "web", "Near": "n3"}}
    )
    orders = {tuple(await found(node, "q/execute")) for _ in range(20)}
    assert {order[0] for order in orders} == {"n3"}
    assert len(orders) > 1
    assert await found(node, "q/execute?near=_agent&limit=1") == ["kvnode-0"]


async def test_shuffling_is_spread_over_loop_iterations(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, counted = await start(list_budget_s=0.0), Counted()
    names = [f"n{number:03d}" for number in range(100)]
    await register(node, *names)
    await node.request_json("POST", "/v1/query", {"Name": "q", "Service": {"Service": "web"}})

    class Chance(random.Random):
        def getrandbits(self, bits: int, /) -> int:
            counted.now += 1
            return super().getrandbits(bits)

    monkeypatch.setattr("kvnode.server.api.http.routes.services.queries.random", Chance(1))
    assert sorted(await measure(counted, lambda: found(node, "q/execute"))) == names
    assert counted.most < len(names) - 1 <= counted.all


async def test_query_is_deleted_with_its_session(node: HttpNode) -> None:
    session = (await node.request_json("PUT", "/v1/session/create", {"TTL": "30s"}))["ID"]
    service = {"Service": "web"}
    await node.request_json(
        "POST", "/v1/query", {"Name": "q", "Session": session, "Service": service}
    )
    assert await found(node, "q/execute") == []
    await node.request_json("PUT", f"/v1/session/destroy/{session}")
    assert (await node.request("GET", "/v1/query/q/execute")).status == 404
    assert await node.request_json("GET", "/v1/query") == []
    await node.request_json("POST", "/v1/query", {"Name": "Q", "Service": service})
    engine = node.replica.store.engine
    rows = [len(list(read_acl_rows(engine, kind))) for kind in ("query", "query-name")]
    assert rows == [1, 1], "the first query's rows are deleted"
    assert await found(node, "q/execute") == []


async def test_a_template_may_have_the_longest_name(node: HttpNode) -> None:
    name, template = "n" * NAME_CHARACTERS_MAX, {"Type": TEMPLATE}
    await node.request_json(
        "POST", "/v1/query", {"Name": name, "Template": template, "Service": {"Service": "web"}}
    )
    assert await found(node, f"{name}more/execute") == []


async def test_a_new_name_replaces_the_old_one(node: HttpNode) -> None:
    service = {"Service": "web"}
    created = await node.request_json("POST", "/v1/query", {"Name": "old", "Service": service})
    path = f"/v1/query/{created['ID']}"
    await node.request_json("PUT", path, {"Name": "new", "Service": service})
    assert (await node.request("GET", "/v1/query/old/execute")).status == 404
    await node.request_json("POST", "/v1/query", {"Name": "old", "Service": service})
    await node.request_json("DELETE", path)
    assert (await node.request("GET", "/v1/query/new/execute")).status == 404
    assert await found(node, "old/execute") == []


async def test_template_resolves_by_name_only(node: HttpNode) -> None:
    service = {"Service": "db"}
    created = await node.request_json(
        "POST", "/v1/query", {"Name": "geo-", "Template": {"Type": TEMPLATE}, "Service": service}
    )
    for verb in ("execute", "explain"):
        rejected = await node.request("GET", f"/v1/query/{created['ID']}/{verb}")
        assert rejected.status == 500
        assert "only be resolved up by name, not by ID" in rejected.text
    assert (await node.request("GET", f"/v1/query/{created['ID']}")).status == 200


async def test_errors_do_not_leak_tracebacks(node: HttpNode) -> None:
    """An exception object that is raised repeatedly retains the frames of every raise."""

    def tracebacks() -> int:
        gc.collect()
        return sum(isinstance(one, TracebackType) for one in gc.get_objects())

    counts = []
    for _ in range(2):
        for _ in range(20):
            assert (await node.request("GET", "/v1/query/none/execute")).status == 404
        counts.append(tracebacks())
    assert counts[1] - counts[0] < 20
