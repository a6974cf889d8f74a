"""Tests of the setting ``root_key``, which serves one key at ``/``."""

from kvnode.server.replication.replica.facade import NodeValue
from tests.support.server import HttpNode, Start


async def request_root(node: HttpNode, method: str = "GET", body: bytes = b"") -> tuple[int, str]:
    response = await node.request(method, "/", body)
    return response.status, response.text


async def test_post_stores_and_get_shows(start: Start) -> None:
    node = await start(root_key="notes/one")
    assert await request_root(node) == (
        200,
        "You've hit kvnode-0\nData stored on this pod: No data posted yet\n",
    )
    assert await request_root(node, "POST", b"hello") == (200, "Data stored on pod kvnode-0\n")
    assert await request_root(node) == (
        200,
        "You've hit kvnode-0\nData stored on this pod: hello\n",
    )
    pair = node.replica.store.get(b"notes/one")
    assert pair is not None
    assert pair.value == b"hello"
    assert (await request_root(node, "PUT", b"x"))[0] == 405


async def test_root_pods_shows_one_line_per_pod(start: Start) -> None:
    node = await start(root_key="note", root_pods=True)
    rows = [f"kubia-{n}.kubia.default.svc.cluster.local:8300" for n in (1, 0)]
    values = [NodeValue(row, b"hello") for row in rows]
    node.replica.query_values = lambda _key, _addresses, done: done(values, None)
    await request_root(node, "POST", b"hello")
    assert (await request_root(node))[1].splitlines() == [
        "You've hit kvnode-0",
        "Data stored on each cluster node:",
        "- kubia-0.kubia.default.svc.cluster.local: hello",
        "- kubia-1.kubia.default.svc.cluster.local: hello",
    ]


async def test_root_key_is_disabled_by_default(node: HttpNode) -> None:
    assert (await request_root(node))[0] == 301
    assert (await request_root(node, "POST", b"hello"))[0] == 405


async def test_conflicting_consistency_modes_are_rejected(start: Start) -> None:
    node = await start(root_key="note")
    assert (await node.request("GET", "/?stale")).status == 200
    assert (await node.request("GET", "/?stale&consistent")).status == 400


async def test_value_size_limit_applies(start: Start) -> None:
    node = await start(root_key="note", value_bytes_max=100)
    assert (await request_root(node, "POST", b"x" * 101))[0] == 413
