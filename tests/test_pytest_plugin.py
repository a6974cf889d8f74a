"""The pytest plugin, in a separate pytest run as in an application's project."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvnode.testing import Cluster
from tests.support import waiting

APPLICATION_TESTS = """
import sys
import pytest
from waiting import block_until

def test_unused_plugin_imports_nothing_else():
    assert {name for name in sys.modules if name.startswith(("kvnode", "aiohttp"))} == {
        "kvnode", "kvnode.pytest_plugin"}

@pytest.mark.parametrize("run", range(2))
def test_each_test_starts_empty(kvnode_client, run):
    from kvnode.client import SyncKvnodeClient
    kv = kvnode_client
    assert (kv.keys(), kv.sessions(), kv.instances("web")) == ((), (), ())
    kv.register_service("web")
    for key in ("held", "delayed"):
        session = kv.request("PUT", "/v1/session/create").json()["ID"]
        assert kv.put(key, "", acquire=session)
    kv.destroy_session(session)  # starts a lock-delay
    with SyncKvnodeClient() as application:
        assert application.get("held")

def test_failover(kvnode_cluster):
    cluster, kv = kvnode_cluster, kvnode_cluster.client
    first, second, third = cluster.nodes
    kv.put("app/a", "1")
    nodes = lambda: [each.node for each in kv.instances("web", passing=False)]
    with kv.live_config("app/") as config, kv.service("web", ttl=3):
        assert nodes() == [first.name]
        first.kill()
        block_until(lambda: nodes() in ([second.name], [third.name]))  # the registration has moved
        second.stop()
        third.kill()
        block_until(lambda: not config.is_current)
        assert config == {"a": "1"}
        first.start()
        second.start()
        kv.put("app/a", "2")
        block_until(lambda: config.is_current and config == {"a": "2"})
        leader = cluster.leader()
        leader.pause()
        assert not leader.is_leader
        leader.resume()
    assert nodes() == []
"""


@pytest.mark.integration
def test_fixtures(tmp_path: Path) -> None:
    (tmp_path / "test_application.py").write_text(APPLICATION_TESTS)
    shutil.copy(waiting.__file__, tmp_path)
    environ = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "KVNODE_ACL_ENABLED": "true"}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-W", "error", "-p", "kvnode.pytest_plugin",
         "--basetemp", tmp_path / "temp"],
        cwd=tmp_path, env=environ, capture_output=True, text=True, check=False, timeout=240,
    )  # fmt: skip
    assert "4 passed" in done.stdout, done.stdout + done.stderr
    assert done.returncode == 0


EARLY_CLIENT_TESTS = """
import asyncio, pytest
from kvnode.client import KvnodeClient, SyncKvnodeClient

kv, akv = SyncKvnodeClient(), KvnodeClient()
assert kv.get("shop/db")

@pytest.fixture(autouse=True, scope="module")
def late_cleanup():
    yield
    kv.delete_tree("shop/")

@pytest.fixture(autouse=True)
def cleanup():
    kv.delete_tree("shop/")

def test_delete(kvnode_client):
    async def delete():
        async with akv:
            await akv.delete_tree("shop/")

    kv.put("shop/test", "1")
    assert kvnode_client.keys() == ("shop/test",)
    asyncio.run(delete())
    assert kvnode_client.keys() == ()
"""


@pytest.mark.slow
def test_client_from_import_time_leaves_the_real_cluster_alone(tmp_path: Path) -> None:
    (tmp_path / "test_application.py").write_text(EARLY_CLIENT_TESTS)
    with Cluster(tmp_path / "real", size=1) as real:
        real.client.put("shop/db", "x")
        variables = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "KVNODE_HTTP_ADDR": real.addresses[0]}
        subprocess.run(
            [sys.executable, "-m", "pytest", "-q", "-W", "error", "-p", "kvnode.pytest_plugin",
             "--basetemp", tmp_path / "temp"],
            cwd=tmp_path, env=os.environ | variables, check=True,
        )  # fmt: skip
        assert real.client.keys() == ("shop/db",)


UNRELATED_TEST = """
import sys

def test_cost():
    assert {name for name in sys.modules if "kvnode" in name} == {"kvnode", "kvnode.pytest_plugin"}
    import kvnode.common.limits
    assert "pytest" not in type(kvnode.common.limits.__loader__).__module__
"""


@pytest.mark.integration
def test_unused_plugin_neither_imports_nor_rewrites_the_package(tmp_path: Path) -> None:
    (tmp_path / "test_unrelated.py").write_text(UNRELATED_TEST)
    # pytest does this for a distribution with an entry point, unless it is installed as editable.
    (tmp_path / "wheel_like.py").write_text(
        "import pytest; pytest.register_assert_rewrite('kvnode')"
    )
    subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "wheel_like", "-p", "kvnode.pytest_plugin"],
        cwd=tmp_path, env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}, check=True,
    )  # fmt: skip
