"""Fixtures for `make test-ecosystem`, which runs real programs with the files of the manual."""

import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.suites.ecosystem.testbed import PROGRAMS, Testbed

collect_ignore_glob = [] if PROGRAMS else ["test_*.py", "migration"]


@pytest.fixture
def testbed(tmp_path: Path) -> Iterator[Testbed]:
    if not _has_only_loopback():
        pytest.exit("this host has a network; run these tests with `make test-ecosystem`", 1)
    with closing(Testbed(tmp_path)) as created:
        created.start_cluster()
        yield created


def _has_only_loopback() -> bool:
    """Some kernels put an unconfigured tunnel device into every network namespace."""
    tunnels = {"tunl0", "sit0", "ip6tnl0", "gre0", "gretap0", "erspan0", "ip6gre0"}
    return {name for _, name in socket.if_nameindex()} - tunnels == {"lo"}
