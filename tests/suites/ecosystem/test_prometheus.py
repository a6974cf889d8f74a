"""Prometheus with targets from kvnode's catalog."""

import pytest

from tests.suites.ecosystem.testbed import Testbed, request
from tests.suites.ecosystem.web_server import WebServer
from tests.support.ports import free_ports

pytestmark = pytest.mark.integration


def test_prometheus_follows_services_through_a_failover(testbed: Testbed) -> None:
    (port,) = free_ports(1)

    def healthy_jobs() -> set[str]:
        targets = request("GET", f"http://127.0.0.1:{port}/api/v1/targets")["data"]["activeTargets"]
        return {target["labels"]["job"] for target in targets if target["health"] == "up"}

    testbed.use_load_balancer()
    testbed.authorize("prometheus")
    with WebServer("orders_total 1\n") as exporter:
        testbed.register("shop", exporter.server_port, "metrics")
        testbed.register("untagged", exporter.server_port)
        config = testbed.recipe("prometheus.yaml") + "global: {scrape_interval: 1s}\n"
        path = testbed.write("prometheus.yaml", config)
        testbed.start(
            "prometheus", f"--config.file={path}", f"--web.listen-address=127.0.0.1:{port}"
        )
        testbed.until(lambda: healthy_jobs() == {"shop"})

        testbed.kill_leader()
        testbed.register("billing", exporter.server_port, "metrics")
        testbed.api("PUT", f"/v1/agent/service/deregister/shop-{exporter.server_port}")
        testbed.until(lambda: healthy_jobs() == {"billing"})
    assert testbed.denied() == set()
