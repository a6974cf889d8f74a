"""With ``await_restore``, a new cluster rejects clients and backups until a snapshot has been restored."""

from tests.support.server import Start


async def test_clients_and_backups_are_rejected_until_the_restore(start: Start) -> None:
    source, node = await start(), await start(await_restore=True)
    await source.request("PUT", "/v1/kv/a", "saved")
    archive = (await source.request("GET", "/v1/snapshot")).body
    requests = [
        ("PUT", "/v1/kv/beat"), ("GET", "/v1/kv/a?stale"), ("GET", "/kv/a"), ("GET", "/v1/snapshot"),
        ("PUT", "/v1/session/create"), ("GET", "/v1/catalog/services"),
    ]  # fmt: skip
    for method, target in requests:
        response = await node.request(method, target)
        assert response.headers["x-kvnode-error"] == "unavailable", target
        assert "await_restore" in response.text
    assert "note restore:" in (await node.request("GET", "/health/ready")).text
    assert (await node.request("GET", "/v1/status/leader")).status == 200

    assert (await node.request("PUT", "/v1/snapshot?once=a", archive)).status == 200
    for method, target in requests:
        assert (await node.request(method, target)).status == 200, target


async def test_cluster_that_has_held_a_key_does_not_wait(start: Start) -> None:
    before = await start()
    await before.request("PUT", "/v1/kv/a")
    await before.request("DELETE", "/v1/kv/a")
    node = await start(replica=before.replica, await_restore=True)
    assert (await node.request("GET", "/v1/kv/a")).status == 404
