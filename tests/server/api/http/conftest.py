"""Fixtures that run a node's HTTP server in this process, with settings chosen by the test."""

import pytest

from tests.support.server import node, short_linger, start

__all__ = ["node", "short_linger", "start"]


@pytest.fixture(params=["alone", "in-batches"])
def io_batching_modes(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test twice: without I/O batching, and with the batching that many concurrent clients cause."""
    if request.param == "in-batches":
        monkeypatch.setattr("kvnode.server.api.http.server.io_batching._FEW", -1)
