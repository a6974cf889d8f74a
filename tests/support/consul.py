"""Locates Consul and its clients, and starts a Consul server to compare with."""

import asyncio
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.http.wire import Wire
from tests.support.ports import free_ports
from tests.support.waiting import HANG_S, until

ROOT = Path(__file__).resolve().parents[2]
TOOLS = ROOT / ".cache" / "tools"


def find_consul() -> str:
    """Return the ``consul`` executable, or skip the test if it is not installed."""
    found = os.environ.get("CONSUL_BIN") or shutil.which("consul")
    cached = ROOT / ".cache" / "consul" / "root" / "usr" / "bin" / "consul"
    if found is None and cached.exists():
        found = str(cached)
    if found is None:
        pytest.skip("consul was not found: set CONSUL_BIN, or run benchmarks/download.sh consul")
    return found


NODE_NAME = "kvnode-0"
"""The node name of the in-process replica, and of the Consul server that it is compared with."""


@pytest.fixture
def consul_settings() -> dict[str, object]:
    """Additional settings for the Consul server. Tests override this fixture."""
    return {}


@pytest.fixture
def consul(tmp_path: Path, consul_settings: dict[str, Any]) -> Iterator[Wire]:
    """Start a new single-node Consul server, because a reused one would have tombstones."""
    with running_consul(tmp_path, consul_settings) as wire:
        yield wire


@contextmanager
def running_consul(folder: Path, settings: dict[str, Any], wan_port: int = -1) -> Iterator[Wire]:
    """Run a single-node Consul server. It does not use ``-dev``, which would indent all JSON."""
    folder.mkdir(exist_ok=True)
    binary = find_consul()
    http, server, serf, dns = free_ports(4)
    config = {
        "disable_update_check": True,
        "node_name": NODE_NAME,
        "bind_addr": "127.0.0.1",
        "server": True,
        "bootstrap": True,
        "data_dir": str(folder / "data"),
        "performance": {"raft_multiplier": 1},  # elects a leader five seconds sooner
        **settings,
        "ports": {
            "http": http,
            "server": server,
            "serf_lan": serf,
            "serf_wan": wan_port,
            "dns": dns,
            "grpc": -1,
            **settings.get("ports", {}),
        },
    }
    file = folder / "config.json"
    file.write_text(json.dumps(config))
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(
            [binary, "agent", "-config-file", str(file)], stdout=log, stderr=log
        )
    try:
        wire = Wire("127.0.0.1", http)
        wire.dns_port = dns
        token = settings.get("acl", {}).get("tokens", {}).get("master")
        asyncio.run(until(lambda: _is_ready(wire, token), (folder / "log").read_text))
        yield wire
    finally:
        process.kill()
        process.wait(HANG_S)


async def _is_ready(consul: Wire, token: str | None) -> bool:
    """Whether Consul has a leader and, with ACLs, has left the legacy mode and created its token."""
    try:
        if token:
            policies = await consul("GET", "/v1/acl/policies", headers={"X-Consul-Token": token})
            return policies.status == 200
        is_stored = (await consul("PUT", "/v1/kv/ready", b"1")).status == 200
        return is_stored and (await consul("DELETE", "/v1/kv/ready")).status == 200
    except OSError:
        return False
    finally:
        await consul.close()
