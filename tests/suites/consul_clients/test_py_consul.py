"""Runs py-consul's unmodified test suite against kvnode (see ``py_consul_plugin``).

The tests come from its source distribution, which ``scripts/fetch_clients.py`` unpacks. Each excluded
test is listed with a reason.
"""

import importlib.util
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.consul import ROOT, TOOLS
from tests.support.processes import LONG_TIMEOUTS

pytestmark = pytest.mark.integration

SOURCE = (TOOLS / "py_consul-1.8.0").resolve()

MESH = "kvnode has no service mesh or configuration entries"
GOSSIP = "network coordinates come from gossip, which kvnode does not use"
SCRIPTS = "kvnode runs script checks only from configuration files"

EXCLUDED_FILES = {
    "tests/api/test_config.py": MESH,
    "tests/api/test_connect.py": MESH,
    "tests/api/test_discovery_chain.py": MESH,
    "tests/api/test_coordinates.py": GOSSIP,
    "tests/test_base.py": "does not use a server",
    "tests/test_callback.py": "does not use a server",
    "tests/test_utils.py": "does not use a server",
}
"""Excluded test files, with the reasons."""
EXCLUDED_TESTS = {
    "test_agent_token_set": "kvnode nodes need no agent token",
    "test_agent_service_connect": MESH,
    "test_agent_service_register_kind_proxy_locality": MESH,
    "test_catalog_gateway_services": MESH,
    "test_health_ingress": MESH,
    "test_health_connect": MESH,
    "test_health_service_peer": MESH,
    "test_agent_checks": SCRIPTS,
    "test_service_multi_check": "checks an HTTP server on port 8500 of its container",
    "test_agent_register_check_no_service_id": "expects 404 (Consul 1.11), not 500 (Consul 1.8.7)",
}
"""Excluded tests, with the reasons."""
RACY_TESTS = (
    "test_aio.py::test_kv_missing", "test_aio.py::test_kv_subscribe", "test_aio.py::test_session",
    "test_health.py::test_health_service", "test_health.py::test_health_state",
)  # fmt: skip
"""Excluded tests that fail unless their requests finish within 10 ms to 1 s."""
PASSED_MIN = 75
"""A lower number of passed tests means that some were not collected."""


ON_THREE = (
    "tests/api/test_kv.py", "tests/api/test_session.py", "tests/api/test_txn.py",
    "tests/api/test_status.py", "tests/api/test_event.py", "tests/test_aio.py",
)  # fmt: skip
"""Test files that do not assume a single server."""
THREE_PASSED_MIN = 25


def test_py_consul_suite_passes_on_one_node(tmp_path: Path) -> None:
    """The suite is written for a single server."""
    ignored = [f"--ignore={file}" for file in EXCLUDED_FILES]
    check(tmp_path, ["tests", *ignored], PASSED_MIN, nodes=1)


@pytest.mark.gate
def test_py_consul_suite_passes_on_three_nodes(tmp_path: Path) -> None:
    """The suite connects to a follower."""
    check(tmp_path, [*ON_THREE], THREE_PASSED_MIN, nodes=3)


def check(directory: Path, chosen: list[str], at_least: int, *, nodes: int) -> None:
    if importlib.util.find_spec("consul") is None:
        pytest.skip("needs the package py-consul")
    if not SOURCE.is_dir():
        pytest.skip("py-consul's tests are missing: run scripts/fetch_clients.py")
    command = [
        sys.executable, "-m", "pytest", "-q", "-c", os.devnull, "--rootdir", str(SOURCE),
        "--confcutdir", str(SOURCE / "tests"), "-p", "suites.consul_clients.py_consul_plugin",
        "-p", "no:cacheprovider", "-p", "no:schemathesis", "--basetemp", str(directory / "suite"),
        "-o", "asyncio_mode=auto", "-o", "python_classes=Test testQuery", "--timeout", "120", "-rf",
        "--tb=short",
    ]  # fmt: skip
    left_out = ["-k", " and ".join(f"not {name}" for name in EXCLUDED_TESTS)]
    environment = os.environ | {
        "PYTHONPATH": str(ROOT / "tests"),
        "NODE_COUNT": str(nodes),
        "NODE_FLAGS": " ".join(LONG_TIMEOUTS),
        "RACY_TESTS": " ".join(RACY_TESTS),
    }
    done = subprocess.run(
        [*command, *chosen, *left_out],
        cwd=SOURCE,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, (done.stdout + done.stderr)[-9000:]
    assert int(re.findall(r"(\d+) passed", done.stdout)[-1]) >= at_least, done.stdout
