"""Fixtures for the tests of applications that use kvnode.

pytest loads this module in every run, so it imports the rest of kvnode only when a fixture is used.
"""

from __future__ import annotations  # otherwise inspect.signature fails on the lazy imports

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from kvnode.client import SyncKvnodeClient
    from kvnode.testing import Cluster

# pytest rewrites the assertions of a plugin's whole package, which makes importing the client three times
# slower. It has no public way to opt out. The loader of this module is its import hook.
getattr(__spec__.loader, "_must_rewrite", set()).discard("kvnode")


@pytest.fixture(scope="session")
def _kvnode_shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    from kvnode.testing import Cluster

    with Cluster(tmp_path_factory.mktemp("kvnode"), size=1) as cluster:
        yield cluster


@pytest.fixture
def _kvnode_new(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    from kvnode.testing import Cluster

    with Cluster(tmp_path_factory.mktemp("kvnode")) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def _kvnode_first(request: pytest.FixtureRequest) -> None:
    """Switch to the test's cluster before the application's own fixtures run, until they have ended."""
    for name in ("_kvnode_shared", "_kvnode_new"):
        if name in request.fixturenames:
            _set_environment(request.getfixturevalue("monkeypatch"), request.getfixturevalue(name))


@pytest.fixture
def kvnode_address(_kvnode_shared: Cluster, monkeypatch: pytest.MonkeyPatch) -> str:
    """The URL of a temporary kvnode without keys, sessions or services. KVNODE_HTTP_ADDR is set to it."""
    _kvnode_shared.reset()
    _set_environment(monkeypatch, _kvnode_shared)
    return _kvnode_shared.addresses[0]


@pytest.fixture
def kvnode_client(kvnode_address: str) -> Iterator[SyncKvnodeClient]:
    """A SyncKvnodeClient of the node at kvnode_address."""
    from kvnode.client import SyncKvnodeClient

    with SyncKvnodeClient(kvnode_address) as client:
        yield client


@pytest.fixture
def kvnode_cluster(_kvnode_new: Cluster, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """A new cluster of three nodes that can be stopped and paused. KVNODE_HTTP_ADDR lists them."""
    _set_environment(monkeypatch, _kvnode_new)
    return _kvnode_new


def _set_environment(monkeypatch: pytest.MonkeyPatch, cluster: Cluster) -> None:
    """Point the application under test at the cluster, and remove the developer's own credentials."""
    from kvnode.client.environment import VARIABLES, Environment
    from kvnode.client.network.destination import DefaultDestination

    for setting in ("token", "token_file", "ssl", "auth_method", "http_auth"):
        for name in VARIABLES[setting]:
            monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("KVNODE_HTTP_ADDR", ",".join(cluster.addresses))
    monkeypatch.setenv("CONSUL_HTTP_ADDR", cluster.addresses[0].removeprefix("http://"))
    monkeypatch.setattr(DefaultDestination, "of_test", Environment())
