"""Compares the services and checks that Consul and kvnode register from the same configuration."""

import json
from pathlib import Path
from typing import Any

import pytest

from kvnode.server.agent.tasks.background import background
from kvnode.server.agent.tasks.configured_services import ConfiguredServices
from kvnode.server.config import load
from kvnode.server.config.hcl import parse_hcl
from tests.support.consul import NODE_NAME
from tests.support.http.wire import Wire

pytestmark = pytest.mark.integration

# Consul first runs a check at a random time within its interval, which would change the output.
HCL = """
services {
  name = "web"
  id = "web-1"
  port = 80
  address = "10.1.1.1"
  tags = ["a"]
  meta { team = "x" }
  weights { passing = 3 }
  enable_tag_override = true
  check { id = "c", http = "http://127.0.0.1:9/", interval = "87600h", header { X = ["y"] } }
}
services {
  name = "db"
  weights { warning = 0 }
  checks { ttl = "1h", status = "passing" }
  checks { tcp = "127.0.0.1:9", interval = "87600h", name = "tcp", notes = "n" }
}
checks { id = "disk", name = "room on the disk", ttl = "1h", status = "passing" }
checks { name = "plain", ttl = "1h", service_id = "db" }
"""


@pytest.fixture
def consul_settings() -> dict[str, object]:
    return parse_hcl(HCL)


async def registered(wire: Wire) -> tuple[Any, Any]:
    """Return an agent's services and checks, without the server's own."""
    services = (await wire("GET", "/v1/agent/services")).json
    checks = (await wire("GET", "/v1/agent/checks")).json
    services.pop("consul", None)
    checks.pop("serfHealth", None)
    for item in (*services.values(), *checks.values()):
        # Consul 1.8 omits the type of some checks, and has no Datacenter field.
        for member in ("Type", "Datacenter", "CreateIndex", "ModifyIndex"):
            item.pop(member, None)
    return services, checks


async def test_configured_services_and_checks_match_consul(
    consul: Wire, ours: Wire, tmp_path: Path
) -> None:
    theirs = await registered(consul)
    await consul.close()
    assert [len(items) for items in theirs] == [2, 5]
    file = tmp_path / "services.json"
    file.write_text(json.dumps(parse_hcl(HCL)))
    definitions = load(["--dev", f"--config-file={file}"], {}).definitions
    services = ConfiguredServices(ours.replica, NODE_NAME, str(tmp_path), definitions)
    async with background(services.run(), "services"):
        await ours.until(
            "/v1/agent/checks", lambda checks: len({*checks.json} - {"serfHealth"}) >= 5
        )
    assert await registered(ours) == theirs
