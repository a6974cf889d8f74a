"""Fixtures for a three-node cluster per test module and for the ``consul`` CLI."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.suites.consul_clients.programs import Program, Trio
from tests.support.consul import find_consul


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trio]:
    """A cluster shared by a module's tests, each of which uses its own key prefix."""
    with Trio(tmp_path_factory.mktemp("trio"), flags=("--session-ttl-min-s=1",)) as nodes:
        yield nodes


@pytest.fixture
def consul(trio: Trio, tmp_path: Path) -> Program:
    """The ``consul`` CLI, pointed at a follower so that requests are forwarded to the leader."""
    return Program([find_consul()], trio.followers[0], tmp_path)
