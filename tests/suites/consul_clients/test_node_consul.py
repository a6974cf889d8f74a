"""Runs npm's unmodified ``consul`` package against three nodes, using ``node_consul.cjs``."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.suites.consul_clients.programs import Trio
from tests.support.consul import TOOLS

pytestmark = pytest.mark.integration

MODULES = TOOLS / "node_consul-2.0.1"
SCRIPT = Path(__file__).with_name("node_consul.cjs")
CALLS = SCRIPT.read_text().count("\ntest(")


@pytest.mark.parametrize("place", ["leader", "follower"])
def test_node_consul_calls_succeed(trio: Trio, place: str) -> None:
    node = shutil.which("node")
    if node is None:
        pytest.skip("needs Node.js (package nodejs)")
    if not MODULES.is_dir():
        pytest.skip("npm's consul is not installed: run scripts/fetch_clients.py")
    target = trio.leader if place == "leader" else trio.followers[0]
    trio.request(target, "DELETE", "/v1/kv/npm/?recurse")
    done = subprocess.run(
        [node, str(SCRIPT), target.host, str(target.http_port)],
        env={**os.environ, "NODE_PATH": str(MODULES)}, capture_output=True, text=True,
        timeout=100, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("ok   ") == CALLS >= 13
