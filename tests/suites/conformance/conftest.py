"""Fixtures that provide the targets of the conformance tests.

Every test runs once per target: an in-process node on virtual time, or a process of a real cluster.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator

import pytest

from tests.suites.conformance.comparison import OlderWire
from tests.suites.conformance.targets import TTL_MIN_MS, Target
from tests.support import processes
from tests.support.consul import NODE_NAME, consul, consul_settings
from tests.support.http.wire import Kv, Sessions, Wire
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode

__all__ = ["consul", "consul_settings"]


IN_PROCESS = ["fast", pytest.param("aiohttp", marks=pytest.mark.integration)]
"""A leader with each of the HTTP servers. The fast path delegates some requests to aiohttp."""
FOLLOWER_IN_CI = {"test_blocking", "test_consistency", "test_error_codes", "test_idempotency"}
"""The files about forwarding itself. Only the release gate repeats the others on a follower."""
PROCESSES = [
    pytest.param(name, marks=[pytest.mark.soak, pytest.mark.real_time])
    for name in ("leader-process", "follower-process")
]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Choose the targets. A test that uses the ``replica`` fixture needs an in-process leader."""
    if "place" not in metafunc.fixturenames:
        return
    is_in_ci = metafunc.definition.path.stem in FOLLOWER_IN_CI
    follower = pytest.param("follower", marks=pytest.mark.slow if is_in_ci else pytest.mark.gate)
    if "replica" in metafunc.fixturenames:
        places = IN_PROCESS
    elif "virtual_only" in metafunc.fixturenames:
        places = [*IN_PROCESS, follower]
    else:
        places = [*IN_PROCESS, follower, *PROCESSES]
    metafunc.parametrize("place", places, indirect=True)


@pytest.fixture
def virtual_only() -> None:
    """Exclude the targets that are real processes, because the test asserts on durations."""


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Target]]:
    """Start three processes that all tests share. Each test uses its own key prefix."""
    with asyncio.Runner() as runner:
        flags = [f"--session-ttl-min-s={TTL_MIN_MS / 1000}", *processes.LONG_TIMEOUTS]
        context = processes.running_cluster(tmp_path_factory.mktemp("conformance"), flags=flags)
        made = runner.run(context.__aenter__())
        try:
            runner.run(made.ready())
            leader = runner.run(made.leader())
            follower = next(other for other in made.nodes if other is not leader)
            yield {
                "leader-process": Target(leader.host, leader.http_port, None),
                "follower-process": Target(follower.host, follower.http_port, None),
            }
        finally:
            runner.run(context.__aexit__(None, None, None))


@pytest.fixture
def nodes() -> int:
    """The size of an in-process leader's cluster. Tests override it with ``parametrize``."""
    return 1


@pytest.fixture
def place(request: pytest.FixtureRequest) -> Target | str:
    """Return a running node, or the name of the in-process server to start."""
    if request.param.endswith("-process"):
        chosen: Target = request.getfixturevalue("cluster")[request.param]
        return chosen
    return str(request.param)


@pytest.fixture
async def node(place: Target | str, nodes: int, virtual_time: None) -> AsyncIterator[Target]:
    """Return the target node. An in-process one is started for each test."""
    if isinstance(place, Target):
        yield place
        return
    replica = ObservedReplica(3, leader=1) if place == "follower" else ObservedReplica(nodes)
    async with HttpNode(
        replica, fast_path=place != "aiohttp", session_ttl_min_s=TTL_MIN_MS / 1000
    ) as started:
        yield Target("127.0.0.1", started.server.port, replica)


@pytest.fixture
async def wire(node: Target) -> AsyncIterator[Wire]:
    client = Wire(node.host, node.port)
    yield client
    await client.close()


@pytest.fixture
def kv(wire: Wire) -> Kv:
    return Kv(wire)


@pytest.fixture
async def sessions(wire: Wire) -> AsyncIterator[Sessions]:
    made = Sessions(wire)
    yield made
    await made.destroy_all()


@pytest.fixture
def replica(node: Target) -> ObservedReplica:
    assert node.replica is not None
    return node.replica


@pytest.fixture
async def ours() -> AsyncIterator[Wire]:
    replica = ObservedReplica()
    async with HttpNode(replica, node_name=NODE_NAME) as started:
        wire = OlderWire("127.0.0.1", started.server.port)
        wire.replica = replica
        yield wire
        await wire.close()
