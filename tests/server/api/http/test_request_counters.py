"""The latency metrics describe only the time that the node is responsible for."""

import pytest

from tests.server.api.http.server.raw_http import request
from tests.support.server import Start


@pytest.mark.parametrize("fast_path", [True, False], ids=["fast", "aiohttp"])
async def test_blocking_queries_and_streams_are_counted_but_not_timed(
    start: Start, fast_path: bool
) -> None:
    node = await start(fast_path=fast_path)
    await node.request("PUT", "/v1/kv/a", "1")
    index = (await node.request("GET", "/v1/kv/a?index=0")).index
    await node.request("GET", f"/v1/kv/a?index={index}&wait=1ms")
    await node.request("GET", f"/v1/catalog/services?index={index + 9}&wait=1ms")
    await node.request("GET", "/v1/agent/service/web?hash=1&wait=1ms")
    await node.request("GET", "/v1/snapshot")
    reader, writer = await node.connect()
    writer.write(request("GET", "/v1/watch/"))
    await reader.readuntil(b"\r\n\r\n")
    lines = (await node.request("GET", "/metrics")).text.splitlines()
    for expected in (
        'kvnode_http_requests_total{method="GET",route="/v1/kv/",status="200"} 2.0',
        'kvnode_http_request_duration_seconds_count{route="/v1/kv/"} 2.0',
        'kvnode_http_request_duration_seconds_count{route="/v1/snapshot"} 0.0',
        'kvnode_http_client_duration_seconds_count{kind="read"} 1.0',
        'kvnode_http_client_duration_seconds_count{kind="write"} 1.0',
        'kvnode_http_client_requests_total{kind="blocking"} 3.0',
        'kvnode_http_client_requests_total{kind="stream"} 1.0',
    ):
        assert expected in lines


async def test_probes_and_operator_routes_are_not_client_traffic(start: Start) -> None:
    """A load balancer gets 503 from ``/health/leader`` on every follower of a healthy cluster."""
    counters = (await start()).server.recorder
    for route in ("/health/leader", "/v1/agent/health/service/name/", "/v1/snapshot", "/kv/"):
        counters.observe(route, "GET", 503, 60.0)
    traffic = counters.client_traffic()
    assert (traffic.requests["read"], traffic.errors) == (1, 1)
    assert traffic.durations["read"].sum_s == 60.0


async def test_overload_has_its_own_route_label_and_counts_as_client_traffic(start: Start) -> None:
    node = await start(requests_max=1)
    node.server.admission_control.enter()
    assert (await node.request("GET", "/v1/kv/a")).status == 500
    assert node.server.recorder.counts[("overload", "GET", 500)] == 1
    assert node.server.recorder.client_traffic().errors == 1
