"""Traefik with routes from kvnode's catalog and keys."""

import pytest

from tests.suites.ecosystem.testbed import Testbed, request
from tests.suites.ecosystem.web_server import WebServer
from tests.support.ports import free_ports

pytestmark = pytest.mark.integration


def test_traefik_follows_services_and_keys_through_a_failover(testbed: Testbed) -> None:
    (port,) = free_ports(1)

    def bodies(host: str) -> set[str]:
        return {request("GET", f"http://127.0.0.1:{port}/", None, {"Host": host}) for _ in range(6)}

    def route_by_key(host: str) -> None:
        testbed.api("PUT", "/v1/kv/traefik/http/routers/alias/rule", f"Host(`{host}`)")

    config = (
        "global: {checkNewVersion: false, sendAnonymousUsage: false}\n"
        f"entryPoints: {{web: {{address: '127.0.0.1:{port}'}}}}\n"
    )
    testbed.use_load_balancer()
    testbed.authorize("traefik")
    with WebServer("one") as one, WebServer("two") as two, WebServer("hidden") as hidden:
        testbed.register("web", one.server_port, "traefik.enable=true")
        testbed.register("hidden", hidden.server_port)
        testbed.api("PUT", "/v1/kv/traefik/http/routers/alias/service", "web@consulcatalog")
        route_by_key("before")
        path = testbed.write("traefik.yaml", testbed.recipe("traefik.yaml") + config)
        testbed.start("traefik", f"--configFile={path}")
        testbed.until(lambda: bodies("web") == bodies("before") == {"one"})
        with pytest.raises(OSError, match=": 404 "):
            bodies("hidden")

        testbed.kill_leader()
        assert bodies("web") == {"one"}
        testbed.register("web", two.server_port, "traefik.enable=true")
        route_by_key("after")
        testbed.until(lambda: bodies("after") == {"one", "two"})
        one.server_close()
        testbed.until(lambda: bodies("web") == {"two"})
    assert testbed.denied() == set()
